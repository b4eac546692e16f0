"""Records that only one disk still has. The simulation patches modules, so it runs apart."""

from __future__ import annotations

import subprocess
import sys

import pytest

from tests.waiting import stretched


def outcomes(*arguments: str) -> list[str]:
    command = [sys.executable, "-m", "tests.simulation.full.last_copy", *arguments]
    done = subprocess.run(
        command, check=True, stdout=subprocess.PIPE, text=True, timeout=stretched(240)
    )
    return [line.partition(": ")[2] for line in done.stdout.splitlines()]


@pytest.mark.thorough
def test_the_last_copy_is_set_aside_and_nothing_else() -> None:
    assert outcomes() == ["passed"] * 13


@pytest.mark.slow
def test_records_are_destroyed_if_nothing_is_set_aside() -> None:
    assert outcomes("--destroy") == ["acknowledged records are destroyed"] * 10 + ["passed"] * 3
