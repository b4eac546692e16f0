"""A forked broker behaves like one that was really started."""

import os
import signal
from pathlib import Path

import pytest

from flowlog.testing.broker_process import BrokerProcess

pytestmark = pytest.mark.thorough


@pytest.mark.parametrize("is_forked", [True, pytest.param(False, marks=pytest.mark.real_starts)])
def test_a_broker_is_a_child_of_the_test_however_it_starts(tmp_path, pytestconfig, is_forked):
    if not pytestconfig.pluginmanager.has_plugin("forker"):
        pytest.skip("nothing is forked in this run")
    with BrokerProcess(tmp_path) as broker:
        broker.kill()  # The first start of a file is always real.
        broker.start()
        assert ("fork_server" in Path(f"/proc/{broker.pid}/cmdline").read_text()) == is_forked
        assert f"PPid:\t{os.getpid()}\n" in Path(f"/proc/{broker.pid}/status").read_text()
        broker.kill()
        assert broker.exit_code == -signal.SIGKILL
        broker.start()
        assert broker.stop() == 0
