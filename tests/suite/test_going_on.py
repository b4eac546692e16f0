"""scripts/test-slow goes on where it was stopped. Its parts are stand-ins here."""

import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
PARTS = ["test", "drill", "upgrade-test", "test-versions", "test-servers"]
SUITE = """
import os, signal
from pathlib import Path
import pytest

@pytest.fixture
def plan(request):
    with open("build/ran", "a") as ran:
        print(request.node.callspec.id, file=ran)
    plan = Path("build", request.node.callspec.id)
    yield (planned := plan.read_text() if plan.exists() else "")
    assert planned != "fail in the teardown"

@pytest.mark.slow
@pytest.mark.parametrize("name", "abcde")
def test(name, plan):
    if plan == "stop":
        os.killpg(os.getpgid(os.getppid()), signal.SIGKILL)
        os._exit(1)
    if plan == "skip":
        pytest.skip()
    assert plan != "fail"
"""


class Checkout:
    def __init__(self, folder):
        self.folder = folder
        for name in "scripts", "tests", "docs", "build":
            (folder / name).mkdir()
        for name in "scripts/test-slow", ".gitignore":
            shutil.copy(ROOT / name, folder / name)
        self.write("scripts/conda.sh", "node_and_go() { :; }")
        for name in PARTS:
            self.script(name, f"echo {name} >> build/ran; . build/{name}")
            self.write(f"build/{name}", "true")
        subprocess.run(["git", "init", "--quiet"], cwd=folder, check=True)

    def write(self, name, text):
        (self.folder / name).write_text(text)

    def script(self, name, text):
        self.write(f"scripts/{name}", f"#!/usr/bin/env bash\n{text}\n")
        (self.folder / "scripts" / name).chmod(0o755)

    def run(self, *parts):
        """The exit code, and the parts or tests that ran."""
        self.write("build/ran", "")
        done = subprocess.run(
            ["scripts/test-slow", *parts],
            cwd=self.folder,
            env=os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
            start_new_session=True,
        )
        return done.returncode, (self.folder / "build/ran").read_text().split()


@pytest.fixture
def checkout(tmp_path):
    return Checkout(tmp_path)


def test_only_the_parts_that_have_not_passed_run_again(checkout):
    checkout.write("build/drill", "false")
    checkout.write("build/test-versions", "kill -INT 0")
    assert checkout.run() == (130, PARTS[:4])
    checkout.write("build/test-versions", "true")
    assert checkout.run() == (1, ["drill", "test-versions", "test-servers"])
    checkout.write("build/drill", "true")
    assert checkout.run() == (0, ["drill"])
    assert checkout.run() == (0, [])


def test_a_change_to_the_code_discards_what_has_passed_and_one_to_the_docs_does_not(checkout):
    assert checkout.run() == (0, PARTS)
    checkout.write("docs/picture.png", "new")
    checkout.write("CHANGELOG.md", "new")
    assert checkout.run() == (0, [])
    checkout.write("tests/new.py", "")
    assert checkout.run() == (0, PARTS)


def test_a_part_does_not_count_if_the_code_has_changed_meanwhile(checkout):
    checkout.write("build/upgrade-test", "touch tests/new.py")
    assert checkout.run() == (1, PARTS[:3])
    checkout.write("build/upgrade-test", "true")
    (checkout.folder / "tests/new.py").unlink()
    assert checkout.run() == (0, PARTS[2:])


@pytest.mark.thorough
@pytest.mark.parametrize("processes", [0, 1])
def test_only_the_marked_tests_that_have_not_passed_run_again(checkout, processes):
    checkout.write("tests/test_it.py", SUITE)
    # The stand-in has no turns and no hypothesis, and so drops their arguments.
    plugins = "-p tests.suite.parallel -p tests.suite.passed"
    pytest_command = f"'{sys.executable}' -m pytest {plugins} --processes={processes} \"${{@:5}}\""
    checkout.script("test-servers", f"{pytest_command} && . build/test-servers")
    plans = {"b": "fail", "c": "fail in the teardown", "d": "skip", "e": "stop"}
    for name, plan in plans.items():
        checkout.write(f"build/{name}", plan)
    assert checkout.run("marked") == (-signal.SIGKILL, list("abcde"))
    for name in plans:
        checkout.write(f"build/{name}", "")
    checkout.write("build/test-servers", "kill -INT 0")
    assert checkout.run("marked") == (130, list("bcde"))
    checkout.write("build/test-servers", "true")
    assert checkout.run("marked") == (0, [])
