"""Failures that were found stay fixed. The simulation patches modules, so it runs apart."""

import subprocess
import sys

import pytest


@pytest.mark.thorough
def test_every_story_ends_well() -> None:
    subprocess.run([sys.executable, "-m", "tests.simulation.full.stories"], check=True, timeout=240)
