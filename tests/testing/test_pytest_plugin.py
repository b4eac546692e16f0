"""What installing flowlog does to a user's pytest."""

import subprocess
import sys

import pytest

from tests.waiting import stretched

USERS_TEST = """
import pytest
pytest.register_assert_rewrite("flowlog.base.backoff")  # As pytest does for an installed wheel.
from flowlog.base import backoff

def test_loaders():
    assert type(backoff.__loader__).__name__ == "SourceFileLoader"
    assert type(__loader__).__name__ == "AssertionRewritingHook"
"""


@pytest.mark.thorough
def test_pytest_rewrites_the_users_tests_but_not_flowlog(tmp_path):
    (tmp_path / "test_app.py").write_text(USERS_TEST)
    command = [sys.executable, "-m", "pytest", "--disable-plugin-autoload", "-p", "flowlog"]
    subprocess.run(command, cwd=tmp_path, check=True, timeout=stretched(120))
