"""Runs async user functions in simulated time, for tests on a cluster in memory."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Sequence
from typing import Final

from flowlog.streams.runtime.calls.call_pool import Call, CallPool
from flowlog.streams.topology.graph.nodes import CallingNode
from flowlog.streams.transports.memory.machine import Machine

CHECK_S: Final = 0.05


class SteppedCalls(CallPool):
    """An executor of concurrent calls of user functions, whose calls end in simulated time.

    `start` runs the calls to their end, in real time. The worker sees each end `Machine.call_s` later.

    So what the worker does depends on the seed alone, not on the pool's thread. Backoffs and rate
    limits take no time.
    """

    def __init__(self, machine: Machine) -> None:
        super().__init__(machine.clock)
        self._machine = machine
        self._ended = threading.Semaphore(0)
        self._hidden: list[tuple[float, Call]] = []

    def start(self, calls: Sequence[Call]) -> None:
        super().start(calls)
        for _ in calls:
            while not self._ended.acquire(timeout=CHECK_S):
                super().check()
        last_ends_s = {(call.caller.step, call.ordering_key): end_s for end_s, call in self._hidden}
        for call in calls:
            call.duration_s = self._machine.call_s()
            end_s = self._clock.monotonic_s() + call.duration_s
            if (
                call.ordering_key is not None
            ):  # It must not end before the earlier calls of its ordering key.
                ordering_key = call.caller.step, call.ordering_key
                end_s = last_ends_s[ordering_key] = max(end_s, last_ends_s.get(ordering_key, end_s))
            self._hidden.append((end_s, call))
        self.check()

    def check(self) -> None:
        super().check()
        now_s = self._clock.monotonic_s()
        for end_s, call in self._hidden:
            if end_s <= now_s:
                call.end()
        self._hidden = [entry for entry in self._hidden if not entry[1].is_done]

    def let_calls_run(self) -> None:
        """Do nothing, because the calls have ended already."""

    def has_free_place(self, step: CallingNode) -> bool:
        return True

    async def sleep(self, duration_s: float) -> None:
        await asyncio.sleep(0)

    def _note_end(self, call: Call) -> None:
        self._ended.release()
