"""A quick exit loses nothing that the usual one would have saved."""

import subprocess
import sys

import pytest

from tests.waiting import stretched

START = """
import atexit, gc
atexit.register(lambda before=gc.get_freeze_count(): print(gc.get_freeze_count() > before))
from flowlog.base.quick_exit import skip_last_collection
skip_last_collection()
"""


@pytest.mark.parametrize(
    ("program", "is_quick"),
    [
        pytest.param("file = open('out', 'w'); file.close()", True, id="closed file"),
        pytest.param("file = open('out', 'w')", False, id="open file"),
        pytest.param("class Log:\n def __del__(self): ...\nlog = Log()", False, id="finalizer"),
    ],
)
def test_the_last_collection_stays_if_a_finalizer_needs_it(tmp_path, program, is_quick):
    command = [sys.executable, "-c", START + program]
    output = subprocess.check_output(command, cwd=tmp_path, text=True, timeout=stretched(60))
    assert output.strip() == str(is_quick)
