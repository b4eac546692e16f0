"""Tiered brokers keep their promises under faults. The simulation patches modules, so it runs apart."""

from __future__ import annotations

import subprocess
import sys

import pytest

from tests.waiting import stretched

from .stories import STORIES


def run(module: str, *arguments: str) -> list[str]:
    command = [sys.executable, "-m", f"tests.simulation.full.{module}", *arguments]
    done = subprocess.run(
        command, check=False, stdout=subprocess.PIPE, text=True, timeout=stretched(240)
    )
    return done.stdout.splitlines()


@pytest.mark.thorough
def test_each_story_passes() -> None:
    assert run("tiered.stories") == [f"{story.__name__}: passed" for story in STORIES]


@pytest.mark.thorough
def test_random_faults_lose_nothing_and_leave_no_stray_object() -> None:
    assert run("tiered", "--jobs", "1", "--seeds", "4") == ["4 seeds, 0 failed"]


@pytest.mark.slow
def test_a_seed_replays_exactly() -> None:
    first = run("tiered", "--replay", "6")
    assert first[-1].endswith(" steps")
    assert run("tiered", "--replay", "6") == first
