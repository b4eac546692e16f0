"""Shared helpers for responses: deferred results, error messages and authorized operations."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from typing import Any, Final

from kio.schema.errors import ErrorCode

from flowlog.acls import OPERATIONS, Operation, Resource


def answer_when_ready[R](
    answer: R | Awaitable[R], render: Callable[[R], Any]
) -> Any | Awaitable[Any]:
    """Render a result as a response; return an awaitable if the result is still pending."""
    if isinstance(answer, Awaitable):
        return _render_later(answer, render)
    return render(answer)


async def _render_later[R](answer: Awaitable[R], render: Callable[[R], Any]) -> Any:
    return render(await answer)


_TEXTS: Final = {
    ErrorCode.unknown_topic_or_partition: "This server does not host this topic-partition.",
    ErrorCode.invalid_group_id: "The group id is invalid.",
    ErrorCode.non_empty_group: "The group is not empty.",
}


def message_for(error: ErrorCode) -> str | None:
    """The message for an error code; None for success."""
    if error is ErrorCode.none:
        return None
    text: str = _TEXTS.get(error) or error.name.replace("_", " ")
    return text


def fenced_as_of(version: int, error: ErrorCode, *, since: int) -> ErrorCode:
    """Map PRODUCER_FENCED to INVALID_PRODUCER_EPOCH for API versions before `since`."""
    if error is ErrorCode.producer_fenced and version < since:
        return ErrorCode.invalid_producer_epoch
    return error


NOT_REQUESTED: Final = -(2**31)
"""In place of the authorized operations."""


def bit_field(operations: Iterable[Operation]) -> int:
    return sum(1 << operation for operation in operations)


CLUSTER_OPERATIONS: Final = bit_field(OPERATIONS[Resource.CLUSTER])
TOPIC_OPERATIONS: Final = bit_field(OPERATIONS[Resource.TOPIC])
GROUP_OPERATIONS: Final = bit_field(OPERATIONS[Resource.GROUP])
