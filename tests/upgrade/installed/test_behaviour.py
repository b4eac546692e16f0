"""Generated apps behave on the working tree as they do on the last release; see `behaviour/__main__.py`."""

import re
from copy import deepcopy
from dataclasses import fields
from functools import cache
from itertools import product
from typing import Literal, get_args, get_origin

import pytest

from flowlog.streams.functions.call_options import CallOptions
from flowlog.streams.on_error import OnError
from flowlog.streams.topology.graph.nodes import CallingNode, Node
from flowlog.streams.topology.topology import all_steps
from flowlog.streams.windows.emit import When
from flowlog.streams.windows.kinds import WindowKind
from tests.streams.subclasses import uncovered
from tests.upgrade.behaviour.comparison import Comparison, Difference
from tests.upgrade.behaviour.corrections import CORRECTIONS
from tests.upgrade.behaviour.observations import app_of, drive_of
from tests.upgrade.behaviour.slow_calls import FORMS
from tests.upgrade.releases import LAST, ROOT, TREE

SEEDS = range(50)
"""At least one for each turn of `BehaviourApp`."""
ADVICE = """Apps behave differently on the release {release} (earlier) and on this tree (later).

{report}
To repeat a seed: .venv-test/bin/python -m tests.upgrade.behaviour --first SEED --seeds 1
If the change is meant, describe it in CHANGELOG.md, and list it in tests/upgrade/behaviour/corrections.py."""


@pytest.fixture(scope="module")
def comparison():
    seeds = {*SEEDS, *(seed for correction in CORRECTIONS for seed in correction.seeds)}
    return Comparison.of(LAST, TREE, sorted(seeds), CORRECTIONS)


def test_generated_apps_behave_as_on_the_last_release(comparison):
    if comparison.differences:
        pytest.fail(ADVICE.format(release=LAST, report=comparison.report()), pytrace=False)


def test_nearly_all_apps_are_compared_and_have_results(comparison):
    finished = [run for run in comparison.compared if run["end"] == "finished"]
    for run in comparison.later:  # The generator has no bug, and the tree refuses only with a code.
        assert run["end"] != "broken", run["trace"]
        assert run["end"] != "refused" or run["error"].partition(":")[0].isupper(), run["error"]
    assert len(finished) >= 0.85 * len(SEEDS), comparison.not_compared()
    lines = {}
    for run in finished:
        for _, what, some in run["observations"]:
            lines.setdefault(what, []).append(some)
    for what in "results", "rows", "calls":
        assert sum(map(bool, lines[what])) >= 0.8 * len(lines[what]), f"too many have no {what}"
    for what in "dead letters", "late records", "sent records", "index":
        assert sum(map(bool, lines[what])) >= 3, f"too few have {what}"


# What the seeds cover


cached_app_of = cache(app_of)


def nodes_of(seed):
    topology = cached_app_of(seed).real_app.topology()
    stores = (node for _, node in topology.stores())
    return {*all_steps(topology), *stores, *topology.global_tables}


@pytest.fixture(scope="module")
def nodes(comparison):
    """The steps of the apps that the tree has run to their end."""
    seeds = (run["seed"] for run in comparison.later if run["end"] == "finished")
    return [node for seed in seeds for node in nodes_of(seed)]


def test_each_class_of_node_is_generated(nodes):
    assert uncovered(Node, nodes) <= {"RouterNode"}  # Only a repartitioned app has a router.


def test_each_kind_of_window_and_each_emit_feeds_a_slow_call(nodes):
    calls = (node for node in nodes if node.concurrency)
    windows = [
        parent for call in calls for parent in call.parents if getattr(parent, "window", None)
    ]
    assert {type(node.window) for node in windows} == set(get_args(WindowKind))
    assert {node.emit.when for node in windows} == set(When)


def test_each_emit_feeds_each_form_of_call_where_calls_take_time(comparison):
    pairs = set()
    for run in comparison.later:
        traits = {step["name"]: step["traits"] for step in run["steps"]}
        if run["end"] == "finished" and not drive_of(run["seed"]).has_driver:
            for step in run["steps"]:
                pairs.update(*(product(traits[name], step["traits"]) for name in step["sources"]))
    assert pairs >= set(product((f"emit={when.value}" for when in When), FORMS))


def test_each_option_of_a_slow_call_is_generated(nodes):
    options = [node.options for node in nodes if isinstance(node, CallingNode)]
    for field in fields(CallOptions):
        assert any(getattr(each, field.name) for each in options), field.name


def test_each_error_policy_meets_failures_of_plain_steps_and_of_slow_calls(comparison):
    def kind_of(policy):
        return policy if isinstance(policy, str) else type(policy)

    policies = []
    for part in get_args(OnError):
        policies += get_args(part) if get_origin(part) is Literal else [part]
    met = set()
    for run in comparison.compared:
        failing = {step["name"] for step in run["steps"] if "fails" in step["traits"]}
        failing_nodes = (
            node for node in nodes_of(run["seed"]) if node.name in failing and node.on_error
        )
        met |= {(kind_of(node.on_error), bool(node.concurrency)) for node in failing_nodes}
    assert met == set(product(policies, (False, True)))
    assert any(run["end"] == "stopped" for run in comparison.compared)


# That it can fail


def test_a_lost_result_is_found(comparison):
    earlier = next(run for run in comparison.compared if run["end"] == "finished")
    later = deepcopy(earlier)
    step, _, lines = next(x for x in later["observations"] if x[1] == "results" and x[2])
    lost = lines.pop()
    [found] = Comparison([earlier], [later]).differences
    assert (found.step, found.lost, found.gained) == (step, [lost], [])


# The corrections


def test_each_correction_quotes_the_changelog_of_the_next_release():
    _, section, *_ = re.split(r"^## ", (ROOT / "CHANGELOG.md").read_text(), flags=re.M)
    for correction in CORRECTIONS:
        assert correction.line.endswith("."), "quote whole sentences"
        assert correction.line in section, "add this to the first section of CHANGELOG.md"


def test_a_correction_can_cover_the_steps_after_one_and_no_others():
    steps = {
        "topic": {"traits": [], "sources": []},
        "window": {"traits": ["session"], "sources": ["topic"]},
        "after": {"traits": [], "sources": ["window"]},
        "beside": {"traits": [], "sources": ["topic"]},
    }
    covered = {
        name for name in steps if Difference(0, name, "", [], [], steps).is_at_or_after("session")
    }
    assert covered == {"window", "after"}


def test_each_correction_excuses_something(comparison):
    assert not [each.line for each, count in comparison.excused.items() if not count]
