"""Rekeys a table's changes, with their old and new values, for `group_by` and foreign-key joins.

When a table is grouped by a new key, a changed row is subtracted from its old group and added to
its new one, so a count counts rows, not changes. In the repartition topic a change is two values,
either of which may be null:

    msgpack: [value before, value now]

The steps that need to know which row it is add its identity; see `operators/changing_rows/row_changes.py`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextvars import ContextVar
from functools import partial
from typing import Any, Final

import msgspec

from flowlog.streams.errors import StateError
from flowlog.streams.operators.joins.foreign_key_join import (
    NO_FOREIGN_KEY,
    Subscription,
    Version,
    subscribe,
)
from flowlog.streams.serdes.serde import Serde

RawChange = tuple[bytes | None, bytes | None]
"""A row's value before and now, as bytes; None where there is no row."""

_pack = msgspec.msgpack.Encoder().encode
_unpack = msgspec.msgpack.Decoder(RawChange).decode


_repeated_step: Final = ContextVar("repeated_step", default="")


def repeatable(step: str, function: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap a function that is called again to retract a row, and must then give the same result."""

    def call(*arguments: Any) -> Any:
        token = _repeated_step.set(step)
        try:
            return function(*arguments)
        finally:
            _repeated_step.reset(token)

    return call


def check_may_read(global_table: str) -> None:
    """Raises StateError inside a `repeatable` function."""
    if step := _repeated_step.get():
        raise StateError(
            f"{step} reads global table {global_table}, which may change before the row is retracted",
            code="NOT_REPEATABLE",
            hint="look the value up in a step before it, with table.map(...), or join with on=",
        )


def change_serde(row: Serde[Any]) -> Serde[Any]:
    """Writes a `RawChange`, reads the two values."""
    decode_row = row.decode

    def decode(data: bytes) -> tuple[Any, Any]:
        old, new = _unpack(data)
        return (
            None if old is None else decode_row(old),
            None if new is None else decode_row(new),
        )

    return Serde(f"change:{row.name}", tuple, _pack, decode)


def regrouper(
    step: str, key_of: Callable[[Any], Any], *, keys: Serde[Any], rows: Serde[Any]
) -> Callable[[Any, Any], Iterable[tuple[bytes, RawChange]]]:
    """A function from a row's bytes now and before to changes under the new keys."""
    key_of = repeatable(step, key_of)
    encode = keys.encode
    decode = rows.decode

    def group_of(row: bytes) -> bytes | None:
        group = key_of(decode(row))
        return None if group is None else encode(group)

    return partial(moved_rows, group_of)


def moved_rows(
    group_of: Callable[[bytes], bytes | None], now: bytes | None, before: bytes | None
) -> Iterable[tuple[bytes, RawChange]]:
    """A row's change in each of its groups. If the new row fails, the old one is retracted first."""
    try:
        old = None if before is None else group_of(before)
    except Exception:
        old = None  # It was reported when it was new, and is in no group.
    try:
        new = None if now is None else group_of(now)
    except Exception:
        if old is not None:
            yield old, (before, None)
        raise
    if old is not None and old != new:
        yield old, (before, None)
    if new is not None:
        yield new, (before if old == new else None, now)


def subscriber(
    step: str, foreign_key: Callable[[Any], bytes | None], rows: Serde[Any]
) -> Callable[..., Iterable[tuple[bytes, Subscription]]]:
    """A function from a row's change to the subscriptions for the other table's partitions."""
    foreign_key_of = repeatable(step, foreign_key)
    decode = rows.decode

    def subscriptions(
        key: bytes,
        value: Any,
        now: bytes | None,
        before: bytes | None,
        version: Version,
    ) -> Iterable[tuple[bytes, Subscription]]:
        if now is not None:
            value = decode(now)
        errors: list[Exception] = []
        for foreign_key, subscription, _ in subscribe(
            [(key, value, 0, now, before)],
            foreign_key_of=foreign_key_of,
            decode=decode,
            version=version,
            on_failure=lambda error, _: errors.append(error),
        ):
            yield (NO_FOREIGN_KEY + key if foreign_key is None else foreign_key), subscription
        if errors:  # The row has left its earlier partner first.
            raise errors[0]

    return subscriptions
