"""Stores that share a RocksDB do not slow down each other's restore. No time can fail."""

import logging
import re
from itertools import combinations_with_replacement

import pytest

from benchmarks.streams.shared_stores import KINDS, Changelogs
from flowlog.streams.runtime.restoring import restorer
from flowlog.streams.state.rocks import RocksStore
from flowlog.streams.state.rocks_database import Database

KEYS = 300


@pytest.fixture(scope="module")
def changelogs():
    return Changelogs(KEYS)


@pytest.fixture(autouse=True)
def small_batches(monkeypatch):
    monkeypatch.setattr(restorer, "MANY_RECORDS", KEYS // 3)
    monkeypatch.setattr(restorer, "BATCH_RECORDS", KEYS // 10)
    monkeypatch.setattr(restorer, "are_in_order", lambda keys: False)


@pytest.mark.thorough
def test_no_store_is_read_while_its_database_is_loaded_in_bulk(changelogs, monkeypatch):
    """Each such read would sort all rows in the memtable."""
    loaded, read, write = set(), set(), Database.write

    def noting_reads(method):
        def noted(store, *arguments):
            if store._database.is_loading:
                read.add(pair)
            return method(store, *arguments)

        return noted

    def noting_loads(database, batch):
        if database.is_loading:
            loaded.add(pair)
        write(database, batch)

    monkeypatch.setattr(Database, "write", noting_loads)
    for name in "get", "_read_all", "_scan":
        monkeypatch.setattr(RocksStore, name, noting_reads(getattr(RocksStore, name)))
    assert all(changelogs.rows[kind] for kind in KINDS)
    for pair in combinations_with_replacement(KINDS, 2):
        changelogs.restore(pair)
    assert not read
    assert {("table", "table"), ("table", "windows"), ("sorter", "state-map")} <= loaded


def test_a_long_restore_logs_its_progress(changelogs, monkeypatch, caplog):
    monkeypatch.setattr(restorer, "PROGRESS_S", 0)
    with caplog.at_level(logging.INFO, restorer.log.name):
        changelogs.restore(["table", "sessions"])
    lines = re.findall(r"1 task: (\d+) records are done, and at most (\d+) are left", caplog.text)
    done, left = ([int(one) for one in counts] for counts in zip(*lines, strict=True))
    assert done == sorted(done) != done[::-1]
    assert left == sorted(left, reverse=True) != left[::-1]
