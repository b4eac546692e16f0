"""HTTP authorization (the gate): each route has a rule, which names the right that a caller needs.

`login` finds out who calls, and withholds any answer that has not passed `Caller.admit`.
Without personal logins every caller is unrestricted, so no rule refuses anything.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, Final

import anyio
import anyio.to_thread
from starlette.responses import JSONResponse, Response
from starlette.routing import Route
from starlette.types import Receive, Scope, Send

from flowlog.acls import Operation, Resource
from flowlog.client.access.people import UNRESTRICTED, Actor, DeniedError, NeededRight
from flowlog.client.errors import AUTH_FAILED, NOT_ALLOWED, ClientError
from flowlog.errors import FlowlogError
from flowlog.security.audit import Audit

CALLER: Final = "flowlog.caller"
"""The key of a request's `Caller` in its scope."""

Rule = Callable[[Mapping[str, Any]], NeededRight | None]
"""Takes a request's parameters. None means that a login is enough."""


def any_login(_given: Mapping[str, Any]) -> None:
    """The rule of a route that tells nothing about the cluster."""


def filtered(_given: Mapping[str, Any]) -> None:
    """The rule of a route whose answer has only what the caller may see.

    Either the route asks the brokers on the caller's connection, or it asks the caller's `Actor`.
    """


def on_topic(operation: Operation, parameter: str) -> Rule:
    """The operation on the topic that this parameter names."""
    return lambda given: NeededRight(operation, Resource.TOPIC, given[parameter])


def on_group(operation: Operation, parameter: str) -> Rule:
    return lambda given: NeededRight(operation, Resource.GROUP, given[parameter])


def on_cluster(operation: Operation) -> Rule:
    return lambda _: NeededRight(operation, Resource.CLUSTER)


@dataclass(slots=True)
class Caller:
    """The sender of one HTTP request."""

    actor: Actor = UNRESTRICTED
    user: str = ""
    """Empty for the holder of a token of `[http]`."""
    host: str = ""
    audit: Audit | None = None
    threads: anyio.CapacityLimiter | None = None
    admitted: tuple[Rule, Mapping[str, Any]] | None = None
    """The rule that the request has passed, and its parameters."""

    async def admit(self, rule: Rule, given: Mapping[str, Any]) -> None:
        """Raises `DeniedError`, or another `ClientError` if the cluster does not vouch for the caller."""
        if self.actor is not UNRESTRICTED and rule not in (any_login, filtered):
            await self.in_thread(lambda: self.require(rule(given)))
        self.admitted = rule, given

    async def in_thread[T](self, ask: Callable[[], T]) -> T:
        """Run a call that asks the cluster.

        Such calls have their own threads, so probes and metrics never wait for them.
        """
        limiter = None if self.actor is UNRESTRICTED else self.threads
        return await anyio.to_thread.run_sync(ask, abandon_on_cancel=True, limiter=limiter)

    def require(self, needed: NeededRight | None) -> None:
        """Like `admit`, but it blocks. A denial is audited."""
        if needed is not None and not self.actor.has(needed):
            if self.audit is not None:
                self.audit.denied(
                    needed.operation,
                    needed.resource,
                    needed.name,
                    principal=self._principal,
                    host=self.host,
                )
            raise DeniedError(self.actor.name, needed)

    @contextmanager
    def auditing(self, api: str, detail: str = "") -> Iterator[None]:
        """Audit the change that the request was admitted for. Brokers audit a `filtered` one."""
        assert self.admitted is not None
        rule, given = self.admitted
        needed = rule(given)
        result = "OK"
        try:
            yield
        except BaseException as error:
            result = getattr(error, "code", type(error).__name__)
            raise
        finally:
            if self.audit is not None and needed is not None:
                what = needed.operation, needed.resource, needed.name
                self.audit.changed(
                    *what,
                    api=api,
                    detail=detail,
                    result=result,
                    principal=self._principal,
                    host=self.host,
                )

    @property
    def _principal(self) -> str:
        return f"User:{self.user}" if self.user else "Token:http"


def caller_of(scope: Scope) -> Caller:
    caller: Caller = scope.setdefault(CALLER, Caller())
    return caller


class GatedRoute(Route):
    """An HTTP route that is guarded by an access rule, which gets the parameters in its path."""

    def __init__(
        self, path: str, endpoint: Any, rule: Rule, methods: Collection[str] | None = None
    ) -> None:
        super().__init__(path, endpoint, methods=methods and list(methods))
        self.rule = rule

    async def handle(self, scope: Scope, receive: Receive, send: Send) -> None:
        try:
            await caller_of(scope).admit(self.rule, scope["path_params"])
        except ClientError as error:
            await refusal_of(error)(scope, receive, send)
        else:
            await super().handle(scope, receive, send)


def refusal_of(error: FlowlogError) -> Response:
    """403 for a missing right, 401 for a login that has ended, and 503 if the cluster cannot tell."""
    status = {NOT_ALLOWED: 403, AUTH_FAILED: 401}.get(error.code, 503)
    headers = {"cache-control": "no-store"} | ({"retry-after": "1"} if status == 503 else {})
    document = {"error": str(error), "code": error.code, "hint": error.hint}
    return JSONResponse(document, status, headers)
