"""Earlier rows of a table, kept for records that are still in flight."""

from __future__ import annotations

import pytest

from flowlog.streams.operators.table_history import TableHistory
from flowlog.streams.serdes.resolve import serde_for
from flowlog.streams.state.memory import MemoryStore
from tests.streams.operators.commits import commit, size


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize(
    ("until_ms", "limit", "values", "dropped"),
    [(0, 3, [None, 10, 10, 31, 40], 0), (3, 3, [31, 31, 31, 31, 40], 0), (1, 0, [40] * 5, 2)],
)
def test_a_row_is_kept_until_it_is_not_needed_or_there_is_no_room(
    caplog: pytest.LogCaptureFixture,
    restarts: bool,
    until_ms: int,
    limit: int,
    values: list[int | None],
    dropped: int,
) -> None:
    store, table = MemoryStore(), dict[bytes, int]()

    def start() -> TableHistory:
        return TableHistory("history", store, serde_for(int), lambda key: (table.get(key), -1))

    history = start()
    for at_ms, value in (1, 10), (3, 30), (3, 31), (4, 40):
        history.keep(b"k", at_ms)
        table[b"k"] = value
    assert [row[2] for row in commit(history, store).changelog] == [1, 3, 4]
    history = start() if restarts else history
    history.cache_entries = limit
    history.forget(until_ms)
    commit(history, store)
    assert [history.value_at(b"k", at_ms) for at_ms in range(5)] == values
    assert (history.lost_count, len(caplog.records)) == (dropped, bool(dropped))
    assert size(store) == len(set(values)) - 1
    assert history.value_at(None, 0) is None
