"""Failures that were found stay fixed. The simulation patches modules, so it runs apart."""

import subprocess
import sys

import pytest

from tests.waiting import stretched


@pytest.mark.thorough
def test_every_story_ends_well() -> None:
    subprocess.run(
        [sys.executable, "-m", "tests.simulation.full.stories"], check=True, timeout=stretched(240)
    )


@pytest.mark.thorough
def test_founders_agree_on_one_random_id() -> None:
    subprocess.run(
        [sys.executable, "-m", "tests.simulation.full.founding"], check=True, timeout=stretched(240)
    )


@pytest.mark.thorough
def test_a_broker_that_has_lost_its_quorum_stops_coordinating() -> None:
    subprocess.run(
        [sys.executable, "-m", "tests.simulation.full.cut_off"], check=True, timeout=stretched(240)
    )
