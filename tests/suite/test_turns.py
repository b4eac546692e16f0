"""Turns and their deadline leave out only what they may, and excuse only what they may."""

import re

import pytest

from tests.suite.small_suite import run_pytest
from tests.suite.turns import CASE_TURNS, SLOW_TURNS, position, stable_hash

pytestmark = pytest.mark.thorough
SLOW_TURN = f"--turn={stable_hash('test_it.py::test_slow') % SLOW_TURNS}"
CASES = """
import pytest

@pytest.mark.parametrize("seed", range(9))
def test_seeds(seed): pass

@pytest.mark.parametrize("seed", [17, 19, pytest.param(21, marks=pytest.mark.slow)])
def test_chosen(seed): pass

@pytest.mark.matrix
@pytest.mark.parametrize("operator", "abcdef")
@pytest.mark.parametrize("fault", "xyz")
def test_matrix(operator, fault): pass

@pytest.mark.slow
@pytest.mark.parametrize("size", ["small", "large"])
def test_slow(size): pass
"""
KILL = """
@pytest.mark.parametrize("victim", "abcdefgh")
def test_a_kill(victim): pass
"""
FAR_DEADLINE = 10**10
CLOCK = f"""
import os, types
from tests.suite import turns
turns.time = types.SimpleNamespace(time=lambda: {2 * FAR_DEADLINE} if os.path.exists("late") else 0)
"""
PASSES_THE_DEADLINE = """
def test_first(): open("late", "w").close()
def test_last(): pass
"""
CONTROLS = """
from tests.negative_controls import expect_shown, shown_by

def test_not_shown(): expect_shown(False, [])

def test_not_raised():
    with shown_by(AssertionError): pass

def test_raised():
    with shown_by(AssertionError): assert False

def test_lost():
    assert "lost" not in ["lost"]
    expect_shown(False, [])
"""


def passed_cases(done, function):
    return set(re.findall(rf"PASSED \S+::{function}\[(.*)\]", done.stdout))


def names_with(outcome, done):
    return set(re.findall(rf"(?m)^{outcome} test_it.py::(\S+)", done.stdout))


def test_three_turns_run_every_case_and_each_has_every_value(tmp_path):
    first = stable_hash("test_it.py::test_slow") % SLOW_TURNS
    seeds, combinations = [], set()
    for turn in range(first, first + CASE_TURNS):
        done = run_pytest(tmp_path, "--processes=1", f"--turn={turn}", test_it=CASES)
        seeds += passed_cases(done, "test_seeds")
        combinations |= passed_cases(done, "test_matrix")
        assert set("".join(passed_cases(done, "test_matrix"))) == set("abcdef-xyz")
        assert passed_cases(done, "test_chosen") == {"17", "19"}
        assert passed_cases(done, "test_slow") == ({"small"} if turn == first else set())
        assert "6  test_it.py::test_seeds" in done.stdout
    assert sorted(seeds) == list("012345678")
    assert len(combinations) == 18


def test_a_release_runs_the_first_case_of_a_slow_function(tmp_path):
    done = run_pytest(tmp_path, "--turn=release", "-m", "slow", test_it=CASES)
    assert passed_cases(done, r"\w+") == {"small"}


def test_a_turn_may_leave_out_all_cases_but_a_selection_may_not_be_empty(tmp_path):
    other_turn = f"--turn={stable_hash('test_it.py::test_slow') + 1}"
    for marker, code in ("slow", pytest.ExitCode.OK), ("kafka", pytest.ExitCode.NO_TESTS_COLLECTED):
        done = run_pytest(tmp_path, "--processes=1", other_turn, "-m", marker, test_it=CASES)
        assert done.returncode == code


def test_the_first_and_the_further_cases_are_the_turn(tmp_path):
    whole, first, further = (
        names_with("PASSED", run_pytest(tmp_path, SLOW_TURN, *part, test_it=CASES))
        for part in ([], ["--cases=first"], ["--cases=further"])
    )
    assert sorted([*first, *further]) == sorted(whole)
    functions = sorted(name.partition("[")[0] for name in first)
    assert functions == ["test_chosen", "test_matrix", "test_seeds"]


def test_a_kill_has_a_first_case_that_changes_with_the_turn_and_stored_data_runs_whole(tmp_path):
    """Only a matrix of stored data takes turns, as a kill does."""
    files = {"test_it": f"{CASES}{KILL}", "test_stored_data": CASES}
    kills = set()
    for turn in range(CASE_TURNS):
        done = run_pytest(tmp_path, f"--turn={turn}", "--cases=first", "-m", "always", **files)
        (kill,) = names_with("PASSED", done)
        assert kill.startswith("test_a_kill")
        kills.add(kill)
        assert passed_cases(done, "test_seeds") == set("012345678")
        assert len(passed_cases(done, "test_matrix")) == 1
    assert len(kills) > 1


def test_no_file_starts_after_the_deadline_and_each_turn_begins_with_others(tmp_path):
    def run(turn):
        arguments = "--processes=1", f"--turn={turn}", f"--deadline={FAR_DEADLINE}"
        return run_pytest(tmp_path, *arguments, conftest=CLOCK, **files)

    files = dict.fromkeys([f"test_{letter}" for letter in "abcdefgh"], PASSES_THE_DEADLINE)
    started = []
    for turn in range(3):
        (tmp_path / "late").unlink(missing_ok=True)
        done = run(turn)
        assert done.returncode == 0, done.stdout
        assert "left out 7 of 8 files, because the deadline had passed" in done.stdout
        (file,) = set(re.findall(r"PASSED (\S+)::", done.stdout))
        assert f"PASSED {file}::test_last" in done.stdout
        started.append(file)
    assert len(set(started)) == 3
    assert run(0).returncode == 0, "that all files are late is no mistake"


@pytest.mark.parametrize(
    ("share", "turns"), [(0.59, 2), (0.42, 3), (0.25, 5), (0.18, 7), (0.11, 12)]
)
def test_turns_that_each_have_time_for_a_share_of_the_files_reach_them_all(share, turns):
    for file in (f"tests/test_{number}.py" for number in range(1_000)):
        assert min(position(file, turn) for turn in range(9, 9 + turns)) < share


def test_within_a_file_only_further_cases_give_way_to_the_deadline_and_they_are_named(tmp_path):
    def run(*arguments):
        return run_pytest(tmp_path, SLOW_TURN, *arguments, test_it=CASES)

    late, early = run("--deadline=1"), run(f"--deadline={FAR_DEADLINE}")
    assert names_with("PASSED", late) == names_with("PASSED", run("--cases=first"))
    assert names_with("PASSED", early) == names_with("PASSED", run())
    named = late.stdout.partition("because the deadline had passed:")[2].partition("Turn ")[0]
    assert "2  test_it.py::test_seeds" in named
    assert "1  test_it.py::test_slow" in named


def test_a_case_that_has_failed_gives_way_to_no_deadline_until_it_passes(tmp_path):
    broken = CASES.replace("test_slow(size): pass", "test_slow(size): assert False")
    arguments = "--processes=1", SLOW_TURN, "--cases=further"
    assert run_pytest(tmp_path, *arguments, test_it=broken).returncode == 1
    done = run_pytest(tmp_path, *arguments, "--deadline=1", test_it=broken)
    assert names_with("FAILED", done) == {"test_slow[small]"}
    for passed in {"test_slow[small]"}, set():
        done = run_pytest(tmp_path, *arguments, "--deadline=1", test_it=CASES)
        assert names_with("PASSED", done) == passed


@pytest.mark.parametrize(
    ("turn", "excused"), [("1", {"test_not_shown", "test_not_raised"}), ("release", set())]
)
def test_a_turn_excuses_only_a_planted_bug_that_did_not_show(tmp_path, turn, excused):
    done = run_pytest(tmp_path, f"--turn={turn}", test_it=CONTROLS)
    assert names_with("XFAIL", done) == excused
    assert names_with("PASSED", done) == {"test_raised"}
    assert "test_lost" in names_with("FAILED", done)
