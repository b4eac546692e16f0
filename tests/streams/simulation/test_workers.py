"""Random apps on several workers with faults give the results of a batch computation."""

from collections import Counter
from math import inf

import pytest

from flowlog.streams.runtime import reach_watch
from flowlog.streams.runtime.leader_failures import LeaderFailures
from tests.streams.simulation import cuts, lagging
from tests.streams.simulation.network_clients import NetworkInput
from tests.streams.simulation.planted import BUGS
from tests.streams.simulation.runs import TURNS, problem, run


@pytest.mark.thorough
@pytest.mark.parametrize("seed", range(2 * len(TURNS)))
def test_a_random_app_gives_the_batch_results(seed):
    outcome = run(seed)
    assert not outcome.differences, str(outcome)


@pytest.mark.thorough
@pytest.mark.parametrize("seed", range(40))
def test_only_what_the_rule_allows_is_late_when_producers_lag_pause_and_load_files(seed):
    assert not lagging.problem(seed)


@pytest.mark.thorough
@pytest.mark.parametrize("seed", range(len(cuts.FAULTS)))
def test_results_resume_and_none_is_late_when_the_network_fails_in_silence(seed):
    assert not cuts.problem(seed)


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("bug", "first_seed", "text"),
    [
        ((LeaderFailures, "note_assigned", lambda *_: None), 13, "late against the rule"),
        ((reach_watch, "CUT_OFF_S", inf), 6, "during the fault"),
        ((NetworkInput, "connection_lost_s", lambda *_: -inf), 5, "late against the rule"),
    ],
    ids=["a new owner knows of no failure", "no worker makes way", "timeouts do not count"],
)
def test_the_simulated_network_shows_a_planted_bug(monkeypatch, bug, first_seed, text):
    monkeypatch.setattr(*bug)
    assert any(text in cuts.problem(seed) for seed in range(first_seed, 300, len(cuts.FAULTS)))


@pytest.mark.thorough
def test_a_worker_that_was_frozen_through_a_rebuild_learns_that_it_is_replaced():
    assert not problem(349)


@pytest.mark.thorough
def test_a_task_that_is_behind_in_its_repartition_topic_makes_no_record_late():
    assert not problem(172)


def test_a_seed_gives_the_same_run():
    first, second = run(1).simulation, run(1).simulation
    assert first.events == second.events
    assert first.cluster.change_count == second.cluster.change_count


@pytest.mark.slow
def test_the_seeds_cover_every_fault():
    counts = sum((run(seed).simulation.fault_counts for seed in range(28)), Counter())
    assert counts.keys() == {
        *("starts", "stops", "dies", "freezes", "is refused", "is replaced"),
        *("loses its state folder", "open input", "aborted input"),
    }


@pytest.mark.thorough
@pytest.mark.parametrize("name", BUGS)
def test_a_planted_bug_is_found(name):
    bug = BUGS[name]
    if not bug.is_found:
        bug.compiled()
        pytest.xfail("no seed finds this bug")
    with bug.planted():
        for trial in bug.trials():
            if found := trial():
                break
    assert found, f"choose another seed: python -m tests.streams.simulation --refresh {name!r}"
    assert not found.partition(": ")[2].startswith(("AttributeError", "NameError", "TypeError"))
    assert not trial(), "this run goes wrong without the planted bug too"


@pytest.mark.thorough
def test_a_frozen_worker_goes_on_if_its_successor_has_died_within_a_commit():
    assert not lagging.problem(1724)


@pytest.mark.thorough
def test_time_does_not_pass_a_silent_partition_while_its_producer_connects_again():
    assert not lagging.problem(1868)


@pytest.mark.parametrize("seed", [91, 139])
def test_a_keys_time_waits_for_its_earlier_records_that_come_by_other_ways(seed):
    assert not lagging.problem(seed)
