"""kio's classes are imported at their first use, which may be in any thread."""

import subprocess
import sys

import pytest

from tests.waiting import stretched

BOTH_DIRECTIONS_AT_ONCE = """
import sys
from concurrent.futures import ThreadPoolExecutor
from flowlog.wire.schema import kio_class, versions

sys.setswitchinterval(1e-6)
with ThreadPoolExecutor(2) as pool:
    for name in ("sync_group", "join_group", "heartbeat", "leave_group"):
        for version in versions(name, "request"):
            list(pool.map(kio_class, [name] * 2, [version] * 2, ["request", "response"]))
"""


@pytest.mark.thorough
def test_two_threads_load_a_request_and_its_response_at_once():
    command = [sys.executable, "-c", BOTH_DIRECTIONS_AT_ONCE]
    done = subprocess.run(command, capture_output=True, text=True, timeout=stretched(60))
    assert (done.returncode, done.stderr) == (0, "")
