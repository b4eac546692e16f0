"""Deterministic simulation testing: runs an app's workers in one thread, with seeded faults.

The workers run the real loop on a cluster in memory. They start, stop, die and freeze, also in the
middle of a commit; commits are refused, and state folders are lost. Time is virtual. The real
connector loops and commands can run beside them, and die too.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from heapq import heappop, heappush
from itertools import count
from math import inf
from typing import Final, Literal, get_args

from flowlog.client.errors import ClientError
from flowlog.errors import FlowlogError
from flowlog.streams.control.checks.topics import prepare_topics
from flowlog.streams.control.logs.stored_views import with_stored_plans
from flowlog.streams.errors import NotHereError, TableMovingError
from flowlog.streams.ports import BY_KEY, Admin, CommitRefusedError, OutRow
from flowlog.streams.queries.local import LocalTables, ReadOptions
from flowlog.streams.queries.query import Page, Query
from flowlog.streams.runnable import RunnableApp
from flowlog.streams.runtime.commit_check import CommitsLostError
from flowlog.streams.runtime.memory.disk import Disk
from flowlog.streams.runtime.memory.worker import WAIT_S, MemoryWorker
from flowlog.streams.runtime.pacing import IDLE_POLL_S
from flowlog.streams.runtime.restoring.global_tables import GlobalRows
from flowlog.streams.runtime.session import Session
from flowlog.streams.runtime.tasks.task import Task
from flowlog.streams.runtime.warm_up import WARM_UP_RECORDS
from flowlog.streams.topology.topology import SubTopology, TaskId, Topology
from flowlog.streams.transports.memory.admin import MemoryAdmin
from flowlog.streams.transports.memory.cluster import MemoryCluster, VirtualClock
from flowlog.streams.transports.memory.log import Transaction
from flowlog.streams.transports.memory.machine import Killed, Point

from .commands import SimulatedCommand

WORKERS_MAX: Final = 3
STEPS_S: Final = (0.002, 0.002, 0.03, 0.12)
"""How long the steps of a worker take. On a slow one, commits and faults fall into a backlog."""
CALLS_S: Final = (0.0, 0.02, 0.4)
"""The longest that a worker's async calls take."""
QUIET_S: Final = WAIT_S + 0.5
"""An app that has written nothing for this long is done, unless it has a longer `wait`."""
SETTLE_MAX_S: Final = 300.0
FREEZES_S: Final = (0.3, 2.0, 6.0)
"""Shorter than any wait of a task, shorter than a session's timeout, and longer."""
_LOCKED_OUT: Final = {
    "APP_REPLACED": "is replaced",
    "APP_NOT_REBUILT": "is abandoned",
    "RESET_UNFINISHED": "meets a reset",
    "REPARTITION_UNFINISHED": "meets a repartitioning",
}
"""The errors with which commands end workers."""

Fault = Literal["dies", "freezes", "is refused"]
"""What can happen to a worker within a step."""


class NotSettledError(AssertionError):
    """The error raised when a simulation does not come to rest within its time limit.

    The app keeps working, a command does not end, or a worker is stuck in a step.
    """


@dataclass(frozen=True, slots=True)
class Faults:
    """The kinds of fault that a simulation may inject, besides starting and freezing workers.

    ends_workers: they stop.
    loses_work: they die with work or freeze until the group drops them, and commits are refused.
    slows_workers: their steps and async calls take time, and they fetch few records at once.
    loses_disks: a worker may start without its state folder.
    """

    ends_workers: bool = True
    loses_work: bool = True
    slows_workers: bool = True
    loses_disks: bool = True


@dataclass(slots=True, eq=False)
class _Slot:
    """A simulated machine with its disk, with or without a running worker."""

    name: str
    app: RunnableApp
    disk: Disk = field(default_factory=Disk)
    worker: MemoryWorker | None = None
    due_s: float = -inf
    step_s: float = STEPS_S[0]
    is_in_step: bool = False
    busy_since_s: float = inf


class WorkerSimulation:
    """A simulation of an app's workers on a cluster in memory, with faults that a seed chooses.

    Write input, call `disturb` and `settle`, and read the results from `cluster`.
    """

    def __init__(
        self,
        app: RunnableApp,
        seed: int,
        *,
        clock: VirtualClock | None = None,
        faults: Faults | None = None,
        runs_connectors: bool = False,
    ) -> None:
        """Create the cluster and the app's topics. No worker runs yet."""
        self.random = random.Random(seed)
        self.cluster = MemoryCluster(clock, is_incremental=self._chance(0.6))
        self.on_switch: Callable[[MemoryWorker | None], None] = lambda worker: None
        """Called with the worker whose code runs from now on."""
        self.dies_at: Callable[[Point], bool] = lambda point: False
        """Asked at each point of each worker: true kills it there."""
        self.exits: list[FlowlogError] | None = None
        """If a list, it gets the errors that end workers, and `settle` raises the first of them.
        Otherwise such an error is raised at once, through the steps of other workers too."""
        self.events: list[str] = []
        """What happened, for a report."""
        self.fault_counts: Counter[str] = Counter()
        self._apps: list[RunnableApp] = []
        self._faults = faults or Faults()
        self._clock = self.cluster.clock
        self._clock.on_sleep = self._sleep
        self._slots: list[_Slot] = []
        self._current: _Slot | None = None
        self._fault_rate = 0.0
        self._next_fault: tuple[Point, Fault | None] | None = None
        self._fetch_limit = self.random.choice((2, 10, 1_000))
        self._keeps_standbys = self._chance(0.25)
        self._warm_up_records = 0 if seed % 2 else WARM_UP_RECORDS
        self._planned: list[tuple[float, int, Callable[[], object]]] = []
        self._numbers = count()
        self.tables = _AnyWorkersTables(self)
        self._runs_connectors = runs_connectors
        self._commands: list[SimulatedCommand] = []
        self.admin = MemoryAdmin(self.cluster)
        prepare_topics(
            self.admin, with_stored_plans(self.admin, app.topology()), partitions=app.partitions
        )
        self.add_version(app)

    def add_version(self, app: RunnableApp) -> None:
        """Add machines for a version of the app. The workers of a replaced one end by themselves."""
        self._apps.append(app)
        first = WORKERS_MAX * (len(self._apps) - 1)
        self._slots += [_Slot(f"worker {first + n}", app) for n in range(WORKERS_MAX)]
        app.set_query_service(self.tables)

    def remove_version(self, app: RunnableApp) -> None:
        """Stop the workers of a version, and remove its machines."""
        ending = [slot for slot in self._slots if slot.app is app]
        self._slots = [slot for slot in self._slots if slot.app is not app]
        for slot in ending:
            self._end(slot)

    def deploy(self, app: RunnableApp, *, is_rolling: bool = False) -> None:
        """Stop all workers, and leave only machines with this code. They keep their state folders.

        `is_rolling`: the workers of this version start again with the code, one after the other.
        """
        own = [slot for slot in self._slots if slot.app.topology().app == app.topology().app]
        own = own[-WORKERS_MAX:]
        ending = [slot for slot in self._slots if not is_rolling or slot not in own]
        self._slots = [*own] if is_rolling else []  # A machine that is not listed stays down.
        for slot in ending:
            self._end(slot)
        self.add_version(app)
        for old, new in zip(own, self._slots[-WORKERS_MAX:], strict=False):
            was_running = old.worker is not None
            new.disk = old.disk
            self._slots = [slot for slot in self._slots if slot is not old]
            if was_running:
                self._end(old)
                self._start(new)
                self.run_for(self.random.uniform(0, 1))

    def close(self) -> None:
        """End all workers."""
        self._fault_rate = 0
        self._next_fault = None
        for command in self._commands:
            command.kill()
        for slot in self._slots:
            self._kill(slot)
        for app in self._apps:
            app.set_query_service(None)

    # Input

    def plan(self, delay_s: float, action: Callable[[], object]) -> None:
        """Do something later, while the workers run. They do not settle before."""
        heappush(self._planned, (self._clock.now_s + delay_s, next(self._numbers), action))

    def write(self, topic: str, row: OutRow, partition: int = BY_KEY) -> None:
        """Append a record."""
        self.cluster.write(topic, row, partition)

    def write_in_transaction(self, topic: str, row: OutRow, partition: int = BY_KEY) -> None:
        """Append a record in a transaction that stays open for a while; a first attempt may abort."""
        for is_aborted in (True, False) if self._chance(0.5) else (False,):
            transaction = Transaction(self._clock.now_s)
            partition = self.cluster.write(topic, row, partition, transaction).partition()
            end = partial(self.cluster.end_transaction, transaction, is_aborted=is_aborted)
            self.plan(self.random.uniform(0, 3), end)
            self.fault_counts["aborted input" if is_aborted else "open input"] += 1

    # Commands

    def command(
        self, run: Callable[[Admin], object], *, dies_after: int | None = None
    ) -> SimulatedCommand:
        """Start a command beside the workers. It dies after so many changes to the cluster."""
        self._commands.append(command := SimulatedCommand(self.cluster, run, self.plan, dies_after))
        return command

    def finish(self, command: SimulatedCommand) -> object:
        """Run until the command has ended; return its result, or raise its error."""
        end_s = self._clock.now_s + SETTLE_MAX_S
        while not command.outcome.done():
            if self._clock.now_s > end_s:
                raise NotSettledError("the command does not end")
            self.run_for(0.1)
        return command.outcome.result()

    def use_outside(self) -> None:
        """Let a fault strike the current worker here. A test's sources and sinks call this."""
        assert self._current is not None
        assert self._current.worker is not None
        self._current.worker.machine.at("outside")

    # Running

    def start_workers(self, count: int) -> None:
        """Start workers of the latest version until at least `count` run."""
        for slot in self._slots[-WORKERS_MAX:][:count]:
            if slot.worker is None:
                self._start(slot)

    def stop_workers(self, app: RunnableApp | None = None) -> None:
        """Stop or kill each worker, or each of one version."""
        for slot in self._slots:
            if app in (None, slot.app):
                self._end(slot)

    def disturb(self, duration_s: float, fault_count: float) -> None:
        """Run for a while, with about so many faults between steps, and as many within steps."""
        self._fault_rate = fault_count / 40 if self._faults.loses_work else 0
        end_s = self._clock.now_s + duration_s
        while (left_s := end_s - self._clock.now_s) > 0:
            pause_s = self.random.expovariate(fault_count / duration_s)
            self.run_for(min(pause_s, left_s))
            if pause_s < left_s:
                self._disturb_a_worker()
        self._fault_rate = 0

    def wait_for_group(self) -> None:
        """Run until the workers have their partitions, so that the next faults meet work."""
        end_s = self._clock.now_s + SETTLE_MAX_S
        while self._waiting_reason() and self._clock.now_s < end_s:
            self.run_for(0.05)

    def fail_next_commit(self, fault: Fault | None = None) -> None:
        """Make the next commit of any worker meet a fault, unless the workers settle first."""
        if self._faults.loses_work:
            self._next_fault = self.random.choice(("flushed", "offsets", "committed")), fault

    @contextmanager
    def frozen(self, sessions: Collection[Session]) -> Iterator[None]:
        """Freeze the workers of these sessions during the block: no steps, and no heartbeats."""
        slots = [slot for slot in self._slots if slot.worker and slot.worker.session in sessions]
        for slot in slots:
            assert slot.worker is not None
            machine = slot.worker.machine
            slot.due_s = inf
            machine.silent_since_s = min(machine.silent_since_s, self._clock.now_s)
            self._note(slot, "freezes")
        yield
        for slot in slots:
            slot.due_s = min(slot.due_s, self._clock.now_s)
            self._note(slot, "thaws")

    def pass_days(self, count: int) -> None:
        """Let days pass in which no worker runs.

        The changelogs are compacted, and lose their deletes.
        """
        self.note(f"{count} days pass")
        self._clock.advance(count * 86_400)
        self.cluster.expire()
        for name, logs in self.cluster.topics.items():
            is_compacted = self.cluster.settings[name].get("cleanup.policy") == "compact"
            if is_compacted and name.endswith("-changelog"):
                for log in logs:
                    log.compact(deletes_before=log.end_offset)

    def settle(self, quiet_s: float | None = None) -> None:
        """Run until all input is processed, and nothing has been written for `quiet_s`.

        By default that is long enough for all partitions to fall silent, and for time to pass them.

        Raises:
            NotSettledError: that does not happen.
            FlowlogError: a worker has ended with it.
        """
        if quiet_s is None:
            wait_ms = self._apps[-1].topology().time_rules.wait_ms
            quiet_s = QUIET_S + (0 if wait_ms is None else max(0, wait_ms / 1000 - WAIT_S))
        end_s = self._clock.now_s + SETTLE_MAX_S
        left_s = quiet_s
        while left_s > 0:
            change_count = self.cluster.change_count
            self.run_for(0.25)
            if self.exits:
                raise self.exits[0]
            reason = self._busy_reason()
            if change_count != self.cluster.change_count:
                reason = reason or "it keeps writing"
            if reason and self._clock.now_s > end_s:
                raise NotSettledError(f"the app does not come to rest: {reason}")
            left_s = quiet_s if reason else left_s - 0.25
        self._next_fault = None

    def run_for(self, duration_s: float) -> None:
        """Step the workers, each when its poll would return.

        A worker that calls this sleeps meanwhile.
        """
        clock = self._clock
        end_s = self._clock.now_s + duration_s
        while True:
            awake = [slot for slot in self._slots if slot.worker and not slot.is_in_step]
            slot = min(awake, key=lambda candidate: candidate.due_s, default=None)
            step_s = inf if slot is None else slot.due_s
            due_s = min(step_s, self._planned[0][0] if self._planned else inf)
            clock.now_s = max(clock.now_s, min(due_s, end_s))
            if due_s > end_s:
                return
            if slot is not None and due_s == step_s:
                self._step(slot)
            else:
                _, _, action = heappop(self._planned)
                action()

    def _sleep(self, duration_s: float) -> None:
        """Run the others while a worker waits within its step. Fail if it waits for ever."""
        slot = self._current
        if slot is not None and self._clock.now_s > slot.busy_since_s + SETTLE_MAX_S:
            raise NotSettledError(f"{slot.name} is stuck in a step")
        self.run_for(duration_s)

    def _step(self, slot: _Slot) -> None:
        worker = slot.worker
        assert worker is not None
        self._thaw(worker)
        self._within(slot, worker.step)
        # A message would end a longer wait.
        wait_s = max(min(worker.machine.poll_wait_s, IDLE_POLL_S), slot.step_s)
        slot.due_s = self._clock.now_s + wait_s * self.random.uniform(1, 1.2)

    def _thaw(self, worker: MemoryWorker) -> None:
        """Let a worker's heartbeats arrive again, unless the group has dropped it meanwhile."""
        if worker.machine.silent_since_s < inf:
            self.cluster.expire()
            worker.machine.silent_since_s = inf

    def _within(self, slot: _Slot, action: Callable[[], None]) -> None:
        before = self._current
        self._current = slot
        slot.is_in_step = True
        slot.busy_since_s = self._clock.now_s
        self.on_switch(slot.worker)
        try:
            action()
        except CommitsLostError:
            if self.cluster.away_s == -inf:
                raise
            self._note(slot, "starts again after lost commits")
        except FlowlogError as error:
            if isinstance(error, ClientError) and error.code == "PARTITIONS_CHANGED":
                self._note(slot, "starts again with other tasks")
                return
            if error.code not in _LOCKED_OUT and self.exits is None:
                raise
            self._note(slot, _LOCKED_OUT.get(error.code, f"exits with {error.code}"))
            slot.worker = None
            if error.code in ("APP_REPLACED", "APP_NOT_REBUILT"):  # Nobody starts it again.
                self._slots = [
                    other for other in self._slots if other.app is not slot.app or other.worker
                ]
            elif self.exits is not None:
                self.exits.append(error)
        finally:
            self._current = before
            slot.is_in_step = False
            self.on_switch(before.worker if before else None)
        if slot.worker is not None and slot.worker.machine.is_dead:
            slot.worker = None

    def _waiting_reason(self) -> str:
        sessions = self.sessions()
        if not sessions or len(sessions) < len(self._workers()):
            return "a worker is starting"
        if not all(session.has_joined for session in sessions):
            return "a worker waits for a snapshot"
        if any(session.warm_up and session.warm_up.is_copying for session in sessions):
            return "a worker copies tables before it joins"
        if any(worker.machine.silent_since_s < inf for worker in self._workers()):
            return "a worker is frozen"
        is_stable = all(self.cluster.group(session.topology.app).is_stable for session in sessions)
        has_dead = len(self.cluster.group(sessions[0].topology.app).members) > len(sessions)
        return "the group is rebalancing" if has_dead or not is_stable else ""

    def _busy_reason(self) -> str:
        if reason := self._waiting_reason() or ("more input comes" if self._planned else ""):
            return reason
        sessions = self.sessions()
        if any(session.tasks.restoring_jobs() for session in sessions):
            return "a task is being restored"
        if jobs := [name for session in sessions for name in session.scheduler.unfinished()]:
            return f"{jobs[0]} is in progress"
        if any(producer.transaction for producer in self.cluster.producers.values()):
            return "a transaction is open"
        if any(
            status.state == "retrying"
            for worker in self._workers()
            for status in worker.connectors.statuses()
        ):
            return "a connector is retrying"
        if not all(group.is_settled for group in self.cluster.groups.values()):
            return "a connector's group is rebalancing"
        parts = {part for session in sessions for part in session.tasks.running_parts()}
        topics = sessions[0].topology.source_topics()
        if len(parts) < sum(len(self.cluster.topics[name]) for name in topics):
            return "a partition has no task"
        tasks = (task for session in sessions for task in session.tasks.running.values())
        busy = (
            task
            for task in tasks
            if task.is_dirty or task.calls.has_records or not task.inputs.is_idle
        )
        return next((f"task {task.id} has work" for task in busy), "")

    # Faults

    def _disturb_a_worker(self) -> None:
        slot = self.random.choice(self._slots)
        if slot.worker is None:
            self._start(slot)
            if self._faults.ends_workers and self._chance(0.3):  # as in a crash loop
                self.plan(self.random.uniform(0.3, 1.5), partial(self._stop_briefly, slot))
        elif self._chance(0.25) or not self._faults.ends_workers:
            self._freeze(slot, slot.worker)
        else:
            self.random.choice((self._stop, self._kill)[: 1 + self._faults.loses_work])(slot)
            self._maybe_replace(slot)

    def _stop_briefly(self, slot: _Slot) -> None:
        if slot.worker is not None and not slot.is_in_step:
            self._stop(slot)
            self._maybe_replace(slot)

    def _freeze(self, slot: _Slot, worker: MemoryWorker) -> None:
        machine = worker.machine
        loses_work = self._faults.loses_work
        if loses_work or machine.silent_since_s == inf:
            freeze_s = self.random.choice(FREEZES_S if loses_work else FREEZES_S[:-1])
            self._note(slot, "freezes", f"for {freeze_s} s")
            machine.silent_since_s = min(machine.silent_since_s, self._clock.now_s)
            slot.due_s = self._clock.now_s + freeze_s

    def _at(self, slot: _Slot, worker: MemoryWorker, point: Point) -> None:
        """Decide whether a fault strikes a worker at this point of its step, and cause it."""
        fault: Fault | None = None
        if self.dies_at(point):
            fault = "dies"
        elif self._next_fault is not None and self._next_fault[0] == point:
            fault = self._next_fault[1]
            self._next_fault = None
        elif self._fault_rate and self._chance(self._fault_rate / (4 if point == "sent" else 1)):
            self._fault_rate *= 0.7
        else:
            return
        fault = fault or self.random.choice(get_args(Fault))
        if fault == "dies":
            self._note(slot, fault, f"at {point}")
            worker.kill(self._some)
            self.plan(self.random.uniform(0, 5), partial(self._maybe_replace, slot))
            raise Killed
        if fault == "freezes":
            freeze_s = self.random.choice(FREEZES_S)
            self._note(slot, fault, f"for {freeze_s} s at {point}")
            worker.machine.silent_since_s = self._clock.now_s
            self.run_for(freeze_s)
            self._thaw(worker)
        elif point in ("sent", "flushed", "offsets"):
            self._note(slot, fault, f"at {point}")
            raise CommitRefusedError("a fault of the simulation")

    def _maybe_replace(self, slot: _Slot) -> None:
        is_last = not any(other.worker for other in self._slots if other.app is slot.app)
        if slot.worker is None and slot in self._slots and (is_last or self._chance(0.5)):
            self._start(slot)

    def _start(self, slot: _Slot) -> None:
        if self._faults.loses_disks and self._chance(0.3):
            self._note(slot, "loses its state folder")
            slot.disk.wipe()
        self._note(slot, "starts")
        worker = MemoryWorker(
            slot.app,
            self.cluster,
            slot.disk,
            standbys=self._keeps_standbys,
            warm_up_records=self._warm_up_records,
            runs_connectors=self._runs_connectors,
        )
        worker.machine.at = lambda point: self._at(slot, worker, point)
        if self._faults.slows_workers:
            slot.step_s = self.random.choice(STEPS_S)
            call_s = self.random.choice(CALLS_S)
            worker.machine.call_s = lambda: call_s * self.random.random() ** 2
            worker.machine.fetch_limit = lambda most: min(
                most, self.random.randint(1, self._fetch_limit)
            )
        slot.due_s = self._clock.now_s + self.random.uniform(0, 0.2)
        slot.worker = worker

    def _end(self, slot: _Slot) -> None:
        if slot.worker is not None:
            self.random.choice((self._stop, self._kill))(slot)

    def _stop(self, slot: _Slot) -> None:
        assert slot.worker is not None
        self._note(slot, "stops")
        self._thaw(slot.worker)
        self._within(slot, slot.worker.stop)
        slot.worker = None

    def _kill(self, slot: _Slot) -> None:
        if (worker := slot.worker) is not None:
            self._note(slot, "dies")
            worker.kill(self._some)
            self._within(slot, worker.close)

    def _note(self, slot: _Slot, event: str, detail: str = "") -> None:
        self.fault_counts[event] += 1
        self.note(f"{slot.name} {event} {detail}".rstrip())

    def note(self, event: str) -> None:
        """Add to `events`."""
        self.events.append(f"{self._clock.now_s:8.2f} s: {event}")

    def _chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def _some(self, count: int) -> int:
        return self.random.choice((0, count, self.random.randint(0, count)))

    # What runs

    def _workers(self) -> list[MemoryWorker]:
        return [slot.worker for slot in self._slots if slot.worker is not None]

    def sessions(self) -> list[Session]:
        """The sessions of the living workers. That of the worker whose step is running comes last."""
        slots = sorted(self._slots, key=lambda slot: slot is self._current)
        return [slot.worker.session for slot in slots if slot.worker and slot.worker.session]


class _AnyWorkersTables(LocalTables):
    """A reader of the app's tables across all simulated workers.

    It answers a query from the worker that has the task, as forwarding between real workers does.
    """

    def __init__(self, simulation: WorkerSimulation) -> None:
        super().__init__(_AllWorkers(simulation))

    def _read(self, options: ReadOptions, query: Query, partition: int) -> Page:
        try:
            return self._read_here(query, partition)
        except NotHereError as error:
            raise TableMovingError(str(error)) from None


class _AllWorkers:
    """A view of all simulated workers' tasks for queries, as if one process ran them."""

    def __init__(self, simulation: WorkerSimulation) -> None:
        self._simulation = simulation

    @property
    def topology(self) -> Topology:
        return self._simulation.sessions()[-1].topology

    @property
    def global_rows(self) -> GlobalRows:
        return self._simulation.sessions()[-1].global_rows

    def running(self) -> Mapping[TaskId, Task]:
        """The running tasks of all workers.

        Of two workers that have a task, one is frozen: its last commit is the older one.
        """
        tasks = [
            task
            for session in self._simulation.sessions()
            for task in session.tasks.running.values()
        ]
        tasks.sort(key=lambda task: task.committed_position.commit_number)
        return {task.id: task for task in tasks}

    def partition_count(self, sub_topology: SubTopology) -> int:
        return sub_topology.task_count(self._simulation.cluster.partition_counts())

    def known_owner_of(self, task_id: TaskId) -> str | None:
        return None

    def now_ms(self) -> int:
        return self._simulation.cluster.clock.now_ms()
