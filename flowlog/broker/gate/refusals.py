"""Builds the error response to a request that ACLs deny in whole or in part, from its API's schema.

A *row* is one entry of a list in a request or response, such as a topic or a partition.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import cache
from typing import Any, Final

from kio.schema.errors import ErrorCode

from flowlog.acls import Resource
from flowlog.wire.messages import fields_of_all_versions, message_class, message_classes

DENIED: Final = {
    Resource.TOPIC: ErrorCode.topic_authorization_failed,
    Resource.GROUP: ErrorCode.group_authorization_failed,
    Resource.CLUSTER: ErrorCode.cluster_authorization_failed,
    Resource.TRANSACTIONAL_ID: ErrorCode.transactional_id_authorization_failed,
}

_NAMES: Final = ("name", "topic", "topic_name", "group_id", "transactional_id", "key", "user")
_INDEXES: Final = ("partition_index", "partition", "partition_id")
_KEYS: Final = (
    _NAMES,
    _INDEXES,
    *zip(("topic_id", "producer_id", "resource_type", "resource_name", "entity")),
)
"""What identifies a row. A request and its response may use different spellings of one key."""
_UNKNOWN: Final = {
    **dict.fromkeys(("node_id", "port", "low_watermark", "committed_offset"), -1),
    **dict.fromkeys(("start_offset", "producer_epoch"), -1),
    "metadata": "",
}
"""The values that a refusal gives to fields whose default would look like a real value."""


def refused_response(api: str, error: ErrorCode) -> Any:
    """A response with the error at its top, if it has a field for that."""
    return _failed(message_class(api, "response")(), error)


def refused_rows(
    api: str, rows: Sequence[Any], error: ErrorCode, *, inner: Sequence[str], path: Sequence[str]
) -> list[Any]:
    """Response rows that mirror a request's rows, with the error in the innermost ones.

    `path` leads from the top of the response to its innermost rows. `inner` leads from each of
    `rows` to the request's innermost ones.
    """
    level = len(path) - len(inner)
    row_class = _row_class(api, tuple(path[:level]))
    mirrored = [_with_keys(row_class(), row) for row in rows]
    for row, answer in zip(rows, mirrored, strict=True):
        if inner:
            below = getattr(row, inner[0]) or ()
            refused = refused_rows(api, below, error, inner=inner[1:], path=path)
            setattr(answer, path[level], tuple(refused))
        else:
            _failed(answer, error)
    return mirrored


@cache
def _row_class(api: str, path: tuple[str, ...]) -> type[Any]:
    structs = fields_of_all_versions(api, "response")
    name = message_class(api, "response").__name__
    for field in path:
        struct = structs[name][field].struct
        assert struct is not None, (api, path)
        name = struct.name
    return message_classes(api, "response")[name]


def _with_keys(answer: Any, row: Any) -> Any:
    """Copy what identifies `row`, which is a struct, a bare name or a bare partition index."""
    for spellings in _KEYS:
        target = next((name for name in spellings if hasattr(answer, name)), None)
        if target is None:
            continue
        if isinstance(row, str | int):
            if spellings is (_NAMES if isinstance(row, str) else _INDEXES):
                setattr(answer, target, row)
        elif source := next((name for name in spellings if hasattr(row, name)), None):
            setattr(answer, target, getattr(row, source))
    return answer


def _failed(answer: Any, error: ErrorCode) -> Any:
    for name, value in (("error_code", error), ("partition_error_code", error), *_UNKNOWN.items()):
        if hasattr(answer, name):
            setattr(answer, name, value)
    if hasattr(answer, "error_message") and error in DENIED.values():
        answer.error_message = f"{error.name.replace('_', ' ').capitalize()}."
    return answer
