"""Every stateful operator and kind of window gives the same results, whatever happens to its state.

`cases` has the apps, and `scenario` the input and the disturbances. The default run has a few
combinations, and `-m thorough` has the others. `FLOWLOG_EXAMPLES=20` runs twenty seeds.
"""

import os
from functools import cache
from itertools import product
from typing import get_args

import pytest

from flowlog.errors import FlowlogError
from flowlog.streams.operators.joins.table_history import TableHistory
from flowlog.streams.operators.operator import Operator
from flowlog.streams.topology.graph.nodes import StoreNode
from flowlog.streams.windows.emit import When
from flowlog.streams.windows.kinds import WindowKind
from tests.streams.contract.cases import CASES, HOUR, Kit
from tests.streams.contract.scenario import (
    DISTURBANCES,
    END_MS,
    Scenario,
    crash,
    erasure,
    migratable,
    migration,
    tiny_cache,
)
from tests.streams.subclasses import uncovered

SEEDS = range(int(os.environ.get("FLOWLOG_EXAMPLES", "1")))
BY_DEFAULT = {
    "calendar_by-repartition-live",
    "hopping_rows-erasure-backlog",
    "session-erasure-live",
    "session_per_key_by-repartition-live",
    "sliding-migration-live",
    "steps_with_state-erasure-live",
    "stream_joins-repartition-backlog",
    "totals-crash-backlog",
}
ONLY_WITHIN_A_BURST = {
    "failed row",
    "parked record",
    "unanswered",
    "change to join",
    "sweep",
    "replaced row",
    "staged row",
    "part of a commit batch",
}
"""No store has these rows at rest. Workers are killed while they exist in tests/streams/runtime/jobs, in
tests/views/test_gathered_views.py, and in the test of a loop."""
WITHOUT_STORE = {"FrameStep"}


@cache
def undisturbed(case, seed, without_erased=False):
    """The results, and the kinds of row that the stores have had."""
    with Scenario(case, seed) as scenario:
        return scenario.run(without_erased=without_erased), scenario.seen_kinds


def matrix():
    for case in CASES.values():
        has_states = bool(migratable(Kit(case)))
        disturbances = [one for one in DISTURBANCES if has_states or one is not migration]
        for disturbance, arrival, seed in product(disturbances, ("live", "backlog"), SEEDS):
            name = f"{case.name}-{disturbance.__name__}-{arrival}"
            marks = () if name in BY_DEFAULT else pytest.mark.thorough
            yield pytest.param(case, disturbance, arrival, seed, id=f"{name}-{seed}", marks=marks)


@pytest.mark.parametrize(("case", "disturbance", "arrival", "seed"), list(matrix()))
@pytest.mark.matrix
def test_results_equal_those_of_an_undisturbed_run(case, disturbance, arrival, seed):
    with Scenario(case, seed, is_backlog=arrival == "backlog", disturbance=disturbance) as scenario:
        if refusal := case.refuses.get(disturbance.__name__):
            with pytest.raises(FlowlogError, match=refusal):
                scenario.run()
            return
        results = scenario.run()
    expected, _ = undisturbed(case, seed, disturbance is erasure)
    assert results.keys() == expected.keys()
    assert any(expected.values())
    for name, wanted in expected.items():
        assert results[name] == wanted, name


BEFORE_CLOSING_MS = END_MS + 50 * 24 * HOUR
"""Later results are those of the closing records themselves."""
WITH_TTL = {"folds": "last of expiring", "folds_by": "last of expiring"}
"""A closing record far ahead ends a `ttl`, and the end of the input does not."""
ENDED_BY_DEFAULT = "session_by", "stream_joins", "steps_with_state_by", "held_updates"


@cache
def at_the_end(case, seed):
    """The results of a run that a record closes. A table with a `ttl` has those before that record."""
    with Scenario(case, seed) as scenario:
        scenario.run_input()
        before = dict(scenario.outputs(until_ms=BEFORE_CLOSING_MS))
        scenario.send_closing_records()
        results = dict(scenario.outputs(until_ms=BEFORE_CLOSING_MS))
    if name := WITH_TTL.get(case.name):
        assert results[name] != before[name]
        results[name] = before[name]
    return results


def endings():
    for case, dies, seed in product(CASES.values(), (False, True), SEEDS):
        marks = () if case.name in ENDED_BY_DEFAULT and dies else pytest.mark.thorough
        name = f"{case.name}-{'killed' if dies else 'calm'}-{seed}"
        yield pytest.param(case, dies, seed, id=name, marks=marks)


@pytest.mark.parametrize(("case", "dies", "seed"), list(endings()))
@pytest.mark.matrix
def test_the_end_of_the_input_equals_a_closing_record_and_keeps_the_rows(case, dies, seed):
    with Scenario(case, seed, disturbance=tiny_cache if dies else None) as scenario:
        tables = scenario.run_input()
        scenario.end_input(dies=dies)
        scenario.settle()
        scenario.check_stores()
        assert bool(scenario.simulation.fault_counts["dies"]) == dies
        for name, rows in scenario.tables():
            assert list(map(without_closed, rows)) == list(
                map(without_closed, tables[f"table {name}"])
            )
            assert not any("closed=False" in row for row in rows), name
        results = dict(scenario.outputs(until_ms=BEFORE_CLOSING_MS))
    assert results == at_the_end(case, seed)


def without_closed(row):
    return row.replace("closed=False", "closed=True")


@cache
def built_stores():
    """Each case, with each of its store nodes and that node's operator."""
    found = []
    for case in CASES.values():
        with Kit(case).app.test() as t:
            for task in (one for one in t._worker.running().values() if one.partition == 0):
                stages = map(task.pipeline.stage_of, task.sub_topology.stores)
                found += ((case, stage.node, stage.operator) for stage in stages)
    return found


def test_each_store_node_and_operator_has_a_case():
    _, nodes, operators = zip(*built_stores(), strict=True)
    assert uncovered(StoreNode, nodes) == set()
    assert uncovered(Operator, operators) == WITHOUT_STORE


def test_each_kind_of_window_has_a_case_for_each_emit_with_and_without_by():
    windowed = ((case, node) for case, node, _ in built_stores() if node.window)
    used = {(type(node.window), node.emit.when, case.has_by) for case, node in windowed}
    assert used == set(product(get_args(WindowKind), When, (False, True)))


@pytest.mark.thorough
def test_each_declared_kind_of_row_is_stored_in_some_case():
    declared = {kind.name for _, node, _ in built_stores() for kind in node.layout.kinds}
    seen = set().union(*(undisturbed(case, 0, False)[1] for case in CASES.values()))
    # Only here does a join store single rows, and a sorter packs of so few.
    for name in "stream_joins", "sorted_records":
        with Scenario(CASES[name], 0, disturbance=tiny_cache) as scenario:
            scenario.run()
        seen |= scenario.seen_kinds
    assert declared - seen == ONLY_WITHIN_A_BURST


@pytest.mark.parametrize("seed", [17, 19, 21])
@pytest.mark.thorough
def test_the_first_records_after_a_pause_meet_the_rows_of_their_time_in_a_loop(seed):
    case = CASES["lookups_in_a_loop"]
    with Scenario(case, seed, disturbance=crash) as scenario:
        flushes = scenario.results_of(TableHistory, "flush")
        results = scenario.run()
    assert results == undisturbed(case, seed, False)[0]
    assert any(one.changes for one in flushes), "no replaced row was stored"
