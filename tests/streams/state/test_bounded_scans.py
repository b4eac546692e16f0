"""A read of a RocksDB does not pass the deleted keys beyond its range."""

from contextlib import closing

import pytest
from rocksdict import ReadOptions

from flowlog.streams.errors import StateError
from flowlog.streams.state import rocks_snapshot
from flowlog.streams.state.rocks import RocksStore
from flowlog.streams.state.store import StorePosition

ROWS = [(b"a1", b"1"), (b"a2", b"2")]


def impatient():
    """RocksDB then fails a read that passes more than 100 deleted keys."""
    options = ReadOptions()
    options.set_max_skippable_internal_keys(100)
    return options


class ImpatientDatabase:
    def __init__(self, db):
        self._db = db

    def __getattr__(self, name):
        return getattr(self._db, name)

    def iter(self, options=None):
        return self._db.iter(options or impatient())


@pytest.fixture
def store(tmp_path):
    with closing(RocksStore(tmp_path)) as opened:
        for value in b"soon deleted", None:
            changes = [*ROWS, *((b"b%d" % n, value) for n in range(500))]
            opened.write(changes, StorePosition())
            opened.write_index(changes)
        yield opened


def test_reads_stop_at_the_end_of_their_range(store, monkeypatch):
    monkeypatch.setattr(rocks_snapshot, "_read_options", lambda: impatient)
    store._database.db = ImpatientDatabase(store._database.db)
    snapshot = store.snapshot()
    for scan in store.scan, snapshot.scan, snapshot.scan_index:
        assert list(scan(b"a", b"b")) == ROWS
        with pytest.raises(StateError, match="Too many internal keys"):
            list(scan(b"a", b"c"))
    assert snapshot.get(b"a3") is None


def test_a_write_between_two_chunks_stays_out_of_a_snapshot(store):
    rows = store.snapshot().scan(b"a", b"b")
    assert next(rows) == ROWS[0]
    store.write([(b"a2", None), (b"a3", b"3")], StorePosition())
    assert list(rows) == ROWS[1:]


def test_a_range_that_ends_before_it_begins_is_empty(store):
    assert list(store.scan(b"a2", b"a1")) == list(store.snapshot().scan(b"a2", b"a1")) == []
