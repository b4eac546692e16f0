"""An incremental many-to-many join by key, of rows that are added and retracted (changing rows).

In a left join of orders with their customer, with a commit after each change:

    change                   the join retracts   and adds
    order 1 is added                             (1, None)
    customer Ann is added    (1, None)           (1, Ann)
    order 2 is added                             (2, Ann)
    Ann is renamed to Anna   (1, Ann) (2, Ann)   (1, Anna) (2, Anna)

A key has a list in `sorted_rows` for each side, whose entries are named by their identities. With a
condition, an entry's note is how many rows it matches. Without one it matches the whole other list, so
a row of a semi or anti join reads that list only if it is the first or the last on its own side.

Changes are netted until the commit, and then applied one after the other. If they meet too many rows,
the rest is left for later (`due`), and waits in the store with the place where it goes on:

    0xFFFFFFFF | length of the key, uint32 | key … | number, uint64  ->  a `Work`

An *erasure* is the removal of one key's data by `flowlog app forget`. A row's *identity* is the bytes
by which its addition and its later retraction name it.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass
from functools import partial
from itertools import product, takewhile
from typing import Any, Final, Literal

import msgspec

from flowlog.streams.operators.rows import LEFT, OnFailure, OnRetraction, Row
from flowlog.streams.state.entry import Flushed, Update, leading_key
from flowlog.streams.state.index_values import NONE, encode_value
from flowlog.streams.state.layout import Expiry, RowKind, StoreLayout
from flowlog.streams.state.store import Store, prefix_end

from .row_changes import (
    COPIES_COUNT,
    COPIES_ROW,
    NO_KEY,
    NO_ROW,
    Copies,
    NetChanges,
    pack,
    report_unknown_row,
)
from .sorted_rows import NAMED_NAME, SPARE_ENTRIES, Counted, Named, SortedRows, list_of, read_entry

RowHow = Literal["inner", "left", "outer", "semi", "anti"]

WAITING: Final = b"\xff" * 4
"""No key has this length."""
PAGE_ROWS: Final = 1_000
_SIDES: Final = b"l", b"r"
_BY_VALUE: Final = b"v"
_FAILS: Final = b"!"
"""In that list, it stands for a value that cannot be computed, and comes before all others."""
_WORK_BYTES: Final = 500

ROW_JOIN_LAYOUT: Final = StoreLayout(
    RowKind("joined row", leading_key, Expiry.NEVER, end=WAITING),
    others=(
        RowKind(
            "change to join", lambda at: leading_key(at[len(WAITING) :]), Expiry.WHEN_DUE, WAITING
        ),
    ),
)


class Work(msgspec.Struct, array_like=True, gc=False):
    """The net change of one input row, which has yet to be joined.

    Its entry is written once it has met the other side's rows.

    row: None if it was only retracted.
    next_name, match_count: the first of those rows that it has not met, and its matches until then.
    first_retracted: how many copies the first of its changes took back. If the store lacks them,
        they cancel no later addition.
    """

    key: bytes
    side: int
    identity: bytes
    weight: int = 0
    row: bytes | None = None
    time_ms: int = 0
    next_name: bytes = b""
    match_count: int = 0
    number: int = -1
    first_retracted: int = 0


@dataclass(frozen=True, slots=True)
class JoinRules:
    """The settings of a join: which rows it matches, and which it emits.

    `condition` takes the encoded left and right row.

    record_sides: those whose rows are the records of streams. Only an erasure retracts them.
    only_grows: later steps take no retractions, so an erasure emits none.
    compared: for a `RangeJoin`, the value of an encoded row of each side.
    """

    how: RowHow
    condition: Callable[[bytes, bytes], object] | None = None
    record_sides: tuple[int, ...] = ()
    only_grows: bool = False
    compared: tuple[Callable[[bytes], Any], ...] = ()

    @property
    def has_pairs(self) -> bool:
        return self.how not in ("semi", "anti")

    def shows_alone(self, side: int) -> bool:
        """Whether a row of that side may be a result by itself."""
        return self.how == "outer" or (side == LEFT and self.how != "inner")


class RowJoin(SortedRows):
    """One partition of a join of changing rows."""

    def __init__(
        self,
        name: str,
        store: Store,
        rules: JoinRules,
        *,
        on_failure: OnFailure,
        on_retraction: OnRetraction = lambda *_: None,
        cache_entries: int,
    ) -> None:
        super().__init__(store, cache_entries)
        self._name = name
        self._rules = rules
        self._on_error = partial(_report_pair, on_failure, on_retraction)
        self._has_pairs = rules.has_pairs
        self._alone = tuple(map(rules.shows_alone, (0, 1)))
        self._fresh: dict[tuple[bytes, int, bytes], Work] = {}
        self._results = NetChanges()
        stored = (read_entry(value).row for _, value in store.scan(WAITING, None))
        waiting = [msgspec.msgpack.decode(encoded, type=Work) for encoded in stored]
        self._queue = deque(sorted(waiting, key=lambda work: work.number))
        self._next_number = self._queue[-1].number + 1 if waiting else 0
        self.due = iter(()) if waiting else None

    def process(self, rows: Iterable[Row], side: int = LEFT) -> None:
        needs_row = self._has_pairs or side == LEFT or self._rules.condition is not None
        fresh = self._fresh
        for key, (old, new, identity, count), time_ms, _, _ in rows:
            if key is None:
                self.dropped_count += 1
                continue
            weight = (0 if old is None else -count) if new is None else count if old is None else 0
            row = new if needs_row or new is None else b""
            work = Work(key, side, identity, weight, row, time_ms if time_ms > 0 else 0)
            if (known := fresh.setdefault((key, side, identity), work)) is not work:
                known.weight += weight
                known.time_ms = max(known.time_ms, time_ms)
                if row is not None:
                    known.row = row
            elif old is not None:
                work.first_retracted = count

    def erase(self, row_keys: Collection[bytes], time_ms: int) -> bool:
        """Retract the records of these rows' keys, also those that wait. A table's rows follow their table."""
        keys = {leading_key(row_key.removeprefix(WAITING)) for row_key in row_keys}
        for key, side in product(sorted(keys), self._rules.record_sides):
            prefix = list_of(key, _SIDES[side])
            stored = (row_key for row_key in row_keys if row_key.startswith(prefix))
            entries = (
                (name := row_key[len(prefix) :], self.get(prefix, name)) for row_key in stored
            )
            counts = Counter({name: entry.count for name, entry in entries if entry})
            for work in self._queue:
                if (work.key, work.side) == (key, side):
                    counts[work.identity] += work.weight
            for name, count in (+counts).items():
                self._fresh[key, side, name] = Work(key, side, name, -count, time_ms=time_ms)
        return True

    def dirty_count(self) -> int:
        return super().dirty_count() + len(self._fresh)

    def pinned_bytes(self) -> int:
        return _WORK_BYTES * len(self._queue)

    def flush(self) -> Flushed:
        updates = self._apply_fresh()
        if self._queue:
            left_over = list(takewhile(lambda work: work.number < 0, reversed(self._queue)))
            for work in self._queue[0], *reversed(left_over):
                self._store_work(work)
        flushed = super().flush()
        flushed.updates = updates
        return flushed

    def _apply_fresh(self) -> list[Update]:
        """Put the changes since the last flush in line, and take a step unless earlier ones are due."""
        limit = self._flush_limit(len(self._fresh))
        self._queue += self._fresh.values()
        self._fresh = {}
        return self.take_due(limit) if self.due is None else []

    def _flush_limit(self, change_count: int) -> int:
        return self.step_rows + 2 * change_count

    def take_due(self, limit: int) -> list[Update]:
        """Apply the changes that wait.

        `limit` counts the rows that it reads, because they may give no results.
        """
        queue = self._queue
        while queue and limit > 0:
            read_count, is_done = self._apply(queue[0], limit)
            limit -= 1 + read_count
            if is_done and (work := queue.popleft()).number >= 0:
                self._store_work(work, count=0)
        self.due = iter(()) if queue else None
        return self._take_results()

    def _take_results(self) -> list[Update]:
        return self._results.take()

    def _store_work(self, work: Work, count: int = 1) -> None:
        if is_new := work.number < 0:
            work.number = self._next_number
            self._next_number += 1
        entry = Counted(count, pack(work), None, work.time_ms)
        self.put(WAITING + list_of(work.key), work.number.to_bytes(8), entry, is_new=is_new)

    def _apply(self, work: Work, limit: int) -> tuple[int, bool]:
        """Let a change meet some rows. Returns how many, and whether those were the last."""
        key = work.key
        side = work.side
        start = len(key).to_bytes(4) + key  # As `list_of`.
        own = start + _SIDES[side]
        other = start + _SIDES[1 - side]
        before = self.get(own, work.identity)
        old: Copies = NO_ROW if before is None else (before.row, before.count)
        if old[COPIES_COUNT] + work.weight < 0:
            report_unknown_row(self._name)
        count = max(old[COPIES_COUNT], work.first_retracted) + work.weight
        new: Copies = (
            (old[COPIES_ROW] if work.row is None else work.row, count) if count > 0 else NO_ROW
        )
        if old == new:
            return 0, True
        read_count = 0
        has_key = not key.startswith(NO_KEY)
        is_only = has_key and self._alone[1 - side] and self._is_only(work, own, old, new)
        if has_key and (self._has_pairs or is_only or self._rules.condition is not None):
            if work.next_name:
                rows = self.page(other, work.next_name, limit := min(limit, PAGE_ROWS))
            else:
                rows = self.first(other, limit := limit if limit < SPARE_ENTRIES else SPARE_ENTRIES)
            if rows:
                self._meet(work, old, new, other, rows, is_only=is_only)
                if (read_count := len(rows)) == limit:
                    work.next_name = rows[-1][NAMED_NAME] + b"\0"
                    return read_count, False
        note = None
        if self._alone[work.side]:
            if self._rules.condition is None:
                had_match = has_match = has_key and bool(self.first(other, 1))
            else:
                note = work.match_count
                had_match = before is not None and before.note > 0
                has_match = note > 0
            old_result = self._if_alone(work.side, old, had_match)
            new_result = self._if_alone(work.side, new, has_match)
            self._note(work, work.identity, None, old_result, new_result, work.time_ms)
        entry = Counted(new[COPIES_COUNT], new[COPIES_ROW] or b"", note, work.time_ms)
        self.put(own, work.identity, entry, is_new=before is None)
        return read_count, True

    def _is_only(self, work: Work, own: bytes, old: Copies, new: Copies) -> bool:
        """Whether a change gives the other side's rows their first match, or takes their last.

        Without a condition, all those rows have the same matches.
        """
        if self._rules.condition is not None:
            return False
        comes_or_goes = not (old[COPIES_COUNT] and new[COPIES_COUNT])
        return comes_or_goes and all(name == work.identity for name, _ in self.first(own, 2))

    def _meet(
        self,
        work: Work,
        old: Copies,
        new: Copies,
        prefix: bytes,
        rows: list[Named],
        *,
        is_only: bool,
    ) -> None:
        """Emit what a change means for these entries of the other side."""
        key = work.key
        own = work.identity
        is_left = work.side == LEFT
        old_row, old_count = old
        new_row, new_count = new
        rules = self._rules
        matched = old_row is not None
        matches = new_row is not None
        for name, entry in rows:
            row = entry.row
            time_ms = entry.time_ms if entry.time_ms > work.time_ms else work.time_ms
            if rules.condition is not None:
                matched = self._matches(work, old_row, name, row, is_new=False)
                matches = self._matches(work, new_row, name, row, is_new=True)
                work.match_count += matches
            if self._has_pairs and (matched or matches):
                old_result = new_result = NO_ROW
                if matched:
                    old_result = (
                        pack((old_row, row) if is_left else (row, old_row)),
                        old_count * entry.count,
                    )
                if matches:
                    new_result = (
                        pack((new_row, row) if is_left else (row, new_row)),
                        new_count * entry.count,
                    )
                if not (rules.only_grows and new_result[COPIES_COUNT] < old_result[COPIES_COUNT]):
                    identity = pack((key, own, name) if is_left else (key, name, own))
                    self._results.note(key, identity, old_result, new_result, time_ms)
            if matched != matches and self._alone[1 - work.side]:
                self._count_match(work, prefix, name, entry, matches, is_only=is_only)

    def _count_match(
        self,
        work: Work,
        prefix: bytes,
        name: bytes,
        entry: Counted,
        matches: bool,
        *,
        is_only: bool,
    ) -> None:
        """Add or subtract a match of an entry that may be a result by itself."""
        if self._rules.condition is not None:
            match_count = entry.note + (1 if matches else -1)
            is_only = not (match_count and entry.note)
            counted = Counted(entry.count, entry.row, match_count, entry.time_ms)
            self.put(prefix, name, counted, is_new=False)
        if is_only:
            copies = (entry.row, entry.count)
            side = 1 - work.side
            old_result, new_result = (
                self._if_alone(side, copies, has_match) for has_match in (not matches, matches)
            )
            self._note(work, None, name, old_result, new_result, max(work.time_ms, entry.time_ms))

    def _matches(
        self, work: Work, own: bytes | None, name: bytes, other: bytes, *, is_new: bool
    ) -> bool:
        """Whether two rows meet the condition.

        A pair for which the condition raises is no match, and is reported when it is new.
        """
        if own is None or (condition := self._rules.condition) is None:
            return own is not None
        try:
            return bool(condition(own, other) if work.side == LEFT else condition(other, own))
        except Exception as error:
            pair = _pair(work.side, own, other) if is_new else None
            identity = _identity(work, work.identity, name)
            self._on_error(error, work.key, pair, identity, work.time_ms)
            return False

    def _if_alone(self, side: int, copies: Copies, has_match: bool) -> Copies:
        """The result that a row is by itself."""
        row, count = copies
        if not count or has_match != (self._rules.how == "semi"):
            return NO_ROW
        return (_pair(side, row, None), count) if self._has_pairs else copies

    def _note(
        self,
        work: Work,
        own: bytes | None,
        other: bytes | None,
        old: Copies,
        new: Copies,
        time_ms: int,
    ) -> None:
        """Emit the change of the result that has these two identities."""
        if old != new and not (self._rules.only_grows and new[COPIES_COUNT] < old[COPIES_COUNT]):
            self._results.note(work.key, _identity(work, own, other), old, new, time_ms)


class RangeJoin(RowJoin):
    """A semi join whose condition is <, <=, > or >= between a value of each side.

    A third list has the left rows by their values. So a right row that is replaced, as a total is, meets
    only those between its old and its new value.

        "v" | value | identity  ->  the note is the length of the value
    """

    def _apply(self, work: Work, limit: int) -> tuple[int, bool]:
        own = list_of(work.key, _SIDES[work.side])
        before = self.get(own, work.identity)
        if work.side != LEFT:
            return self._apply_in_range(work, before, limit) or super()._apply(work, limit)
        progress = super()._apply(work, limit)
        old, new = (
            entry and self._value(LEFT, entry.row)
            for entry in (before, self.get(own, work.identity))
        )
        for value, weight in ((old, -1), (new, 1)) if old != new else ():
            if value:
                place = list_of(work.key, _BY_VALUE), value + work.identity
                self.add(*place, weight, work.time_ms, note=len(value))
        return progress

    def _apply_in_range(
        self, work: Work, before: Counted | None, limit: int
    ) -> tuple[int, bool] | None:
        """Like `_apply`; None if the change may concern any row."""
        if before is None or work.row is None or work.weight:
            return None
        low, high = sorted(self._value(work.side, row) for row in (before.row, work.row))
        by_value, left = (list_of(work.key, list_name) for list_name in (_BY_VALUE, _SIDES[LEFT]))
        # A failure is reported with the right row, and may be excused for some of its values.
        has_failures = any(name.startswith(_FAILS) for name, _ in self.first(by_value, 1))
        if has_failures or low == _FAILS or high == NONE:
            return None
        size = min(limit, PAGE_ROWS if work.next_name else SPARE_ENTRIES)
        end = prefix_end(high)
        assert end is not None, "a value begins with a letter"
        page = [
            named
            for named in self.page(by_value, work.next_name or low, size)
            if named[NAMED_NAME] < end
        ]
        identities = (name[entry.note :] for name, entry in page)
        rows = [(identity, entry) for identity in identities if (entry := self.get(left, identity))]
        old = (before.row, before.count)
        new = (work.row, before.count)
        self._meet(work, old, new, left, rows, is_only=False)
        if len(page) == size:
            work.next_name = page[-1][0] + b"\0"
            return size, False
        after = Counted(before.count, work.row, None, work.time_ms)
        self.put(list_of(work.key, _SIDES[work.side]), work.identity, after, is_new=False)
        return len(page), True

    def _value(self, side: int, row: bytes) -> bytes:
        try:
            return encode_value(self._rules.compared[side](row))
        except Exception:  # The condition fails too, and is reported.
            return _FAILS


def _report_pair(
    on_failure: OnFailure,
    on_retraction: OnRetraction,
    error: Exception,
    key: bytes,
    pair: bytes | None,
    identity: bytes,
    time_ms: int,
) -> None:
    """Report two rows for which the condition has raised. `pair` is None if one of them is retracted."""
    if pair is None:
        on_retraction(key, identity, 1)
    else:
        on_failure(error, (key, (None, pair, identity, 1), time_ms, None, time_ms))


def _identity(work: Work, own: bytes | None, other: bytes | None) -> bytes:
    return pack((work.key, own, other) if work.side == LEFT else (work.key, other, own))


def _pair(side: int, own: bytes | None, other: bytes | None) -> bytes:
    return pack((own, other) if side == LEFT else (other, own))
