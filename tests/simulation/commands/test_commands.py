"""No command loses acknowledged records. The simulation patches modules, so it runs apart."""

from __future__ import annotations

import subprocess
import sys
from typing import Final

import pytest

from tests.simulation.commands.planted_bugs import planted_bugs
from tests.simulation.commands.scenario import PLAN_COUNT
from tests.waiting import stretched

pytestmark = pytest.mark.thorough

NOT_SERVED, DESTROYED = "no longer served", "destroyed"
FINDS: Final = {
    "a dead replica counts as a copy": (62, NOT_SERVED),
    "new partitions count leaving replicas": (21, "wrong factor"),
    "an offline partition drops a copy": (50, NOT_SERVED),
    "an unregistered broker takes an empty folder": (1, NOT_SERVED),
    "a cancel keeps too few copies": (47, NOT_SERVED),
    "a move stays open after an election": (17, "a complete move stays open"),
    "the only complete replica takes an empty folder": (8, NOT_SERVED),
    "a higher minimum forgets complete replicas": (52, NOT_SERVED),
    "a truncation sets nothing aside": (8, DESTROYED),
    "a dropped replica is deleted at once": (9, DESTROYED),
}
"""The seed that finds each bug, and how. After a change to the plans, `--planted` finds new ones."""


def simulate(*arguments: str) -> str:
    command = [sys.executable, "-m", "tests.simulation.commands", "--jobs", "1", *arguments]
    return subprocess.run(
        command, check=False, stdout=subprocess.PIPE, text=True, timeout=stretched(240)
    ).stdout


def test_commands_and_faults_lose_no_record() -> None:
    assert simulate("--seeds", "3") == "3 seeds, 0 failed\n"


@pytest.mark.parametrize("bug", planted_bugs())
def test_a_seed_fails_with_a_planted_bug_and_passes_without_it(bug: str) -> None:
    """Any change to the broker's traffic changes the delays, so the seed's plan gets several tries."""
    seed, symptom = FINDS[bug]
    tries = "--first", str(seed), "--every", str(PLAN_COUNT), "--seeds", "30"
    failure, *rest = simulate(*tries, "--planted", bug).splitlines()
    assert symptom in failure
    assert rest == ["1 of 1 planted bugs found"]


@pytest.mark.slow
def test_a_seed_replays_exactly() -> None:
    first = simulate("--replay", "8")
    assert first.endswith(" steps\n")
    assert simulate("--replay", "8") == first
