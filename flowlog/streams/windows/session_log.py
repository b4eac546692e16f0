"""The changelog format of session windows: keyed by start, so that extending one writes no delete.

The store keeps each session under its end, as queries need it. A session that is still open when it is first
written has another record in the changelog, for its whole life. The record's timestamp is the session's end.

    in the changelog:    key … | `NEW_ROWS` | start ms, int64    ->  0xc1 0xff | previous end ms, int64 | state …
    in the store, too:   `NEW_ROWS` | start ms, int64 | key …    ->  end ms, int64
"""

from __future__ import annotations

import struct
from bisect import bisect_left
from collections import OrderedDict, defaultdict
from collections.abc import Sequence
from typing import Final

from flowlog.streams.state.entry import TIMESTAMP_BYTES, ChangelogRow, Flushed, unpack_value
from flowlog.streams.state.store import Store

from .keys import (
    HIDDEN_BEGIN,
    NEW_ROWS,
    SPAN_BYTES,
    START_BYTES,
    UNREADABLE,
    pack_start,
    span_changelog_key_of_store,
)

_HEAD: Final = struct.Struct(">2sq")
_NO_END: Final = pack_start(-1)


class SessionLog:
    """A converter of sessions between their store rows and their changelog records.

    A *name* is the key of the row that gives a session's end.
    """

    def __init__(self, wait_ms: int, store: Store) -> None:
        self._wait_ms = wait_ms
        self._store = store
        self._has_names = any(store.scan(NEW_ROWS, HIDDEN_BEGIN))
        self._starts_before: bytes = b""
        """No named session starts this late; empty until it is looked up."""

    def write(self, flushed: Flushed, time_ms: int) -> None:
        open_from = pack_start(max(1, time_ms - self._wait_ms))  # A time of 0 would not be logged.
        starts_before = self._starts_before = self._starts_before or self._find_starts_before()
        names = {
            number: _name_of(row_key)
            for number, (row_key, _) in enumerate(flushed.changes)
            if row_key < NEW_ROWS
            and (row_key >= open_from or row_key[START_BYTES:] < starts_before)
        }
        before = self._ends_of(list(names.values()))
        changes = (flushed.changes[number] for number, name in names.items() if name not in before)
        new = self._not_stored(
            [row_key for row_key, row in changes if row and row_key >= open_from]
        )
        if not (before or new):
            return
        ends: dict[bytes, bytes | None] = dict(before)
        records: list[ChangelogRow | None] = list(flushed.changelog)
        deleted: dict[bytes, tuple[int, bytes]] = {}
        for number, name in names.items():
            row_key, stored = flushed.changes[number]
            end = row_key[:START_BYTES]
            known = ends.get(name)
            if known not in (end, None):
                continue  # Another session with the same start has the name.
            if known and stored is None:
                ends[name] = None
                deleted[name] = (number, end)
                records[number] = span_changelog_key_of_store(name), None, int.from_bytes(end)
            elif stored is not None and (known or row_key in new or name in deleted):
                if name in deleted:  # The session has grown.
                    place, known = deleted.pop(name)
                    records[place] = None
                value = UNREADABLE + (known or _NO_END) + stored[TIMESTAMP_BYTES:]
                records[number] = span_changelog_key_of_store(name), value, int.from_bytes(end)
                ends[name] = end
                self._has_names = True
                if (start := name[START_BYTES:SPAN_BYTES]) >= self._starts_before:
                    self._starts_before = pack_start(int.from_bytes(start) + 1)
        flushed.changelog[:] = filter(None, records)
        flushed.changes += ((key, end) for key, end in ends.items() if end != before.get(key))

    def _ends_of(self, names: list[bytes]) -> dict[bytes, bytes]:
        ends = self._store.get_many(names) if names and self._has_names else ()
        return {name: end for name, end in zip(names, ends, strict=False) if end}

    def _find_starts_before(self) -> bytes:
        def is_past_all(start_ms: int) -> bool:
            return not any(self._store.scan(NEW_ROWS + pack_start(start_ms), HIDDEN_BEGIN))

        return pack_start(
            bisect_left(range(2**62), True, key=is_past_all) if self._has_names else 0
        )

    def _not_stored(self, keys: list[bytes]) -> set[bytes]:
        stored_values = self._store.get_many(keys) if keys else []
        return {
            row_key for row_key, stored in zip(keys, stored_values, strict=True) if stored is None
        }

    def records_of(self, rows: Sequence[tuple[bytes, bytes]]) -> list[ChangelogRow]:
        ends = self._ends_of([_name_of(row_key) for row_key, _ in rows if row_key < NEW_ROWS])
        records: list[ChangelogRow] = []
        for row_key, stored in rows:
            time_ms, state = unpack_value(stored)
            if row_key < NEW_ROWS and ends.get(name := _name_of(row_key)) == row_key[:START_BYTES]:
                value = UNREADABLE + _NO_END + state
                end_ms = int.from_bytes(row_key[:START_BYTES])
                records.append((span_changelog_key_of_store(name), value, end_ms))
            elif not row_key.startswith(NEW_ROWS):
                records.append((span_changelog_key_of_store(row_key), state, time_ms))
        return records

    def read(self, rows: dict[bytes, bytes | None]) -> None:
        named = {name: stored for name, stored in rows.items() if name.startswith(NEW_ROWS)}
        deleted = [
            row_key for row_key, stored in rows.items() if stored is None and row_key < NEW_ROWS
        ]
        ends = self._ends_of([*named, *map(_name_of, deleted)])
        for row_key in deleted:  # A repartition may have copied it behind a later session's record.
            if ends.get(name := _name_of(row_key)) == row_key[:START_BYTES] and name not in named:
                del rows[row_key]
        for name, stored in named.items():
            if name in ends:
                rows.setdefault(ends[name] + name[START_BYTES:], None)
            if stored is not None:
                rows[name] = end = stored[:TIMESTAMP_BYTES]
                rows[end + name[START_BYTES:]] = end + stored[TIMESTAMP_BYTES + _HEAD.size :]
                self._has_names = True


def _name_of(row_key: bytes) -> bytes:
    return NEW_ROWS + row_key[START_BYTES:]


class SessionRecords:
    """A converter of session records for a reader of a changelog.

    It gives each session under its end, and a delete when that end has moved.

    It remembers the ends that it has given, because compaction may remove the next record of a session.
    """

    def __init__(self) -> None:
        self._ends: defaultdict[int, OrderedDict[bytes, int]] = defaultdict(OrderedDict)

    def of(self, partition: int, record: ChangelogRow) -> list[ChangelogRow]:
        """Translate a record of a named session. Any other record is returned as it is."""
        name, value, end_ms = record
        if name is None or name[-SPAN_BYTES:-START_BYTES] != NEW_ROWS:
            return [record]
        ends = self._ends[partition]
        key = name[:-SPAN_BYTES]
        start = name[-START_BYTES:]
        if value is None:
            return [(key + pack_start(ends.pop(name, end_ms)) + start, None, end_ms)]
        before_ms = ends.pop(name, _HEAD.unpack_from(value)[1])
        ends[name] = end_ms
        rows: list[ChangelogRow] = [(key + pack_start(end_ms) + start, value[_HEAD.size :], end_ms)]
        if before_ms not in (-1, end_ms):
            rows.insert(0, (key + pack_start(before_ms) + start, None, end_ms))
        return rows

    def forget_closed(self, wait_ms: int) -> None:
        """Forget the sessions that end more than this before their partition's last changed one."""
        for ends in self._ends.values():
            while ends and next(iter(ends.values())) + wait_ms < next(reversed(ends.values())):
                ends.popitem(last=False)
