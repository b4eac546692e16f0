"""`Schedule` compared with a dictionary, and the rate limit that is built on it."""

from __future__ import annotations

import random

import pytest

from flowlog.streams.operators import schedule as module
from flowlog.streams.operators.schedule import Schedule
from flowlog.streams.operators.tables.rate_limit import RateLimit
from flowlog.streams.records import Tombstone
from flowlog.streams.serdes.resolve import serde_for
from flowlog.streams.state.entry import Flushed
from flowlog.streams.state.memory import MemoryStore
from tests.streams.operators.commits import commit, size

KEYS = [b"a", b"b", b"c", b"d"]


@pytest.mark.parametrize("cache_entries", [0, 2, 1_000])
def test_entries_fall_due_by_time_and_then_by_key(
    cache_entries: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "_STALE_ENTRIES", 0)
    rng, store = random.Random(1), MemoryStore()
    schedule, model = Schedule(store, None, cache_entries), dict[bytes, tuple[int, bytes]]()
    for step in range(1_000):
        key, at_ms = rng.choice(KEYS), rng.randrange(6)
        match rng.choice(["put", "put", "put", "remove", "pop", "pop some", "commit", "restart"]):
            case "put":
                model[key] = at_ms, b"%d" % step
                schedule.put(key, *model[key])
            case "remove":
                model.pop(key, None)
                schedule.remove(key)
            case "pop" | "pop some" as action:
                keys = KEYS if action == "pop" else KEYS[:2]
                due = sorted((model[k][0], k) for k in keys if k in model and model[k][0] <= at_ms)
                found = (
                    schedule.pop_due(at_ms) if action == "pop" else schedule.pop_due_of(keys, at_ms)
                )
                assert found == ((due[0][1], *model.pop(due[0][1])) if due else None)
            case action:
                commit(schedule, store)
                assert size(store) == len(model)
                assert len(schedule._heap) + len(schedule._unwritten) <= 2 * len(model)
                assert schedule.cached_count() <= cache_entries
                spilled = list(store.scan_index(b"", None))
                assert len(spilled) == len(model) - schedule.cached_count()
                schedule = Schedule(store, None, cache_entries) if action == "restart" else schedule
        if cache_entries > len(KEYS) or step % 3 == 0:  # These bring spilled entries back.
            assert (schedule.get(key), schedule.is_holding()) == (model.get(key), bool(model))


@pytest.mark.parametrize(("timestamp_ms", "due_ms"), [(1, 110), (15, 115), (99, 120)])
def test_a_held_update_is_due_an_interval_after_the_first_change(
    timestamp_ms: int, due_ms: int
) -> None:
    limit = RateLimit(Schedule(MemoryStore()), serde_for(int), 100, 0)

    def exchange(updates, now_ms):
        flushed = Flushed(updates=updates)
        limit.exchange(flushed, now_ms)
        return flushed.updates

    exchange([], 10)
    assert exchange([(b"k", 2, timestamp_ms, b"2", b"1")], 20) == []
    assert exchange([(b"k", Tombstone, 50, None, b"2")], due_ms - 1) == []
    assert exchange([], due_ms) == [(b"k", Tombstone, 50, None, b"1")]
