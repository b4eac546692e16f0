"""Tests that `scripts/test-native` runs on its own build of the codec. Other suites do not collect them."""

import os
import subprocess
import sys

from flowlog.records.native import codec

READ_PAST_A_BUFFER = """
import ctypes
from flowlog.records.native import codec

short = ctypes.create_string_buffer(40)
header = (ctypes.c_char * 61).from_address(ctypes.addressof(short))
codec.check_records(header, b"")
"""


def test_the_tests_have_the_sanitized_build():
    assert codec.__file__ == os.environ["FLOWLOG_TEST_CODEC"]


def test_a_child_process_reports_a_read_past_a_buffer_in_a_file(tmp_path):
    """The report goes to another folder than real ones, which fail the run."""
    path = f":log_path={tmp_path}/report"
    env = os.environ | {name: os.environ[name] + path for name in ("ASAN_OPTIONS", "UBSAN_OPTIONS")}
    assert subprocess.run([sys.executable, "-c", READ_PAST_A_BUFFER], env=env).returncode != 0
    [report] = tmp_path.iterdir()
    assert "heap-buffer-overflow" in report.read_text()
    assert "native_source/records.h" in report.read_text()
