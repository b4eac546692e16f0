"""`HostSimulation`: the workers' simulation with each worker on a host of a `Network`.

Several workers may wait for brokers at once, and go on in any order. So each has a thread. Only one
thread runs at a time, and the seed still decides everything.
"""

import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from flowlog.client.errors import ClientError, is_transient
from flowlog.streams.activity.report import WorkerReport
from flowlog.streams.runtime.worker import RESTART_PAUSE_S
from flowlog.streams.transports.memory.machine import Killed
from flowlog.testing.workers import WORKERS_MAX, WorkerSimulation
from tests.streams.simulation.network import Network
from tests.streams.simulation.network_clients import NetworkTransport

BROKER_SESSIONS_S = 4, 4, 9, 20
"""The default, Apache Kafka's, and one that is longer than a worker's patience."""


class HostSimulation(WorkerSimulation):
    """Hosts have the names of their workers."""

    def __init__(self, app, seed):
        super().__init__(app, seed)
        self.network = Network(self.cluster, self.random, self.random.choice(BROKER_SESSIONS_S))
        self.have_ports = seed // 10 % 4 > 0
        """Whether the workers can ask each other for their reports."""
        self.at_commit = lambda host, point: None
        """Called at each point of each worker's commits."""
        self._threads = ThreadPoolExecutor(WORKERS_MAX)
        self._own_turn = threading.Semaphore(0)
        self._asleep = {}
        """For each worker that waits within its step, what lets it go on."""
        self._errors = []

    @property
    def workers(self):
        return {slot.name: slot.worker for slot in self._slots if slot.worker}

    def start(self, host):
        if (slot := self._slot_of(host)).worker is None:
            self._start(slot)

    def kill(self, host):
        self._kill(self._slot_of(host))

    def run_for(self, duration_s):
        """A worker that calls this sleeps, and hands the turn back."""
        if (slot := self._current) is None:
            return super().run_for(duration_s)
        if not slot.worker.machine.is_dead:
            turn = self._asleep[slot] = threading.Semaphore(0)
            self.plan(duration_s, partial(self._wake, slot, turn))
            self._current = None
            self._own_turn.release()
            turn.acquire()
            self._current = slot
        if slot.worker.machine.is_dead:
            raise Killed

    def close(self):
        super().close()
        self._threads.shutdown()

    def _slot_of(self, host):
        return next(slot for slot in self._slots if slot.name == host)

    def _start(self, slot):
        super()._start(slot)
        worker, transport = slot.worker, NetworkTransport(self.cluster, self.network, slot.name)
        transport.machine.call_s = worker.machine.call_s
        transport.machine.fetch_limit = worker.machine.fetch_limit
        transport.machine.at = partial(self._at_point, slot.name)
        worker.transport, worker.machine = transport, transport.machine
        worker.reach._read_worker = self._read_worker
        worker.reach.start(transport)

    def _read_worker(self, app, host):
        if not ((worker := self.workers.get(host)) and worker.session):
            return "no response"
        member_id, silent = worker.session.context.input.member_id(), worker.reach.silent_brokers
        return WorkerReport(app=app, run_id="", member_id=member_id, silent_brokers=silent)

    def _at_point(self, host, point):
        self.at_commit(host, point)
        if self.workers[host].machine.is_dead:
            raise Killed

    def _kill(self, slot):
        if not slot.is_in_step:
            return super()._kill(slot)
        self._note(slot, "dies")
        slot.worker.kill(self._some)
        if slot in self._asleep:
            self._wake(slot, self._asleep[slot])

    def _step(self, slot):
        self._threads.submit(self._step_in_thread, slot)
        self._wait_for_turn()

    def _step_in_thread(self, slot):
        try:
            if slot.worker.session is not None and self.have_ports:
                slot.worker.session.committer.address = slot.name
            super()._step(slot)
        except BaseException as error:
            if isinstance(error, ClientError) and is_transient(error):
                self._note(slot, "starts again", f"after: {error}")
                slot.due_s = self._clock.now_s + RESTART_PAUSE_S
            else:
                self._errors.append(error)
        self._own_turn.release()

    def _wake(self, slot, turn):
        if self._asleep.get(slot) is turn:
            self._asleep.pop(slot).release()
            self._wait_for_turn()

    def _wait_for_turn(self):
        self._own_turn.acquire()
        if self._errors:
            raise self._errors.pop()
