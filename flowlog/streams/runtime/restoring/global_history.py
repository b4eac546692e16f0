"""Keeps past versions of a global table's rows, so that a record joins the row as of its time.

Joins ask for that with `history=`. A *global table* is one that every worker holds in full.

Only the table's topic stores the versions durably. Workers read it again at each start, so the
topic must not be compacted within the history. A record fails if compaction may have removed its
row.
"""

from __future__ import annotations

import logging
import threading
from bisect import bisect_right, insort
from collections.abc import Iterator, Mapping
from contextlib import suppress
from math import inf
from operator import itemgetter
from typing import Any, Final

from flowlog.base.logs import RARELY
from flowlog.client.offsets import Partition
from flowlog.streams.losses import note_loss
from flowlog.streams.operators.joins.as_of_join import MISSED_VERSION
from flowlog.streams.ports import Admin
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.topology.graph.nodes import GlobalTableNode

log: Final = logging.getLogger("flowlog.streams.global")

_WAIT_BEFORE: Final = "Let the records wait: put .in_order(grace=...) before the join"
_CHECKED_GAPS: Final = 16  # Each check fetches all batches that fit into a response.
_time_of: Final = itemgetter(0)


class GlobalHistory:
    """The versions of a global table's rows. Written by one thread, read by another."""

    def __init__(self, table: GlobalTableNode) -> None:
        self._complete_since_ms = -1
        """The rows of earlier times are not known."""
        self._table = table
        self._next_offsets: dict[int, int] = {}
        self._gaps: dict[int, list[int]] = {}
        """By partition, where offsets are missing. A transaction's marker leaves a gap too."""
        self._lock = threading.Lock()
        self._versions: dict[bytes, list[tuple[int, bytes | None]]] = {}
        self._times: list[tuple[int, int]] = []
        """The time of each version and the timestamp of its record, in order."""
        self._rows: tuple[int, dict[bytes, bytes]] | None = None
        """The last answer of `rows_at`, and how many versions it includes."""
        self._asked_ms: dict[bytes | None, int] = {}
        """The latest time at which each key was looked up; None stands for all keys."""

    def __len__(self) -> int:
        return len(self._times)

    def check_topic(self, admin: Admin, part: Partition) -> None:
        """A partition has been loaded: find out which times have lost their rows.

        Compaction removes a row only once the row that replaces it is past the topic's lag.
        """
        gaps = self._gaps.pop(part.number, [])
        end_offset = self._next_offsets.get(part.number, 0)
        sample = gaps[:: 1 + len(gaps) // _CHECKED_GAPS]
        policy = admin.topic_settings(part.topic).get("cleanup.policy", "") if gaps else ""
        if "delete" in policy and admin.offset_ranges([part])[part].start > 0:
            before_ms = inf
        elif any(admin.is_compacted(part, offset, end_offset) for offset in sample):
            lag_ms = int(admin.topic_settings(part.topic).get("min.compaction.lag.ms", 0))
            before_ms = admin.clock.now_ms() - lag_ms if lag_ms else inf
        else:
            return
        old = (time_ms for time_ms, timestamp_ms in self._times if timestamp_ms <= before_ms)
        self._complete_since_ms = max(self._complete_since_ms, max(old, default=-1))

    def add(self, key: bytes, value: bytes | None, message: Any) -> None:
        """Add a record. Of two versions with the same time, the later one counts."""
        number = message.partition()
        offset = message.offset()
        if offset > (expected := self._next_offsets.get(number, 0)):
            self._gaps.setdefault(number, []).append(expected)
        self._next_offsets[number] = offset + 1
        time_ms = timestamp_ms = message.timestamp()[1]
        if (timestamp_of := self._table.topic.timestamp_of) and value is not None:
            assert self._table.value_serde is not None
            with suppress(Exception):  # The steps that look the row up fail on it.
                time_ms = int(timestamp_of(self._table.value_serde.decode(value)))
        with self._lock:
            versions = self._versions.setdefault(key, [])
            index = bisect_right(versions, time_ms, key=_time_of)
            is_change = value != (versions[index - 1][1] if index else None)
            versions.insert(index, (time_ms, value))
            insort(self._times, (time_ms, timestamp_ms))
            self._rows = None
            late_ms = max(self._asked_ms.get(key, -1), self._asked_ms.get(None, -1)) - time_ms
        if late_ms > 0 and is_change:
            note_loss("joined_rows")
            log.warning(MISSED_VERSION, self._table.name, key, late_ms, _WAIT_BEFORE, extra=RARELY)

    def row_at(self, key: bytes, time_ms: int) -> bytes | None:
        """A key's row at a time. Raises LookupError if that time is too long ago."""
        self._check(time_ms)
        with self._lock:
            if key in self._versions:  # Records could fill the memory with other keys.
                self._asked_ms[key] = max(time_ms, self._asked_ms.get(key, -1))
            return self._row_at(key, time_ms)

    def rows_at(self, time_ms: int) -> dict[bytes, bytes]:
        """All rows, in the order of their keys. Raises as `row_at`."""
        self._check(time_ms)
        with self._lock:
            self._asked_ms[None] = max(time_ms, self._asked_ms.get(None, -1))
            count = bisect_right(self._times, time_ms, key=_time_of)
            if self._rows is None or self._rows[0] != count:
                rows = ((key, self._row_at(key, time_ms)) for key in sorted(self._versions))
                self._rows = count, {key: row for key, row in rows if row is not None}
            return self._rows[1]

    def _row_at(self, key: bytes, time_ms: int) -> bytes | None:
        versions = self._versions.get(key, ())
        index = bisect_right(versions, time_ms, key=_time_of)
        return versions[index - 1][1] if index else None

    def _check(self, time_ms: int) -> None:
        if time_ms < self._complete_since_ms:
            raise LookupError(
                f"the record is too old for the history of {self._table.name}: its topic has lost rows"
                f" from before {self._complete_since_ms} ms. A longer min.compaction.lag.ms keeps them"
            )


class DecodedRows(Mapping[Any, Any]):
    """A view of a global table's rows as a join's function sees them.

    It decodes each when it is read, so each reader has a copy.
    """

    def __init__(self, rows: Mapping[bytes, bytes], keys: Serde[Any], values: Serde[Any]) -> None:
        self._rows = rows
        self._keys = keys
        self._values = values

    def __deepcopy__(self, memo: object) -> DecodedRows:
        return self

    def __getitem__(self, key: Any) -> Any:
        if (row := self._rows.get(self._keys.encode(key))) is None:
            raise KeyError(key)
        return self._values.decode(row)

    def __iter__(self) -> Iterator[Any]:
        return map(self._keys.decode, self._rows)

    def __len__(self) -> int:
        return len(self._rows)
