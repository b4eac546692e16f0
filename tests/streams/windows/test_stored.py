"""Range scans over stored windows, compared with a filter over all windows."""

from __future__ import annotations

from itertools import product

import pytest

from flowlog.streams.state.entry import pack_value
from flowlog.streams.state.memory import MemoryStore
from flowlog.streams.state.store import StorePosition
from flowlog.streams.windows.keys import (
    HIDDEN,
    WAITING,
    flagged,
    span_store_key,
    store_key,
    unflagged,
)
from flowlog.streams.windows.kinds import HoppingWindow, SlidingWindow, WindowKind
from flowlog.streams.windows.stored import TIME_MAX_MS, StoredWindow, find_windows, stored_starts

GRID, SPAN = HoppingWindow(2, 1, 1), SlidingWindow(2, 1)
STARTS = [0, 1, 2, 4]


def filled(kind: WindowKind) -> tuple[MemoryStore, dict[bytes, StoredWindow]]:
    """A store at stream time 4, and its visible windows by store key."""
    store, windows = MemoryStore(), {}
    for start, key in product(STARTS, [b"a", b"c", b"e"]):
        at = store_key(key, start) if kind is GRID else span_store_key(key, start, start + 2)
        is_closed = start <= (1 if kind is GRID else 0)
        windows[at] = StoredWindow(key, start, start + 2, b"v", 7, is_closed)
        keys = [at, flagged(at, HIDDEN), flagged(at, WAITING)]
        assert {unflagged(one) for one in keys} == {at}
        store.write([(one, pack_value(7, b"v")) for one in keys], StorePosition(0, 4))
    return store, windows


@pytest.mark.parametrize("kind", [GRID, SPAN], ids=["grid", "span"])
def test_a_scan_returns_the_windows_in_its_key_range_and_time_range(kind: WindowKind) -> None:
    store, windows = filled(kind)
    ranges = product(
        [b"", b"b", b"c"], [None, b"a", b"c", b"d"], range(-1, 7), [-1, 0, 1, 2, 2**70]
    )
    for low, high, since, until in ranges:
        found = find_windows(store, kind, from_key=low, to_key=high, since_ms=since, until_ms=until)
        assert [one for _, one in found if one] == [
            one
            for one in windows.values()
            if low <= one.key < (high or b"z")
            and one.start_ms < until
            and since <= (one.end_ms - 1 if kind is GRID else one.end_ms)
        ]


@pytest.mark.parametrize("kind", [GRID, SPAN], ids=["grid", "span"])
def test_a_scan_can_resume_at_any_key_that_it_returned(kind: WindowKind) -> None:
    store, _ = filled(kind)
    whole = list(find_windows(store, kind, from_key=b"b", to_key=b"d"))
    for n, (at, _) in enumerate(whole):
        assert list(find_windows(store, kind, from_key=b"b", to_key=b"d", begin=at)) == whole[n:]


@pytest.mark.parametrize(("low", "high"), [(b"f", None), (b"", b"a")])
def test_a_scan_without_matches_yields_one_cursor_per_window(
    low: bytes, high: bytes | None
) -> None:
    found = find_windows(filled(GRID)[0], GRID, from_key=low, to_key=high)
    assert list(found) == [(store_key(b"a", start), None) for start in STARTS]


def test_each_start_is_listed_once() -> None:
    assert list(stored_starts(filled(GRID)[0])) == STARTS


@pytest.mark.parametrize("start_ms", [2**48, TIME_MAX_MS])
def test_flags_keep_every_bit_of_the_time(start_ms: int) -> None:
    key = store_key(b"k", start_ms)
    assert unflagged(flagged(key, HIDDEN | WAITING)) == key
