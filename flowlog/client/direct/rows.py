"""Direct Kafka client: helpers that build requests, and raise the errors in responses.

A *row* is a nested entry of a Kafka message, such as that for a topic or a partition.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator
from dataclasses import replace
from typing import Any, Final

from kio.schema.errors import ErrorCode

from flowlog.client.errors import ClientError, refusal
from flowlog.client.permissions import Permission
from flowlog.client.remedies import has_remedy
from flowlog.wire import messages
from flowlog.wire.schema import api_name, api_numbers

Check = Callable[[Any], None]
"""Takes a response, and raises the `ClientError` in it."""

_API_KEYS: Final = {api_name(key): key for key in api_numbers()}


def api_key_of(request: Any) -> int:
    return _API_KEYS[type(request).__module__.rpartition(".")[2]]


def grouped[T](pairs: Iterable[tuple[Any, T]]) -> dict[Any, list[T]]:
    """The second items by the first, such as partition numbers by topic."""
    found: dict[Any, list[T]] = {}
    for key, item in pairs:
        found.setdefault(key, []).append(item)
    return found


def topic_rows(kind: Any, rows: Iterable[tuple[str, Any]], field: str = "partitions") -> list[Any]:
    """The `topics` of a request, from pairs of a topic's name and a partition's row."""
    return [kind(name=name, **{field: own}) for name, own in grouped(rows).items()]


def list_offsets_request(asked: Iterable[tuple[str, int, int, int]], *, is_committed: bool) -> Any:
    """A ListOffsets request. `asked`: topic, partition, timestamp, and the leader's epoch or -1."""
    kinds = messages.list_offsets
    row = kinds.ListOffsetsPartition
    rows = (
        (topic, row(partition_index=number, timestamp=timestamp, current_leader_epoch=epoch))
        for topic, number, timestamp, epoch in asked
    )
    topics = topic_rows(kinds.ListOffsetsTopic, rows)
    return kinds.ListOffsetsRequest(replica_id=-1, isolation_level=int(is_committed), topics=topics)


def checking(action: str, *needs: Permission, tolerated: Collection[ErrorCode] = ()) -> Check:
    """Looks at all error codes in a response, and raises an error without a remedy first.

    `action` completes "cannot ...". A permission for a topic without a name stands for the row's topic.
    """
    return lambda response: raise_worst(_errors_in(response, "", action, needs, tolerated))


def _errors_in(
    row: Any,
    topic: str,
    action: str,
    needs: Collection[Permission],
    tolerated: Collection[ErrorCode],
) -> Iterator[ClientError]:
    topic = getattr(row, "name", None) or getattr(row, "resource_name", topic)
    if (code := getattr(row, "error_code", None)) and code not in tolerated:
        named = [replace(n, name=n.name or topic) if n.kind == "topic" else n for n in needs]
        number = getattr(row, "partition_index", None)
        place = f" ({topic}-{number})" if topic and number is not None else ""
        yield refusal(code, action + place, getattr(row, "error_message", None), needs=named)
    for name in getattr(row, "__slots__", None) or getattr(row, "__dict__", ()):
        if type(inner := getattr(row, name)) in (list, tuple):
            for inner_row in inner:
                yield from _errors_in(inner_row, topic, action, needs, tolerated)


def raise_worst(errors: Iterable[ClientError]) -> None:
    """Raise the first error that has no remedy, or else the first one, if there is any."""
    if error := min(errors, key=lambda failure: has_remedy(failure.code), default=None):
        raise error
