"""The worker behind `app.test()`: the real `Session`, alone on a cluster in memory.

It runs in lockstep with its caller, who writes input only between two steps. So no record is ever in
flight, and each task takes one record in its turn: results depend on nothing but the input.
"""

from __future__ import annotations

import threading
from collections import defaultdict
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from math import inf
from typing import Final

from flowlog.client.offsets import Partition
from flowlog.streams.control.checks.history_checks import history_problems
from flowlog.streams.control.checks.topics import prepare_topics
from flowlog.streams.control.logs.placement_log import as_placed
from flowlog.streams.control.planning.change_plan import problems
from flowlog.streams.control.resources.inventory import take_inventory
from flowlog.streams.errors import NotHereError, ProcessingError, StateError
from flowlog.streams.ports import BY_KEY, OutRow
from flowlog.streams.queries.local import LocalTables, QueryService
from flowlog.streams.runtime.jobs.job import InputEnd
from flowlog.streams.runtime.pacing import LockstepPacing
from flowlog.streams.runtime.restoring.event_indexer import EventIndexer
from flowlog.streams.runtime.restoring.global_tables import GlobalRows
from flowlog.streams.runtime.results.counters import Counters
from flowlog.streams.runtime.serving.write_waits import WriteWaits
from flowlog.streams.runtime.session import Session, SessionOptions
from flowlog.streams.runtime.tasks.pace import OneByOne
from flowlog.streams.runtime.tasks.task import Task
from flowlog.streams.state.budget import StateMemory
from flowlog.streams.state.memory import MemoryStore
from flowlog.streams.state.store import Store
from flowlog.streams.topology.graph.names import dlq_topic
from flowlog.streams.topology.passes.patterns import pattern_of
from flowlog.streams.topology.topology import SubTopology, TaskId, Topology
from flowlog.streams.transports.memory.cluster import MemoryCluster, VirtualClock
from flowlog.streams.transports.memory.log import Log, Message
from flowlog.streams.transports.memory.machine import Killed, Point
from flowlog.streams.transports.memory.output import BufferedOutput
from flowlog.streams.transports.memory.transport import MemoryTransport

from .calls import SteppedCalls

ALL: Final = 2**31
TICK_S: Final = 2**-20
"""Each step has a moment of its own, so that its poll comes after the commit of the step before."""


class _TwoClocks(VirtualClock):
    """A clock whose wall time stands still while its monotonic time advances."""

    def __init__(self, now_ms: int) -> None:
        super().__init__()
        self.wall_ms = now_ms

    def now_ms(self) -> int:
        return self.wall_ms


class _Transport(MemoryTransport):
    """The factory for clients of the in-memory cluster. Its producers write only when they commit."""

    def open_output(
        self, app: str, *, is_transactional: bool, stop: threading.Event, fixed_id: str = ""
    ) -> BufferedOutput:
        return BufferedOutput(self._cluster, self.machine, app)


@dataclass(frozen=True, slots=True)
class _App:
    """A minimal app for a worker to run: a compiled topology with its name and settings."""

    name: str
    compiled: Topology
    partitions: int
    processing: str = "exactly_once"
    replication_factor: int | None = None

    def topology(self) -> Topology:
        return self.compiled

    def set_query_service(self, queries: QueryService | None) -> None:
        """The worker's owner routes the queries."""


class LockstepWorker:
    """A worker that runs only when its caller says so.

    Its topics, offsets and stores outlive a crash. Its `tables` answer queries from its tasks.
    """

    def __init__(
        self,
        topology: Topology,
        *,
        partitions: int,
        now_ms: int,
        beside: LockstepWorker | None = None,
    ) -> None:
        """Create the topics; `partitions` for those that name no count.

        `beside`: use the cluster of this worker of another version, and create nothing yet.
        """
        self._clock: _TwoClocks = beside._clock if beside else _TwoClocks(now_ms)
        self.cluster: MemoryCluster = beside.cluster if beside else MemoryCluster(self._clock)
        self.session: Session | None = None
        self.topology = topology = replace(topology, pattern_partitions=partitions)
        self.global_rows = GlobalRows(topology.global_tables)
        self.tables = LocalTables(self)
        self.input_end = InputEnd()
        self.counters = Counters()
        """The counters of the last session."""
        self._app = _App(topology.app, topology, partitions)
        self._stores: dict[tuple[str, int], MemoryStore] = defaultdict(MemoryStore)
        self._transport = _Transport(self.cluster)
        self._transport.machine.fetch_limit = lambda limit: ALL
        self.admin = self._transport.open_admin()
        self._indexer = EventIndexer(self.admin, self._open_store, lambda: self.running().values())
        self._indexing = threading.Lock()
        self.tables.event_index_of = self._event_index_of
        self.tables.start_wait = WriteWaits(self._running_session, lambda: self.tables).start
        if beside is None:
            self.cluster.create_topic(dlq_topic(topology.app), partitions)
            prepare_topics(self.admin, topology, partitions=partitions)

    @property
    def code(self) -> Topology:
        """The topology as it was given. `topology` is what the last session has made of it."""
        return self._app.compiled

    def _running_session(self) -> Session:
        if self.session is None:
            raise NotHereError("the worker does not run")
        return self.session

    def for_version(self, topology: Topology) -> LockstepWorker:
        """A worker of another version of the app, on the same cluster. It has not started."""
        partitions = self._app.partitions
        return LockstepWorker(topology, partitions=partitions, now_ms=self.now_ms(), beside=self)

    # Topics

    def logs(self, topic: str) -> list[Log]:
        """A topic's partitions. Raises StateError if there is no such topic."""
        if topic not in self.cluster.topics:
            raise StateError(f"no topic {topic!r} in {self.topology.app}")
        return self.cluster.topics[topic]

    def write(self, topic: str, row: OutRow, partition: int = BY_KEY) -> Message:
        """Append a record. Raises as `logs`."""
        self.logs(topic)
        return self.cluster.write(topic, row, partition)

    def maybe_add_topic(self, name: str) -> None:
        """Create a topic if it is new and matches a pattern."""
        if name not in self.cluster.topics and pattern_of(self._app.compiled, name):
            self.replace_topic(name, self._app.partitions)

    def replace_topic(self, name: str, partitions: int) -> None:
        """Create a topic that matches a pattern, or delete it if `partitions` is 0."""
        was_running = self.session is not None
        self.commit()
        self.crash()
        if partitions:
            self.cluster.create_topic(name, partitions)
        else:
            self.cluster.delete_topic(name)
        if was_running:
            self.start()

    # Running

    def start(self, *, wipe_state: bool = False) -> None:
        """Join the group and restore all tasks. They read nothing yet."""
        self.crash()
        if wipe_state:
            self._stores.clear()
        options = SessionOptions(
            self._open_store,
            StateMemory(),
            0,
            is_lockstep=True,
            open_calls=lambda _: SteppedCalls(self._transport.machine),
            input_end=self.input_end,
        )
        self.counters = options.counters
        session = self.session = Session(self._app, self._transport, options, threading.Event())
        self.topology = session.topology
        self.global_rows = session.global_rows
        self._take_tasks(session)

    def deploy(self, topology: Topology) -> None:
        """Stop, and use other code from the next `start` on. If it is refused, nothing changes.

        Raises:
            FlowlogError: a worker would refuse it; see `start_checks`.
        """
        self.commit()
        code = replace(topology, pattern_partitions=self._app.partitions)
        topology = as_placed(self.admin, code)
        for problem in problems(topology, take_inventory(self.admin, topology.app, topology)):
            raise problem
        for problem in history_problems(self.admin, topology, is_live=True):
            raise problem
        self.crash()
        self._app = replace(self._app, compiled=code)
        prepare_topics(self.admin, topology, partitions=self._app.partitions)

    def run(self, *, commit: bool = True) -> None:
        """Work until nothing is left to do. After an error the next call goes on behind it.

        Raises:
            ProcessingError: a step raised and its policy is to stop.
        """
        if self.session is None:
            return
        self.session.scheduler.catch_up(self.cluster.topics)
        while True:
            self._step(self.session, holds_commits=not commit)
            if commit and self._has_unread_input(self.session):
                continue
            pause_s = _pacing_of(self.session).next_pause_s(*self._now(), self.session.loop.load)
            if pause_s == inf:
                return
            self._clock.advance(pause_s)

    def run_in_batches(self, *, commit: bool = True) -> None:
        """Like `run`, with batches as large as those of a worker that has a backlog."""
        if (session := self.session) is None:
            return
        pace = session.steps.pace
        assert isinstance(pace, OneByOne), "the session is in lockstep"
        pace.takes_batches = True
        try:
            self.run(commit=commit)
        except ProcessingError:  # The rest of its batch is lost, so go back to the last commit.
            self.start()
            self.run(commit=commit)
            raise
        finally:
            pace.takes_batches = False

    def run_beside_command(self) -> None:
        """Do what can be done without a pause. Unlike `run`, it waits for no input that is held back."""
        while (session := self.session) is not None:
            change_count = self.cluster.change_count
            session.context.guard.poll()
            if session.is_outdated:
                self.start()
                continue
            self._step(session, holds_commits=False)
            tasks = self.running().values()
            has_calls = any(task.state.is_waiting or task.calls.is_running for task in tasks)
            is_in_change = any(task.holds.defers_commit for task in tasks)
            is_busy = has_calls or (is_in_change and session.scheduler.is_busy)
            if not is_busy and change_count == self.cluster.change_count:
                return

    def begin_pause(self) -> None:
        """See `LockstepPacing.begin_pause`."""
        if self.session is not None:
            _pacing_of(self.session).begin_pause(*self._now())

    def work(self, records: int) -> None:
        """Process at most so many records of each task, without committing."""
        if self.session is not None:
            self._step(self.session, holds_commits=True, turns=records)

    def commit(self) -> None:
        """Commit what is processed."""
        if self.session is not None:
            self.session.committer.commit()

    def crash(self, at: str = "now") -> None:
        """End the session: at once, or at a `Point` of a commit."""

        def die(point: Point) -> None:
            if point == at:
                raise Killed

        machine = self._transport.machine
        if at != "now":
            before = machine.at
            machine.at = die
            try:
                with suppress(Killed):
                    self.commit()
            finally:
                machine.at = before
        session = self.session
        self.session = None
        if session is not None:
            session.__exit__(Killed, Killed(), None)

    # The wall clock

    def advance(self, duration_ms: int) -> None:
        """Move the wall clock, and close idle windows. The next `run` fires timers, and commits."""
        self._clock.wall_ms += duration_ms
        session = self.session
        idleness = (task.progress.idleness for task in self.running().values())
        if session is not None and any(task_idleness.has_idle_close for task_idleness in idleness):
            with self._input_paused(session):
                self._clock.advance(_pacing_of(session).begin_pause(*self._now()))
                self._step(session, holds_commits=True, turns=0)

    def next_idle_close_ms(self) -> float:
        """When an `idle_close` is next due; inf if none is."""
        idleness = (task.progress.idleness for task in self.running().values())
        return min(
            (task_idleness.next_due_ms(self._clock.now_ms()) for task_idleness in idleness),
            default=inf,
        )

    # TaskHost

    def running(self) -> Mapping[TaskId, Task]:
        return {} if self.session is None else self.session.tasks.running

    def partition_count(self, sub_topology: SubTopology) -> int:
        return sub_topology.task_count(self.cluster.partition_counts())

    def known_owner_of(self, task_id: TaskId) -> str | None:
        return None

    def now_ms(self) -> int:
        return self._clock.wall_ms

    # Internals

    def _open_store(self, name: str, partition: int) -> MemoryStore:
        return self._stores[name, partition]

    def _event_index_of(self, part: Partition) -> Store | None:
        with self._indexing:  # Async calls read histories in threads.
            return self._indexer.updated_index_of(part)

    def _step(self, session: Session, *, holds_commits: bool, turns: float = inf) -> None:
        pacing = _pacing_of(session)
        pacing.holds_commits = holds_commits
        pacing.turns_left = turns
        self._clock.now_s += TICK_S
        self._transport.machine.run_background()
        session.loop.step()

    def _now(self) -> tuple[float, int]:
        return self._clock.monotonic_s(), self._clock.now_ms()

    def _take_tasks(self, session: Session) -> None:
        """Start the assigned tasks together, and have them take their turns in the order of their ids.

        No end of a topic is reported yet: a table's first load includes what the caller writes next.
        """
        tasks = session.tasks
        with self._input_paused(session):
            session.context.input.poll(0)
            while tasks.restoring_jobs():
                self._transport.machine.run_background()
                session.membership.start_restored()
        for task_id in sorted(tasks.running):
            tasks.running[task_id] = tasks.running.pop(task_id)

    @contextmanager
    def _input_paused(self, session: Session) -> Iterator[None]:
        counts = session.context.topics.counts
        parts = [
            (name, number)
            for name in self.topology.source_topics()
            for number in range(counts[name])
        ]
        session.context.input.pause(parts)
        try:
            yield
        finally:
            session.context.input.resume(parts)

    def _has_unread_input(self, session: Session) -> bool:
        topics = self.cluster.topics
        return any(
            task.progress.inputs[topic].fetched_offset < topics[topic][task.partition].end_offset
            for task in session.tasks.running.values()
            for topic in task.topics
        )


def _pacing_of(session: Session) -> LockstepPacing:
    assert isinstance(session.loop.pacing, LockstepPacing)
    return session.loop.pacing
