"""Wires up a worker's clients, tasks and loop for one membership in its app's consumer group.

Such a *session* opens all that the tasks need, and closes it.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass, field, replace
from functools import cache, partial
from types import TracebackType
from typing import Final, Self

from flowlog.streams.control.logs.event_secrets import EventSecrets
from flowlog.streams.control.logs.matches import MatchWatch
from flowlog.streams.control.planning.flawed_views import FlawedView, NewCode, unasked_flaws
from flowlog.streams.control.resources.input_holds import release_stale_holds
from flowlog.streams.control.startup.outboxes import placed_with_outboxes
from flowlog.streams.control.watches.app_topics import AppTopics
from flowlog.streams.errors import StateError
from flowlog.streams.ports import Clock, GroupTerms, Transport
from flowlog.streams.progress.timing import TIMING, Timing
from flowlog.streams.runnable import RunnableApp
from flowlog.streams.runtime.calls.call_pool import CallPool
from flowlog.streams.runtime.calls.call_rate import share_of
from flowlog.streams.runtime.connectors.runner import Connectors
from flowlog.streams.runtime.connectors.snapshots import Snapshots
from flowlog.streams.runtime.jobs.barrier import Barriers
from flowlog.streams.runtime.jobs.job import Backlog, InputEnd, JobTools
from flowlog.streams.runtime.jobs.scheduler import JobTable, Scheduler
from flowlog.streams.runtime.jobs.table import JOBS
from flowlog.streams.runtime.restoring.global_tables import GlobalReader, GlobalRows
from flowlog.streams.runtime.restoring.next_tasks import NextTasks
from flowlog.streams.runtime.restoring.restorer import Restorer
from flowlog.streams.runtime.restoring.standbys import Standbys
from flowlog.streams.runtime.results.counters import Counters
from flowlog.streams.runtime.steps.heartbeat import StepHeartbeat
from flowlog.streams.runtime.steps.task_context import TaskContext
from flowlog.streams.runtime.tasks.pace import OneByOne
from flowlog.streams.runtime.tasks.state_check import StateCheck
from flowlog.streams.runtime.tasks.task_set import OpenStore, TaskSet
from flowlog.streams.state.budget import StateMemory
from flowlog.streams.stored.erased_keys import ErasedKeys
from flowlog.streams.stored.kept_results import KeptResults
from flowlog.streams.topology.topology import Topology

from .committer import Committer
from .intake import Intake
from .membership import Membership
from .pacing import LivePacing, LockstepPacing, Pacing
from .reach_watch import ReachWatch
from .session_context import SessionContext
from .step_runner import StepRunner
from .task_loop import TaskLoop
from .timekeeper import Timekeeper
from .upstream_watch import UpstreamWatch
from .version_guard import VersionGuard
from .warm_up import WARM_UP_RECORDS, WarmUp
from .watchdog import Watchdog

log: Final = logging.getLogger("flowlog.streams.worker")

COMMIT_INTERVAL_MS: Final = 100


@dataclass(frozen=True, slots=True)
class SessionOptions:
    """The options for how a worker runs its tasks; see `Worker`.

    is_lockstep: see `LockstepPacing`. Its tasks take one record in each turn, and wait for none
        in flight.
    timing: its `wait_s` applies unless the app has a `wait`.
    connectors: None in tests that stand in for the app's sources and sinks.
    on_topology: gets the topology as it runs on this cluster, before any store is opened.
    """

    open_store: OpenStore
    memory: StateMemory
    commit_interval_ms: int = COMMIT_INTERVAL_MS
    keeps_standbys: bool = False
    counters: Counters = field(default_factory=Counters)
    is_lockstep: bool = False
    open_calls: Callable[[Clock], CallPool] = CallPool
    connectors: Connectors | None = None
    warm_up_records: int = WARM_UP_RECORDS
    jobs: JobTable = field(default_factory=lambda: JOBS)
    input_end: InputEnd = field(default_factory=InputEnd)
    backlog: Backlog | None = None
    timing: Timing = TIMING
    reach: ReachWatch = field(default_factory=ReachWatch)
    on_topology: Callable[[Topology], None] = lambda topology: None

    def timing_of(self, topology: Topology) -> Timing:
        """The waits of the app's tasks.

        In lockstep all producers are silent between two steps, and all that they wrote has arrived.
        """
        if self.is_lockstep:
            return replace(self.timing, wait_s=0, arrival_s=0, join_wait_s=0)
        wait_ms = topology.time_rules.wait_ms
        return self.timing if wait_ms is None else replace(self.timing, wait_s=wait_ms / 1000)

    def pacing_of(self, context: SessionContext) -> Pacing:
        if self.is_lockstep:
            return LockstepPacing(context.topics.topology)
        return LivePacing(
            context.topics.topology,
            context.clock.monotonic_s(),
            interval_s=self.commit_interval_ms / 1000,
            has_transactions=bool(context.output.transactional_id),
            is_ending=self.input_end.is_pending,
        )


class Session:
    """A worker's connections, tasks and loop, from joining its group until leaving it.

    Use it as a context manager. After an error it commits nothing more.
    """

    def __init__(
        self, app: RunnableApp, transport: Transport, options: SessionOptions, stop: threading.Event
    ) -> None:
        """Connect and join the group; if that fails, nothing stays open.

        While its tables wait for snapshots, a live version does not join, and runs only connectors.
        The next session then finds the rows in the tables' topics. A single run waits for all its sources,
        and `flowlog dev` for the files that are there.

        Raises:
            FlowlogError: the cluster refuses or is away, or the app does not fit what it has stored.
        """
        with ExitStack() as stack:
            self.has_ended = False
            self._backlog = options.backlog
            self._kept = options.backlog.kept if options.backlog else None
            self.reach = options.reach
            stop = options.reach.new_stop(stop)
            self.context = _connect(stack, app, transport, stop, options, kept=self._kept)
            self.reach.follow(self.context)
            self.topology = self.context.topics.topology
            options.on_topology(self.topology)
            self._transport = transport
            self._connectors = options.connectors
            self._snapshots: Snapshots | None = None
            if options.connectors is not None and self.context.guard.role.is_live:
                options.connectors.keep_in_step(self.topology.transactions.topics_in_step())
                self._snapshots = Snapshots(self.context.admin, self.topology)
                stack.callback(self._snapshots.close)
            self.global_rows = GlobalRows(self.topology.global_tables)
            self._start_tasks(stack, transport, options)
            code = NewCode(app.topology(), is_exactly_once=app.processing != "at_least_once")
            self._find_flaws = cache(partial(unasked_flaws, self.topology, code))
            is_run = options.connectors is not None and options.connectors.run_once
            if self.context.guard.role.is_live and not (options.is_lockstep or is_run):
                self._warn_of_flawed_views()
            self.has_joined = not self._waits_for_sources
            self.warm_up: WarmUp | None = None
            if self.has_joined:
                join = partial(self.context.input.subscribe, self.membership)
                least = options.warm_up_records
                self.warm_up = WarmUp(self.context, self._next_tasks, self.standbys, join, least)
            self._stack = stack.pop_all()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.has_ended = True
        with self._stack:
            if error is not None:
                self.committer.drop_work()

    @property
    def is_over(self) -> bool:
        """Whether the worker has to stop, or to start again with other topics."""
        may_join = not self.has_joined and not self._waits_for_sources
        has_changed = self.is_outdated or self.context.topics.has_new_writers
        return self.context.stop.is_set() or has_changed or may_join

    @property
    def _waits_for_sources(self) -> bool:
        if self._snapshots is None or self._connectors is None:
            return False
        return self._snapshots.are_missing or self._connectors.are_reading_to_end

    @property
    def is_outdated(self) -> bool:
        """Whether the next session has other topics, or runs the steps that a build or a recompute left out."""
        is_recomputed = self._backlog is not None and self._backlog.kept is not self._kept
        has_other_topics = self.context.matches.has_changed or self.context.topics.has_new_outboxes
        return has_other_topics or self.context.guard.is_outdated or is_recomputed

    def flawed_views(self) -> Sequence[FlawedView]:
        """The views that may show false rows, although they have not asked for that. For any thread."""
        return self._find_flaws()

    def _warn_of_flawed_views(self) -> None:
        for view in self.flawed_views():
            command = view.command and f": {view.command}{self._transport.settings.option}"
            log.warning(
                "%s: view %s may show rows that were never true, because %s. Hint: %s%s",
                *(self.context.app, view.name, view.reason, view.hint, command),
            )

    def step(self) -> None:
        """One pass of its work. Raises as `TaskLoop.step`, and the error of a failed connector."""
        if self._connectors is not None and self.context.guard.role.is_live:
            if self._snapshots is not None:
                self._connectors.set_waits(
                    awaited=self._snapshots.awaited, held=self._snapshots.held
                )
            self._connectors.follow(self._transport, self.context.app, self.committer.address)
            self._connectors.set_hurry(is_handing_over=bool(self.context.guard.drain_request))
        if self.warm_up is not None:
            self.warm_up.step()
        if self.has_joined or self._snapshots is None:
            try:
                self.loop.step()
            except StateError as error:
                if error.code == "TOPIC_DELETED":  # A rebuild may have ended during a long pause.
                    self.context.guard.check()
                raise
        else:
            self.watchdog.note_poll()
            self.context.guard.poll()
            self._snapshots.poll()

    def release(self) -> None:
        """Commit, and end all tasks."""
        if self.context.guard.is_outdated or self.context.is_making_way():
            self.committer.drop_work()
        self.membership.on_revoked(self.tasks.partitions())

    def _start_tasks(self, stack: ExitStack, transport: Transport, options: SessionOptions) -> None:
        context = self.context
        topology = self.topology
        clock = transport.clock
        global_reader = GlobalReader(
            transport,
            context.admin,
            context.quick_admin,
            self.global_rows,
            lambda: context.input.last_error_s,
        )
        stack.enter_context(closing(global_reader)).start()
        heartbeat = StepHeartbeat()
        runner = self.pool = stack.enter_context(closing(options.open_calls(clock)))
        runner.open(topology, context.stop)
        restorer = stack.enter_context(closing(Restorer(transport, context.admin)))
        topics = context.topics
        settings = transport.settings
        timing = self.timing = options.timing_of(topology)
        upstream = UpstreamWatch(context, timing)
        task_context = TaskContext(
            topology,
            topics.counts,
            topics.ids,
            runner,
            self.global_rows,
            clock.now_ms,
            options.memory,
            heartbeat,
            options.counters,
            ErasedKeys(topology, topics.ids),
            cache(lambda topic: EventSecrets(context.admin, topic).find),
            timing,
            upstream.commits,
            idle_clock_ms=(lambda _: clock.now_ms()) if options.is_lockstep else None,
            has_transactions=bool(context.output.transactional_id),
            loaded_first=options.connectors.awaited_tables if options.connectors else (),
            list_paths=topics.list_paths,
            is_live=context.guard.role.is_live,
        )
        self.out_of_order = task_context.out_of_order
        check = StateCheck(
            task_context,
            topics.find_definition,
            topics.cluster_id,
            settings.option,
            topics.definition,
        )
        tasks = self.tasks = TaskSet(
            task_context,
            options.open_store,
            restorer,
            check,
            lambda task, last: self.scheduler.join(task, last),
            reads_from_start=settings.reads_from_start,
        )
        stack.callback(tasks.drop)
        runner.share_of = partial(share_of, topology, context.topics.counts, tasks.running)
        context.guard.running_parts = tasks.running_parts
        self.standbys = self._start_standbys(stack, transport, options.keeps_standbys)
        stack.callback(context.input.close)  # First: that may still revoke partitions.
        self.watchdog = stack.enter_context(
            closing(Watchdog(transport, context, heartbeat, runner))
        )

        intake = Intake(context, tasks, upstream, options.memory, timing)
        steps = self.steps = StepRunner(context, self.watchdog, runner)
        if options.is_lockstep:
            steps.pace = OneByOne()
        tools = JobTools(
            transport=transport,
            session_context=context,
            task_context=task_context,
            steps=steps,
            open_store=options.open_store,
            barriers=Barriers(context),
            input_end=options.input_end,
            backlog=options.backlog,
            has_connectors=options.connectors is not None,
        )
        self.scheduler: Scheduler = stack.enter_context(closing(Scheduler(options.jobs, tools)))
        self.committer = Committer(context, tasks, intake, steps, is_lockstep=options.is_lockstep)
        self.membership = Membership(context, tasks, intake, self.committer)
        self.loop = TaskLoop(
            context,
            tasks,
            restorer=restorer,
            global_reader=global_reader,
            membership=self.membership,
            intake=intake,
            steps=steps,
            timekeeper=Timekeeper(context, tasks, steps),
            committer=self.committer,
            scheduler=self.scheduler,
            pacing=options.pacing_of(context),
        )

    def _start_standbys(self, stack: ExitStack, transport: Transport, inherits: bool) -> Standbys:
        context = self.context
        self._next_tasks = NextTasks(self.topology, context.topics.counts, context.input)
        standbys = Standbys(
            transport,
            self.context.admin,
            self.topology,
            self.tasks.open_store,
            next_tasks=self._next_tasks if inherits else None,
            member_id=self.context.input.member_id,
            is_running=self.tasks.has,
            last_error_s=lambda: context.input.last_error_s,
        )
        self.tasks.take_copy = standbys.take
        stack.enter_context(closing(standbys))
        if inherits:
            standbys.start()
        return standbys


def _connect(
    stack: ExitStack,
    app: RunnableApp,
    transport: Transport,
    stop: threading.Event,
    options: SessionOptions,
    *,
    kept: KeptResults | None,
) -> SessionContext:
    admin = transport.open_admin()
    quick_admin = transport.open_admin(is_quick=True)
    topology = placed_with_outboxes(admin, app.topology())
    guard = stack.enter_context(closing(VersionGuard(transport, admin, topology)))
    guard.check()
    matches = stack.enter_context(closing(MatchWatch(transport, admin, topology)))
    topics = AppTopics(
        admin,
        guard.restrict(matches.start(), kept),
        partitions=app.partitions,
        is_live=guard.role.is_live,
    )
    release_stale_holds(admin, topics.topology, guard.versions)
    # Without a transaction, a crash would let a migration convert some rows twice.
    is_transactional = app.processing != "at_least_once" or topics.may_migrate
    output = transport.open_output(
        topics.topology.app, is_transactional=is_transactional, stop=stop
    )
    stack.enter_context(closing(output))
    return SessionContext(
        app=topics.topology.app,
        clock=transport.clock,
        stop=stop,
        is_making_way=lambda: options.reach.is_making_way,
        admin=admin,
        quick_admin=quick_admin,
        guard=guard,
        matches=matches,
        topics=topics,
        output=output,
        input=stack.enter_context(
            closing(transport.open_input(GroupTerms.of(topics.topology), stop))
        ),
    )
