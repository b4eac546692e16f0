"""Makes a worker's activity report, for monitoring: its tasks, counts, times and errors.

It runs in the thread that asks for the report. The task thread never waits for that.

A *session* is one membership of the worker in its app's group.
"""

from __future__ import annotations

import os
import time
import uuid
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import asdict
from typing import Final

from msgspec.structs import replace

from flowlog.base.logs import shortened
from flowlog.base.version import __version__
from flowlog.streams.activity.connector_status import ConnectorStatus
from flowlog.streams.activity.inactive_versions import inactive_versions
from flowlog.streams.activity.report import (
    CallsReport,
    Graph,
    StepReport,
    TaskReport,
    TaskStatus,
    WorkerReport,
)
from flowlog.streams.activity.summary import calls_by_step
from flowlog.streams.control.planning.flawed_views import FlawedView
from flowlog.streams.losses import noted_losses
from flowlog.streams.runtime.readiness import unready_reason
from flowlog.streams.runtime.restoring.restorer import RestoreJob
from flowlog.streams.runtime.results.counters import TaskCounts
from flowlog.streams.runtime.results.failures import REPORTED_CHARACTERS, excerpt
from flowlog.streams.runtime.session import Session
from flowlog.streams.runtime.tasks.task import Task
from flowlog.streams.runtime.tasks.transaction_holds import WaitingHold
from flowlog.streams.topology.graph.names import (
    INBOX,
    STAGED_SUFFIX,
    name_and_version,
    serves_gathering,
)
from flowlog.streams.topology.topology import TaskId, Topology

from .graph import graph_of
from .sampler import Sampler, Times

HELD_MIN_S: Final = 1.0
"""Some partition is always the slowest. Where all keep in step, it is another one each moment."""


class Reporter:
    """The maker of one worker's activity reports, through all its sessions."""

    def __init__(self) -> None:
        self._run_id = uuid.uuid4().hex
        self._started_s = time.monotonic()
        self._earlier_losses = noted_losses()
        self._times = Times()
        self._sampler: Sampler | None = None
        self._drawn: tuple[Topology, Sequence[FlawedView], Graph] | None = None

    def watch(self, session: Session) -> None:
        """Sample the calling thread, which runs this session."""
        self.close()
        self._sampler = Sampler(self._times, session)

    def close(self) -> None:
        """Stop sampling."""
        if self._sampler is not None:
            self._sampler.close()

    def report(self, session: Session, connectors: Iterable[ConnectorStatus] = ()) -> WorkerReport:
        """The worker's report as of now. Any thread may ask."""
        reason = unready_reason(session)  # First, because it may wait for the cluster.
        counters = session.tasks.counters
        standbys = session.standbys
        counts = counters.snapshot()
        graph = self._graph(session.topology, session.flawed_views())
        topics = Counter(dict.fromkeys(session.topology.source_topics(), 0))
        for task_counts in counts.values():
            topics.update(task_counts.topics)
        name = name_and_version(session.topology.app).name
        context = session.context
        inactive = inactive_versions(name, context.guard.versions, context.clock.now_ms())
        return WorkerReport(
            app=session.topology.app,
            run_id=self._run_id,
            flowlog_version=__version__,
            member_id=session.context.input.member_id(),
            pid=os.getpid(),
            uptime_s=time.monotonic() - self._started_s,
            unready_reason=reason or "",
            hanging_call=session.watchdog.hanging_call(),
            silent_brokers=session.reach.silent_brokers,
            graph=graph,
            steps=_steps(graph, topics, counts.values(), self._times),
            topics=dict(topics),
            tasks=_tasks(session, counts),
            thread_s=self._times.thread_s.copy(),
            commits=counters.commits,
            commit_s=counters.commit_s,
            rollbacks=counters.rollbacks,
            rebalances=counters.rebalances,
            restored=counters.restored,
            standbys=len(standbys.offsets()),
            standby_lag=standbys.lag(),
            errors=tuple(counters.last_errors()),
            connectors=tuple(connectors),
            inactive_versions={app: version.state for app, version in inactive.items()},
            losses=dict(noted_losses() - self._earlier_losses),
            calls=calls_by_step(_calls(session)),
        )

    def _graph(self, topology: Topology, flawed: Sequence[FlawedView]) -> Graph:
        if (drawn := self._drawn) is not None:
            drawn_topology, drawn_flawed, graph = drawn
            if drawn_topology is topology and drawn_flawed is flawed:
                return graph
        graph = graph_of(topology, flawed)
        self._drawn = topology, flawed, graph
        return graph


def _steps(
    graph: Graph, topics: Mapping[str, int], counts: Iterable[TaskCounts], times: Times
) -> tuple[StepReport, ...]:
    """A report for each step and topic.

    A step that is named like a topic shares its report, and decides what counts as processed.
    """
    outcomes: defaultdict[str, Counter[str]] = defaultdict(Counter)
    for task in counts:
        for name, step in task.steps.items():
            outcomes[name].update(
                {outcome: count for outcome, count in asdict(step).items() if count}
            )
    for name in [*filter(serves_gathering, outcomes)]:
        del outcomes[name]
    steps = [step.name for step in graph.steps]
    busy_s = _by_shown_step(graph, times.busy_s)
    committed_s = _by_shown_step(graph, times.committed_s)
    reports = []
    for name in dict.fromkeys([*topics, *steps, *outcomes, *busy_s]):
        record_count = outcomes[name].pop("records", 0)
        step_outcomes = {
            "processed": record_count if name in steps else topics.get(name, record_count),
            **outcomes[name],
        }
        seconds = (by_step.get(name, 0.0) for by_step in (busy_s, times.call_s, committed_s))
        reports.append(StepReport(name, step_outcomes, *seconds))
    return tuple(reports)


def _by_shown_step(graph: Graph, seconds: dict[str, float]) -> dict[str, float]:
    """The times, with that of staged rows under their view, and that of the inbox under its topic."""
    shown: dict[str, float] = {}
    for step, step_s in seconds.copy().items():
        task = graph.views_task
        name = task.topic if task and step == INBOX else step.removesuffix(STAGED_SUFFIX)
        shown[name] = shown.get(name, 0.0) + step_s
    return shown


def _calls(session: Session) -> Iterator[CallsReport]:
    """A report for each call, pause and queue."""
    pool = session.pool
    now_s = session.pool.now_s()
    for call, running_s in pool.running_s().items():
        yield CallsReport(call.caller.step.name, oldest_call_s=running_s)
    for step, pause in pool.pauses.copy().items():
        if pause.until_s > now_s:
            reason = shortened(excerpt(pause.reason), REPORTED_CHARACTERS)
            yield CallsReport(step.name, pause_s=pause.until_s - now_s, pause_reason=reason)
    for task in list(session.tasks.running.values()):
        for queue in task.calls.queues:
            if waiting := len(queue.records):
                yield CallsReport(queue.node.name, waiting, queue.waited_s())


def _tasks(session: Session, counts: Mapping[TaskId, TaskCounts]) -> tuple[TaskReport, ...]:
    reports = {
        job.task_id: _restoring(session.topology, job) for job in session.tasks.restoring_jobs()
    }
    now_s = session.context.clock.monotonic_s()
    for task in list(session.tasks.running.values()):
        reports[task.id] = _running(task, counts.get(task.id, TaskCounts()), now_s)
    return tuple(reports[task_id] for task_id in sorted(reports))


def _restoring(topology: Topology, job: RestoreJob) -> TaskReport:
    [sub] = (
        sub_topology
        for sub_topology in topology.sub_topologies
        if sub_topology.number == job.task_id.sub_topology
    )
    return TaskReport(
        str(job.task_id),
        "restoring",
        tuple(sub.topics),
        job.task_id.partition,
        waits_for="its tables to be restored",
        wait_reason="restore",
        stream_time_ms=job.stream_time_ms,
        restored=job.restored_count,
        remaining=job.remaining_count,
    )


def _running(task: Task, counts: TaskCounts, now_s: float) -> TaskReport:
    state: TaskStatus = "backfilling" if task.holds.is_filling else "running"
    reason, text = _wait_of(task)
    report = TaskReport(
        str(task.id),
        state if task.is_loaded else "loading",
        task.topics,
        task.partition,
        counts.total("records"),
        waits_for=text,
        wait_reason=reason,
        stream_time_ms=task.stream_time_ms,
        stuck={name: stuck.key_text for name, stuck in task.progress.stuck_times().items()},
    )
    if (lag := task.progress.hindrances.time_lag) is None or now_s - lag.since_s < HELD_MIN_S:
        return report
    behind_s = None if lag.behind_ms is None else lag.behind_ms / 1000
    return replace(
        report, held_by=lag.wait.partitions, held_s=now_s - lag.since_s, behind_s=behind_s
    )


def _wait_of(task: Task) -> tuple[str, str]:
    """The reason, and its text."""
    for hold in task.holds.all:
        if isinstance(hold, WaitingHold) and hold.wait:
            return "source", hold.wait
    if steps := [
        queue.node.name for queue in task.calls.queues if queue.is_waiting or queue.is_full
    ]:
        return "calls", f"the calls of {', '.join(steps)}"
    try:
        wait = task.progress.hindrances.waits_for()
    except RuntimeError, LookupError, ValueError:  # The task thread changed what it was reading.
        wait = None
    if wait is None and (
        steps := [queue.node.name for queue in task.calls.queues if queue.records]
    ):
        return "calls", f"the calls of {', '.join(steps)}"
    return ("", "") if wait is None else (wait.reason.value, str(wait))
