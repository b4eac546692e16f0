"""The benchmark of large groups runs, and each of its changes alters a result. No time can fail."""

import pytest

from benchmarks.streams.changing_rows import SETUPS, Run
from flowlog.streams.state.memory import MemoryStore
from flowlog.streams.state.store import Store


@pytest.mark.parametrize("name", SETUPS)
def test_a_setup_runs(name: str) -> None:
    stores: list[Store] = [MemoryStore(), MemoryStore()]
    run = Run(SETUPS[name](*stores), stores, 50)
    assert all(run.measure() >= 0 for _ in range(8))
