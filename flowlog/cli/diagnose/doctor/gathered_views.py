"""`flowlog doctor`. Checks whether an app's views show only true rows, and whether their task has outgrown its core."""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from flowlog.cli.common.loading import load_app
from flowlog.cli.common.output import Row
from flowlog.streams.activity.report import Graph, WorkerReport
from flowlog.streams.activity.summary import AppActivity
from flowlog.streams.control.planning.flawed_views import FlawedView, NewCode, unasked_flaws
from flowlog.streams.refusals import rebuild_command
from flowlog.streams.topology.graph.names import name_and_version
from flowlog.streams.topology.topology import Topology

from .findings import Finding

FULL_CORE: Final = "the gathered views fill their core"
BUSY_SHARE: Final = 0.8
VIEWS_SHARE: Final = 0.6
"""With less of a busy worker's time, the views gain much if other workers take its other tasks."""
BEHIND_S: Final = 10.0


def gathered_steps(graph: Graph) -> dict[str, str]:
    """The steps of the views' task, each with its view; "" if it is no part of one."""
    if (task := graph.views_task) is None:
        return {}
    steps = {step.name: step.view for step in graph.steps if step.sub_topology == task.sub_topology}
    return steps | {task.topic: ""}


def check_flaws(graph: Graph, topology: Topology | None, app: str) -> Iterator[Finding]:
    """A note for each view that may show false rows, unless it has `partitioned=True`.

    The workers know best. If none has answered, the app's code does.
    """
    views = [FlawedView(view.name, view.flaw, view.hint, view.command) for view in graph.views]
    if not views and topology is not None:
        loaded = load_app(app)
        code = NewCode(loaded.topology(), is_exactly_once=loaded.processing != "at_least_once")
        views = unasked_flaws(topology, code)
    for view in views:
        if view.hint:
            message = f"view {view.name} may show rows that were never true, because {view.reason}"
            command = view.command.replace(" APP", f" {shlex.quote(app) if topology else 'APP'}")
            yield Finding("true-views", "note", message, view.hint, command)


def check_views_task(
    activity: AppActivity, before: AppActivity, inputs: Sequence[Row], app: str
) -> Iterator[Finding]:
    """A finding if a worker has run the views' task in both readings. `inputs`: see `input_rows`."""
    earlier = {worker.report.run_id: worker.report for worker in before.workers if worker.report}
    for worker in activity.workers:
        report = worker.report
        worker_share = worker.busy_share
        if report is None or worker_share is None or report.hanging_call:
            continue
        if not (_runs_views(report) and _runs_views(first := earlier[report.run_id])):
            continue
        steps = gathered_steps(report.graph)
        busy_s = _busy_s(first, report)
        # Commits take their time for all tasks at once, so it is shared out like that of the steps.
        share = (
            worker_share
            * sum(busy_s.get(name, 0.0) for name in steps)
            / (sum(busy_s.values()) or 1)
        )
        message = f"the gathered views take {share:.0%} of the time of the worker at {worker.place}"
        if worker_share < BUSY_SHARE or share < VIEWS_SHARE or not _is_behind(activity, inputs):
            yield Finding("views", "ok", message)
            continue
        view = _busiest_view(report, steps)
        yield Finding(
            "views",
            "warning",
            f"{message}, and the app is behind; the busiest view is {view}",
            "more workers do not help, because one task runs all these views. If the lag does not"
            f" shrink, give {view} partitioned=True and the app"
            f" version={name_and_version(activity.app).version + 1}, and rebuild it."
            " It may then show rows that were never true",
            rebuild_command([view]).replace(" APP", f" {app}"),
        )


def _runs_views(report: WorkerReport) -> bool:
    views_task = report.graph.views_task
    return views_task is not None and any(
        views_task.topic in task.topics and task.state != "restoring" for task in report.tasks
    )


def _busy_s(first: WorkerReport, last: WorkerReport) -> dict[str, float]:
    """By step, how much of the task thread's time it has taken between two reports of a worker."""
    before = {step.name: step.busy_s for step in first.steps}
    steps = (step for step in last.steps if not step.call_s)
    return {step.name: step.busy_s - before.get(step.name, 0.0) for step in steps}


def _busiest_view(report: WorkerReport, steps: Mapping[str, str]) -> str:
    """Since the worker's start, because the views take turns, and one turn may outlast two readings."""
    busy_s = {view.name: 0.0 for view in report.graph.views if view.is_gathered}
    for step in report.steps:
        if (view := steps.get(step.name, "")) in busy_s:
            busy_s[view] += step.busy_s
    return max(busy_s, key=busy_s.__getitem__)


def _is_behind(activity: AppActivity, inputs: Sequence[Row]) -> bool:
    """Whether records have waited for long or, where the broker cannot tell, will do so at this rate.

    A worker that is full also reads its other topics slowly, so they may wait before the views.
    """
    return any(
        row["lag"] > BEHIND_S * activity.topic_rates.get(row["topic"], 0.0)
        if row["lag_seconds"] is None
        else row["lag_seconds"] >= BEHIND_S
        for row in inputs
    )
