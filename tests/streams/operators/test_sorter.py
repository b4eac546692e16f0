"""The sorter gives the same records in the same order, whether it stores them singly or in packs."""

import random
from collections import defaultdict

import pytest

from flowlog.streams.operators.ordering import sorter
from flowlog.streams.operators.ordering.sorter import SORTER_LAYOUT, Sorter
from flowlog.streams.serdes.serde import INT
from flowlog.streams.state.entry import unpack_value
from flowlog.streams.state.memory import MemoryStore
from flowlog.streams.state.store import StorePosition

GRACE_MS = 40


def start(store, time_ms, *, packs):
    one = Sorter(store, INT, grace_ms=GRACE_MS, rank=None, stream_time_ms=time_ms, on_failure=None)
    if not packs:
        one.pack_rows_min = sorter.PACK_ROWS + 1
    return one


def commit(one, store, between=lambda: None):
    changes = one.flush().changes
    between()
    store.write(changes, StorePosition())
    one.written(0)


def pack_count(store):
    return sum(SORTER_LAYOUT.packing_of(at) is not None for at, _ in store.scan(b"", None))


@pytest.mark.parametrize("seed", range(40))
def test_each_keys_records_leave_once_by_time_and_arrival_through_steps_and_restarts(
    seed, monkeypatch
):
    rng, store = random.Random(seed), MemoryStore()
    monkeypatch.setattr(sorter, "PACK_ROWS", rng.choice([3, 8]))
    monkeypatch.setattr(Sorter, "pack_rows_min", 2)
    monkeypatch.setattr(Sorter, "step_rows", step := rng.choice([1, 5, 1_000]))
    one, now_ms, sent, steps, pack_counts = start(store, -1, packs=True), 100, [], [], []

    def emit():
        steps.append((one.advance(now_ms) if one.due is None else one.take_due(step)) or [])

    for _ in range(60):
        now_ms += rng.choice([0, 1, 5, 60])
        for _ in range(rng.choice([0, 3, 25])):
            time_ms = now_ms - rng.choice([0, rng.randint(0, GRACE_MS)])
            sent.append((b"%d" % rng.randrange(3), len(sent), time_ms, None, now_ms, None))
            one.process(sent[-1:])
        emit()
        if rng.random() < 0.6:
            commit(one, store, emit if rng.random() < 0.3 else lambda: None)
            pack_counts.append(pack_count(store))
        if rng.random() < 0.15:
            commit(one, store)
            one = start(store, now_ms, packs=rng.random() < 0.8)
    now_ms = one.held_until_ms() or now_ms
    while one.is_holding():
        emit()
        assert len(steps) < 5_000, "it emits all that it holds by the time that it names"
    commit(one, store)

    found = [record[:3] for some in steps for record in some]
    assert [record[2] for record in found] == sorted(record[2] for record in sent)
    for key in b"0", b"1", b"2":
        own = sorted((record[:3] for record in sent if record[0] == key), key=lambda x: x[2])
        assert [record for record in found if record[0] == key] == own
    places = defaultdict(set)
    for number, some in enumerate(steps):
        for key, _, time_ms, *_ in some:
            places[key, time_ms].add(number)
    assert {len(numbers) for numbers in places.values()} == {1}, "peers leave in one step"
    assert max(pack_counts) > 0
    assert list(store.scan(b"", None)) == []


@pytest.mark.parametrize(("packs", "row_count"), [(False, 1_000), (True, 4)])
def test_a_dense_commit_writes_packs(packs, row_count):
    one = start(store := MemoryStore(), -1, packs=packs)
    one.process([(b"%d" % (n % 7), n, 100 + n % 30, None, 130, None) for n in range(1_000)])
    commit(one, store)
    assert len(list(store.scan(b"", None))) == row_count


def test_an_erasure_or_a_repartitioning_splits_a_pack_by_its_keys():
    one = start(store := MemoryStore(), -1, packs=True)
    one.process([(b"ann" if n % 2 else b"bob", n, 100 + n, None, 100, None) for n in range(100)])
    commit(one, store)
    [(at, stored)] = store.scan(b"", None)
    assert SORTER_LAYOUT.belongs_to(at, stored, {b"bob"})
    rest = SORTER_LAYOUT.value_without(at, unpack_value(stored)[1], {b"bob"})
    assert b"bob" not in at + rest
    store.write([(at, stored[:8] + rest)], StorePosition())
    records = start(store, 100, packs=True).advance(1_000)
    assert [record[1] for record in records] == list(range(1, 100, 2))


def test_a_commit_that_is_cut_off_anywhere_loses_no_waiting_record():
    one = start(store := MemoryStore(), -1, packs=True)
    one.process([(b"ann", n, 100 + n, None, 100, None) for n in range(100)])
    commit(one, store)
    assert len(one.advance(100 + GRACE_MS + 10)) == 10
    changelog = one.flush().changelog
    for count in range(len(changelog) + 1):
        restored = MemoryStore()
        restored.write(list(store.scan(b"", None)), StorePosition())
        cut = [(at, value and bytes(8) + value) for at, value, _ in changelog[:count]]
        restored.write(cut, StorePosition())
        records = start(restored, 100, packs=True).advance(1_000)
        assert {record[1] for record in records} >= set(range(10, 100))


def test_rows_beyond_the_room_for_packs_are_stored_singly_until_packs_have_left(monkeypatch):
    monkeypatch.setattr(sorter, "PACKED_BYTES_MAX", 1)
    one = start(store := MemoryStore(), -1, packs=True)
    for time_ms in 100, 1_000:
        for _ in range(2):
            one.process([(b"ann", n, time_ms, None, time_ms, None) for n in range(100)])
            commit(one, store)
            one = start(store, time_ms, packs=True)
        assert pack_count(store) == 1
        assert len(one.advance(time_ms + 500)) == 200
