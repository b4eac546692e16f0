"""Brokers keep what groups hold, under faults. The simulation patches modules, so it runs apart."""

from __future__ import annotations

import subprocess
import sys

import pytest

from tests.negative_controls import expect_shown
from tests.waiting import stretched

from .planted_bugs import planted_bugs

pytestmark = pytest.mark.thorough


def simulate(*arguments: str) -> list[str]:
    command = [sys.executable, "-m", "tests.simulation.full.held", "--jobs", "1", *arguments]
    done = subprocess.run(
        command, check=False, stdout=subprocess.PIPE, text=True, timeout=stretched(240)
    )
    return done.stdout.splitlines()


def test_no_unread_record_goes_unless_a_disk_has_run_short() -> None:
    assert simulate("--first", "1", "--seeds", "3") == ["3 seeds, 0 failed"]


@pytest.mark.slow
@pytest.mark.parametrize("bug", planted_bugs())
def test_a_planted_bug_is_found(bug: str) -> None:
    found = simulate("--seeds", "12", "--planted", bug)
    assert not any(line.startswith("without") for line in found), found
    expect_shown(found[-1] == "1 of 1 planted bugs found", found)
