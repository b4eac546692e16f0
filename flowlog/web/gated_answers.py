"""Enforces authorization on HTTP responses: withholds a success that no access rule has allowed.

It also ends a feed once its caller's login or right is gone.

A *feed* is one client's subscription to changes, as server-sent events.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import Final

import anyio
from starlette.datastructures import Headers
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from flowlog.client.errors import NOT_ALLOWED
from flowlog.errors import FlowlogError

from .events import event
from .gate import Caller, caller_of, refusal_of

log: Final = logging.getLogger("flowlog.web")

WATCH_S: Final = 1.0


class GatedAnswer:
    """An ASGI app that answers one request, but only while its caller has the right to it."""

    def __init__(self, app: ASGIApp, confirm: Callable[[], Awaitable[object]]) -> None:
        """`confirm` raises `FlowlogError` once the caller's login has ended."""
        self._app = app
        self._confirm = confirm
        self._running = anyio.CancelScope()
        self._watcher: asyncio.Task[None] | None = None
        self._failure: FlowlogError | None = None

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        async def send_allowed(message: Message) -> None:
            if message["type"] == "http.response.start":
                self._begin(scope, message)
            if self._failure is None:
                if self._watcher and "body" in message and not message.get("more_body"):
                    self._watcher.cancel()
                await send(message)

        try:
            with self._running:
                await self._app(scope, receive, send_allowed)
        finally:
            if self._watcher is not None:
                self._watcher.cancel()
        if (failure := self._failure) is None:
            return
        if self._watcher is None:
            await refusal_of(failure)(scope, receive, send)
        else:
            document = {"error": str(failure), "code": failure.code, "hint": failure.hint}
            await send({"type": "http.response.body", "body": event("failed", document)})

    def _begin(self, scope: Scope, start: Message) -> None:
        caller = caller_of(scope)
        if start["status"] >= 300:
            return
        if caller.admitted is None:
            log.error("the route of %s has no rule, so it is refused", scope["path"])
            self._fail(FlowlogError("this route has no rule", code=NOT_ALLOWED))
        elif Headers(raw=start["headers"]).get("content-type", "").startswith("text/event-stream"):
            self._watcher = asyncio.create_task(self._watch(caller))

    async def _watch(self, caller: Caller) -> None:
        assert caller.admitted is not None
        try:
            while True:
                await asyncio.sleep(WATCH_S)
                await self._confirm()
                await caller.admit(*caller.admitted)
        except FlowlogError as error:
            self._fail(error)
        except Exception:  # A feed must not go on unwatched.
            log.exception("cannot check the rights of a feed")
            self._fail(FlowlogError("the rights cannot be checked", code="INTERNAL"))

    def _fail(self, error: FlowlogError) -> None:
        self._failure = error
        self._running.cancel()
