"""Makes the calls of simulated workers slow, and lets each wait for the earlier calls of its key.

The simulation's own pool starts every call at once, and only delays its result. So no record would
ever wait for its call, where it can be replaced or lost.
"""

from contextlib import contextmanager
from unittest.mock import patch

from flowlog.streams.runtime.memory import worker
from flowlog.testing import workers

CALLS_S = 0.02, 0.4, 0.4


def ordering_key_of(call):
    key = call.ordering_key
    return call if key is None else (call.caller.step, key)


class OrderedCalls(worker.SteppedCalls):
    def __init__(self, machine):
        super().__init__(machine)
        self._waiting_calls, self._started_calls = [], []

    def start(self, calls):
        self._waiting_calls += calls
        self.check()

    def check(self):
        super().check()
        self._started_calls = [call for call in self._started_calls if not call.is_done]
        busy_keys, free, waiting = set(map(ordering_key_of, self._started_calls)), [], []
        for call in self._waiting_calls:
            (waiting if ordering_key_of(call) in busy_keys else free).append(call)
            busy_keys.add(ordering_key_of(call))
        self._waiting_calls = waiting
        if free:
            self._started_calls += free
            super().start(free)


@contextmanager
def waiting_calls():
    with (
        patch.object(worker, "SteppedCalls", OrderedCalls),
        patch.object(workers, "CALLS_S", CALLS_S),
    ):
        yield
