"""All tables of a process stay within one limit."""

from __future__ import annotations

import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from flowlog.errors import ConfigError
from flowlog.streams.state.budget import StateMemory, row_bytes
from flowlog.streams.state.rocks import RocksStore
from flowlog.streams.state.store import StorePosition

MANY_STORES = """
import sys
from contextlib import closing
from pathlib import Path
from flowlog.streams.operators.fold import Fold
from flowlog.streams.operators.tables.keyed_table import KeyedTable
from flowlog.streams.serdes.resolve import serde_for
from flowlog.streams.state.budget import StateMemory, row_bytes
from flowlog.streams.state.rocks import RocksStore
from flowlog.streams.state.store import StorePosition
from flowlog.streams.state.store import StorePosition

STORES, KEYS = 50, 10_000

def resident_mb():
    return int(Path("/proc/self/statm").read_text().split()[1]) * 4096 >> 20

memory = StateMemory(sys.argv[2])
memory.store_count = STORES
stores = [RocksStore(Path(sys.argv[1]) / str(n), memory) for n in range(STORES)]
fold = Fold("last", lambda state, value: value, dict)
tables = [KeyedTable(store, serde_for(dict), fold, on_failure=None) for store in stores]
before_mb = resident_mb()
most_mb = 0
for begin in range(0, KEYS, 1000):
    for store, table in zip(stores, tables):
        for number in range(begin, begin + 1000):
            value = {"name": "n" * 60, "number": number, "tags": ["a" * 20, "b" * 20]}
            table.process([(b"key-%d" % number, value, 1, None, 1)])
        changes = table.flush().changes
        store.write(changes, StorePosition(begin))
        table.cache_entries = memory.rows(row_bytes(changes))
        table.written(1)
    most_mb = max(most_mb, resident_mb())
files = len(list(Path("/proc/self/fd").iterdir()))
print(most_mb - before_mb, files)
"""


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="/proc says how much memory is used")
def test_fifty_stores_stay_near_the_limit(tmp_path: Path) -> None:
    """Their half a million rows would take a gigabyte."""
    command = [sys.executable, "-c", MANY_STORES, str(tmp_path), "64MB"]
    grown_mb, files = map(int, subprocess.check_output(command, text=True).split())
    assert grown_mb < 128
    assert files < 1000


def test_stores_that_are_opened_again_share_the_cache(tmp_path: Path) -> None:
    memory = StateMemory("32MB")
    RocksStore(tmp_path, memory).close()
    store = RocksStore(tmp_path, memory)
    assert store.cache_capacity_bytes() == 16 << 20
    store.close()


def test_more_stores_and_larger_rows_leave_fewer_rows_in_memory() -> None:
    memory = StateMemory("64MB")
    small, large = row_bytes([(b"key", b"v")]), row_bytes([(b"key", b"v" * 10_000), (b"k", None)])
    memory.store_count = 10
    few = memory.rows(small)
    assert memory.rows(large) < few / 20
    memory.store_count = 100
    assert memory.rows(small) < few / 5
    assert memory.open_files() < 50


@pytest.mark.parametrize("size", ["", "12", "1TB", "-1MB", "1MB", "0GB"])
def test_a_size_that_makes_no_sense_is_refused(size: str) -> None:
    with pytest.raises(ConfigError):
        StateMemory(size)


@pytest.mark.thorough
@pytest.mark.skipif(not Path("/proc/self/io").exists(), reason="only Linux counts the bytes read")
def test_a_small_cache_keeps_the_filter_of_a_large_file(tmp_path):
    def bytes_read():
        return int(Path("/proc/self/io").read_text().split()[1])

    with closing(RocksStore(tmp_path, StateMemory("16MB"))) as store:
        store.write([(b"%06d" % n, b"") for n in range(500_000)], StorePosition())
        store.flush()
        store.get(b"000000 is missing")
        before = bytes_read()
        assert not any(store.get(b"%06d is missing" % n) for n in range(0, 500_000, 5_000))
        assert bytes_read() - before < 1_000_000
