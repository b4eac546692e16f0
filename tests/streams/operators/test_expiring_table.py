"""A table with a `ttl`, compared with a dictionary."""

from __future__ import annotations

import random
from typing import Any
from unittest.mock import Mock

import pytest

from flowlog.streams.operators.fold import count
from flowlog.streams.operators.tables.expiring_table import ExpiringTable, read_at
from flowlog.streams.serdes.resolve import serde_for
from flowlog.streams.state.entry import pack_value
from flowlog.streams.state.memory import MemoryStore
from tests.streams.operators.commits import commit

TTL_MS = 40


def table_on(store: Any, **options: Any) -> ExpiringTable:
    return ExpiringTable(
        store,
        serde_for(int),
        count("n"),
        on_failure=None,
        ttl_ms=TTL_MS,
        stream_time_ms=-1,
        **options,
    )


@pytest.mark.parametrize("cache_entries", [0, 99])
def test_each_commit_leaves_exactly_the_unexpired_keys(cache_entries: int) -> None:
    rng, store = random.Random(1), Mock(wraps=(stored := MemoryStore()))
    table, model = table_on(store, cache_entries=cache_entries), dict[bytes, tuple[int, int]]()
    for now_ms in range(100, 500):
        key, at_ms = b"%d" % rng.randrange(20), now_ms - rng.choice([0, 5, 37, 39, 40])
        model = {key: row for key, row in model.items() if row[1] + TTL_MS >= now_ms}
        number, last_ms = model.get(key, (0, -1))
        model[key] = number + 1, max(last_ms, at_ms)
        table.process([(key, None, at_ms, None, now_ms)])
        table.advance(now_ms)
        assert table.value_of(key) == model[key]
        if rng.random() < 0.7:
            changes = commit(table, store).changes
            assert len(changes) == len(dict(changes))
            assert dict(stored.scan(b"", None)) == {
                key: pack_value(ms, b"%d" % n) for key, (n, ms) in model.items()
            }
    assert store.scan.call_count <= 81, "once per tenth of the ttl"


def test_a_key_is_deleted_as_of_the_end_of_its_ttl() -> None:
    table = table_on(store := MemoryStore())
    table.process([(None, None, 0, None, 0), (b"k", None, 0, None, 0)])
    assert read_at([table], table.value_of, b"k", 41) == (None, 40)
    assert (table.value_of(b"k"), table.dropped_count) == ((1, 0), 1)
    table.advance(99)
    assert commit(table, store).changelog == [(b"k", None, 40)]
