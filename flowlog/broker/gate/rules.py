"""The reusable ACL checks (*rules*) that `broker.apis` puts in front of each API's handler.

A rule takes a `Call` and either answers it or passes it on, whole or without its refused rows.
A *row* is one entry of a list in a request or response, such as a topic or a partition.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, NamedTuple

from kio.schema.errors import ErrorCode

from flowlog.acls import CLUSTER_NAME, Operation, Resource
from flowlog.broker.acls.authorizer import Rights
from flowlog.broker.handlers.common.answers import NOT_REQUESTED, answer_when_ready, bit_field
from flowlog.broker.handlers.common.context import RequestContext
from flowlog.broker.long_requests import row_lists

from .refusals import DENIED, refused_response, refused_rows

Handle = Callable[[Any, RequestContext], Any]


class Call(NamedTuple):
    """A request that is being authorized, with the client's rights and its handler."""

    api: str
    request: Any
    context: RequestContext
    rights: Rights
    handle: Handle
    """The API's remaining rules, then its handler."""

    def proceed(self, amend: Callable[[Any], None] | None = None, **changes: Any) -> Any:
        """Pass the request on, with `changes` to its fields; `amend` then edits the response."""
        request = replace(self.request, **changes) if changes else self.request
        answer = self.handle(request, self.context)
        if amend is None:
            return answer

        def amended(response: Any) -> Any:
            amend(response)
            return response

        return answer_when_ready(answer, amended)

    def may_on_cluster(self, operation: Operation) -> bool:
        return self.rights.may(operation, Resource.CLUSTER, CLUSTER_NAME)

    def error(self, operation: Operation, resource: Resource, row: Any) -> ErrorCode | None:
        """Why the operation is refused on what a row, or a bare name, stands for; else None."""
        if resource is Resource.TOPIC and not isinstance(row, str):
            return self.rights.topic_error(operation, name_of(row), getattr(row, "topic_id", None))
        return None if self.rights.check(operation, resource, name_of(row)) else DENIED[resource]

    def refuse(self, error: ErrorCode, *, in_rows: bool = False) -> Any:
        """Refuse the whole request: at the top of the response, or else in each of its rows.

        `in_rows` asks for the rows in any case.
        """
        response = refused_response(self.api, error)
        if in_rows or not hasattr(response, "error_code"):
            lists = row_lists(self.api, self.request)
            if lists is not None:
                field, *inner = lists[0].split(".")
                path = lists[1].split(".")
                rows = getattr(self.request, field)
                refused = refused_rows(self.api, rows, error, inner=inner, path=path)
                setattr(response, path[0], tuple(refused))
        return response


Rule = Callable[[Call], Any]
RowError = Callable[[Call, Any], ErrorCode | None]
"""Why a row of the request is refused; None if it is not."""


def guarded(api: str, handle: Handle, rules: Sequence[Rule]) -> Handle:
    """The handler behind its rules, which apply in their order."""
    for rule in reversed(rules):
        handle = partial(_apply, api, rule, handle)
    return handle


def _apply(api: str, rule: Rule, handle: Handle, request: Any, context: RequestContext) -> Any:
    return rule(Call(api, request, context, context.rights, handle))


def name_of(row: Any) -> str:
    """The name of the topic, group or transaction that a row is about."""
    if isinstance(row, str):
        return row
    for field in ("name", "topic", "topic_name", "group_id", "transactional_id"):
        if hasattr(row, field):
            return getattr(row, field) or ""
    return ""


def rows_at(message: Any, path: str) -> Iterator[Any]:
    """The rows at a dotted path of lists, such as `groups.topics`; the message itself for ``."""
    if not path:
        yield message
        return
    field, _, inner = path.partition(".")
    for row in getattr(message, field) or ():
        yield from rows_at(row, inner)


# Rules for the whole request.


def cluster(operation: Operation, *, in_rows: bool = False) -> Rule:
    """The request needs the operation on the cluster."""

    def rule(call: Call) -> Any:
        error = call.error(operation, Resource.CLUSTER, CLUSTER_NAME)
        return call.proceed() if error is None else call.refuse(error, in_rows=in_rows)

    return rule


def group(operation: Operation) -> Rule:
    """The request needs the operation on its `group_id`."""
    return partial(needs, operation, Resource.GROUP, "group_id")


def transaction(operation: Operation) -> Rule:
    """The request needs the operation on its `transactional_id`."""
    return partial(needs, operation, Resource.TRANSACTIONAL_ID, "transactional_id")


def needs(operation: Operation, resource: Resource, field: str, call: Call) -> Any:
    error = call.error(operation, resource, getattr(call.request, field) or "")
    return call.proceed() if error is None else call.refuse(error)


def unless_cluster(operation: Operation, rule: Rule) -> Rule:
    """The operation on the cluster is enough; without it, `rule` applies."""
    return lambda call: call.proceed() if call.may_on_cluster(operation) else rule(call)


# Rules for each row of the request.


def each(operation: Operation, resource: Resource) -> Rule:
    """Each row needs the operation on what it names."""
    return each_row(lambda call, row: call.error(operation, resource, row))


def each_row(error_of: RowError) -> Rule:
    """Refused rows do not reach the handler; their errors are added to its response."""

    def rule(call: Call) -> Any:
        lists = row_lists(call.api, call.request)
        if lists is None:
            return call.proceed()
        field, *inner = lists[0].split(".")
        path = lists[1].split(".")
        rows = getattr(call.request, field)
        allowed, refused = split(call, rows, error_of, inner=inner, path=path)
        if not refused:
            return call.proceed()
        return call.proceed(partial(add_rows, path[0], refused), **{field: allowed})

    return rule


def split(
    call: Call,
    rows: Iterable[Any],
    error_of: RowError,
    *,
    inner: Sequence[str] = (),
    path: Sequence[str],
) -> tuple[tuple[Any, ...], list[Any]]:
    """The allowed request rows, and response rows for the others; see `refused_rows`."""
    allowed = []
    refused = []
    for row in rows:
        if (error := error_of(call, row)) is None:
            allowed.append(row)
        else:
            refused += refused_rows(call.api, (row,), error, inner=inner, path=path)
    return tuple(allowed), refused


def add_rows(field: str, rows: Sequence[Any], response: Any) -> None:
    """Add rows to a response, or to a group's part of one, unless it has failed as a whole."""
    if not getattr(response, "error_code", 0):
        setattr(response, field, (*getattr(response, field), *rows))


# Rules for the response.


def listed(resource: Resource, path: str) -> Rule:
    """The response lists, at `path`, only what the client may describe."""
    outer, _, field = path.rpartition(".")

    def amend(rights: Rights, response: Any) -> None:
        for holder in rows_at(response, outer):
            rows = getattr(holder, field)
            shown = (row for row in rows if rights.may(Operation.DESCRIBE, resource, name_of(row)))
            setattr(holder, field, tuple(shown))

    return lambda call: call.proceed(partial(amend, call.rights))


def authorized_operations(resource: Resource, path: str, field: str) -> Rule:
    """The handler sets a bit for every operation; those that the client lacks are cleared."""

    def amend(rights: Rights, response: Any) -> None:
        for row in rows_at(response, path):
            if (bits := getattr(row, field)) == NOT_REQUESTED:
                continue
            name = CLUSTER_NAME if resource is Resource.CLUSTER else name_of(row)
            operations = (operation for operation in Operation if bits >> operation & 1)
            allowed = [
                operation for operation in operations if rights.may(operation, resource, name)
            ]
            if resource is Resource.CLUSTER and Operation.DESCRIBE not in allowed:
                allowed = []
            setattr(row, field, bit_field(allowed))

    return lambda call: call.proceed(partial(amend, call.rights))
