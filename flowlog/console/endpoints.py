"""Web console. Turns plain functions into routes: parameters, a thread, a time limit, JSON, and errors.

A function takes the `Context`, then its parameters by name. Their annotations say what is valid.
A function that changes something returns a `Change`, so that the page can ask first.
Each route has a rule of `web.gate`, which gets the same parameters.
"""

from __future__ import annotations

import inspect
import logging
import threading
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Annotated, Any, Final, get_origin, get_type_hints

import anyio
import anyio.to_thread
import msgspec
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from flowlog.base.ports import is_loopback
from flowlog.errors import ConfigError, FlowlogError
from flowlog.web.events import KEEP_ALIVE, event, event_response
from flowlog.web.gate import Rule, caller_of

from .context import Context
from .contexts import Contexts

log: Final = logging.getLogger("flowlog.console")


THREADS: Final = 16
FEEDS_MAX: Final = 16
TIME_LIMIT_S: Final = 30.0
BODY_BYTES_MAX: Final = 8 << 20
_FORWARDED: Final = ("forwarded", "x-forwarded-for", "x-forwarded-host", "x-real-ip", "via")
_STATUS: Final = {
    **dict.fromkeys(("CANNOT_CONNECT", "TIMED_OUT", "COORDINATOR_NOT_AVAILABLE", "NOT_READY"), 503),
    **dict.fromkeys(("NOT_ALLOWED", "AUTH_FAILED", "READ_ONLY"), 403),
    "INTERNAL": 500,
}

Count = Annotated[int, msgspec.Meta(ge=0, le=10**18 - 1)]
Limit = Annotated[int, msgspec.Meta(ge=1, le=500)]
Name = Annotated[str, msgspec.Meta(min_length=1, max_length=10_000, pattern=r"^[^\x00]*$")]
PartitionNumber = Annotated[int, msgspec.Meta(ge=0, lt=2**31)]

Feed = Iterator[bytes]
"""Server-sent events. Each step blocks for at most a second or so, and may yield nothing."""


@dataclass(frozen=True, slots=True)
class Change:
    """A change that has been checked and not yet made.

    summary: what it will do, as a sentence.
    command: the same on the command line.
    apply: makes it, and returns what happened, as a sentence.
    plan: rows to show beside the summary.
    """

    summary: str
    command: str
    apply: Callable[[], str]
    plan: Sequence[Any] = ()


def paged[T](rows: Sequence[T], offset: int, limit: int) -> tuple[Sequence[T], dict[str, int]]:
    """One page, and the fields that say which. Past the end it is the last page."""
    offset = offset if offset < len(rows) else max(0, len(rows) - 1) // limit * limit
    return rows[offset : offset + limit], {"total": len(rows), "offset": offset, "limit": limit}


class Endpoints:
    """A factory that makes the routes of one console from plain functions."""

    def __init__(self, contexts: Contexts) -> None:
        self._contexts = contexts
        self._threads = anyio.CapacityLimiter(THREADS)
        self._feeds = anyio.CapacityLimiter(FEEDS_MAX)
        self._feed_count = 0

    def read(self, path: str, function: Callable[..., Any], rule: Rule) -> Route:
        """A GET route. A result in bytes is JSON already."""
        parameters = _Parameters(function)

        async def handle(request: Request) -> Response:
            given = parameters.of_query(request)
            context = await self.admit(request, rule, given)
            return _json(await self._run(lambda: function(context, **given)))

        return Route(path, handle)

    def change(self, path: str, function: Callable[..., Change], rule: Rule) -> Route:
        """A POST route, which only describes the change unless the query has `execute=true`."""
        parameters = _Parameters(function)

        async def handle(request: Request) -> Response:
            given = parameters.of_json(await _body(request))
            context = await self.admit(request, rule, given)
            executes = request.query_params.get("execute") == "true"
            if executes and not self.allows_changes(request):
                hint = "--console read-write allows changes; for `flowlog console`, --allow-changes"
                raise FlowlogError("this console is read-only", code="READ_ONLY", hint=hint)
            change = await self._run(lambda: function(context, **given))
            answer = {"summary": change.summary, "command": change.command, "plan": change.plan}
            if executes:
                log.info("%s %s", request.client.host if request.client else "?", path)
                try:
                    with caller_of(request.scope).auditing(f"console{path}", change.summary):
                        answer["outcome"] = await self._run(change.apply, timeout_s=None)
                finally:
                    await self._run(context.refresh, timeout_s=None)
            return _json(answer)

        return Route(path, handle, methods=["POST"])

    def job(self, path: str, function: Callable[..., Any], rule: Rule) -> Route:
        """A POST route that changes nothing, but is costly. Its function has its own limits.

        Its second argument tells whether the browser has left, or the console closes.
        """
        parameters = _Parameters(function, own_count=2)

        async def handle(request: Request) -> Response:
            given = parameters.of_json(await _body(request))
            has_left = threading.Event()
            context = await self.admit(request, rule, given)

            def is_cancelled() -> bool:
                return has_left.is_set() or context.closing.is_set()

            def call() -> Any:
                try:
                    return function(context, is_cancelled, **given)
                except FlowlogError as error:  # A task group would wrap it.
                    return error

            async def watch() -> None:
                try:
                    while (await request.receive())["type"] != "http.disconnect":
                        pass
                finally:
                    has_left.set()

            async with anyio.create_task_group() as group:
                group.start_soon(watch)
                outcome = await self._run(call, timeout_s=None)
                group.cancel_scope.cancel()
            if isinstance(outcome, FlowlogError):
                raise outcome
            return _json(outcome)

        return Route(path, handle, methods=["POST"])

    def feed(self, path: str, function: Callable[..., Feed], rule: Rule) -> Route:
        """A GET route for a generator of events. It gets `Last-Event-ID` as `last_id`."""
        parameters = _Parameters(function)

        async def handle(request: Request) -> Response:
            given = parameters.of_query(request)
            context = await self.admit(request, rule, given)
            given["last_id"] = request.headers.get("last-event-id", given["last_id"])
            return event_response(self._events(context, function(context, **given)))

        return Route(path, handle)

    async def admit(self, request: Request, rule: Rule, given: dict[str, Any]) -> Context:
        """The caller's own context, if the rule allows the request."""
        caller = caller_of(request.scope)
        context = self._contexts.of(caller)
        await caller.admit(rule, given)
        return context

    def allows_changes(self, request: Request) -> bool:
        """In "auto" mode, not through a proxy: it may serve other machines."""
        if self._contexts.mode != "auto":
            return self._contexts.mode == "read-write"
        if any(name in request.headers for name in _FORWARDED):
            return False
        host = request.url.hostname or ""
        return is_loopback(host) or host.endswith(".localhost")

    async def _run[T](self, call: Callable[[], T], timeout_s: float | None = TIME_LIMIT_S) -> T:
        with anyio.move_on_after(timeout_s):
            return await anyio.to_thread.run_sync(
                call, abandon_on_cancel=timeout_s is not None, limiter=self._threads
            )
        raise FlowlogError(f"no answer within {timeout_s:g} s", code="TIMED_OUT")

    async def _events(self, context: Context, feed: Any) -> AsyncIterator[bytes]:
        """A feed that fails ends with the event `failed`: a browser cannot read an error's body."""
        self._feed_count += 1
        try:
            if self._feed_count > FEEDS_MAX:
                raise FlowlogError(f"this console already has {FEEDS_MAX} feeds", code="NOT_READY")
            while not context.closing.is_set():
                events = await anyio.to_thread.run_sync(next, feed, None, limiter=self._feeds)
                if events is None:
                    return
                yield events or KEEP_ALIVE
        except FlowlogError as error:
            yield event("failed", error_document(error))
        finally:
            self._feed_count -= 1
            with anyio.CancelScope(shield=True):
                await anyio.to_thread.run_sync(feed.close)


class _Parameters:
    """A parser of a request's query or JSON body into the arguments of a route's function.

    It skips the function's first `own_count` parameters. Its methods raise `ConfigError`.
    """

    def __init__(self, function: Callable[..., Any], own_count: int = 1) -> None:
        types = get_type_hints(function, include_extras=True)
        fields: list[Any] = [
            (
                parameter.name,
                types[parameter.name],
                *(() if parameter.default is parameter.empty else (parameter.default,)),
            )
            for parameter in list(inspect.signature(function).parameters.values())[own_count:]
        ]
        self._lists = {
            n for n, kind in get_type_hints(function).items() if get_origin(kind) is tuple
        }
        self._type = msgspec.defstruct("Request", fields, kw_only=True, forbid_unknown_fields=True)

    def of_query(self, request: Request) -> dict[str, Any]:
        query = request.query_params
        texts = {key: query.getlist(key) if key in self._lists else query[key] for key in query}
        return self._checked(lambda: msgspec.convert(texts, self._type, strict=False))

    def of_json(self, body: bytes) -> dict[str, Any]:
        return self._checked(lambda: msgspec.json.decode(body, type=self._type))

    def _checked(self, convert: Callable[[], msgspec.Struct]) -> dict[str, Any]:
        try:
            return msgspec.structs.asdict(convert())
        except (msgspec.MsgspecError, ValueError, RecursionError) as error:
            raise ConfigError(f"invalid request: {error}") from None


async def _body(request: Request) -> bytes:
    """The request's body, which must be declared as JSON.

    A form of another site cannot send JSON, even in a browser that names no origin.
    """
    if request.headers.get("content-type", "").partition(";")[0].strip() != "application/json":
        raise ConfigError("the content type must be application/json")
    body = bytearray()
    async for chunk in request.stream():
        body += chunk
        if len(body) > BODY_BYTES_MAX:
            raise ConfigError(f"the request is longer than {BODY_BYTES_MAX} bytes")
    return bytes(body)


def error_document(error: FlowlogError) -> dict[str, str]:
    return {"error": str(error), "code": error.code, "hint": error.hint, "try": error.try_command}


async def refusal(_request: Request, error: Exception) -> Response:
    """Starlette's handler for `FlowlogError`."""
    assert isinstance(error, FlowlogError), error
    status = _STATUS.get(error.code, 404 if error.code.endswith("NOT_FOUND") else 400)
    return _json(error_document(error), status)


def _json(content: Any, status: int = 200) -> Response:
    body = content if isinstance(content, bytes) else msgspec.json.encode(content, enc_hook=str)
    return Response(body, status, {"cache-control": "no-store"}, "application/json")
