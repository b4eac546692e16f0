"""A pytest plugin that lets costly cases take turns: `--turn=NUMBER`, or `--turn=release`.

A numbered turn runs every function that is not `slow`. If the function's `seed` is a `range`, or
it is marked `matrix`, a third of its cases run, and more until each value of each other argument
is among them. Seeds in a list were chosen for a reason, and all run.

A function that has only `slow` cases runs its first case, in one of `SLOW_TURNS` turns and in the
turn `release`. So put the smallest case first.
"""

import time
from collections import Counter, defaultdict
from fnmatch import fnmatchcase
from hashlib import sha256

import pytest

from tests.waiting import stretched

CASE_TURNS = 3
SLOW_TURNS = 16
SLOW_BUDGET_S = 180
"""A process that has spent this long on the slow tests of a numbered turn starts no more of them."""
SLOW_TIMEOUT_S = 600
SUITE_MARKERS = {"thorough", "kafka", "servers", "browser"}

BY_CHANCE = (
    "tests/e2e/test_cluster_faults.py::test_each_fault_*",
    "tests/e2e/test_cluster_faults.py::test_*a_power_cut_*",
    "tests/e2e/test_cluster_faults.py::test_delayed_requests_break_*",
    "tests/broker/*::test_a_planted_bug_is_found",
    "tests/broker/*::test_a_last_stable_offset_that_passes_*",
)
"""Slow functions that need a bug to show, which may not happen under load or with fixed examples.

They must run in a numbered turn, and must also find their bug in a release."""
ONLY_IN_A_RELEASE = "tests/e2e/test_mixed_cluster.py::*", "*::test_superset_*"
"""Slow functions that get no numbered turn, because no script installs what they need."""


def pytest_addoption(parser):
    parser.addoption("--turn", help="a number, or 'release'; without it, all cases run")


def pytest_configure(config):
    name = config.option.turn
    if name is None:
        return
    if name != "release" and not name.isdecimal():
        raise pytest.UsageError(f"a turn is a number or 'release', not {name!r}")
    config.pluginmanager.register(Turn(name))


def function_of(item):
    return item.nodeid.partition("[")[0]


def matches(function, patterns):
    return any(fnmatchcase(function, pattern) for pattern in patterns)


def stable_hash(text):
    return int.from_bytes(sha256(text.encode()).digest()[:8])


def is_slow(item):
    return item.get_closest_marker("slow") is not None


def takes_turns(item):
    if item.get_closest_marker("matrix"):
        return True
    axes = [marker.args for marker in item.iter_markers("parametrize")]
    return any(axis[:1] == ("seed",) and isinstance(axis[-1], range) for axis in axes)


def values_of(item):
    return {(name, repr(value)) for name, value in item.callspec.params.items() if name != "seed"}


def cases_of_turn(cases, number):
    """A third of the cases, and those that bring a value which the third lacks."""
    shuffled = sorted(cases, key=lambda case: stable_hash(case.nodeid))
    chosen = shuffled[number % CASE_TURNS :: CASE_TURNS] or shuffled[:1]
    covered = set().union(*map(values_of, chosen))
    for case in shuffled:
        if not values_of(case) <= covered:
            chosen.append(case)
            covered |= values_of(case)
    return chosen


class Turn:
    def __init__(self, name):
        self.name = name
        self.is_release = name == "release"
        self.slow_s = 0.0
        self.left_out = defaultdict(Counter)
        """For each reason, the number of cases of each function."""

    def pytest_report_header(self):
        return f"turn: {self.name}"

    @pytest.hookimpl(wrapper=True)
    def pytest_collection_modifyitems(self, config, items):
        # The choice comes before all other filters, so that `-k` or `--passed` does not change it.
        functions = defaultdict(list)
        for item in items:
            functions[function_of(item)].append(item)
            if is_slow(item) and not self.is_release:
                item.add_marker(pytest.mark.timeout(stretched(SLOW_TIMEOUT_S)), append=False)
                if matches(function_of(item), BY_CHANCE):
                    misses = AssertionError, pytest.fail.Exception
                    item.add_marker(
                        pytest.mark.xfail(reason="by chance", raises=misses, strict=False)
                    )
        reasons = {}
        for cases in functions.values():
            reasons.update(self.slow_cases_left_out(cases))
            reasons.update(self.other_cases_left_out(cases))
        yield
        left_out = [item for item in items if item in reasons]
        for item in left_out:
            item.user_properties.append(("left out", reasons[item]))
        config.hook.pytest_deselected(items=left_out)
        items[:] = [item for item in items if item not in reasons]

    def slow_cases_left_out(self, cases):
        slow_cases = list(filter(is_slow, cases))
        if slow_cases == cases:
            if reason := self.why_not_now(function_of(cases[0])):
                return dict.fromkeys(cases, reason)
            del slow_cases[0]
        return dict.fromkeys(slow_cases, "they are slow, and another case of the function runs")

    def why_not_now(self, function):
        if self.is_release:
            return None
        if matches(function, ONLY_IN_A_RELEASE):
            return "no script installs what they need"
        if stable_hash(function) % SLOW_TURNS != int(self.name) % SLOW_TURNS:
            return "they are slow, and their function has another turn"
        return None

    def other_cases_left_out(self, cases):
        by_suite = defaultdict(list)
        for case in cases:
            if not self.is_release and not is_slow(case) and takes_turns(case):
                markers = frozenset(marker.name for marker in case.iter_markers())
                by_suite[markers & SUITE_MARKERS].append(case)
        left_out = set()
        for group in by_suite.values():
            left_out |= set(group) - set(cases_of_turn(group, int(self.name)))
        return dict.fromkeys(left_out, "these seeds and combinations have another turn")

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item):
        if self.is_release or not is_slow(item):
            return (yield)
        if self.slow_s > SLOW_BUDGET_S:
            item.add_marker(pytest.mark.skip(f"the time for slow tests is up: {item.nodeid}"))
        start_s = time.monotonic()
        try:
            return (yield)
        finally:
            self.slow_s += time.monotonic() - start_s

    def pytest_deselected(self, items):
        for item in items:
            if reason := dict(item.user_properties).get("left out"):
                self.left_out[reason][function_of(item)] += 1

    def pytest_terminal_summary(self, terminalreporter):
        for reason, counts in sorted(self.left_out.items()):
            terminalreporter.write_line(
                f"Turn {self.name} left out {counts.total()} cases, because {reason}:"
            )
            for function, count in sorted(counts.items()):
                terminalreporter.write_line(f"{count:6}  {function}")
