"""Pre-aggregation before a repartition topic: sends one partial aggregate instead of many records.

A partial aggregate covers records with the same key and pane (a window's time slice).

It has no value. Its first header has the state that the table's aggregation makes of those records:

    their number, uint32 | the earliest one's time in ms, int64 | the state, as the table stores it

Its timestamp is that of the latest record, and it takes that record's place among the others.
So lateness, erasure and repartitioning treat a partial aggregate as they treat that record.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from operator import sub
from typing import Any, Final

from msgspec import Struct

from flowlog.streams.records import Headers
from flowlog.streams.windows.kinds import SessionWindow, TumblingWindow, WindowKind

from .column_batch import ColumnBatch
from .group_fold import GroupFold
from .rows import ROW_VALUE, Row

PARTIAL_AGGREGATE_HEADER: Final = "flowlog.block"
STATE_BYTES_MAX: Final = 16_384
"""The records of a larger state travel singly, because the topic might refuse their partial aggregate."""

SENT_SHARE_MAX: Final = 0.5
"""A reader takes no columns between partial aggregates, so these must at least halve its records."""
_START: Final = struct.Struct(">Iq")


class PartialAggregate(Struct, gc=False):
    """The aggregate of `count` records. In a row, it takes the place of the value."""

    count: int
    state: Any


def is_partial_aggregate(message: Any) -> bool:
    """Whether a message of a repartition topic, whose value is null or empty, is a partial aggregate."""
    headers = message.headers()
    return bool(headers) and headers[0][0] == PARTIAL_AGGREGATE_HEADER


def read_partial_aggregate(
    decode_state: Callable[[bytes], Any], empty_state: Any, message: Any
) -> list[tuple[PartialAggregate, int]]:
    """Decode a partial aggregate into the values and times of its rows.

    Pass an `empty_state` for sessions, and else None.

    A session must reach back to the partial aggregate's earliest record, even if the one before that
    was late.
    """
    data = message.headers()[0][1]
    count, earliest_ms = _START.unpack_from(data)
    rows = [(PartialAggregate(count, decode_state(data[_START.size :])), message.timestamp()[1])]
    return rows if empty_state is None else [*rows, (PartialAggregate(0, empty_state), earliest_ms)]


def taking_partial_aggregates(
    update: Callable[[Any, Any], Any], merge: Callable[[Any, Any], Any]
) -> Callable[[Any, Any], Any]:
    """A fold's function that also takes partial aggregates."""
    return lambda state, value: (
        merge(state, value.state) if type(value) is PartialAggregate else update(state, value)
    )


def record_count(rows: Iterable[Row]) -> int:
    """How many records the rows stand for."""
    return sum(
        row[ROW_VALUE].count if type(row[ROW_VALUE]) is PartialAggregate else 1 for row in rows
    )


@dataclass(frozen=True, slots=True)
class Combiner:
    """The pre-aggregation of one table's input into partial aggregates."""

    fold: GroupFold
    init: Callable[[], Any]
    encode: Callable[[Any], bytes]
    window: WindowKind | None
    earliest_ms: int
    """The table fails a record before this time, and its dead letter needs the value."""

    @property
    def rows_per_partial_aggregate(self) -> int:
        """How many rows `read_partial_aggregate` makes of one partial aggregate."""
        return 2 if isinstance(self.window, SessionWindow) else 1

    def combine(
        self, batch: ColumnBatch, *, tells_lateness: bool
    ) -> dict[int, Headers | None] | None:
        """By index, the records to send: a partial aggregate's headers, or None for the record as it is.

        Returns None if the whole batch must be sent, or if partial aggregates would save little.
        Raises whatever the aggregation raises.

        Args:
            batch: records without a key stay as they are.
            tells_lateness: a late record says so in a header. Otherwise only the records before it
                make it late, so none of those may be left out.
        """
        if (
            len(set(batch.keys)) > len(batch) * SENT_SHARE_MAX
            or min(batch.times) < self.earliest_ms
        ):
            return None
        window = self.window
        all_indexes = range(len(batch))
        may_be_late = window is not None
        if isinstance(window, SessionWindow):
            # Records within one gap share a session, which the earliest begins and the partial aggregate ends.
            if max(map(sub, batch.clocks, batch.times)) > window.grace_ms:
                return None
            window = TumblingWindow(window.gap_ms, window.grace_ms)
            may_be_late = False
            groups, _ = batch.groups(window, all_indexes, batch.times)
            batch = batch.without(indexes[times.index(min(times))] for *_, indexes, times in groups)
        groups, rest = batch.groups(window, all_indexes, batch.times, *self.fold.columns(batch))
        if rest and may_be_late and not tells_lateness:
            return None
        if len(groups) + len(rest) > len(batch) * SENT_SHARE_MAX:
            return None
        sent: dict[int, Headers | None] = dict.fromkeys(rest)
        for key, start_ms, latest_ms, count, places, times, *columns in groups:
            if count > 1:
                group = key, start_ms, latest_ms, count, *columns
                state = self.encode(self.fold.update(self.init(), group))
                if len(state) <= STATE_BYTES_MAX:
                    header = PARTIAL_AGGREGATE_HEADER, _START.pack(count, min(times)) + state
                    sent[places[times.index(latest_ms)]] = [header]
                    continue
            sent.update(dict.fromkeys(places))
        return sent
