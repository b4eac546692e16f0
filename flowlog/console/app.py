"""The web console's ASGI app: its routes, the right that each needs, and its security headers."""

from __future__ import annotations

import time
from typing import Final

from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.routing import Mount, Route
from starlette.types import Message, Receive, Scope, Send

import flowlog
from flowlog.acls import Operation
from flowlog.errors import FlowlogError
from flowlog.web.gate import (
    GatedRoute,
    any_login,
    caller_of,
    filtered,
    on_cluster,
    on_group,
    on_topic,
)

from . import assets
from .api import (
    acls,
    apps,
    brokers,
    groups,
    home,
    letters,
    operations,
    query,
    records,
    schemas,
    share_groups,
    tables,
    topics,
    transactions,
    users,
)
from .contexts import Contexts
from .endpoints import Endpoints, error_document, refusal

POLICY: Final = (
    "default-src 'self'; object-src 'none'; base-uri 'none'; form-action 'none'; "
    "frame-ancestors 'none'; require-trusted-types-for 'script'"
)
HEADERS: Final = (
    (b"content-security-policy", POLICY.encode()),
    (b"cross-origin-resource-policy", b"same-origin"),
    (b"referrer-policy", b"same-origin"),
    (b"x-content-type-options", b"nosniff"),
)


class Console:
    """The console's ASGI app: the page, its files and the JSON routes."""

    def __init__(self, contexts: Contexts) -> None:
        self.contexts = contexts
        self._endpoints = Endpoints(contexts)
        self._last_viewed_s: float | None = None
        routes = [
            GatedRoute("/", assets.serve, any_login),
            GatedRoute("/console/{name:path}", assets.serve, any_login),
            Mount("/api/v1", routes=[Route("/status", self._status), *_api(self._endpoints)]),
        ]
        self._app = Starlette(routes=routes, exception_handlers={FlowlogError: refusal})

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        async def send_with_headers(message: Message) -> None:
            if message["type"] == "http.response.start":
                message["headers"] = [*message["headers"], *HEADERS]
            await send(message)

        await self._app(scope, receive, send_with_headers)

    async def _status(self, request: Request) -> Response:
        """What every page shows. It never waits for the cluster.

        A visible page asks again and again. With `?unseen`, the request does not count as a page's.
        """
        caller = caller_of(request.scope)
        settings = self.contexts.settings
        await caller.admit(any_login, {})
        try:
            sampler = self.contexts.of(caller).sampler
            sample = sampler.peek()
            error = sampler.error
            late_s = sampler.late_s()
        except FlowlogError as refused:  # The page must still offer to log out.
            sample = None
            error = refused
            late_s = 0.0
        if "unseen" not in request.query_params:
            self._last_viewed_s = time.monotonic()
        viewed_s = self._last_viewed_s
        status = {
            "version": flowlog.__version__,
            "bootstrap": settings.bootstrap,
            "allows_changes": self._endpoints.allows_changes(request),
            "has_login": settings.http.asks_for_login,
            "user": caller.user or None,
            "is_connected": sample is not None,
            "late_seconds": late_s,
            "unseen_seconds": None if viewed_s is None else time.monotonic() - viewed_s,
            "failure": error and error_document(error),
        }
        return JSONResponse(status, headers={"cache-control": "no-store"})


def _api(api: Endpoints) -> list[Route]:
    """The routes under `/api/v1`.

    Names are parameters and not parts of paths: a group may be called `..` or `a/b`.
    """
    return [
        api.read("/home", home.home, filtered),
        api.read("/apps", apps.list_apps, filtered),
        api.read("/app", apps.show_app, on_group(Operation.DESCRIBE, "name")),
        api.read(
            "/app/operations", operations.list_operations, on_group(Operation.DESCRIBE, "app")
        ),
        api.job("/app/diff", operations.diff, on_group(Operation.DESCRIBE, "app")),
        api.read("/letters", letters.list_letters, letters.read_rule),
        api.change("/letters/replay", letters.replay, letters.change_rule),
        api.change("/letters/drop", letters.drop, letters.change_rule),
        api.read("/tables", tables.list_tables, filtered),
        api.read("/table/rows", tables.scan, tables.rule),
        api.read("/table/key", tables.look_up, tables.rule),
        api.read("/table/events", tables.events, tables.history_rule),
        api.read("/table/state", tables.earlier_state, tables.history_rule),
        api.read("/table/index", tables.find, tables.rule),
        api.read("/table/ranking", tables.top, tables.rule),
        api.feed("/table/changes", tables.follow, tables.rule),
        api.read("/topics", topics.list_topics, filtered),
        api.read("/topics/sizes", topics.sizes, filtered),
        api.change("/topics/create", topics.create, filtered),
        api.change("/topics/delete", topics.delete, on_topic(Operation.DELETE, "name")),
        api.read("/topic", topics.show_topic, on_topic(Operation.DESCRIBE, "name")),
        api.read("/topic/settings", topics.settings, on_topic(Operation.DESCRIBE_CONFIGS, "name")),
        api.read("/records", records.search, on_topic(Operation.READ, "topic")),
        api.read("/record", records.show_record, on_topic(Operation.READ, "topic")),
        api.feed("/records/tail", records.tail, on_topic(Operation.READ, "topic")),
        api.change("/records/produce", records.produce, on_topic(Operation.WRITE, "topic")),
        api.job("/query", query.run, filtered),
        api.read("/groups", groups.list_groups, filtered),
        api.read("/group", groups.show_group, on_group(Operation.DESCRIBE, "name")),
        api.change("/group/reset", groups.reset, on_group(Operation.READ, "name")),
        api.read("/brokers", brokers.list_brokers, filtered),
        api.read("/broker", brokers.show_broker, filtered),
        api.read("/replicas", brokers.list_replicas, filtered),
        api.read("/transactions", transactions.list_transactions, filtered),
        api.read("/transactions/hanging", transactions.find_hanging, filtered),
        api.change("/transactions/abort", transactions.abort, on_cluster(Operation.ALTER)),
        api.change("/topic/alter", topics.alter, on_topic(Operation.ALTER_CONFIGS, "name")),
        api.read("/share-groups", share_groups.list_share_groups, filtered),
        api.read(
            "/share-group", share_groups.show_share_group, on_group(Operation.DESCRIBE, "name")
        ),
        api.change("/share-group/delete", share_groups.delete, on_group(Operation.DELETE, "name")),
        api.read("/schemas", schemas.list_subjects, filtered),
        api.read("/schema", schemas.show_subject, filtered),
        api.read("/users", users.list_users, on_cluster(Operation.DESCRIBE)),
        api.change("/users/add", users.add, on_cluster(Operation.ALTER)),
        api.change("/users/password", users.change_password, on_cluster(Operation.ALTER)),
        api.change("/users/remove", users.remove, on_cluster(Operation.ALTER)),
        api.read("/acls", acls.list_acls, on_cluster(Operation.DESCRIBE)),
        api.read("/acls/check", acls.check, on_cluster(Operation.DESCRIBE)),
        api.change("/acls/add", acls.add, on_cluster(Operation.ALTER)),
        api.change("/acls/remove", acls.remove, on_cluster(Operation.ALTER)),
    ]
