"""The console's routes, and the headers that keep a browser from running anything else."""

from __future__ import annotations

from typing import Final

from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.routing import Mount, Route
from starlette.types import Message, Receive, Scope, Send

import flowlog
from flowlog.errors import FlowlogError

from . import assets
from .api import (
    apps,
    brokers,
    groups,
    home,
    letters,
    operations,
    query,
    records,
    tables,
    topics,
    transactions,
)
from .context import Context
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
    """The ASGI app."""

    def __init__(self, context: Context) -> None:
        self.context = context
        self._endpoints = Endpoints(context)
        routes = [
            Route("/", assets.serve),
            Route("/console/{name:path}", assets.serve),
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
        """What every page shows. It never waits for the cluster."""
        sampler = self.context.sampler
        sample, error = sampler.peek(), sampler.error
        status = {
            "version": flowlog.__version__,
            "bootstrap": self.context.settings.bootstrap,
            "allows_changes": self._endpoints.allows_changes(request),
            "has_login": self.context.settings.http.has_token,
            "is_connected": sample is not None,
            "late_seconds": sampler.late_s(),
            "failure": error and error_document(error),
        }
        return JSONResponse(status, headers={"cache-control": "no-store"})


def _api(api: Endpoints) -> list[Route]:
    """Names are parameters and not parts of paths: a group may be called `..` or `a/b`."""
    return [
        api.read("/home", home.home),
        api.read("/apps", apps.list_apps),
        api.read("/app", apps.show_app),
        api.read("/app/operations", operations.list_operations),
        api.job("/app/diff", operations.diff),
        api.read("/letters", letters.list_letters),
        api.change("/letters/replay", letters.replay),
        api.change("/letters/drop", letters.drop),
        api.read("/tables", tables.list_tables),
        api.read("/table/rows", tables.scan),
        api.read("/table/key", tables.look_up),
        api.feed("/table/changes", tables.follow),
        api.read("/topics", topics.list_topics),
        api.read("/topics/sizes", topics.sizes),
        api.change("/topics/create", topics.create),
        api.change("/topics/delete", topics.delete),
        api.read("/topic", topics.show_topic),
        api.read("/topic/settings", topics.settings),
        api.read("/records", records.search),
        api.read("/record", records.show_record),
        api.feed("/records/tail", records.tail),
        api.change("/records/produce", records.produce),
        api.job("/query", query.run),
        api.read("/groups", groups.list_groups),
        api.read("/group", groups.show_group),
        api.change("/group/reset", groups.reset),
        api.read("/brokers", brokers.list_brokers),
        api.read("/broker", brokers.show_broker),
        api.read("/replicas", brokers.list_replicas),
        api.read("/transactions", transactions.list_transactions),
        api.read("/transactions/hanging", transactions.find_hanging),
        api.change("/transactions/abort", transactions.abort),
    ]
