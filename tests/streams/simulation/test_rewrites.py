"""Random apps under faults, whose tasks write their rows again all the time, and restore from there."""

import pytest

from flowlog.streams.runtime import committer
from flowlog.streams.runtime.restoring import restorer
from flowlog.streams.runtime.steps import rewrite
from tests.streams.simulation import runs

DRIVES = runs.live_with_faults, runs.backlog, runs.live_with_faults, runs.rebuild, runs.repartition


@pytest.fixture
def starts(monkeypatch):
    """The restore starts that were found."""
    for name, value in {"SLACK_BYTES": 0, "PAUSE_MS": 0, "STEP_ROWS": 3}.items():
        monkeypatch.setattr(rewrite, name, value)
    monkeypatch.setattr(restorer, "START_FROM_OFFSETS", 1)
    monkeypatch.setattr(committer, "STORE_FLUSH_S", 0.2)
    found, start_in = [], restorer.start_in
    monkeypatch.setattr(restorer, "start_in", lambda *x: found.append(start_in(*x)) or found[-1])
    return found


@pytest.mark.parametrize(
    "seeds",
    [
        pytest.param(range(10), marks=pytest.mark.thorough),
        pytest.param(range(10, 100), marks=pytest.mark.slow),
    ],
)
def test_results_are_right(starts, seeds):
    for seed in seeds:
        outcome = runs.run(seed, DRIVES[seed % len(DRIVES)])
        assert not outcome.differences, f"seed {seed}: {outcome}"
    assert sum(map(bool, starts)) > len(seeds) // 2
