"""Random apps under faults, whose tasks write their rows again all the time, and restore from there."""

from collections import defaultdict

import pytest

from flowlog.streams.runtime import committer
from flowlog.streams.runtime.restoring import restorer, standbys, start_search
from flowlog.streams.runtime.steps import rewrite
from flowlog.streams.stored.changelog import INPUTS_KEY
from flowlog.streams.stored.restore_start import REPEAT_HEADER, start_in
from flowlog.streams.windows.keys import NEW_ROWS
from tests.streams.simulation import runs

DRIVES = runs.live_with_faults, runs.backlog, runs.live_with_faults, runs.rebuild, runs.repartition


@pytest.fixture
def starts(monkeypatch):
    """The restore starts that were found."""
    for name, value in {"SLACK_BYTES": 0, "PAUSE_MS": 0, "STEP_ROWS": 3}.items():
        monkeypatch.setattr(rewrite, name, value)
    monkeypatch.setattr(start_search, "OFFSETS_MIN", 1)
    monkeypatch.setattr(committer, "STORE_FLUSH_S", 0.2)
    found = []
    for module in restorer, standbys:
        monkeypatch.setattr(module, "start_in", lambda *x: found.append(start_in(*x)) or found[-1])
    return found


def skipped_rows(cluster):
    """The live rows that a restore would lack after some commit, had it begun at that commit's start."""
    for topic in [name for name in cluster.topics if name.endswith("-changelog")]:
        live = defaultdict(dict)
        for one in cluster.read(topic):
            offsets = live[one.partition()]
            if one.key() == INPUTS_KEY:
                start = start_in(one, cluster.topic_ids[topic], one.partition())
                yield from ((topic, key) for key, offset in offsets.items() if offset < start)
            elif one.value() is None:
                offsets.pop(one.key(), None)
            else:
                offsets[one.key()] = one.offset()


def wrong_repeats(cluster):
    """The repeated rows that differ from their key's last record, but for a session's previous end."""
    for topic in [name for name in cluster.topics if name.endswith("-changelog")]:
        latest = {}
        for one in cluster.read(topic):
            key, value = (one.partition(), one.key()), one.value()
            if value and (one.key() or b"")[-16:-8] == NEW_ROWS:
                value = value[:2] + value[10:]
            row = value, one.timestamp()[1]
            if REPEAT_HEADER in dict(one.headers() or ()) and latest.get(key) != row:
                yield topic, key, latest.get(key), row
            latest[key] = row


@pytest.mark.parametrize(
    "seeds",
    [
        pytest.param(range(5), marks=pytest.mark.thorough),
        pytest.param(range(5, 60), marks=pytest.mark.slow),
    ],
)
def test_results_are_right(starts, seeds):
    for seed in seeds:
        outcome = runs.run(seed, DRIVES[seed % len(DRIVES)])
        assert not outcome.differences, f"seed {seed}: {outcome}"
        assert not list(skipped_rows(outcome.simulation.cluster)), f"seed {seed}"
        assert not list(wrong_repeats(outcome.simulation.cluster)), f"seed {seed}"
    assert sum(map(bool, starts)) > len(seeds) // 2
