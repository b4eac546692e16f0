"""Every kind of window and every `emit`, held against a slow model on random records.

The operator sees records in batches, has a cache of any size, is made anew from its store after
commits, and goes back to the last commit after a crash. The model knows all records and works
windows out from their definition.
"""

from __future__ import annotations

from bisect import insort
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from flowlog.streams.operators.fold import Fold
from flowlog.streams.operators.rows import OnFailure, Row
from flowlog.streams.operators.windows.window_choice import make_window_table
from flowlog.streams.records import Tombstone
from flowlog.streams.serdes.resolve import serde_for
from flowlog.streams.state.entry import Update, pack_value
from flowlog.streams.state.memory import MemoryStore
from flowlog.streams.state.store import Change, StorePosition
from flowlog.streams.windows.emit import ON_CLOSE, ON_UPDATE, Emit, When, changes, every
from flowlog.streams.windows.kinds import (
    HoppingWindow,
    SessionWindow,
    SlidingWindow,
    SpanWindow,
    TumblingWindow,
    WindowKind,
)
from flowlog.streams.windows.layout import window_layout
from flowlog.streams.windows.stored import find_windows

Window = tuple[str, int, int]
"""Key, start and end in ms."""

HandedOn = tuple[Window, list[int] | None, int]
"""A window, the numbers of its records (None: deleted), and its timestamp in ms."""

SERDE = serde_for(list[int])


def gather(*, in_parts: bool = False) -> Fold:
    """The numbers of the records, sorted, in a list that is changed in place."""
    return Fold("gather", _insert, list, merge=_extend, merges_exactly=in_parts)


def _insert(numbers: list[int], number: int) -> list[int]:
    insort(numbers, number)
    return numbers


def _extend(earlier: list[int], later: list[int]) -> list[int]:
    earlier += later
    earlier.sort()
    return earlier


@dataclass
class Step:
    """A batch of (key, ms after the last record), and what happens after it.

    write_late: the store is written after the next batch has been worked through.
    """

    records: list[tuple[str, int]]
    commit: bool = True
    write_late: bool = False
    crash: bool = False
    restart: bool = False


@dataclass
class Batch:
    """The same with times and stream times, as rows."""

    rows: list[Row]
    stream_time_ms: int
    step: Step


def batches_of(steps: Iterable[Step]) -> list[Batch]:
    batches, at_ms, stream_time_ms, number = [], 20, -1, 0
    for step in steps:
        rows: list[Row] = []
        for key, after_ms in step.records:
            at_ms = max(0, at_ms + after_ms)
            stream_time_ms = max(stream_time_ms, at_ms)
            number += 1
            rows.append((key.encode(), number, at_ms, None, stream_time_ms))
        batches.append(Batch(rows, stream_time_ms, step))
    return batches


class Model:
    """All windows of all keys, worked out from all records that were in time."""

    def __init__(self, kind: WindowKind, emit: Emit) -> None:
        self.kind = kind
        self.emit = emit
        self.records: list[tuple[str, int, int]] = []  # key, time, number
        self.windows: dict[Window, list[int]] = {}
        self.late: list[int] = []
        self.closed: set[Window] = set()
        self.since: dict[Window, int] = {}  # stream time of the first change not handed on
        self.readers: set[Window] = set()
        self.replaced: dict[Window, set[Window]] = {}  # what readers have of a window's making

    def run(self, batches: Sequence[Batch]) -> list[list[HandedOn]]:
        """What each batch, and the commit after it, hands on."""
        return [list(self._run(batch)) for batch in batches]

    def _run(self, batch: Batch) -> Iterator[HandedOn]:
        for row in batch.rows:
            single = self._add(row)
            if self.emit.when is When.CHANGE:
                yield from single
        if self.emit.when is When.CLOSE:
            for window in sorted(self.windows, key=lambda w: (w[2], w[0], w[1])):
                if window not in self.closed and self._is_closed(window, batch.stream_time_ms):
                    self.closed.add(window)
                    yield window, self.windows[window], self._time_of(window)
        elif self.emit.when is When.TIME:
            time_ms = batch.stream_time_ms
            yield from self._hand_on(
                [
                    window
                    for window, since_ms in self.since.items()
                    if since_ms + self.emit.every_ms <= time_ms or self._is_closed(window, time_ms)
                ]
            )
        elif self.emit.when is When.COMMIT and batch.step.commit:
            yield from self._hand_on(list(self.since))

    def _hand_on(self, windows: Iterable[Window]) -> Iterator[HandedOn]:
        for window in windows:
            del self.since[window]
            for old in self.replaced.pop(window, set()) - {window}:
                yield old, None, self._time_of(window)
            yield window, self.windows[window], self._time_of(window)
            self.readers.add(window)

    def _is_closed(self, window: Window, time_ms: int) -> bool:
        if isinstance(self.kind, SpanWindow):
            return window[2] + self.kind.wait_ms < time_ms
        return window[2] + self.kind.grace_ms <= time_ms

    def _time_of(self, window: Window) -> int:
        return max(time for _, time, number in self.records if number in self.windows[window])

    def _add(self, row: Row) -> list[HandedOn]:
        """Take a record; every single change."""
        key_bytes, number, at_ms, _, time_ms = row
        assert key_bytes is not None
        key = key_bytes.decode()
        gone: list[Window] = []
        self.records.append((key, at_ms, number))
        match self.kind:
            case SlidingWindow():
                changed = self._sliding(key, at_ms, time_ms)
            case SessionWindow():
                changed, gone = self._session(key, at_ms, number, time_ms)
            case _:
                changed = self._grid(key, at_ms, number, time_ms)
        if changed is None:
            self.records.pop()
            self.late.append(number)
            return []
        changes: list[HandedOn] = [(window, None, self._time_of(window)) for window in gone]
        since_ms = min([time_ms, *(self.since.pop(window, time_ms) for window in gone)])
        replaced = set(gone) & self.readers
        for window in gone:
            replaced |= self.replaced.pop(window, set())
            del self.windows[window]
        for window in sorted(changed, key=lambda window: window[1]):
            self.windows[window] = changed[window]
            self.since.setdefault(window, since_ms)
            self.replaced.setdefault(window, set()).update(replaced)
            changes.append((window, changed[window], self._time_of(window)))
        return changes

    def _grid(
        self, key: str, at_ms: int, number: int, time_ms: int
    ) -> dict[Window, list[int]] | None:
        kind = self.kind
        assert isinstance(kind, TumblingWindow | HoppingWindow)
        starts = range(0, at_ms + 1, kind.every_ms)
        windows = [(key, start, start + kind.size_ms) for start in starts]
        taking = [w for w in windows if at_ms < w[2] and not self._is_closed(w, time_ms)]
        return {window: [*self.windows.get(window, []), number] for window in taking} or None

    def _sliding(self, key: str, at_ms: int, time_ms: int) -> dict[Window, list[int]] | None:
        """All open windows that end with a record or begin just after one, and hold records."""
        assert isinstance(self.kind, SlidingWindow)
        size_ms = self.kind.size_ms
        if self._is_closed((key, at_ms, at_ms + size_ms), time_ms):
            return None
        times = [time for of, time, _ in self.records if of == key]
        changed = {}
        for start in {max(0, time - size_ms) for time in times} | {time + 1 for time in times}:
            window = (key, start, start + size_ms)
            inside = [
                n for of, time, n in self.records if of == key and 0 <= time - start <= size_ms
            ]
            if (
                inside
                and not self._is_closed(window, time_ms)
                and self.windows.get(window) != inside
            ):
                changed[window] = inside
        return changed

    def _session(
        self, key: str, at_ms: int, number: int, time_ms: int
    ) -> tuple[dict[Window, list[int]] | None, list[Window]]:
        assert isinstance(self.kind, SessionWindow)
        gap_ms = self.kind.gap_ms
        more_ms = 0 if self.emit.when is When.CLOSE else gap_ms  # what is final stays as it is
        near = sorted(
            (of, start, end)
            for of, start, end in self.windows
            if of == key
            and not self._is_closed((of, start, end), time_ms - more_ms)
            and start - gap_ms <= at_ms <= end + gap_ms
        )
        start = min([at_ms, *(window[1] for window in near)])
        end = max([at_ms, *(window[2] for window in near)])
        if self._is_closed((key, start, end), time_ms):
            return None, []
        numbers = [number, *(n for window in near for n in self.windows[window])]
        return {(key, start, end): sorted(numbers)}, near


class Driven:
    """The operator in a task that commits, crashes and restarts."""

    def __init__(self, kind: WindowKind, emit: Emit, fold: Fold, cache_entries: int) -> None:
        self.kind = kind
        self.emit = emit
        self.fold = fold
        self.cache_entries = cache_entries
        self.store = MemoryStore()
        self.restored: dict[bytes, bytes] = {}  # by its changelog
        self.stream_time_ms = -1  # of the last commit
        self.unwritten: Sequence[Change] | None = None
        self.on_failure: OnFailure = _refuse
        self.start()

    def start(self) -> None:
        self.late: list[int] = []
        self.table = make_window_table(
            self.store,
            SERDE,
            self.fold,
            self.kind,
            emit=self.emit,
            stream_time_ms=self.stream_time_ms,
            on_failure=lambda error, row: self.on_failure(error, row),
            cache_entries=self.cache_entries,
        )

    def run(self, batches: Sequence[Batch]) -> list[list[HandedOn]]:
        """What each batch, and the commit after it, hands on."""
        emitted_before: list[list[HandedOn]] = []
        late: list[int] = []
        committed, crashed = 0, set()
        while len(emitted_before) < len(batches):
            at = len(emitted_before)
            batch = batches[at]
            self.table.process(batch.rows)
            updates = list(self.table.advance(batch.stream_time_ms))
            self.write(crashes=batch.step.crash and at not in crashed)
            if batch.step.crash and at not in crashed:
                crashed.add(at)
                del emitted_before[committed:]
                self.start()
                continue
            if batch.step.commit:
                updates += self.commit(batch.stream_time_ms)
                if not batch.step.write_late or batch.step.restart or batch is batches[-1]:
                    self.write()
                late += self.late_numbers()
                committed = at + 1
                if batch.step.restart:
                    self.start()
            emitted_before.append([self.readable(update) for update in updates])
        self.late = late + self.late_numbers()
        return emitted_before

    def commit(self, stream_time_ms: int) -> list[Update]:
        flushed = self.table.flush()
        assert self.table.dirty_count() == 0
        self.unwritten = flushed.changes
        self.stream_time_ms = stream_time_ms
        key_of = window_layout(self.kind).row_key_of_changelog
        for key, value, timestamp_ms in flushed.changelog:
            if value is None:
                self.restored.pop(key_of(key), None)
            else:
                self.restored[key_of(key)] = pack_value(timestamp_ms, value)
        return flushed.updates

    def write(self, *, crashes: bool = False) -> None:
        """What was committed reaches the store, after a crash by way of the changelog."""
        if self.unwritten is not None:
            self.store.write(self.unwritten, StorePosition(0, self.stream_time_ms))
            self.unwritten = None
            if not crashes:
                self.table.written(self.stream_time_ms)

    def late_numbers(self) -> list[int]:
        late = [row[1] for row in self.table.late]
        self.table.late.clear()
        return late

    def readable(self, update: Update) -> HandedOn:
        key, value, timestamp_ms, encoded, _ = update
        if isinstance(self.kind, SessionWindow):
            start, end = int.from_bytes(key[-8:], "big"), int.from_bytes(key[-16:-8], "big")
            window = (key[:-16].decode(), start, end)
        else:
            start = int.from_bytes(key[-8:], "big")
            window = (key[:-8].decode(), start, start + self.kind.size_ms)
        if value is Tombstone:
            return window, None, timestamp_ms
        if self.emit.when is not When.CLOSE:
            assert encoded == SERDE.encode(value)
        return window, sorted(value), timestamp_ms


def _refuse(error: Exception, _row: Row) -> None:
    raise error


KINDS = {
    "tumbling": TumblingWindow(10, 7),
    "hopping": HoppingWindow(10, 4, 7),
    "hopping without grace": HoppingWindow(12, 5),
    "sliding": SlidingWindow(10, 7),
    "sliding without grace": SlidingWindow(10),
    "session": SessionWindow(5, 7),
}
EMITS = {"update": ON_UPDATE, "close": ON_CLOSE, "every": every(6), "changes": changes()}

records = st.tuples(st.sampled_from("ab"), st.integers(-22, 9) | st.integers(0, 3))
steps = st.builds(
    Step,
    st.lists(records, min_size=1, max_size=5),
    commit=st.booleans(),
    write_late=st.booleans(),
    crash=st.integers(0, 5).map(lambda n: n == 0),
    restart=st.booleans(),
)


@pytest.mark.parametrize("emit", EMITS.values(), ids=EMITS)
@pytest.mark.parametrize("kind", KINDS.values(), ids=KINDS)
@settings(max_examples=max(10, settings.default.max_examples // 4))
@given(steps=st.lists(steps, max_size=10), cache_entries=st.sampled_from([0, 2, 1000]))
def test_windows_are_what_their_definition_says(
    kind: WindowKind, emit: Emit, steps: list[Step], cache_entries: int
) -> None:
    batches = batches_of([*steps, Step([("end", 1000)])])
    for in_parts in (False, True) if isinstance(kind, HoppingWindow) else (False,):
        driven, model = (
            Driven(kind, emit, gather(in_parts=in_parts), cache_entries),
            Model(kind, emit),
        )
        found, expected = driven.run(batches), model.run(batches)
        if emit.when in (
            When.COMMIT,
            When.TIME,
        ):  # in whatever order, but an end before a beginning
            found, expected = (
                [sorted(map(repr, some)) for some in found],
                [sorted(map(repr, some)) for some in expected],
            )
        assert found == expected
        assert driven.late == model.late
        assert {
            (one.key.decode(), one.start_ms, one.end_ms): sorted(SERDE.decode(one.value))
            for _, one in find_windows(driven.store, kind)
            if one is not None
        } == model.windows
        assert driven.restored == dict(driven.store.scan(b"", None)), "the changelog differs"


@pytest.mark.parametrize("emit", EMITS.values(), ids=EMITS)
@pytest.mark.parametrize("kind", KINDS.values(), ids=KINDS)
@settings(max_examples=max(5, settings.default.max_examples // 10))
@given(steps=st.lists(steps, max_size=8))
def test_a_record_whose_function_raises_changes_nothing(
    kind: WindowKind, emit: Emit, steps: list[Step]
) -> None:
    """Whatever the function has done to the state before: all is as if the record had not come."""

    def insert(numbers: list[int], number: int) -> list[int]:
        _insert(numbers, number)
        if number % 3 == 0:
            raise ValueError(number)
        return numbers

    batches = batches_of([*steps, Step([("end", 1000)])])
    fold = replace(gather(), function=insert, needs_guard=True)
    with_bad = Driven(kind, emit, fold, cache_entries=2)
    with_bad.on_failure = lambda _error, _row: None
    without_bad = Driven(kind, emit, gather(), cache_entries=2)
    good = [
        replace(batch, rows=[row for row in batch.rows if row[1] % 3 != 0]) for batch in batches
    ]
    assert with_bad.run(batches) == without_bad.run(good)
    assert [number for number in with_bad.late if number % 3 != 0] == without_bad.late


@pytest.mark.parametrize("emit", EMITS.values(), ids=EMITS)
@pytest.mark.parametrize("kind", KINDS.values(), ids=KINDS)
@settings(max_examples=max(5, settings.default.max_examples // 10))
@given(steps=st.lists(steps, max_size=8))
def test_nothing_is_kept_for_longer_than_retention(
    kind: WindowKind, emit: Emit, steps: list[Step]
) -> None:
    """Neither windows nor what was noted beside them, in the store or in the changelog."""
    far = [Step([("end", 1000)]), Step([("end", 1000)]), Step([("end", 0)])]
    driven = Driven(replace(kind, retention_ms=40), emit, gather(), cache_entries=2)
    driven.run(batches_of([*steps, *far]))
    assert {key for key, _ in driven.store.scan(b"", None) if not key.endswith(b"end")} == set()
    assert driven.restored == dict(driven.store.scan(b"", None)), "the changelog differs"


def test_a_session_that_is_deleted_and_begins_anew_at_once_is_kept() -> None:
    """Both have the same key in the store, and are written with one commit."""

    def insert(numbers: list[int], number: int) -> list[int] | type[Tombstone]:
        return Tombstone if number == 2 else _insert(numbers, number)

    driven = Driven(SessionWindow(5), ON_UPDATE, replace(gather(), function=insert), 10)
    driven.run(batches_of([Step([("a", 0)]), Step([("a", 0), ("a", 0)])]))
    [(_, found)] = find_windows(driven.store, driven.kind)
    assert found is not None
    assert SERDE.decode(found.value) == [3]


@pytest.mark.parametrize("kind", [SessionWindow(5, 3), SlidingWindow(5, 3)], ids=str)
def test_idleness_is_answered_with_the_time_that_closes_everything(kind: SpanWindow) -> None:
    table = Driven(kind, ON_CLOSE, gather(), cache_entries=10).table
    assert table.held_until_ms() is None
    table.process([(b"k", 1, 20, None, 20)])
    closes_ms = table.held_until_ms()
    assert closes_ms is not None
    assert list(table.advance(closes_ms - 1)) == []
    assert len(list(table.advance(closes_ms))) == 1
