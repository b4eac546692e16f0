"""Random apps under faults, whose tasks write their rows again all the time, and restore from there."""

from collections import defaultdict
from contextlib import closing

import pytest

import flowlog as fl
from flowlog.streams.runtime import committer
from flowlog.streams.runtime.restoring import follower, start_search
from flowlog.streams.runtime.steps import rewrite
from flowlog.streams.stored.changelog import INPUTS_KEY
from flowlog.streams.stored.restore_start import REPEAT_HEADER, start_in
from flowlog.streams.windows.keys import NEW_ROWS
from flowlog.testing.workers import WorkerSimulation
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
    monkeypatch.setattr(follower, "start_in", lambda *x: found.append(start_in(*x)) or found[-1])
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


@pytest.mark.thorough
def test_sessions_panes_and_packed_joins_are_written_again_in_their_own_forms(starts):
    app = fl.App("forms", partitions=1)
    left, right = (app.topic(name, key=str, value=int) for name in ("left", "right"))
    left.count(name="visits", window=fl.session("20s", grace="1s"))
    left.count(name="hops", window=fl.hopping("40s", every="2s", grace="1s"), emit="close")

    @app.join(left, right, within="10s", to="pairs")
    def pairs(one: int, other: int) -> int:
        return one + other

    with closing(WorkerSimulation(app, 1)) as simulation:
        simulation.start_workers(1)
        simulation.settle()
        for number in range(200):
            row = b"%d" % simulation.random.randrange(12), b"1", 10**12 + number * 700, None, None
            simulation.write("left" if number % 4 else "right", row)
            simulation.run_for(0.15)
        cluster = simulation.cluster
        assert (list(skipped_rows(cluster)), list(wrong_repeats(cluster))) == ([], [])
        for table in "visits", "hops", "pairs":
            records = cluster.read(f"forms-{table}-changelog")
            keys = [one.key() for one in records if REPEAT_HEADER in dict(one.headers() or ())]
            assert [key for key in keys if NEW_ROWS in key or table == "pairs"], table
