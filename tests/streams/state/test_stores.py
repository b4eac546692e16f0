"""The two stores pass the same tests."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from flowlog.streams.errors import StateError, StoreClosedError
from flowlog.streams.state.budget import StateMemory
from flowlog.streams.state.entry import StoreCache
from flowlog.streams.state.memory import MemoryStore
from flowlog.streams.state.rocks import RocksStore
from flowlog.streams.state.rocks_folders import StoreFolders, delete_stores
from flowlog.streams.state.store import Store, StorePosition, prefix_end
from tests.process import Process

MakeStore = Callable[[], Store]


@pytest.fixture
def stack():
    with ExitStack() as opened:
        yield opened


@pytest.fixture(params=["memory", "rocks", "guest"])
def make_store(request: pytest.FixtureRequest, tmp_path: Path, stack: ExitStack) -> MakeStore:
    """Opens the same store again and again."""
    if request.param == "memory":
        store = MemoryStore()
        return lambda: store
    if request.param == "guest":
        folders = StoreFolders(tmp_path, StateMemory(), [["a", "b", "c"]])
        for name in "a", "c":
            neighbor = stack.enter_context(closing(folders.open_store(name, 0)))
            neighbor.write([(b"a", b"other"), (b"\xff", b"other")], StorePosition(1000))
        return lambda: folders.open_store("b", 0)
    return lambda: RocksStore(tmp_path / "store")


def test_values_and_position_are_there_again_after_closing(make_store: MakeStore) -> None:
    store = make_store()
    assert store.position() == StorePosition(0, -1)
    store.write([(b"a", b"1"), (b"b", b"2"), (b"b", None)], StorePosition(7, 99))
    store.close()
    again = make_store()
    assert again.get(b"a") == b"1"
    assert again.get(b"b") is None
    assert again.position() == StorePosition(7, 99)
    again.close()


def test_a_scan_is_in_order_and_leaves_the_end_out(make_store: MakeStore) -> None:
    store = make_store()
    keys = [b"a", b"ab", b"abc", b"b", b"p", b"\xff\xff", b""]
    store.write([(key, key + b"!") for key in keys], StorePosition(1))
    assert list(store.scan(b"", None)) == [(key, key + b"!") for key in sorted(keys)]
    assert [key for key, _ in store.scan(b"ab", prefix_end(b"ab"))] == [b"ab", b"abc"]
    assert [key for key, _ in store.scan(b"b", b"p")] == [b"b"]
    store.close()


def test_everything_can_be_deleted(make_store: MakeStore) -> None:
    store = make_store()
    store.write([(bytes([n]), b"x") for n in range(10)], StorePosition(5))
    store.clear()
    assert list(store.scan(b"", None)) == []
    assert store.position() == StorePosition()
    store.close()


@given(st.binary(max_size=6))
def test_prefix_end_is_the_first_key_after_the_prefix(prefix: bytes) -> None:
    end = prefix_end(prefix)
    if end is None:
        assert prefix.strip(b"\xff") == b""
    else:
        assert prefix + b"\xff" * 8 < end
        assert not end.startswith(prefix) or prefix == b""


writes = st.lists(st.tuples(st.binary(max_size=2), st.none() | st.binary(max_size=3)))


@settings(max_examples=30, deadline=None)
@given(st.lists(writes | st.sampled_from(["begin load", "end load"])))
@pytest.mark.thorough
def test_rocks_holds_what_memory_holds(
    tmp_path_factory: pytest.TempPathFactory,
    steps: list[list[tuple[bytes, bytes | None]] | str],
) -> None:
    memory = MemoryStore()
    path = tmp_path_factory.mktemp("rocks")
    rocks = RocksStore(path)
    for offset, step in enumerate(steps):
        if step == "begin load":
            rocks.begin_load()
        elif step == "end load":
            rocks.end_load()
        else:
            assert not isinstance(step, str)
            for store in (memory, rocks):
                store.write(step, StorePosition(offset))
    assert list(rocks.scan(b"", None)) == list(memory.scan(b"", None))
    rocks.close()
    again = RocksStore(path)
    assert list(again.scan(b"", None)) == list(memory.scan(b"", None))
    assert again.position() == memory.position()
    again.close()


def test_a_process_killed_while_it_loads_leaves_the_position_that_belongs_to_the_rows(
    tmp_path: Path,
) -> None:
    """Every write changes all rows and deletes one: what is there must be as of one write."""
    program = (
        "import sys; from pathlib import Path;"
        "from flowlog.streams.state import rocks, rocks_database;"
        "rocks_database.LOADING_MEMTABLE_BYTES = 100_000;"
        "from flowlog.streams.state.store import StorePosition;"
        "s = rocks.RocksStore(Path(sys.argv[1])); s.begin_load();"
        "rows = lambda n: [(b'%d' % k, None if k == n % 1000 else b'%d' % n) for k in range(1000)];"
        "[(s.write(rows(n), StorePosition(n)), print(flush=True)) for n in range(1, 10**6)]"
    )
    command = [sys.executable, "-c", program, str(tmp_path / "store")]
    child = Process(command, stdout=subprocess.PIPE)
    assert child.stdout is not None
    for _ in range(50):
        assert child.stdout.readline()
    child.kill()
    child.wait()
    child.stdout.close()
    store = RocksStore(tmp_path / "store")
    number = store.position().changelog_offset
    assert number > 0, "nothing was written to a file yet: the test is no test"
    wanted = {b"%d" % key: b"%d" % number for key in range(1000) if key != number % 1000}
    assert dict(store.scan(b"", None)) == wanted
    store.close()


def test_a_store_that_another_process_holds_names_its_owner(tmp_path: Path) -> None:
    child = _hold(tmp_path / "store")
    try:
        with pytest.raises(StateError, match=f"pid {child.pid}"):
            RocksStore(tmp_path / "store", lock_wait_s=0.1)
    finally:
        os.kill(child.pid, signal.SIGKILL)
        child.wait()


def test_the_lock_of_a_killed_process_is_no_lock(tmp_path: Path) -> None:
    child = _hold(tmp_path / "store")
    os.kill(child.pid, signal.SIGKILL)
    child.wait()
    store = RocksStore(tmp_path / "store", lock_wait_s=0.1)
    # Without a write-ahead log the write may be lost, but never half of it.
    assert (store.get(b"k"), store.position().changelog_offset) in [(b"v", 5), (None, 0)]
    store.close()


def test_a_small_cache_keeps_all_that_is_not_written_yet() -> None:
    store = MemoryStore()
    cache = StoreCache(store)
    changes = [(b"%d" % n, b"new") for n in range(10)]
    for key, value in changes:
        cache.put(key, value)
    assert [cache.get(key) for key, _ in changes] == [b"new"] * 10
    store.write(changes, StorePosition(1))
    for _ in range(2):
        cache.written(2)
        cache.put(b"other", None)
        cache.put(b"another", None)
    store.write([(b"0", b"newer")], StorePosition(2))
    assert cache.get(b"0") == b"newer", "it is asked for again once it was forgotten"


def _hold(path: Path) -> Process:
    program = (
        "import sys, time; from pathlib import Path;"
        "from flowlog.streams.state.rocks import RocksStore;"
        "from flowlog.streams.state.store import StorePosition;"
        "s = RocksStore(Path(sys.argv[1])); s.write([(b'k', b'v')], StorePosition(5));"
        "print('held', flush=True); time.sleep(60)"
    )
    child = Process([sys.executable, "-c", program, str(path)], stdout=subprocess.PIPE, text=True)
    assert child.stdout is not None
    assert child.stdout.readline().strip() == "held"
    child.stdout.close()
    return child


def test_whoever_reads_a_store_while_it_is_closed_hears_that(tmp_path: Path) -> None:
    """A question comes while the task goes to another worker: it is asked again there."""

    def scan(store: RocksStore) -> StateError:
        while True:
            try:
                list(store.scan(b"", None))
            except StateError as error:
                return error

    with ThreadPoolExecutor(3) as threads:
        for number in range(10):
            store = RocksStore(tmp_path / f"{number}")
            store.write([(b"%d" % n, b"value") for n in range(3000)], StorePosition(1))
            heard = [threads.submit(scan, store) for _ in range(3)]
            store.close()
            assert {type(one.result()) for one in heard} == {StoreClosedError}


def test_the_folders_of_a_store_are_for_its_user_alone(tmp_path: Path) -> None:
    """RocksDB makes its files as the umask says: the folders keep others out."""
    (tmp_path / "given").mkdir()
    (tmp_path / "given").chmod(0o755)
    umask = os.umask(0)
    try:
        RocksStore(tmp_path / "given" / "shop" / "clicks" / "0").close()
    finally:
        os.umask(umask)
    folders = [path for path in (tmp_path / "given").rglob("*") if path.is_dir()]
    assert len(folders) == 4
    assert {path.stat().st_mode & 0o777 for path in folders[:3]} == {0o700}
    assert (tmp_path / "given").stat().st_mode & 0o777 == 0o755


def _filled(path: Path) -> None:
    store = RocksStore(path)
    store.write([(b"%06d" % n, b"v" * 100) for n in range(10_000)], StorePosition(5))
    store.close()


def _cut_manifest(path: Path) -> None:
    [manifest] = path.glob("db/MANIFEST*")
    manifest.write_bytes(manifest.read_bytes()[:10])


def _delete_table_file(path: Path) -> None:
    next(path.glob("db/*.sst")).unlink()


def _delete_manifest(path: Path) -> None:
    next(path.glob("db/MANIFEST*")).unlink()


@pytest.mark.parametrize("damage", [_cut_manifest, _delete_table_file, _delete_manifest])
def test_a_store_that_cannot_be_opened_is_made_anew(
    tmp_path: Path, damage: Callable[[Path], None], caplog: pytest.LogCaptureFixture
) -> None:
    _filled(tmp_path)
    damage(tmp_path)
    store = RocksStore(tmp_path)
    assert store.position() == StorePosition()
    assert list(store.scan(b"", None)) == []
    assert "is damaged and will be recreated" in caplog.text
    _use_again(store, tmp_path)


def test_a_damaged_block_is_an_error_and_the_store_is_made_anew_next_time(tmp_path: Path) -> None:
    _filled(tmp_path)
    [table] = tmp_path.glob("db/*.sst")
    data = bytearray(table.read_bytes())
    middle = len(data) // 2
    data[middle : middle + 100] = bytes(100)
    table.write_bytes(data)
    store = RocksStore(tmp_path)
    with pytest.raises(StateError, match="is damaged") as caught:  # a shorter table otherwise
        list(store.scan(b"", None))
    assert caught.value.code == "STATE_DAMAGED"
    store.close()
    _use_again(RocksStore(tmp_path), tmp_path)


def _use_again(store: RocksStore, path: Path) -> None:
    store.write([(b"k", b"v")], StorePosition(1))
    store.close()
    again = RocksStore(path)
    assert list(again.scan(b"", None)) == [(b"k", b"v")]
    again.close()


def test_a_snapshot_does_not_see_later_writes(make_store: MakeStore) -> None:
    store, rows = make_store(), [(b"%03d" % n, b"%d" % n) for n in range(200)]
    store.write(rows, StorePosition(1))
    snapshot = store.snapshot()
    store.write([(b"000", None), (b"150", b"new"), (b"x", b"new")], StorePosition(2))
    store.flush()
    assert [(key, snapshot.get(key)) for key, _ in snapshot.scan(b"", None)] == rows
    assert list(snapshot.scan(b"100", b"160")) == rows[100:160]
    assert (snapshot.get(b"x"), snapshot.get(b"1")) == (None, None)
    assert snapshot.position() == StorePosition(1)
    store.close()


def test_a_snapshot_does_not_keep_a_closed_store_locked(tmp_path: Path) -> None:
    store = RocksStore(tmp_path)
    store.write([(b"a", b"1"), (b"b", b"2")], StorePosition(1))
    next(rows := store.snapshot().scan(b"", None))
    store.close()
    RocksStore(tmp_path, lock_wait_s=0).close()
    with pytest.raises(StoreClosedError):
        next(rows)
    with pytest.raises(StoreClosedError):
        store.snapshot()


def test_a_disk_error_is_not_taken_for_another_process(tmp_path: Path) -> None:
    (tmp_path / "clock" / "db" / "LOCK").mkdir(parents=True)
    with pytest.raises(StateError, match=r"cannot be opened: .*Is a directory"):
        RocksStore(tmp_path / "clock", lock_wait_s=0)
    with pytest.raises(StateError, match=r"cannot be deleted: .*Is a directory"):
        delete_stores(tmp_path)


def test_a_store_is_not_damaged_by_its_name(tmp_path: Path) -> None:
    folder = tmp_path / "Corruption"
    with closing(RocksStore(folder)) as store:
        store.write([(b"k", b"v")], StorePosition(1))
        with pytest.raises(StateError, match="is held by"):
            RocksStore(folder, lock_wait_s=0)
        with pytest.raises(StateError, match="is held by"):
            delete_stores(folder)
    with closing(RocksStore(folder)) as store:
        assert store.get(b"k") == b"v"
