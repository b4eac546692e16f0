"""What the manual promises about a stream, and the text in which only that much can differ."""

from dataclasses import dataclass, fields, is_dataclass, replace
from decimal import Decimal
from enum import IntEnum
from typing import Any, NamedTuple


class Records(IntEnum):
    """How much of a stream's records is definite. Each level includes those before it."""

    LAST = 0
    """Each key's last value, as for a table's updates, which depend on the commits."""
    DISTINCT = 1
    """Which records there are, but not how often, as for calls that may be repeated."""
    ALL = 2
    KEY_ORDER = 3
    PARTITION_ORDER = 4


@dataclass(frozen=True)
class Promise:
    """The parts of a stream that do not depend on timing.

    has_keys: a view may have opaque keys.
    has_times: the result of a wall-clock timer has whatever the stream time is.
    has_source: each record stems from one source record, whose headers it has, and which its dead
        letter holds. A pair of a join stems from the record that came second.
    has_offsets: that record is in an input topic. Offsets in a repartition topic depend on commits.
    has_ids: `ctx.id` is the same in every run.
    """

    records: Records
    has_keys: bool = True
    has_times: bool = True
    has_source: bool = False
    has_offsets: bool = False
    has_ids: bool = False

    @property
    def is_ordered(self):
        return self.records >= Records.KEY_ORDER

    @property
    def is_updates(self):
        return self.records is Records.LAST

    def at_most(self, records):
        return replace(self, records=min(self.records, records))


INPUT = Promise(Records.PARTITION_ORDER, has_source=True, has_offsets=True, has_ids=True)
UPDATES = Promise(Records.LAST, has_times=False)
UNORDERED = Promise(Records.ALL)


class Item(NamedTuple):
    """A record, a row, a dead letter or a call. The `text` of a delete is None."""

    key: str
    text: str | None
    partition: int = 0


def definite_lines(items, promise):
    """A line for each item that the promise covers, sorted as far as it leaves their order open."""
    if promise.records is Records.LAST:
        last = {item.key: item for item in items}
        items = [item for item in last.values() if item.text is not None]
    elif promise.records is Records.KEY_ORDER:
        items = sorted(items, key=lambda item: item.key)
    elif promise.records is Records.PARTITION_ORDER:
        items = sorted(items, key=lambda item: item.partition)
    lines = [f"{item.key}: {item.text}" if promise.has_keys else f"{item.text}" for item in items]
    if promise.is_ordered:
        return lines
    return sorted(set(lines) if promise.records is Records.DISTINCT else lines)


def text_of(value: Any) -> str:
    """Like `repr`, but the same for equal decimals, and for a class that gains a method or moves."""
    if isinstance(value, Decimal):
        return f"{value.normalize() + 0:f}"
    if is_dataclass(value):
        return text_of({field.name: getattr(value, field.name) for field in fields(value)})
    if isinstance(value, dict):
        return "{" + ", ".join(f"{key}: {text_of(part)}" for key, part in value.items()) + "}"
    if isinstance(value, list | tuple):
        return "[" + ", ".join(map(text_of, value)) + "]"
    return repr(value) if isinstance(value, str) else str(value)
