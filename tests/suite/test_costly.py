"""The list of costly tests moves them to the thorough suite, and loses none."""

import json
import re
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from tests.suite import costly, cpu_time
from tests.suite.small_suite import run_pytest

PLUGINS = "pytest_plugins += ['tests.suite.cpu_time', 'tests.suite.costly']"
NAMED_WHEN_IMPORTED = "open('imported', 'w').close()\ndef test_old(): pass\n"
WITH_A_SHARED_FIXTURE = """
import time
import pytest

@pytest.fixture(scope="module")
def shared():
    end_s = time.process_time() + 0.01
    while time.process_time() < end_s: pass

def test_first(shared): pass
def test_second(shared): pass
"""


@pytest.fixture
def root(tmp_path):
    for path in costly.LIST, costly.RECORD:
        (tmp_path / path).parent.mkdir(parents=True)
        (tmp_path / path).touch()
    return tmp_path


def passed(root, markers, **files):
    done = run_pytest(root, "--processes=1", "-m", markers, conftest=PLUGINS, **files)
    return set(re.findall(r"PASSED \S+::(\w+)", done.stdout))


def run_costly(root, *arguments):
    command = [sys.executable, "-m", "tests.suite.costly", *arguments]
    return subprocess.run(command, cwd=root, capture_output=True, text=True)


def write_record(root, tests, total_s):
    """Write the record of a run and its test files. `tests` has each one's whole and shared time."""
    lines = []
    for test, (cpu_s, shared_s) in tests.items():
        file, name = test.split("::")
        (root / file).parent.mkdir(exist_ok=True)
        with (root / file).open("a") as source:
            print(f"def {name}(): pass", file=source)
        lines += [{"file": file}, {"test": test, "cpu": cpu_s, "shared": shared_s}]
    lines += [{"total": total_s}] if total_s else []
    (root / costly.RECORD).write_text("".join(f"{json.dumps(line)}\n" for line in lines))


def test_the_quick_suite_is_the_default_of_pytest():
    settings = tomllib.loads((Path(__file__).parents[2] / "pyproject.toml").read_text())
    assert f"-m '{costly.QUICK_MARKERS}'" in settings["tool"]["pytest"]["ini_options"]["addopts"]


@pytest.mark.thorough
def test_a_listed_file_is_thorough_and_not_imported_until_it_changes(root):
    (root / "test_it.py").write_text(NAMED_WHEN_IMPORTED)
    entry = costly.file_entry(root, root / "test_it.py")
    (root / costly.LIST).write_text(f"{entry}\ntest_gone.py::test_gone\n")
    assert passed(root, costly.QUICK_MARKERS) == set()
    assert not (root / "imported").exists()
    assert passed(root, "thorough") == {"test_old"}

    (root / costly.LIST).write_text(f"{entry}\ntest_it.py::test_old\n")
    changed = f"{NAMED_WHEN_IMPORTED}def test_new(): pass"
    assert passed(root, costly.QUICK_MARKERS, test_it=changed) == {"test_new"}
    assert passed(root, "thorough") == {"test_old"}


@pytest.mark.thorough
def test_the_record_has_each_file_that_was_collected_and_who_set_up_a_shared_fixture(
    root, monkeypatch
):
    monkeypatch.setenv("FLOWLOG_CPU_TIMES", str(root / costly.RECORD))
    passed(root, "", test_a=WITH_A_SHARED_FIXTURE, test_b="import nothing_of_this_name")
    file, first, second, end = cpu_time.read(root / costly.RECORD)
    assert file == {"file": "test_a.py"}
    assert first["cpu"] >= first["shared"] > second["shared"] == 0
    assert "total" in end


@pytest.mark.thorough
def test_the_costliest_functions_are_listed_until_the_others_fit_the_aim(root):
    tests = {
        "a/test_a.py::test_starts_the_broker": (31, 30),
        "a/test_a.py::test_medium": (4, 0),
        "a/test_a.py::test_large": (9, 0),
        "a/test_b.py::test_alone_in_its_file": (8, 0),
        "a/test_c.py::test_small": (2, 0),
        "b/test_d.py::test_alone_in_its_folder": (20, 0),
    }
    write_record(root, tests, total_s=costly.AIM_S + 15)
    (root / costly.LIST).write_text("a/test_a.py::test_gone\na/test_c.py 0\ntest_gone.py 0\n")
    assert run_costly(root).returncode == 0
    assert (root / costly.LIST).read_text().splitlines() == [
        "a/test_a.py::test_large",
        costly.file_entry(root, root / "a/test_b.py"),
        "a/test_b.py::test_alone_in_its_file",
    ]


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("total_s", "arguments", "code", "said"),
    [
        (None, [], 1, "has no whole run"),
        (401, ["--check"], 0, "took 401 CPU seconds. Their budget is 400.\nOVER BUDGET"),
    ],
    ids=["interrupted", "check"],
)
def test_an_interrupted_run_or_a_check_lists_nothing(root, total_s, arguments, code, said):
    write_record(root, {"test_a.py::test_a": (1, 0), "test_a.py::test_b": (2, 0)}, total_s)
    done = run_costly(root, *arguments)
    assert done.returncode == code
    assert said in done.stdout + done.stderr
    assert (root / costly.LIST).read_text() == ""
