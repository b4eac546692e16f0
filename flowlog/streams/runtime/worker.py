"""A worker: one consumer, one producer, the tasks of the partitions that the group gives it.

The thread that calls `run` does the work: it polls, processes each task and commits periodically.
Other threads include librdkafka's, the restorer, an event loop for async steps, the HTTP server and
the watchdog.
"""

from __future__ import annotations

import dataclasses
import gc
import logging
import os
import signal
import threading
import time
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from math import inf
from pathlib import Path
from typing import Any, Final

from msgspec.structs import replace

from flowlog.client.cluster import Cluster
from flowlog.client.errors import TIMED_OUT, ClientError, is_transient
from flowlog.client.offsets import Partition, end_offsets
from flowlog.client.settings import DEFAULT_BOOTSTRAP, ClientSettings
from flowlog.errors import FlowlogError
from flowlog.logs import configure_logging
from flowlog.streams.errors import TableMovingError
from flowlog.streams.runtime.admin.compaction import CompactionWatch
from flowlog.streams.runtime.admin.matches import MatchWatch, may_pass
from flowlog.streams.runtime.admin.starting import check_start
from flowlog.streams.runtime.admin.topics import TopicWatch, prepare_topics
from flowlog.streams.runtime.admin.trimming import Trimmer
from flowlog.streams.runtime.kafka.abandoned_commits import end_abandoned_commits
from flowlog.streams.runtime.kafka.group_protocol import (
    GroupProtocol,
    is_waiting_for,
    prepare_group,
)
from flowlog.streams.runtime.kafka.group_reader import (
    BATCH_RECORDS,
    OFFSET_UNKNOWN,
    GroupReader,
)
from flowlog.streams.runtime.kafka.leader_watch import LeaderWatch
from flowlog.streams.runtime.kafka.positions import (
    PositionEncoder,
    committed_positions,
    decode_position,
)
from flowlog.streams.runtime.kafka.sender import (
    CommitRefusedError,
    KafkaSender,
    MetadataTooLargeError,
    TransactionalSender,
    end_transaction_of,
)
from flowlog.streams.runtime.queries.http_server import HttpServer
from flowlog.streams.runtime.queries.owners import Owners
from flowlog.streams.runtime.queries.remote import RoutedTables
from flowlog.streams.runtime.restoring.global_tables import GlobalReader, GlobalRows
from flowlog.streams.runtime.restoring.restorer import Restorer
from flowlog.streams.runtime.restoring.standbys import Standbys
from flowlog.streams.runtime.tasks.async_steps import AsyncRunner
from flowlog.streams.runtime.tasks.backlogs import IdleWriters, detect_backlogs
from flowlog.streams.runtime.tasks.freshness import Freshness
from flowlog.streams.runtime.tasks.idleness import Idleness
from flowlog.streams.runtime.tasks.inputs import SETTLE_S
from flowlog.streams.runtime.tasks.outputs import Sender
from flowlog.streams.runtime.tasks.pace import Pace
from flowlog.streams.runtime.tasks.pulse import Pulse
from flowlog.streams.runtime.tasks.task import Task
from flowlog.streams.runtime.tasks.task_set import (
    Assigned,
    DamagedStoreError,
    OpenStore,
    TaskSet,
    TopicPart,
    rocks_opener,
)
from flowlog.streams.runtime.versions.guard import VersionGuard
from flowlog.streams.state.budget import DEFAULT_MEMORY, StateMemory
from flowlog.streams.state.store import Store
from flowlog.streams.topology.nodes import TableSourceNode
from flowlog.streams.topology.topology import SubTopology, TaskId, Topology

from .commit_check import CommitCheck, CommitsLostError, commits_ahead
from .intake import Intake
from .runnable import RunnableApp
from .watchdog import BatchEndedError, CallTooLongError, Watchdog

GC_THRESHOLDS: Final = (100_000, 50, 100)


@contextmanager
def rare_garbage_collection() -> Iterator[None]:
    """Run the cycle collector rarely: batches allocate many short-lived tuples, but no cycles."""
    before = gc.get_threshold()
    gc.collect()
    gc.freeze()
    gc.set_threshold(*GC_THRESHOLDS)
    try:
        yield
    finally:
        gc.set_threshold(*before)
        gc.unfreeze()


log: Final = logging.getLogger("flowlog.streams.worker")

DEFAULT_STATE_DIR: Final = Path("flowlog-state")
COMMIT_INTERVAL_MS: Final = 100
BACKLOG_COMMIT_S: Final = 1.0  # results are late anyway then, and fewer commits catch up sooner
DIRTY_KEYS_MAX: Final = 100_000
IDLE_POLL_S: Final = 0.1
IDLE_CHECK_S: Final = 0.2
IDLE_AFTER_MS: Final = 1_000  # after this, an idle task stops blocking downstream tasks
JOIN_BATCH_RECORDS: Final = 10_000  # tasks with several inputs need to see further ahead
BURST_S: Final = 5.0  # steps that run this long at once may outlast a transaction next time
EARLY_ROWS: Final = 1_000  # so many results are worth sending before the commit
WORK_S: Final = 0.5  # processing time between polls
START_WAIT_S: Final = 60.0
STOP_WAIT_S: Final = 30.0
STALLED_AFTER_S: Final = 60.0
STORE_FLUSH_S: Final = 30.0
TABLE_AWAY_MAX_S: Final = 120.0
OWNERS_WAIT_S: Final = 2.0
RESTART_PAUSE_S: Final = 1.0
_REDONE: Final = (BatchEndedError, CommitRefusedError, TableMovingError)
"""After these the work since the last commit is done again."""


class Worker:
    """Runs an app against a cluster; see the module."""

    def __init__(
        self,
        app: RunnableApp,
        *,
        bootstrap: str,
        state_dir: Path | None = None,
        http: str | None = None,
        client_config: Mapping[str, str] | None = None,
        commit_interval_ms: int = COMMIT_INTERVAL_MS,
        standbys: bool = False,
        open_store: OpenStore | None = None,
        state_memory: str | None = None,
    ) -> None:
        """Nothing connects yet.

        Args:
            bootstrap: HOST:PORT,... of the cluster.
            state_dir: where tables are stored; one per worker process. `flowlog-state` if None.
            http: HOST:PORT to serve queries at; port 0 for a free port, PORT+ for that port or the
                next free one; no server if None.
            client_config: librdkafka properties that override the worker's own.
            commit_interval_ms: the time between commits; at least a second during a backlog.
            standbys: keep standbys of the tables that would move here if another worker died.
            open_store: opens stores; RocksDB under `state_dir` if None.
            state_memory: the memory budget for all tables, such as "2GB"; `FLOWLOG_STATE_MEMORY` or
                512MB if None.

        Raises:
            ConfigError: `state_memory` is not a valid size.
        """
        self._app = app
        self._topology = app.topology()
        self._settings = ClientSettings(bootstrap=bootstrap, properties=dict(client_config or {}))
        self._cluster = Cluster(self._settings)
        self._state_dir = state_dir or DEFAULT_STATE_DIR
        self._memory = StateMemory(
            state_memory or os.environ.get("FLOWLOG_STATE_MEMORY") or DEFAULT_MEMORY
        )
        self._open_store = open_store or rocks_opener(
            self._state_dir, self._topology.app, self._memory
        )
        self._http_address = http
        self._keeps_standbys = standbys
        self._standbys: Standbys | None = None
        self._commit_interval_s = commit_interval_ms / 1000
        has_joins = any(len(part.sources) > 1 for part in self._topology.sub_topologies)
        self._poll_records = JOIN_BATCH_RECORDS if has_joins else BATCH_RECORDS
        self._stop = threading.Event()
        self._counts: dict[str, int] = {}
        self._address = ""
        self._last_commit_s = self._last_tick_s = -inf
        self._next_idle_check_s = 0.0
        self._next_store_flush_s = 0.0
        self._next_turn: Task | None = None
        self._has_started = False
        self._has_new_tasks = False
        self._has_more_work = False
        """Whether buffered messages are ready to process."""
        self._queries_failing_since_s: float | None = None
        """When the steps' table queries started failing."""
        self._restoring_parts: dict[TaskId, list[TopicPart]] = {}
        self._restart_reason: FlowlogError | None = None
        """An error found while polling that restarts all tasks from the last commit. That poll's
        messages are dropped and read again."""
        self.global_rows = GlobalRows(self._topology.global_tables)
        self._idleness = Idleness(self._topology)
        self._freshness = Freshness(lambda parts: self._reader.seen_ends(parts), time.monotonic())
        self._pace = Pace()
        self._positions = PositionEncoder()
        self._early_rows: float = 1 if app.processing == "at_least_once" else EARLY_ROWS
        """A task sends its results before the commit once it has this many. That opens a transaction,
        which a long batch may outlast, so after the first long batch nothing is sent early."""
        self._guard = VersionGuard(self._cluster, self._topology)
        self._matches = MatchWatch(self._cluster, self._topology)
        self._server: HttpServer | None = None
        self._protocol: GroupProtocol
        self._topics: TopicWatch
        self._tasks: TaskSet
        self._reader: GroupReader
        self._intake: Intake
        self._commit_check: CommitCheck
        self._watchdog: Watchdog
        self._sender: KafkaSender
        self._outlet: Sender

    def run(self, stop: threading.Event) -> None:
        """Work until `stop` is set, then commit and leave the group.

        Raises:
            ProcessingError: a step raised and its policy is to stop.
            FlowlogError: the cluster cannot be reached at start, or refuses for good.
        """
        with rare_garbage_collection():
            self._run(stop)

    def _run(self, stop: threading.Event) -> None:
        self._stop = stop
        try:
            self._cluster.metadata()  # A wrong address fails at once.
            self._keep_running(stop)
        finally:
            if self._topology.patterns:
                self._stop_queries()
            self._matches.close()

    def _stop_queries(self) -> None:
        self._app.set_query_service(None)
        if self._server is not None:
            self._server.stop()
            self._server = None

    def _keep_running(self, stop: threading.Event) -> None:
        """Run the tasks until `stop` is set. Only the first start gives up on transient errors."""
        give_up_s = time.monotonic() + START_WAIT_S
        while True:
            try:
                self._run_tasks(stop)
            except ClientError as error:
                is_early = is_transient(error) and time.monotonic() <= give_up_s
                if not (may_pass(error) if self._has_started else is_early):
                    raise
                log.warning("%s: %s; starting again", self._topology.app, error)
                stop.wait(RESTART_PAUSE_S)
            if stop.is_set():
                return
            self._pace, self._restart_reason = Pace(), None

    def _run_tasks(self, stop: threading.Event) -> None:
        """Join the group and work, until `stop` is set or the worker has to start again."""
        self._guard.check()
        topology = self._matches.start()
        inventory = check_start(self._cluster, topology)
        self._counts = prepare_topics(self._cluster, topology, partitions=self._app.partitions)
        self._topology = dataclasses.replace(topology, sorted_before=inventory.sorted_topics)
        self._topics = TopicWatch(self._cluster, self._topology, self._counts)
        self._protocol = prepare_group(self._cluster, self._topology)
        self._sender = self._make_sender()
        global_reader = GlobalReader(self._cluster, self._settings, self.global_rows)
        try:
            global_reader.start()
        except BaseException:
            self._sender.close()
            raise
        pulse = Pulse()
        runner = AsyncRunner(pulse)
        restorer = self._restorer = Restorer(self._cluster, self._settings, self._topology.app)
        self._outlet = self._guard.wrap_sender(self._sender)
        self._tasks = TaskSet(
            self._topology,
            self._open_store,
            restorer,
            runner,
            self.global_rows,
            partition_counts=self._counts,
            topic_ids=self._topics.ids,
            reads_from_start=self._settings.reads_from_start,
            cluster_option=self._settings.option,
            memory=self._memory,
            pulse=pulse,
        )
        self._tasks.is_taken_over = self._has_commit
        self._guard.running_parts = self._running_parts
        self._reader = GroupReader(
            self._settings,
            self._protocol,
            self._topology.app,
            self._topology.source_topics(),
            tables=self._table_topics(),
            from_start=self._topology.matched_counts().keys(),
            before_assigned=self._before_assigned,
            on_assigned=self._on_assigned,
            on_revoked=self._on_revoked,
            on_lost=self._on_lost,
            on_no_offsets=lambda: end_abandoned_commits(self._quick_cluster(), self._topology.app),
            stop=stop,
        )
        leaders = LeaderWatch(self._cluster)
        self._intake = Intake(
            self._reader,
            self._tasks,
            self._guard,
            self._freshness,
            self._idleness,
            CompactionWatch(self._quick_cluster(), self._topology),
            leaders,
            on_repeat=self._check_topics,
        )
        self._commit_check = CommitCheck(self._reader, self._sender)
        self._standbys = self._make_standbys()
        self._trimmer = Trimmer(self._cluster, self._topology)
        self._idle_writers = IdleWriters(self._quick_cluster(), self._topology)
        self.owners = Owners(self._quick_cluster(), self._topology.app, self._topology)
        self._watchdog = self._make_watchdog(pulse, runner)
        tables = RoutedTables(self)
        self._app.set_query_service(tables)
        try:
            if self._http_address is not None and self._server is None:
                server = HttpServer(self, tables, self._http_address, self._settings.addresses())
                self._server = server
                self._address = server.start()
                log.info("%s: serving queries at http://%s", self._topology.app, server.address)
            self._has_started = True
            log.info("%s: worker started on %s", self._topology.app, self._settings.bootstrap)
            while not stop.is_set() and not self._matches.has_changed:
                self._step()
            self._on_revoked(self._tasks.partitions())
        except CommitsLostError as error:
            log.error("%s: %s", self._topology.app, error)
            self._drop_work()
            if self._standbys is not None:
                self._standbys.close(clears=True)
        except DamagedStoreError as error:
            log.error("%s: %s", self._topology.app, error)
            self._drop_work()
        except CallTooLongError as error:
            log.warning("%s: %s", self._topology.app, error)
            self._drop_work()
            longer = {**self._settings.properties, "max.poll.interval.ms": str(error.interval_ms)}
            self._settings = dataclasses.replace(self._settings, properties=longer)
        except BaseException:
            self._drop_work()  # do not commit partial work during shutdown
            raise
        finally:
            if not self._matches.has_changed:  # Across a restart, the address stays the same.
                self._stop_queries()
            self._watchdog.close()
            leaders.close()
            self._reader.close()
            self._tasks.drop()
            if self._standbys is not None:
                self._standbys.close()
            restorer.close()
            self._idle_writers.close()
            self._sender.close()
            self._guard.close()
            runner.close()
            global_reader.close()
            log.info("%s: worker stopped", self._topology.app)

    def _running_parts(self) -> list[TopicPart]:
        tasks = self._tasks.running.values()
        return [(topic, task.partition) for task in tasks for topic in task.topics]

    def _quick_cluster(self) -> Cluster:
        """A cluster client with a short timeout."""
        return Cluster(dataclasses.replace(self._settings, timeout_s=OWNERS_WAIT_S))

    def _make_watchdog(self, pulse: Pulse, runner: AsyncRunner) -> Watchdog:
        cluster, app, reader = self._quick_cluster(), self._topology.app, self._reader
        return Watchdog(
            pulse,
            runner,
            reader,
            self._sender,
            is_group_waiting=lambda: is_waiting_for(cluster, app, reader.member_id()),
            stop=self._stop,
        )

    def _make_standbys(self) -> Standbys | None:
        if not self._keeps_standbys:
            return None
        standbys = Standbys(
            self._cluster,
            self._settings,
            self._topology,
            self._tasks.open_store,
            partition_counts=self._counts,
            assignor=self._protocol.assignor,
            member_id=self._reader.member_id,
            is_running=self._tasks.has,
        )
        self._tasks.take_copy = standbys.take
        standbys.start()
        return standbys

    def _make_sender(self) -> KafkaSender:
        if self._app.processing == "at_least_once":
            return KafkaSender(self._settings)
        return TransactionalSender(
            self._settings, self._topology.app, is_stopping=self._stop.is_set
        )

    def _table_topics(self) -> set[str]:
        return {
            source.topic.name
            for sub_topology in self._topology.sub_topologies
            for source in sub_topology.sources
            if isinstance(source.node, TableSourceNode)
        }

    # The loop

    def _step(self) -> None:
        self._watchdog.note_poll()
        self._guard.poll()
        self._topics.maybe_check()
        if self._topics.take_growth():
            self._reader.rejoin()
        for task in self._tasks.take_restored():
            self._resume(task)
        waiting = 0
        if self._has_more_work:  # otherwise all buffered messages are waiting for more input
            running = self._tasks.running.values()
            waiting = sum(len(topic) for task in running for topic in task.inputs.topics)
        if waiting >= BATCH_RECORDS:
            self._intake.share_fetches(self._pace)
        wait_s = 0.0 if waiting else self._poll_wait_s()
        polled = self._reader.poll(wait_s, limit=self._poll_records)
        count = waiting + sum(map(len, polled.batches.values()))
        is_behind = count >= BATCH_RECORDS or self._intake.has_stock
        self._freshness.note_poll(time.monotonic(), is_behind=is_behind)
        self._restorer.has_busy_tasks = is_behind
        try:
            if self._restart_reason is not None:
                reason, self._restart_reason = self._restart_reason, None
                raise reason
            if self._has_new_tasks:
                self._announce_tasks()
            self._intake.deliver(polled, time.monotonic())
            self._work()
            self._intake.maybe_resume(is_busy=self._has_more_work)
            self._check_idle()
            self._maybe_commit(is_behind=is_behind)
        except _REDONE as error:
            self._roll_back(error)

    def _announce_tasks(self) -> None:
        """Commit the new tasks' positions, then their first marks, before there is work to lose."""
        self._has_new_tasks = False
        detect_backlogs(self._cluster, self._topology, self._counts, self._tasks.running)
        self._commit()
        for task in self._tasks.running.values():
            task.start_marks()
        self._commit()

    def _drop_work(self) -> None:
        """Discard all uncommitted work and close the tasks."""
        self._intake.forget(self._tasks.partitions())
        self._tasks.drop()
        self._sender.roll_back()
        self._restoring_parts.clear()

    def _poll_wait_s(self) -> float:
        tasks = self._tasks.running.values()
        wait_s = SETTLE_S if any(task.inputs.is_settling for task in tasks) else IDLE_POLL_S
        if any(task.is_dirty for task in tasks):
            commit_s = self._last_commit_s + self._commit_interval_s
            return min(wait_s, max(0.0, commit_s - time.monotonic()))
        return wait_s

    def _check_topics(self) -> None:
        self._topics.check()
        self._matches.refresh()

    def _work(self) -> None:
        """Run the tasks in turn until no input is ready or it is time to poll."""
        end_s = time.monotonic() + WORK_S
        is_busy = self._has_more_work = True
        while is_busy and not self._stop.is_set():
            is_busy = False
            for task in self._from_next_turn(self._tasks_to_run()):
                if time.monotonic() >= end_s:
                    self._next_turn = task
                    return
                if self._pace.is_slow(task.id) and any(map(len, task.inputs.topics)):
                    self._commit()
                if self._process(task):
                    is_busy = True
                    self._queries_failing_since_s = (
                        None if task.queries_tables else self._queries_failing_since_s
                    )
                    self._maybe_send(task)
        self._has_more_work = False

    def _from_next_turn(self, tasks: list[Task]) -> list[Task]:
        """Go on where the last `_work` ran out of time, so that slow tasks cannot starve the rest."""
        first, self._next_turn = self._next_turn, None
        at = tasks.index(first) if first in tasks else 0
        return tasks[at:] + tasks[:at]

    def _process(self, task: Task) -> int:
        started_s = time.monotonic()
        limit, fills_steps = self._pace.limit(task.id), self._pace.may_fill_steps(task.id)
        with self._calling_steps(task):
            if count := task.process(limit, fills_steps=fills_steps):
                self._pace.note(task.id, count, time.monotonic() - started_s)
        return count

    def _maybe_send(self, task: Task) -> None:
        if task.outputs.row_count() >= self._early_rows:
            task.outputs.drain(self._outlet)

    @contextmanager
    def _calling_steps(self, task: Task) -> Iterator[None]:
        """Run a block that calls the app's functions. Raises as `Watchdog.watching`."""
        started_s = time.monotonic()
        try:
            with self._watchdog.watching(task.id):
                yield
        finally:
            if time.monotonic() - started_s > BURST_S or self._sender.is_expiring():
                self._early_rows = inf

    def _tasks_to_run(self) -> list[Task]:
        """The running tasks, except those that must wait for others.

        A step that queries a local table that is still loading would deadlock, because loading
        needs this thread. Writers of repartition topics should not get too far ahead of each other,
        and one that was idle first commits a mark.
        """
        tasks = list(self._tasks.running.values())
        writers_ahead = {task_id for task in tasks for task_id in task.upstream.writers_ahead()}
        if self._tasks.restoring_jobs() or not all(task.is_loaded for task in tasks):
            tasks = [task for task in tasks if not task.queries_tables or task.inputs.is_loading]
        return [task for task in tasks if task.id not in writers_ahead and not task.marks.is_waking]

    def _check_idle(self) -> None:
        now_s = time.monotonic()
        if now_s < self._next_idle_check_s:
            return
        self._next_idle_check_s = now_s + IDLE_CHECK_S
        is_restoring = bool(self._tasks.restoring_jobs())
        if not self._guard.drain_request:  # Then idle tasks leave their input unread.
            self._idle_writers.maybe_check(self._tasks.running, now_s)
        for task in self._tasks.running.values():
            task.note_held(now_s, is_restoring=is_restoring)
            if task.marks.sent or task.wall_timers or self._idleness.has_idle_close(task):
                task.marks.is_recent = self._freshness.is_recent(task, now_s)
            if task.wall_timers and self._may_fire_timers(task, now_s):
                task.wall_timers.advance(lag_s=now_s - self._freshness.processed_s(task))
            if self._guard.may_idle(task):
                self._check_idle_task(task, now_s)
        if self._guard.drain_request:
            for task in self._tasks.running.values():
                task.finish(self._guard.drain_request, now_s)

    def _check_idle_task(self, task: Task, now_s: float) -> None:
        if self._misses_broker(now_s):
            self._idleness.note_input(task.id, now_s * 1000)
            return
        processed_ms = self._freshness.processed_s(task) * 1000
        if task.inputs.is_idle:
            if self._idleness.idle_ms(task.id, processed_ms) >= IDLE_AFTER_MS:
                task.note_idle()
            elif not self._guard.drain_request:
                task.heartbeat()
        for _, tables in self._idleness.idle_tables([task], processed_ms):
            with self._calling_steps(task):
                task.close_idle_windows(tables)
            self._maybe_send(task)

    def _misses_broker(self, now_s: float) -> bool:
        """Whether a broker was unreachable just now, so that it may have more input."""
        return now_s - self._reader.last_error_s < IDLE_AFTER_MS / 1000

    def _may_fire_timers(self, task: Task, now_s: float) -> bool:
        is_held = self._guard.drain_request or not self._guard.may_idle(task)
        return not is_held and not self._misses_broker(now_s)

    # Commits

    def _maybe_commit(self, *, is_behind: bool) -> None:
        tasks = self._tasks.running.values()
        interval_s = max(self._commit_interval_s, BACKLOG_COMMIT_S if is_behind else 0.0)
        now_s = time.monotonic()
        if now_s >= self._last_tick_s + interval_s:
            self._last_tick_s = now_s
            for task in tasks:
                task.upstream.tick(now_s, is_draining=bool(self._guard.drain_request))
        is_due = now_s >= self._last_commit_s + interval_s
        if is_due or sum(task.dirty_count() for task in tasks) >= DIRTY_KEYS_MAX:
            self._commit()

    def _commit(self, *, released: Collection[TaskId] = ()) -> bool:
        """Commit all tasks; False if no broker answered while the worker had to stop.

        Args:
            released: the tasks that the worker is releasing; the commit records this.

        Raises:
            CommitRefusedError: the work since the last commit has to be done again.
        """
        started_s = time.monotonic()

        def give_up() -> bool:
            self._matches.check_commit()  # The broker may refuse a deleted topic's offsets forever.
            self._topics.maybe_check()  # The producer waits for a deleted topic to come back.
            self._watchdog.progress_s = time.monotonic()
            releases_all = bool(released) and not self._protocol.is_incremental
            is_late = time.monotonic() > started_s + STOP_WAIT_S
            return is_late and (releases_all or self._stop.is_set())

        running = self._tasks.running.values()
        tasks = [task for task in running if task.is_dirty or task.id in released]
        if not tasks:
            return True
        if released:
            self._matches.refresh()  # The rebalance may be that of a worker that saw a change.
        self._matches.check_commit()
        if any(task.next_offsets != task.committed_offsets for task in tasks):
            self._topics.check_before_commit()
        self._commit_check.maybe_check(running, give_up)
        for task in tasks:
            self._has_more_work |= task.marks.is_waking
            task.marks.since_poll_s = started_s - self._freshness.polled_s(task)
            with self._calling_steps(task):
                task.flush()
        for task in tasks:
            task.outputs.drain(self._outlet)
        offsets = [
            part for task in tasks for part in self._offsets(task, released=task.id in released)
        ]
        if not self._sender.commit(offsets, self._reader, give_up):
            log.warning("%s: stopped without the last commit: no response", self._topology.app)
            self._drop_work()
            return False
        for task in tasks:
            task.written()
        self._last_commit_s = time.monotonic()
        if offsets:
            self.owners.renew_lease(started_s)
        self._trimmer.maybe_trim(tasks)
        if released:
            self._note_changelog_ends([task for task in tasks if task.id in released])
        if time.monotonic() >= self._next_store_flush_s:
            self._flush_stores()
        return True

    def _offsets(self, task: Task, *, released: bool) -> list[Any]:
        from confluent_kafka import TopicPartition

        producer = "" if released else self._sender.transactional_id
        member = "" if released else self._reader.member_id()
        position = task.position(owner=self._address, producer=producer, member=member)
        offsets = []
        for topic, offset in task.next_offsets.items():
            topic_id = self._topics.ids.get(topic, "")
            own = replace(position, topic_id=topic_id, offset=offset, at_ms=self.now_ms())
            offsets.append(
                TopicPartition(topic, task.partition, offset, self._positions.encode(own))
            )
        return offsets

    def _flush_stores(self) -> None:
        """Flush the stores to bound the restore after a crash: they have no log of their own."""
        self._next_store_flush_s = time.monotonic() + STORE_FLUSH_S
        tasks = list(self._tasks.running.values())
        self._note_changelog_ends(tasks)
        for task in tasks:
            for kept in task.stores.values():
                kept.flush()

    def _note_changelog_ends(self, tasks: Sequence[Task]) -> None:
        """Right after a commit, record the changelog ends so that reopening needs no replay."""
        written = {
            Partition(topic, task.partition): (task, store)
            for task in tasks
            for store, topic in task.written_changelogs().items()
        }
        try:
            ends = end_offsets(self._cluster, written)
            ahead = commits_ahead(self._reader, tasks) if written else {}
            for partition, end in ends.items():
                task, store = written[partition]
                if ahead.get(task.id) == 0:  # else somebody else may have written to the changelog
                    task.note_changelog_end(store, end)
        except ClientError as error:
            log.warning(
                "%s: a restart will restore more than it has to: %s", self._topology.app, error
            )

    def _roll_back(self, error: FlowlogError) -> None:
        """Start again from the last commit, with the tasks that are still this worker's.

        Raises:
            TableMovingError: a table that a step queries has been unavailable for too long.
        """
        if isinstance(error, MetadataTooLargeError):
            self._positions.note_refusal()
        if isinstance(error, TableMovingError):
            self._queries_failing_since_s = self._queries_failing_since_s or time.monotonic()
            if time.monotonic() - self._queries_failing_since_s > TABLE_AWAY_MAX_S:
                raise error
        log.warning("%s: %s; its tasks restart from the last commit", self._topology.app, error)
        self._topics.check()  # else the next commit may fail for the same reason
        if self._matches.refresh():
            self._drop_work()
            return
        self._sender.roll_back()
        self._tasks.roll_back()
        self._commit_check.note_refusal()
        self._has_new_tasks = True  # They do not know which marks are stale.
        self._guard.forget(self._tasks.partitions())
        self._reader.read_again(
            {
                (topic, task.partition): task.next_offsets.get(topic, OFFSET_UNKNOWN)
                for task in self._tasks.running.values()
                for topic in task.topics
            }
        )
        self._intake.resume_all()

    # The group

    def _before_assigned(self, parts: Sequence[TopicPart]) -> Sequence[TopicPart]:
        """The new and pending partitions whose tasks can start now."""
        if parts:
            self._guard.check()
            self._topics.check()
            parts = self._matches.startable(parts)
            self._end_open_transactions(parts)
        growing = {self._tasks.task_id_of(*part) for part in parts}
        here = [p for p in self._tasks.partitions() if self._tasks.task_id_of(*p) in growing]
        if here:
            self._on_revoked(here)
            self._restart_reason = CommitRefusedError("a task was assigned another partition")
        return self._tasks.whole(parts)

    def _end_open_transactions(self, parts: Sequence[TopicPart]) -> None:
        """End the transactions of previous owners that did not release these partitions.

        This worker may be one of them. The offsets cannot be read while a transaction holds some.
        """
        if not self._sender.transactional_id:
            return
        positions = committed_positions(self._cluster, self._topology.app)
        producers = {positions[part].producer for part in parts if part in positions}
        try:
            if not self._tasks.running:
                self._sender.replace_failed_producer()
            for producer in producers - {"", self._sender.transactional_id}:
                end_transaction_of(self._settings, producer)
        except CommitRefusedError as error:
            raise ClientError(str(error), code=TIMED_OUT) from None

    def _on_assigned(self, partitions: Sequence[Assigned]) -> list[TopicPart]:
        """Start the tasks; return the partitions that have to wait for their restore."""
        self._note_rebalance()
        self._tasks.assign(partitions)
        self._freshness.note_new_tasks()
        waiting = []
        for assigned in partitions:
            task_id = self._tasks.task_id_of(assigned.topic, assigned.partition)
            if task_id not in self._tasks.running:
                part = assigned.topic, assigned.partition
                self._restoring_parts.setdefault(task_id, []).append(part)
                waiting.append(part)
            self._idleness.note_input(task_id, time.monotonic() * 1000)
        self._has_new_tasks = True
        log.info(
            "%s: %d tasks, %d of them to be restored",
            self._topology.app,
            len(self._tasks.running) + len(self._restoring_parts),
            len(self._restoring_parts),
        )
        return waiting

    def _on_revoked(self, partitions: Collection[TopicPart]) -> None:
        """Commit, and end the tasks of these partitions."""
        gone = {self._tasks.task_id_of(*part) for part in partitions}
        if not gone:
            return
        try:
            if not self._commit(released=gone):
                return
        except _REDONE as error:
            log.warning("%s: %s; other workers will redo its work", self._topology.app, error)
            if not self._protocol.is_incremental:
                self._drop_work()
                return
            self._restart_reason = error
        for task_id in gone:
            self._restoring_parts.pop(task_id, None)
        parts = [p for p in self._tasks.partitions() if self._tasks.task_id_of(*p) in gone]
        self._intake.forget(parts)
        if self._protocol.is_incremental:
            self._reader.pause(self._tasks.close(partitions))
            self._note_rebalance()
        else:
            self._tasks.suspend()

    def _note_rebalance(self) -> None:
        self._freshness.note_rebalance(self._tasks.running, time.monotonic())

    def _on_lost(self) -> None:
        log.warning("%s: lost its partitions", self._topology.app)
        self._drop_work()

    def _has_commit(self, task_id: TaskId, topics: Collection[str]) -> bool:
        try:
            found = self._reader.committed([(topic, task_id.partition) for topic in topics])
        except ClientError:
            return False
        return any(decode_position(part.metadata, part.offset) for part in found)

    def _resume(self, task: Task) -> None:
        self._has_new_tasks = True
        self._idleness.note_input(task.id, time.monotonic() * 1000)
        self._reader.resume(self._restoring_parts.pop(task.id, []))

    # TaskHost, for queries from other threads

    @property
    def topology(self) -> Topology:
        return self._topology

    @property
    def state(self) -> TaskSet:
        """The tasks."""
        return self._tasks

    @property
    def own_address(self) -> str:
        """HOST:PORT of this worker's HTTP server; "" without one."""
        return self._address

    def running(self) -> Mapping[TaskId, Task]:
        return self._tasks.running

    def member_id(self) -> str:
        """This worker's id in the app's group."""
        return self._reader.member_id()

    def standby_count(self) -> int:
        """The number of standbys that this worker keeps."""
        return 0 if self._standbys is None else len(self._standbys.offsets())

    def standby_lag(self) -> int | None:
        """The standbys' total lag in changelog records, markers included; None if it is unknown."""
        offsets = {} if self._standbys is None else self._standbys.offsets()
        try:
            ends = end_offsets(self._cluster, offsets)
        except ClientError:
            return None
        return sum(max(0, ends[part] - offset) for part, offset in offsets.items())

    def partition_count(self, sub_topology: SubTopology) -> int:
        return sub_topology.task_count(self._counts)

    def known_owner_of(self, task_id: TaskId) -> str | None:
        return self.owners.get(task_id)

    def standby_of(self, table: str, partition: int) -> tuple[Store, int] | None:
        """A local standby of another worker's table; see `Standbys.standby_of`."""
        return None if self._standbys is None else self._standbys.standby_of(table, partition)

    def topic_id(self, topic: str) -> str:
        """The id of a topic that the app reads; "" where the cluster has none."""
        return self._topics.ids.get(topic, "")

    def now_ms(self) -> int:
        return time.time_ns() // 1_000_000

    def is_stuck(self) -> bool:
        """Whether the task loop has stalled because a function does not return."""
        return time.monotonic() - self._watchdog.progress_s > STALLED_AFTER_S

    def query_refusal_reason(self) -> str | None:
        """Why external queries are refused; None if they are served."""
        return self._guard.query_refusal_reason()

    def unready_reason(self) -> str | None:
        """Why the worker is not ready; None if it is."""
        if self.is_stuck():
            return "the task thread is stuck"
        if reason := self.query_refusal_reason():
            return reason
        if not self._reader.is_assigned and not self._is_spare():
            return "no partitions yet"
        if self._tasks.has_incomplete:
            return (
                "some tasks have only part of their partitions: do all workers run the same"
                " program?"
            )
        restoring = self._tasks.restoring_jobs()
        if restoring:
            return f"{len(restoring)} tasks are being restored"
        if not all(task.is_loaded for task in list(self._tasks.running.values())):
            return "tables are being read from their topics"
        return None

    def _is_spare(self) -> bool:
        """Whether this worker is spare: every task already has a worker to itself."""
        if not self._protocol.is_incremental:
            return False  # the classic protocol delivers empty assignments
        try:
            positions = committed_positions(self._cluster, self._topology.app)
        except ClientError:
            return False
        topics = self._topology.source_topics()  # An earlier version may have read others.
        owners = {
            self._tasks.task_id_of(*part): one.member
            for part, one in positions.items()
            if one.member and part[0] in topics
        }
        task_count = sum(map(self.partition_count, self._topology.sub_topologies))
        return len(owners) == len(set(owners.values())) == task_count


def default_bootstrap() -> str:
    """The bootstrap address to use when none is given."""
    return os.environ.get("FLOWLOG_BOOTSTRAP") or DEFAULT_BOOTSTRAP


def run_until_signal(
    app: RunnableApp,
    *,
    bootstrap: str | None,
    state_dir: str | None,
    http: str | None,
    state_memory: str | None,
) -> None:
    """Run until SIGINT or SIGTERM, where signals can be caught; see `App.run`."""
    if not logging.getLogger().handlers:
        configure_logging(logging.INFO, form="%(asctime)s %(levelname)s %(message)s")
    stop = threading.Event()
    if threading.current_thread() is threading.main_thread():
        for number in (signal.SIGINT, signal.SIGTERM):
            signal.signal(number, lambda *_: stop.set())
    Worker(
        app,
        bootstrap=bootstrap or default_bootstrap(),
        state_dir=None if state_dir is None else Path(state_dir),
        http=http,
        state_memory=state_memory,
    ).run(stop)
