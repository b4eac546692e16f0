"""Web console API. Apps: their workers, topology, tasks and errors."""

from __future__ import annotations

from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any, Final

from msgspec import structs

from flowlog.errors import FlowlogError
from flowlog.streams.activity.report import Edge, Graph, GraphTopic, TopicRole
from flowlog.streams.activity.summary import AppActivity

from ..context import Context
from ..endpoints import Count, Limit, Name, paged
from ..sample import GroupSample
from .groups import group_history, group_row

THREADS: Final = 8


class UnknownActivity(AppActivity, frozen=True):
    """The placeholder for the status of an app whose workers cannot be listed, so that a page still loads."""

    problem: str = ""


def _read(context: Context, group: GroupSample) -> AppActivity:
    try:
        return context.activities.read(group)
    except FlowlogError as error:
        return UnknownActivity(group.summary.group_id, problem=str(error))


def read_all(context: Context, groups: Iterable[GroupSample]) -> list[AppActivity]:
    """Read the apps' activities side by side, as a worker that does not respond takes seconds."""
    with ThreadPoolExecutor(THREADS, "flowlog-console") as pool:
        return list(pool.map(partial(_read, context), groups))


def list_apps(
    context: Context, search: str = "", offset: Count = 0, limit: Limit = 50
) -> dict[str, Any]:
    apps = context.activities.apps(context.sampler.latest())
    matching = [group for name, group in apps.items() if search.casefold() in name.casefold()]
    shown, page = paged(matching, offset, limit)
    pairs = zip(shown, read_all(context, shown), strict=True)
    return {"apps": [app_row(context, *pair) for pair in pairs], **page}


def app_row(context: Context, group: GroupSample, activity: AppActivity) -> dict[str, Any]:
    """What every list says of an app.

    `rate`: the records per second that the app reads of its input topics.
    """
    inputs = [topic.name for topic in activity.graph.topics if topic.role == "input"]
    rates = activity.topic_rates
    return {
        **group_row(context, group),
        "state": group.inactive.state if group.inactive else _state(activity),
        "worker_count": None if isinstance(activity, UnknownActivity) else len(activity.workers),
        "rate": sum(rates.get(topic, 0.0) for topic in inputs) if rates else None,
        "is_rate_bound": False,
        "waiting": group.waiting_count(),
        "busiest_step": activity.busiest_step,
        "last_error_ms": activity.errors[0].at_ms if activity.errors else None,
    }


def _state(activity: AppActivity) -> str:
    reports = [worker.report for worker in activity.workers if worker.report is not None]
    if isinstance(activity, UnknownActivity):
        return "unknown"
    if not activity.workers:
        return "stopped"
    if unreachable := sum(worker.status == "unreachable" for worker in activity.workers):
        return "unreachable" if unreachable == len(activity.workers) else "degraded"
    if any(task.state == "restoring" for report in reports for task in report.tasks):
        return "restoring"
    return "not ready" if any(report.unready_reason for report in reports) else "running"


def show_app(context: Context, name: Name) -> dict[str, Any]:
    """One app in full.

    `activity` is an `AppActivity`. `topic_flows` has rates and lags for the topics of its graph.
    `waiting_parcels` is the lag of the gathered views; see `GraphViewsTask`.
    """
    sample = context.sampler.latest()
    group = context.activities.group_of(sample, name)
    activity = _read(context, group)
    graph = _with_connectors(activity)
    workers = tuple(  # Each report repeats the graph and its errors.
        structs.replace(
            worker,
            report=worker.report and structs.replace(worker.report, graph=Graph(), errors=()),
        )
        for worker in activity.workers
    )
    read = {part.topic for part in group.lags}
    task = graph.views_task
    flows = [
        {
            "name": topic.name,
            "read": activity.topic_rates.get(topic.name),
            "written": sample.rate_of(topic.name),
            "lag": group.lag(topic.name).lag if topic.name in read else None,
        }
        for topic in graph.topics
    ]
    return {
        **app_row(context, group, activity),
        "activity": structs.replace(activity, workers=workers, graph=graph),
        "topic_flows": flows,
        "waiting_parcels": group.lag(task.topic).lag if task and task.topic in read else None,
        "sink_lags": {
            connector.group: sample.groups[connector.group].lag().lag
            for connector in activity.connectors
            if connector.kind == "sink" and connector.group in sample.groups
        },
        "history": group_history(context, name),
    }


def _with_connectors(activity: AppActivity) -> Graph:
    """The graph with each connector's topic, and an edge from "source:NAME" or to "sink:NAME"."""
    graph = activity.graph
    topics = {topic.name: topic for topic in graph.topics}
    edges = list(graph.edges)
    for connector in activity.connectors:
        own = f"{connector.kind}:{connector.name}"
        end = f"topic:{connector.topic}"
        role: TopicRole = "output" if connector.kind == "source" else "input"
        topics.setdefault(connector.topic, GraphTopic(end, connector.topic, role))
        edges.append(Edge(own, end) if connector.kind == "source" else Edge(end, own))
    return structs.replace(graph, topics=tuple(topics.values()), edges=tuple(edges))
