"""The stores of a task share a RocksDB, and those of earlier releases move into it."""

import os
import random
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from flowlog.streams.errors import StateError, StoreClosedError
from flowlog.streams.state import rocks, rocks_folders
from flowlog.streams.state.budget import StateMemory
from flowlog.streams.state.memory import MemoryStore
from flowlog.streams.state.rocks import RocksStore
from flowlog.streams.state.rocks_database import Database
from flowlog.streams.state.rocks_folders import StoreFolders
from flowlog.streams.state.store import StorePosition


def opener(folder, *tasks):
    return StoreFolders(folder, StateMemory(), tasks).open_store


def databases(folder):
    return sorted(path.parent.parent.name for path in folder.glob("*/*/db"))


def fill(store, name):
    with closing(store):
        store.write([(b"%d" % n, name.encode()) for n in range(5)], StorePosition(ord(name)))
        store.write_index([(b"entry", name.encode())])


def contents(store):
    with closing(store.snapshot()) as snapshot:
        entries = list(snapshot.scan_index(b"", None, True))
        assert list(snapshot.scan(b"", None)) == list(store.scan(b"", None))
        return list(store.scan(b"", None)), entries, snapshot.position()


def is_filled(store, name):
    rows = [(b"%d" % n, name.encode()) for n in range(5)]
    with closing(store):
        return contents(store) == (rows, [(b"entry", name.encode())], StorePosition(ord(name)))


def test_stores_that_share_a_database_hold_what_separate_ones_would(tmp_path):
    draw, open_store = random.Random(1), opener(tmp_path, "abc")
    stores = {name: (open_store(name, 0), MemoryStore()) for name in "abc"}
    for number in range(150):
        name, step = draw.choice("abc"), draw.randrange(25)
        changes = [(draw.randbytes(draw.randrange(2)), draw.choice([None, b"%d" % number]))]
        for store in stores[name]:
            if step < 3:
                (store.clear, store.begin_load, store.end_load)[step]()
            elif step < 8:
                store.write_index(changes, [b""] if step == 3 else [])
            else:
                store.write(changes, StorePosition(number))
        if step == 8:
            stores[name][0].close()
            stores[name] = open_store(name, 0), stores[name][1]
        assert all(contents(found) == contents(wanted) for found, wanted in stores.values())
    assert databases(tmp_path) == ["a"]
    for store, _ in stores.values():
        store.close()


def test_a_closed_store_refuses_while_its_neighbors_go_on(tmp_path):
    open_store = opener(tmp_path, "ab")
    with closing(open_store("a", 0)) as host:
        guest = open_store("b", 0)
        with pytest.raises(StateError, match="open already"):
            open_store("b", 0)
        own, other = guest.snapshot(), host.snapshot()
        guest.close()
        for read in guest.get, own.get, lambda key: guest.write([], StorePosition()):
            with pytest.raises(StoreClosedError):
                read(b"k")
        assert other.get(b"k") is None
    RocksStore(tmp_path / "a" / "0", lock_wait_s=0).close()


def test_a_task_keeps_its_rows_when_a_store_is_added_before_the_others(tmp_path):
    for name in "cd":
        fill(opener(tmp_path, "cd")(name, 0), name)
    open_store = opener(tmp_path, "dac")
    fill(open_store("a", 0), "a")
    assert all(is_filled(open_store(name, 0), name) for name in "acd")
    assert databases(tmp_path) == ["c"]


@pytest.mark.parametrize("leaving", "abcd")
@pytest.mark.parametrize("deletes", [True, False])
def test_a_worker_deletes_the_rows_that_a_split_task_leaves_behind(tmp_path, leaving, deletes):
    for name in "abcd":
        fill(opener(tmp_path, "abcd")(name, 0), name)
    tasks = leaving, "abcd".replace(leaving, "")
    [staying] = (names for names in tasks if "a" in names)
    folders = StoreFolders(tmp_path, StateMemory(), tasks, deletes_former_guests=deletes)
    folders.open_store("a", 0).close()
    kept = "".join(name for name in "abcd" if is_filled(opener(tmp_path, "abcd")(name, 0), name))
    assert kept == (staying if deletes else "abcd")


def test_a_small_store_of_an_earlier_release_moves_and_a_large_one_stays(tmp_path):
    for name in "abc":
        fill(RocksStore(tmp_path / name / "0"), name)
    with closing(RocksStore(tmp_path / "d" / "0")) as large:
        large.write([(b"k", os.urandom(2 << 20))], StorePosition(7))
    open_store = opener(tmp_path, "abcd")
    assert all(is_filled(open_store(name, 0), name) for name in "cba")
    with closing(open_store("d", 0)) as large:
        assert len(large.get(b"k")) == 2 << 20
    assert databases(tmp_path) == ["a", "d"]
    assert is_filled(RocksStore(tmp_path / "a" / "0"), "a"), "as an earlier release opens it"


def test_what_an_earlier_release_wrote_after_a_way_back_replaces_the_guest(tmp_path):
    with closing(opener(tmp_path, "ab")("b", 0)) as guest:
        guest.write([(b"deleted since", b"")], StorePosition(1))
    fill(RocksStore(tmp_path / "b" / "0"), "b")
    assert is_filled(opener(tmp_path, "ab")("b", 0), "b")


@pytest.mark.thorough
@pytest.mark.parametrize("step_count", range(12))
def test_a_move_that_ends_at_any_step_loses_nothing(tmp_path, monkeypatch, step_count):
    left = iter(range(step_count))

    def or_die(function):
        def call(*arguments, **named):
            if next(left, None) is None:
                raise KeyboardInterrupt
            return function(*arguments, **named)

        return call

    for name in "abc":
        fill(RocksStore(tmp_path / name / "0"), name)
    with monkeypatch.context() as patch:
        patch.setattr(rocks, "COPIED_ROWS", 4)
        patch.setattr(Database, "write", or_die(Database.write))
        patch.setattr(Path, "rename", or_die(Path.rename))
        patch.setattr(rocks_folders.shutil, "rmtree", or_die(rocks_folders.shutil.rmtree))
        with pytest.raises(KeyboardInterrupt):
            opener(tmp_path, "abc")("a", 0)
    assert all(is_filled(opener(tmp_path, "abc")(name, 0), name) for name in "abc")
    assert databases(tmp_path) == ["a"]


@pytest.mark.skipif(not Path("/proc/self/fd").exists(), reason="only Linux lists descriptors there")
def test_thirty_stores_need_the_descriptors_of_one(tmp_path):
    names = [f"table{number}" for number in range(30)]
    before, open_store = len(os.listdir("/proc/self/fd")), opener(tmp_path, names)
    with ExitStack() as stack:
        stores = [stack.enter_context(closing(open_store(name, 0))) for name in names]
        for store in stores:
            store.write([(b"k", b"v")], StorePosition(1))
        stores[0].flush()
        assert len(os.listdir("/proc/self/fd")) - before < 12
