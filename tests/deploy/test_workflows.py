"""The workflows for GitHub Actions are valid. They are not run here."""

import subprocess
from pathlib import Path

import pytest


@pytest.mark.servers
def test_actionlint_accepts_the_workflows():
    workflows = sorted((Path(__file__).parents[2] / ".github/workflows").glob("*.yml"))
    assert workflows
    done = subprocess.run(["actionlint", *workflows], capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
