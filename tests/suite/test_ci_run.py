"""`.ci/run` gives one deadline to all that takes turns. Its scripts and its clock are stand-ins here."""

import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
UNCUT = ["test-browser", "test-wheel", "test-native"]
SCRIPTS = ["test", "check", "docs", "upgrade-test", "test-servers", *UNCUT]
MINUTES = 40
MINUTES_MIN = int(re.search(r"turn_minutes_min=(\d+)", (ROOT / ".ci/run").read_text())[1])


def run_ci(folder, *suites, turn=0, **endings):
    """Run CI from the time 0. `endings` has a last command for some scripts."""
    programs = {
        f"scripts/{name}": f'echo {name} "$@" >> ran; {endings.get(name.replace("-", "_"), "")}'
        for name in SCRIPTS
    }
    programs["scripts/conda.sh"] = "node_and_go() { :; }; java_and_maven() { :; }"
    programs["scripts/conda.sh"] += "; newest_postgres() { :; }"
    programs |= {"bin/date": "tail -n 1 clock", "bin/python3": ""}
    for name, text in programs.items():
        (folder / name).parent.mkdir(exist_ok=True)
        (folder / name).write_text(f"#!/usr/bin/env bash\n{text}\n")
        (folder / name).chmod(0o755)
    shutil.copytree(ROOT / ".ci", folder / ".ci")
    (folder / "clock").write_text("0\n")
    variables = {
        "PATH": f"{folder}/bin:{os.environ['PATH']}",
        "FLOWLOG_TEST_TURN": str(turn),
        "FLOWLOG_CI_MINUTES": str(MINUTES),
    }
    done = subprocess.run([folder / ".ci/run", *suites], env=variables, capture_output=True)
    return done, (folder / "ran").read_text().splitlines()


@pytest.mark.parametrize(("spent", "deadline"), [(10, MINUTES), (60, 60 + MINUTES_MIN)])
def test_only_what_takes_turns_has_a_deadline_and_a_slow_machine_has_time_for_some(
    tmp_path, spent, deadline
):
    done, ran = run_ci(tmp_path, test=f"echo {60 * spent} >> clock")
    assert done.returncode == 0, done.stdout
    assert ran[0] == "test"
    left_out = UNCUT if spent > MINUTES else ()
    assert {line.split()[0] for line in ran} == set(SCRIPTS) - set(left_out)
    always, *in_turns = (line for line in ran if line.startswith("test-servers"))
    assert always.endswith("and always --cases=first")
    first, further, slow = (int(line.partition("--deadline=")[2]) for line in in_turns)
    assert 60 * spent < min(first, further) <= max(first, further) < slow == 60 * deadline


@pytest.mark.parametrize("turn", range(len(UNCUT)))
def test_each_turn_begins_with_another_uncut_suite_and_starts_none_too_late(tmp_path, turn):
    endings = {name.replace("-", "_"): f"echo {60 * MINUTES} >> clock" for name in UNCUT}
    done, ran = run_ci(tmp_path, turn=turn, **endings)
    assert [line for line in ran if line in UNCUT] == [UNCUT[turn]]
    assert done.stdout.count(b"left out the suite") == len(UNCUT) - 1


def test_a_suite_that_fails_fails_the_run_and_all_have_their_time_in_the_summary(tmp_path):
    done, _ = run_ci(tmp_path, check="false")
    assert done.returncode == 1
    *summary, failure = done.stdout.decode().splitlines()[-13:]
    assert sum("with CPU times of" in line for line in summary) == 10
    assert failure.endswith("scripts/test --ci check")


def test_a_suite_that_is_named_has_no_deadline(tmp_path):
    _, ran = run_ci(tmp_path, "first", "further", "slow")
    assert ["--deadline" in line for line in ran] == [False] * 3
