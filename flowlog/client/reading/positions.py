"""Log positions as users write them: `start`, `end`, `-100`, `@2026-11-22T12:00`, `42`.

Parsing is pure and takes the current time; `resolve` queries the brokers.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from enum import Enum
from typing import Final

from flowlog.base.text_values import format_time as format_time
from flowlog.base.text_values import parse_duration as parse_duration
from flowlog.base.text_values import parse_time as parse_time
from flowlog.client.cluster import Cluster
from flowlog.client.offsets import OffsetRange, Partition, offset_ranges, offsets_for_time
from flowlog.errors import ConfigError

_FORMS: Final = (
    "start, end, an offset, -100, or @TIME as in @2026-11-22T12:00, @-1h, @1763812800000"
)


class Anchor(Enum):
    """The point that a position's number counts from."""

    START = "start"
    END = "end"
    OFFSET = "offset"
    TIME = "time"
    SHIFT = "shift"


@dataclass(frozen=True, slots=True)
class Position:
    """A place in a partition.

    `number` is an offset (OFFSET), a timestamp in ms (TIME) or a distance in offsets (SHIFT): from
    the end when a log is read, from the committed offset when a group is reset.
    """

    anchor: Anchor
    number: int = 0


def parse_position(text: str, *, now_ms: int) -> Position:
    """Read a position; a time without a zone is the machine's local time.

    Raises:
        ConfigError: none of the forms fits.
    """
    if text in ("start", "beginning", "earliest"):
        return Position(Anchor.START)
    if text in ("end", "latest"):
        return Position(Anchor.END)
    if text.startswith("@"):
        return Position(Anchor.TIME, parse_time(text[1:], now_ms=now_ms))
    if re.fullmatch(r"[+-]\d+", text):
        return Position(Anchor.SHIFT, int(text))
    if text.isascii() and text.isdigit():
        return Position(Anchor.OFFSET, int(text))
    raise ConfigError(f"{text!r} is not a position", hint=f"use {_FORMS}")


def place(position: Position, bounds: OffsetRange, *, shift_from: int) -> int:
    """The offset of a position that is not a time, clamped to the bounds."""
    match position.anchor:
        case Anchor.START:
            return bounds.start
        case Anchor.END:
            return bounds.end
        case Anchor.OFFSET:
            wanted = position.number
        case Anchor.SHIFT:
            wanted = shift_from + position.number
        case Anchor.TIME:
            raise AssertionError("times are looked up by the brokers")
    return max(bounds.start, min(wanted, bounds.end))


def resolve(
    cluster: Cluster,
    position: Position,
    partitions: Iterable[Partition],
    *,
    shift_from: Mapping[Partition, int] | None = None,
) -> dict[Partition, int]:
    """Each partition's offset for the position, clamped to the readable range.

    A SHIFT is relative to `shift_from` if given, else to the end offset.
    """
    wanted = tuple(partitions)
    if position.anchor is Anchor.TIME:
        return offsets_for_time(cluster, wanted, max(0, position.number))  # -1 means the end
    ranges = offset_ranges(cluster, wanted)
    bases = shift_from or {}
    return {
        partition: place(position, bounds, shift_from=bases.get(partition, bounds.end))
        for partition, bounds in ranges.items()
    }
