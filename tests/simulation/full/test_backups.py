"""Brokers that start from copies of their folders. The simulation patches modules, so it runs apart."""

from __future__ import annotations

import subprocess
import sys

import pytest

from tests.waiting import stretched


def outcomes(*arguments: str) -> list[str]:
    command = [sys.executable, "-m", "tests.simulation.full.backups", *arguments]
    done = subprocess.run(
        command, check=True, stdout=subprocess.PIPE, text=True, timeout=stretched(240)
    )
    return [line.partition(": ")[2] for line in done.stdout.splitlines()]


@pytest.mark.thorough
def test_an_old_copy_loses_nothing_and_a_moved_cluster_starts() -> None:
    assert outcomes() == ["passed"] * 5


@pytest.mark.slow
def test_a_copy_that_is_not_recognised_loses_records() -> None:
    assert outcomes("--unnoticed")[:3] == ["acknowledged records are lost"] * 3
