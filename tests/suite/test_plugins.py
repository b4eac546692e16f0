"""The plugins that share out and choose the tests lose no test and no failure."""

import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from flowlog.testing.broker_process import BrokerProcess
from tests.suite.turns import CASE_TURNS, SLOW_TURNS, stable_hash

pytestmark = pytest.mark.thorough
CONFTEST = """
import pytest
pytest_plugins = ["tests.suite.failures", "tests.suite.parallel", "tests.suite.turns"]

@pytest.fixture(scope="session")
def shared():
    open("started once", "x").close()

@pytest.fixture(scope="session")
def bad_end():
    yield
    raise ValueError("a bad end")
"""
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


def run_pytest(folder, *arguments, **files):
    for name, text in {"conftest": CONFTEST, **files}.items():
        (folder / f"{name}.py").write_text(text)
    command = [sys.executable, "-m", "pytest", "--disable-plugin-autoload", "-rA", *arguments]
    command.append(f"--basetemp={folder / 'temporary'}")
    return subprocess.run(command, cwd=folder, capture_output=True, text=True)


def passed_cases(done, function):
    return set(re.findall(rf"PASSED \S+::{function}\[(.*)\]", done.stdout))


def test_each_file_is_imported_and_run_once(tmp_path):
    text = "open(__name__, 'x').close()\nclass TestIt:\n  def test(self): pass"
    done = run_pytest(tmp_path, "--processes=2", test_a=text, test_b=text, test_c=text)
    assert done.returncode == 0, done.stdout
    assert " 3 passed" in done.stdout


def test_a_fixture_of_the_session_outlives_a_file(tmp_path):
    text = "def test(shared): pass"
    assert run_pytest(tmp_path, "--processes=1", test_a=text, test_b=text).returncode == 0


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("def test(): assert 1 == 2", "FAILED in call: test_b.py::test: assert 1 == 2"),
        ("import nothing_of_this_name", "FAILED in collect: test_b.py"),
        ("import os\ndef test(): os._exit(0)", "test_b.py::test: The runner ended with 0"),
        ("def test(bad_end): pass", "a bad end"),
    ],
    ids=["assertion", "import", "exit", "last teardown"],
)
def test_a_failure_in_a_runner_is_named_and_fails_the_run(tmp_path, text, said):
    done = run_pytest(tmp_path, "--processes=1", test_a="def test(): pass", test_b=text)
    assert done.returncode == 1
    assert said in done.stdout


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


@pytest.mark.parametrize("is_forked", [True, pytest.param(False, marks=pytest.mark.real_starts)])
def test_a_broker_is_a_child_of_the_test_however_it_starts(tmp_path, pytestconfig, is_forked):
    if not pytestconfig.pluginmanager.has_plugin("forker"):
        pytest.skip("nothing is forked in this run")
    with BrokerProcess(tmp_path) as broker:
        assert ("fork_server" in Path(f"/proc/{broker.pid}/cmdline").read_text()) == is_forked
        assert f"PPid:\t{os.getpid()}\n" in Path(f"/proc/{broker.pid}/status").read_text()
        broker.kill()
        assert broker.exit_code == -signal.SIGKILL
        broker.start()
        assert broker.stop() == 0
