"""Whole brokers keep their promises under faults. The simulation patches modules, so it runs apart."""

from __future__ import annotations

import subprocess
import sys

import pytest

from tests.waiting import stretched


def simulate(*arguments: str) -> str:
    command = [sys.executable, "-m", "tests.simulation.full", "--jobs", "1", *arguments]
    return subprocess.run(
        command, check=False, stdout=subprocess.PIPE, text=True, timeout=stretched(240)
    ).stdout


@pytest.mark.thorough
def test_a_cluster_survives_random_faults() -> None:
    assert simulate("--seeds", "3") == "3 seeds, 0 failed\n"


@pytest.mark.slow
def test_a_seed_replays_exactly() -> None:
    first = simulate("--replay", "7")
    assert first.endswith(" steps\n")
    assert simulate("--replay", "7") == first


@pytest.mark.thorough
def test_a_planted_bug_is_found() -> None:
    assert "aborted read" in simulate("--seeds", "5", "--planted", "open transactions are readable")
