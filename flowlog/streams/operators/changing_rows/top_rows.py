"""Incremental top N: keeps each key's rows sorted, and emits the changes of the first N at each commit.

A key has one list in `sorted_rows`. An entry's name is the row's sort values and then its identity.

A row's *identity* is the bytes by which its addition and its later retraction name it.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass
from itertools import chain, islice, repeat
from typing import Any

from flowlog.streams.operators.rows import LEFT, OnFailure, OnRetraction, Row
from flowlog.streams.serdes.windowed import START_BYTES
from flowlog.streams.state.entry import Flushed, leading_key
from flowlog.streams.state.index_values import descending, encode_value
from flowlog.streams.state.store import Store

from .row_changes import NO_ROW, Copies, NetChanges, pack, report_unknown_row
from .sorted_rows import NAMED_NAME, Counted, SortedRows, list_of


@dataclass(frozen=True, slots=True)
class TopRules:
    """The settings of a top-N step, which say which rows of a key are emitted.

    ties_descend: among rows with equal sort values, the greatest identity is first.
    is_numbered: each row is emitted with its rank; see `numbered_serde`.
    """

    size: int
    ties_descend: bool = False
    is_numbered: bool = False


class TopRows(SortedRows):
    """The operator that keeps the top N rows of each key in one topic partition."""

    def __init__(
        self,
        name: str,
        store: Store,
        order_of: Callable[[bytes], bytes | None],
        rules: TopRules,
        *,
        only_grows: bool = False,
        retention_ms: int | None = None,
        on_failure: OnFailure,
        on_retraction: OnRetraction = lambda *_: None,
        cache_entries: int,
    ) -> None:
        """`order_of` gives the sort values of an encoded row, or None to leave the row out.

        `only_grows`: no row is ever retracted, so it keeps only those that it emits.
        `retention_ms`: each identity ends with the start of a window that is kept for so long. So does
        its entry's name, for `ExpiredRows`. A row of an expired window is late: its rivals may be gone.
        """
        super().__init__(store, cache_entries, is_swept=retention_ms is not None)
        self._name = name
        self._order_of = order_of
        self._rules = rules
        self._only_grows = only_grows
        self._retention_ms = retention_ms
        self._on_failure = on_failure
        self._on_retraction = on_retraction
        self._before: dict[bytes, list[Counted]] = {}
        """For each changed key, its first entries as of the last flush."""
        self._times: dict[bytes, int] = {}

    def process(self, rows: Iterable[Row], side: int = LEFT) -> None:
        for row in rows:
            key, (old, new, identity, count), time_ms, _, now_ms = row
            if key is None:
                self.dropped_count += 1
                continue
            if self._has_expired(identity, now_ms):
                self.late += [] if new is None else [row]
                continue
            prefix = list_of(key)
            if key not in self._before:
                self._before[key] = self._top(prefix)
            self._times[key] = max(time_ms, self._times.get(key, 0))
            if old is not None:
                self._retract(prefix, old, identity, count, time_ms)
            try:
                name = None if new is None else self._name_of(new, identity)
            except Exception as error:
                self._on_failure(error, row)
                continue
            if name is not None and self._only_grows:
                self._add_if_first(prefix, name, Counted(count, new, identity, time_ms))
            elif name is not None:
                self.add(prefix, name, count, time_ms, new, identity)

    def erase(self, row_keys: Collection[bytes], time_ms: int) -> bool:
        """Retract these rows. The step's input only grows, so nothing else would."""
        for row_key in row_keys:
            prefix = list_of(key := leading_key(row_key))
            if key not in self._before:
                self._before[key] = self._top(prefix)
                self._times[key] = time_ms
            self.put(prefix, row_key[len(prefix) :], Counted(0, time_ms=time_ms), is_new=False)
        return True

    def dirty_count(self) -> int:
        """How many rows the next commit may change.

        One new row may change the ranks of all others.
        """
        moved_count = len(self._before) * self._rules.size * self._rules.is_numbered
        return super().dirty_count() + moved_count

    def flush(self) -> Flushed:
        changes = NetChanges()
        for key, before in self._before.items():
            if (after := self._top(list_of(key))) == before:
                continue
            old = self._shown(key, before)
            new = self._shown(key, after)
            time_ms = self._times[key]
            for identity in dict.fromkeys(chain(old, new)):
                both = old.get(identity, NO_ROW), new.get(identity, NO_ROW)
                changes.note(key, identity, *both, time_ms)
        self._before = {}
        self._times = {}
        flushed = super().flush()
        flushed.updates = changes.take()
        return flushed

    def _has_expired(self, identity: bytes, now_ms: int) -> bool:
        kept_ms = self._retention_ms
        return kept_ms is not None and int.from_bytes(identity[-START_BYTES:]) + kept_ms < now_ms

    def _name_of(self, row: bytes, identity: bytes) -> bytes | None:
        if (order := self._order_of(row)) is None:
            return None
        tie = encode_value(identity)
        window = b"" if self._retention_ms is None else identity[-START_BYTES:]
        return order + (descending(tie) if self._rules.ties_descend else tie) + window

    def _retract(
        self, prefix: bytes, row: bytes, identity: bytes, count: int, time_ms: int
    ) -> None:
        try:
            name = self._name_of(row, identity)
        except Exception:
            self._on_retraction(leading_key(prefix), identity, count)
            return  # It failed when it was new too, and is in no list.
        if name is not None and self.add(prefix, name, -count, time_ms) < count:
            report_unknown_row(self._name)

    def _add_if_first(self, prefix: bytes, name: bytes, entry: Counted) -> None:
        first = self.first(prefix, self._rules.size)
        is_full = len(first) == self._rules.size
        if is_full and name > first[-1][NAMED_NAME]:
            return
        had_count = self.add(prefix, name, entry.count, entry.time_ms, entry.row, entry.note)
        if is_full and not had_count:
            self.put(prefix, first[-1][NAMED_NAME], Counted(0, time_ms=entry.time_ms), is_new=False)

    def _top(self, prefix: bytes) -> list[Counted]:
        return [entry for _, entry in self.first(prefix, self._rules.size)]

    def _shown(self, key: bytes, entries: list[Counted]) -> dict[bytes, Copies]:
        """The rows to emit, by their new identities. Each copy of a row has a rank of its own."""
        shown: dict[bytes, Copies] = {}
        copies: Iterable[tuple[int, Any]] = chain.from_iterable(
            enumerate(repeat(entry, entry.count)) for entry in entries
        )
        for rank, (copy, entry) in enumerate(islice(copies, self._rules.size), 1):
            if self._rules.is_numbered:
                shown[pack((key, copy, entry.note))] = pack((rank, entry.row)), 1
            else:
                shown[pack((key, 0, entry.note))] = entry.row, copy + 1
        return shown
