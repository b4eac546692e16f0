"""A table read from a topic, compared with a dictionary."""

from __future__ import annotations

import random
from typing import Any
from unittest.mock import Mock

import pytest

from flowlog.streams.operators.tables.source_table import SourceTable
from flowlog.streams.records import Tombstone
from flowlog.streams.serdes.resolve import serde_for
from flowlog.streams.state.memory import MemoryStore
from flowlog.streams.state.store import StorePosition


@pytest.mark.parametrize("cache_entries", [1, 100])
@pytest.mark.parametrize("value_type", [str, list[str]])
def test_lookups_and_updates_follow_the_latest_rows(value_type: Any, cache_entries: int) -> None:
    rng, store, serde = random.Random(1), MemoryStore(), serde_for(value_type)
    table = SourceTable(store, serde, cache_entries=cache_entries, keeps_old=True)
    model: dict[bytes, bytes | None] = dict.fromkeys([b"a", b"b", b"c"])

    def check_lookup() -> None:
        key, encoded = rng.choice(list(model.items()))
        assert table.value_of(key)[0] == (encoded and serde.decode(encoded))

    for now in range(100):
        key, value = rng.choice(list(model)), rng.choice([None, serde.encode(value_type(str(now)))])
        old, model[key] = model[key], value
        table.process([(key, value, now, None, now), (None, value, now, None, now)])
        assert (table.dirty_count(), table.dropped_count) == (1, now + 1)
        check_lookup()
        flushed = table.flush()
        assert flushed.updates == [(key, value or Tombstone, now, value, old)]
        check_lookup()
        store.write(flushed.changes, StorePosition())
        table.written(0)
        check_lookup()


@pytest.mark.parametrize("value_type", [str, list[str]])
def test_lookups_are_cached_up_to_the_limit(value_type: Any) -> None:
    store = Mock(wraps=MemoryStore())
    table = SourceTable(store, serde_for(value_type), cache_entries=2)
    for key, reads in [(b"a", 1), (b"b", 2), (b"a", 2), (b"c", 3), (b"a", 4)]:
        assert (table.value_of(key), store.get.call_count) == ((None, -1), reads)
