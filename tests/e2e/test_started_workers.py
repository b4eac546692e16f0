"""`app.start()`: workers that a program starts, and that do not outlive it."""

from __future__ import annotations

import signal
import subprocess
import sys
from pathlib import Path

import pytest

import flowlog as fl
from flowlog.client.cluster import Cluster
from flowlog.client.groups import describe_group
from flowlog.client.settings import ClientSettings
from flowlog.errors import FlowlogError
from tests.process import Process
from tests.waiting import wait_until

pytestmark = pytest.mark.e2e

SCRIPT = """
import sys
import flowlog as fl

app = fl.App("short-lived", partitions=2)

@app.stream("numbers")
def number(value: int) -> int:
    return value

workers = app.start(sys.argv[1], processes=2, state_dir=sys.argv[2])
print("started", flush=True)
sys.stdin.read()
"""


@pytest.mark.thorough
def test_workers_leave_when_their_program_is_killed(tmp_path: Path) -> None:
    with fl.Broker() as broker:
        cluster = Cluster(ClientSettings(bootstrap=broker.bootstrap))
        command = [sys.executable, "-c", SCRIPT, broker.bootstrap, str(tmp_path)]
        with Process(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as program:
            assert program.stdout is not None
            assert program.stdout.readline() == b"started\n"
            assert len(describe_group(cluster, "short-lived").members) == 2
            program.send_signal(signal.SIGKILL)
        wait_until(lambda: not describe_group(cluster, "short-lived").members, what="gone")


@pytest.mark.thorough
def test_a_worker_that_cannot_start_says_why(tmp_path: Path) -> None:
    app = fl.App("nowhere")

    @app.stream("numbers")
    def number(value: int) -> int:
        return value

    with fl.Broker() as broker, pytest.raises(FlowlogError, match="is not a size") as told:
        app.start(broker.bootstrap, state_dir=str(tmp_path), state_memory="much")
    assert told.value.code == "WORKER_FAILED"
