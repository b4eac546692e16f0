"""Web console API: lists the apps' tables, and forwards queries and live feeds to their workers.

A worker's answer is passed on as it is, so no number in it changes.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final
from urllib.parse import quote, urlencode

from msgspec import structs

from flowlog.client.access.people import NeededRight
from flowlog.errors import FlowlogError
from flowlog.streams.activity.rights import events_right, secrets_right, table_right
from flowlog.streams.activity.summary import AppActivity
from flowlog.web.events import KEEP_ALIVE_S

from ..context import Context
from ..endpoints import Feed, Limit, Name
from ..workers import ask_worker, open_worker, read_events
from .apps import read_all

QUERY_S: Final = 10.0
"""Longer than a worker waits for a partition that is moving, so that its error arrives."""
HISTORY_S: Final = 60.0
"""A worker whose index is not built yet reads a whole partition."""


def rule(given: Mapping[str, Any]) -> NeededRight:
    """Workers are asked with the shared token, so this rule alone protects the rows."""
    return table_right(given["app"], given["table"])


def history_rule(given: Mapping[str, Any]) -> NeededRight:
    return events_right(given["app"], given["table"])


def list_tables(context: Context) -> dict[str, Any]:
    """The tables that the caller may read.

    `silent` names the apps whose tables are not known, as no worker answers.
    """
    apps = context.activities.apps(context.sampler.latest()).values()
    activities = read_all(context, (group for group in apps if not group.inactive))
    return {
        "tables": [
            {"app": activity.app, **structs.asdict(table)}
            for activity in activities
            for table in activity.graph.listed_tables
            if context.actor.has(table_right(activity.app, table.name))
        ],
        "silent": [activity.app for activity in activities if not _addresses(activity)],
    }


def scan(
    context: Context,
    app: Name,
    table: Name,
    prefix: str = "",
    since: str = "",
    after: str = "",
    limit: Limit = 50,
) -> bytes:
    query = _query(prefix=prefix, since=since, after=after, limit=str(limit))
    return _ask(context, app, f"{_path(table)}?{query}")


def look_up(
    context: Context,
    app: Name,
    table: Name,
    key: str = "",
    key_base64: bytes | None = None,
    since: str = "",
    after: str = "",
) -> bytes:
    name = quote(key if key_base64 is None else key_base64, safe="")
    return _ask(context, app, f"{_path(table)}/{name}?{_query(since=since, after=after)}")


def events(
    context: Context,
    app: Name,
    table: Name,
    key: str = "",
    key_base64: bytes | None = None,
    after: str = "",
    limit: Limit = 50,
) -> bytes:
    name = quote(key if key_base64 is None else key_base64, safe="")
    query = _query(after=after, limit=str(limit))
    return _ask_aggregate(context, app, table, f"events/{name}?{query}")


def earlier_state(
    context: Context,
    app: Name,
    table: Name,
    key: str = "",
    key_base64: bytes | None = None,
    version: str = "",
    at: str = "",
) -> bytes:
    name = quote(key if key_base64 is None else key_base64, safe="")
    return _ask_aggregate(context, app, table, f"state/{name}?{_query(version=version, at=at)}")


def find(
    context: Context,
    app: Name,
    table: Name,
    index: Name,
    value: tuple[str, ...] = (),
    from_value: str = "",
    to_value: str = "",
    descending: str = "",
    after: str = "",
    limit: Limit = 50,
) -> bytes:
    asked = {"from_value": from_value, "to_value": to_value, "descending": descending}
    query = _query(value=value, **asked, after=after, limit=str(limit))
    return _ask(context, app, f"{_path(table, 'indexes')}/{_segment(index, 'index')}?{query}")


def top(
    context: Context,
    app: Name,
    table: Name,
    ranking: Name,
    group: tuple[str, ...] = (),
    at: str = "",
) -> bytes:
    query = _query(group=group, at=at)
    return _ask(context, app, f"{_path(table, 'rankings')}/{_segment(ranking, 'ranking')}?{query}")


def follow(context: Context, app: Name, table: Name, last_id: str = "") -> Feed:
    """The worker's feed, without a snapshot. It ends with the worker, and the browser resumes it."""
    headers = {"accept": "text/event-stream"} | ({"last-event-id": last_id} if last_id else {})
    address = _worker_of(context, app)
    path = f"{_path(table)}/changes"
    with open_worker(
        context.settings, address, path, timeout_s=2 * KEEP_ALIVE_S, headers=headers
    ) as response:
        yield from read_events(response)


def _ask(context: Context, app: str, path: str) -> bytes:
    return ask_worker(context.settings, _worker_of(context, app), path, timeout_s=QUERY_S)


def _ask_aggregate(context: Context, app: str, table: str, rest: str) -> bytes:
    address = _worker_of(context, app)
    graph = _activity_of(context, app).graph
    found = next(
        (listed for listed in graph.tables if listed.name == table and listed.events), None
    )
    if found is None:
        raise FlowlogError(f"there is no aggregate {table!r}", code="NOT_FOUND")
    if found.secrets:
        context.actor.require(secrets_right(found.secrets))
    path = f"/v1/aggregates/{quote(table, safe='')}/{rest}"
    return ask_worker(context.settings, address, path, timeout_s=HISTORY_S)


def _activity_of(context: Context, app: str) -> AppActivity:
    return context.activities.read(context.activities.group_of(context.sampler.latest(), app))


def _worker_of(context: Context, app: str) -> str:
    """Any worker answers for all."""
    activity = _activity_of(context, app)
    for address in _addresses(activity):
        return address
    reasons = "; ".join(sorted({worker.problem for worker in activity.workers}))
    raise FlowlogError(
        f"no worker of {app} answers queries", code="NOT_READY", hint=reasons or "start a worker"
    )


def _addresses(activity: AppActivity) -> list[str]:
    return [worker.address for worker in activity.workers if worker.status == "ok"]


def _path(table: str, kind: str = "tables") -> str:
    return f"/v1/{kind}/{_segment(table, 'table')}"


def _segment(name: str, what: str) -> str:
    if not re.fullmatch(r"[\w.-]+", name):  # In `a/b`, a worker would find the table `a`.
        raise FlowlogError(f"there is no {what} {name!r}", code="NOT_FOUND")
    return quote(name, safe="")


def _query(**parameters: str | tuple[str, ...]) -> str:
    return urlencode({name: text for name, text in parameters.items() if text}, doseq=True)
