"""The row additions and retractions that SQL views, joins by any field and top N pass between steps.

`api/row_steps.py` describes those steps.

A change retracts a row, adds one, or does both. Its *identity* says which row it is about, and its
count how many copies. Suppose that a later step sums the amounts of orders:

                         row before   row now   identity   count   the sum
    order a is placed    None         10        a          1       10
    order b is placed    None         5         b          1       15
    a is corrected       10           12        a          1       17
    b is cancelled       5            None      b          1       12

If `NetChanges` gathers all four, it emits only (None, 12, a, 1).

In a repartition topic a change is the pair of `table_rows`, followed by two more values:

    msgpack: [row before, row now, identity, count]
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable
from typing import Any, Final

import msgspec

from flowlog.base.logs import RARELY
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.state.entry import Update

log: Final = logging.getLogger("flowlog.streams.tasks")

RowChange = tuple[bytes | None, bytes | None, bytes, int]
"""The encoded row with the weight -count, the one with the weight +count, their identity, and the
count. Either row may be None."""

CHANGE_OLD: Final = 0
CHANGE_NEW: Final = 1
CHANGE_IDENTITY: Final = 2
CHANGE_COUNT: Final = 3


Changer = Callable[[Any, Any], Iterable[tuple[Any, RowChange]]]
"""From a record's key and value to the keys and changes that a step emits. It raises only for a new
row, and only after it has yielded the retraction of the old one."""

NO_KEY: Final = b"\x00flowlog.no key\x00"
"""A row whose key is None goes to a join under this prefix and its identity."""

pack: Final = msgspec.msgpack.Encoder().encode
_unpack_pair: Final = msgspec.msgpack.Decoder(tuple[bytes | None, bytes | None]).decode
_unpack_numbered: Final = msgspec.msgpack.Decoder(tuple[int, bytes]).decode
_unpack_joined: Final = msgspec.msgpack.Decoder(tuple[bytes, bytes | None, bytes | None]).decode
_unpack_placed: Final = msgspec.msgpack.Decoder(tuple[bytes, int]).decode
_unpack_ranked: Final = msgspec.msgpack.Decoder(tuple[bytes, int, bytes]).decode

CHANGES: Final[Serde[RowChange]] = Serde(
    "row change", tuple, pack, msgspec.msgpack.Decoder(RowChange).decode, is_immutable=True
)


def row_json(serde: Serde[Any], row: Any) -> bytes:
    """A row as JSON, for people to read."""
    if row is None:
        return b"null"
    if serde.to_json is not None:
        return serde.to_json(row)
    return serde.encode(row) if serde.format == "json" else msgspec.json.encode(row)


def pair_serde(left: Serde[Any], right: Serde[Any]) -> Serde[tuple[Any, Any]]:
    """The serde of a join's rows: the left and the right row, or None for one of them."""

    decode_left = left.decode
    decode_right = right.decode

    def encode(pair: tuple[Any, Any]) -> bytes:
        both = zip((left, right), pair, strict=True)
        return pack([None if row is None else serde.encode(row) for serde, row in both])

    def decode(data: bytes) -> tuple[Any, Any]:
        left_bytes, right_bytes = _unpack_pair(data)
        return (
            None if left_bytes is None else decode_left(left_bytes),
            None if right_bytes is None else decode_right(right_bytes),
        )

    def to_json(pair: tuple[Any, Any]) -> bytes:
        return b"[%b,%b]" % (row_json(left, pair[0]), row_json(right, pair[1]))

    return Serde(f"pair:{left.name},{right.name}", tuple, encode, decode, to_json=to_json)


def numbered_serde(row: Serde[Any]) -> Serde[tuple[int, Any]]:
    """The serde of the rows of a top N with their ranks."""

    def decode(data: bytes) -> tuple[int, Any]:
        rank, encoded = _unpack_numbered(data)
        return rank, row.decode(encoded)

    return Serde(
        f"rank:{row.name}",
        tuple,
        lambda ranked: pack((ranked[0], row.encode(ranked[1]))),
        decode,
        to_json=lambda ranked: b"[%d,%b]" % (ranked[0], row_json(row, ranked[1])),
    )


def joined_identities(identity: bytes) -> tuple[bytes | None, bytes | None]:
    """From the identity of a join's row, those of its left and right row."""
    return _unpack_joined(identity)[1:]


def ranked_identity(identity: bytes) -> bytes:
    """From the identity of a row of a top N, the one that the row came with."""
    return _unpack_ranked(identity)[2]


def placed_identity(identity: bytes) -> bytes:
    """From the identity of one of several rows that a row has given, the identity of that row."""
    return _unpack_placed(identity)[0]


def report_unknown_row(step: str) -> None:
    """Log an error about a retraction that finds nothing to cancel."""
    log.error(
        "%s is wrong: it retracts a row that it never got. Do its functions depend only on the row?"
        " Recompute it with flowlog app rebuild or reset",
        step,
        extra=RARELY,
    )


Copies = tuple[bytes | None, int]
"""An encoded row, and how often it is there."""

COPIES_ROW: Final = 0
COPIES_COUNT: Final = 1

NO_ROW: Final[Copies] = None, 0


class NetChanges:
    """A buffer that reduces a step's row changes to their net effect.

    Only an identity's first and last state count.
    """

    def __init__(self) -> None:
        self._states: dict[bytes, tuple[bytes, Copies, Copies, int]] = {}

    def note(self, key: bytes, identity: bytes, old: Copies, new: Copies, time_ms: int) -> None:
        if (known := self._states.get(identity)) is not None:
            _, old, _, known_ms = known
            time_ms = max(time_ms, known_ms)
        self._states[identity] = key, old, new, time_ms

    def take(self) -> list[Update]:
        """Remove the net changes, and return them as updates whose values are `RowChange`s."""
        updates: list[Update] = []
        for identity, (key, (old, old_count), (new, new_count), time_ms) in self._states.items():
            if not old_count:
                if new_count:
                    updates.append((key, (None, new, identity, new_count), time_ms, None, None))
                continue
            if (kept_count := min(old_count, new_count)) < old_count:
                updates.append(
                    (key, (old, None, identity, old_count - kept_count), time_ms, None, None)
                )
            if kept_count and old != new:
                updates.append((key, (old, new, identity, kept_count), time_ms, None, None))
            if kept_count < new_count:
                updates.append(
                    (key, (None, new, identity, new_count - kept_count), time_ms, None, None)
                )
        self._states = {}
        return updates
