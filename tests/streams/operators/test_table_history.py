"""Earlier rows of a table, kept for records that are still in flight."""

from __future__ import annotations

import pytest

from flowlog.streams.operators.joins.table_history import TableHistory
from flowlog.streams.serdes.resolve import serde_for
from flowlog.streams.state.memory import MemoryStore
from tests.streams.operators.commits import commit, size


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize(
    ("until_ms", "values"),
    [(0, [None, 10, 10, 31, 40]), (1, [10, 10, 10, 31, 40]), (3, [31] * 4 + [40]), (4, [40] * 5)],
)
def test_a_row_is_kept_until_it_is_not_needed_even_if_the_memory_is_full(
    restarts: bool, until_ms: int, values: list[int | None]
) -> None:
    store, table = MemoryStore(), dict[bytes, int]()

    def start() -> TableHistory:
        return TableHistory(store, serde_for(int), lambda key: (table.get(key), -1))

    history = start()
    for at_ms, value in (1, 10), (3, 30), (3, 31), (4, 40):
        history.keep(b"k", at_ms)
        table[b"k"] = value
    assert [row[2] for row in commit(history, store).changelog] == [1, 3, 4]
    history = start() if restarts else history
    history.cache_entries = 0
    history.forget(until_ms)
    commit(history, store)
    assert [history.value_at(b"k", at_ms) for at_ms in range(5)] == values
    assert bool(history.pinned_bytes()) == bool(size(store))
    assert size(store) == len(set(values)) - 1
    assert history.value_at(None, 0) is None
