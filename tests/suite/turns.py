"""A pytest plugin that lets costly cases take turns: `--turn=NUMBER`, or `--turn=release`.

A numbered turn runs every function that is not `slow`. If the function's `seed` is a `range`, or
it is marked `matrix`, a third of its cases run, and more until each value of each other argument
is among them. Seeds in a list were chosen for a reason, and all run.

A function that has only `slow` cases runs its first case, in one of `SLOW_TURNS` turns and in the
turn `release`. So put the smallest case first.

Each function that is not `slow` has a first case in each of its suites. The turn's other cases
are its further cases. `--cases` runs either part. A function that counts as `always` has only one
first case, which the turn chooses. Of stored data, all cases are first cases, unless they are a `matrix`.

After `--deadline`, no file and no further case starts. Each turn then begins with other files, so
all files get their turn on a machine of any speed. CI runs the first cases of `always` without one.
"""

import math
import os
import re
import time
from collections import Counter, defaultdict
from fnmatch import fnmatchcase
from functools import cache
from hashlib import sha256

import pytest

from tests.e2e.clients.cache import cache_folder
from tests.negative_controls import NotShownError
from tests.waiting import stretched

CASE_TURNS = 3
SLOW_TURNS = 16
SLOW_TIMEOUT_S = 600
SUITE_MARKERS = {"thorough", "kafka", "servers", "browser"}

STEP = math.sqrt(2) - 1
"""The share of the files by which each turn begins later than the one before.

The multiples of this number spread evenly, and so do every third and every sixteenth of them."""

STORED_DATA = "tests/upgrade/*", "tests/migrations/*", "*test_stored*"
KILLS = "*kill*", "*crash*", "*_die_*", "*_dies*", "*death*", "tests/e2e/test_streams_chaos.py::*"
SIMULATIONS = (
    "*/simulation/*",
    "tests/streams/life/*",
    "*::test_a_seed_that_once_failed_passes",
)
ALWAYS = STORED_DATA + KILLS + SIMULATIONS
"""The functions that get the mark `always`."""

ONLY_IN_A_RELEASE = "tests/e2e/test_mixed_cluster.py::*", "*::test_superset_*"
"""Slow functions that get no numbered turn, because no script installs what they need."""


def pytest_addoption(parser):
    parser.addoption("--turn", help="a number, or 'release'; without it, all cases run")
    parser.addoption("--cases", choices=("first", "further"), help="only this part of the turn")
    parser.addoption(
        "--deadline", type=float, help="in Unix seconds; no file or further case starts later"
    )


def pytest_configure(config):
    option = config.option
    if option.turn is None:
        if option.cases or option.deadline:
            raise pytest.UsageError("--cases and --deadline need a --turn")
        return
    if option.turn != "release" and not option.turn.isdecimal():
        raise pytest.UsageError(f"a turn is a number or 'release', not {option.turn!r}")
    if option.turn == "release" and option.deadline:
        raise pytest.UsageError("the turn 'release' has no deadline")
    config.pluginmanager.register(Turn(option.turn, option.cases, option.deadline))


def pytest_ignore_collect(collection_path, config):
    """Importing the other files would take minutes."""
    if collection_path.match("test_*.py") and config.option.markexpr.endswith(" and always"):
        return not names_an_always_test(config.rootpath, collection_path) or None
    return None


def pytest_itemcollected(item):
    if matches(function_of(item), ALWAYS) and names_an_always_test(item.config.rootpath, item.path):
        item.add_marker(pytest.mark.always)


@cache
def names_an_always_test(root, path):
    file = os.path.relpath(path, root)
    return any(matches(f"{file}::{x}", ALWAYS) for x in re.findall(r"\btest_\w+", path.read_text()))


def function_of(item):
    return item.nodeid.partition("[")[0]


def matches(function, patterns):
    return any(fnmatchcase(function, pattern) for pattern in patterns)


def stable_hash(text):
    return int.from_bytes(sha256(text.encode()).digest()[:8])


def is_slow(item):
    return item.get_closest_marker("slow") is not None


def is_stored_data(item):
    return matches(function_of(item), STORED_DATA) and not item.get_closest_marker("matrix")


def takes_turns(item):
    if is_stored_data(item):
        return False
    if item.get_closest_marker("matrix"):
        return True
    axes = [marker.args for marker in item.iter_markers("parametrize")]
    return any(axis[:1] == ("seed",) and isinstance(axis[-1], range) for axis in axes)


def suites_of(case):
    return frozenset(marker.name for marker in case.iter_markers()) & SUITE_MARKERS


def by_suite(cases):
    suites = defaultdict(list)
    for case in cases:
        suites[suites_of(case)].append(case)
    return suites.values()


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


def position(file, number):
    """Where a file is in the order of a turn, from 0 to 1. It does not depend on the other files."""
    return (stable_hash(file) / 2**64 - number * STEP) % 1


def failure_marks(node):
    """The folder with the marks of a test file's cases."""
    return cache_folder() / "failed-tests" / str(stable_hash(node.nodeid.partition("::")[0]))


def failure_mark(item):
    """A file that exists while the case's last run on this machine has failed, in any checkout."""
    return failure_marks(item) / str(stable_hash(item.nodeid))


class Turn:
    def __init__(self, name, part, deadline_s):
        self.name, self.part, self.deadline_s = name, part, deadline_s
        self.is_release = name == "release"
        self.first_cases = set()
        self.failed_cases = set()
        self.left_out = defaultdict(Counter)
        """For each reason, the number of cases of each function."""
        self.file_count = self.late_file_count = 0

    def pytest_report_header(self):
        return f"turn: {self.name}"

    def is_late(self):
        return self.deadline_s is not None and time.time() > self.deadline_s

    def pytest_files_to_run(self, modules):
        return None if self.deadline_s is None else self.files_until_the_deadline(modules)

    def files_until_the_deadline(self, modules):
        """First the files with a case that has failed, and then the others in the turn's order."""
        self.file_count = len(modules)
        failed = [module for module in modules if any(failure_marks(module).glob("*"))]
        yield from failed
        others = [module for module in modules if module not in failed]
        for module in sorted(others, key=lambda module: position(module.nodeid, int(self.name))):
            if self.is_late():
                self.late_file_count += 1
            else:
                yield module

    @pytest.hookimpl(wrapper=True)
    def pytest_collection_modifyitems(self, config, items):
        # The choice is among all cases, so that `-k` or `--passed` does not change it.
        functions = defaultdict(list)
        for item in items:
            functions[function_of(item)].append(item)
            if is_slow(item) and not self.is_release:
                item.add_marker(pytest.mark.timeout(stretched(SLOW_TIMEOUT_S)), append=False)
        yield  # Other plugins add markers, and filter.
        reasons = {}
        for cases in functions.values():
            reasons.update(self.slow_cases_left_out(cases))
            for suite_cases in by_suite(case for case in cases if not is_slow(case)):
                reasons.update(self.other_cases_left_out(suite_cases))
            self.first_cases.update(self.first([case for case in cases if case not in reasons]))
        left_out = [item for item in items if item in reasons or not self.is_in_part(item)]
        for item in left_out:
            if item in reasons and self.is_in_part(item):
                item.user_properties.append(("left out", reasons[item]))
        config.hook.pytest_deselected(items=left_out)
        items[:] = [item for item in items if item not in reasons and self.is_in_part(item)]

    def first(self, cases):
        """Of the cases that a function has in this turn, the first ones."""
        cases = [case for case in cases if not is_slow(case)]
        if not cases or is_stored_data(cases[0]):
            return cases
        if not cases[0].get_closest_marker("always"):
            return [suite_cases[0] for suite_cases in by_suite(cases)]
        costly = [case for case in cases if suites_of(case)] or cases  # The quick ones run anyway.
        return [min(costly, key=lambda case: stable_hash(f"{self.name} {case.nodeid}"))]

    def is_in_part(self, item):
        return self.part in (None, "first" if item in self.first_cases else "further")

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
        """Of the cases that a function has in one suite, those that have another turn."""
        taking_turns = list(filter(takes_turns, cases))
        if self.is_release or not taking_turns:
            return {}
        left_out = set(taking_turns) - set(cases_of_turn(taking_turns, int(self.name)))
        return dict.fromkeys(left_out, "these seeds and combinations have another turn")

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_setup(self, item):
        if self.is_late() and item not in self.first_cases and not failure_mark(item).exists():
            item.user_properties.append(("left out", "the deadline had passed"))
            pytest.skip("the deadline has passed")

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_call(self):
        try:
            return (yield)
        except NotShownError as error:
            if self.is_release:
                raise
            pytest.xfail(str(error))

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, item):
        report = yield
        if report.failed:
            self.failed_cases.add(item)
            failure_marks(item).mkdir(parents=True, exist_ok=True)
            failure_mark(item).write_text(item.nodeid)
        elif report.when == "teardown" and item not in self.failed_cases:
            failure_mark(item).unlink(missing_ok=True)
        return report

    def pytest_runtest_logreport(self, report):
        if report.when == "setup":
            self.count_if_left_out(report)

    def pytest_deselected(self, items):
        for item in items:
            self.count_if_left_out(item)

    def count_if_left_out(self, case):
        if reason := dict(case.user_properties).get("left out"):
            self.left_out[reason][function_of(case)] += 1

    @pytest.hookimpl(trylast=True)
    def pytest_sessionfinish(self, session):
        """A selection whose cases all have other turns is no mistake."""
        has_left_out = self.left_out or self.late_file_count
        if has_left_out and session.exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED:
            session.exitstatus = pytest.ExitCode.OK

    def pytest_terminal_summary(self, terminalreporter):
        for reason, counts in sorted(self.left_out.items()):
            terminalreporter.write_line(
                f"Turn {self.name} left out {counts.total()} cases, because {reason}:"
            )
            for function, count in sorted(counts.items()):
                terminalreporter.write_line(f"{count:6}  {function}")
        if self.late_file_count:
            terminalreporter.write_line(
                f"Turn {self.name} left out {self.late_file_count} of {self.file_count} files,"
                " because the deadline had passed"
            )
