"""A worker takes as many open files as it may, and says so if they are too few."""

import subprocess
import sys

import pytest

from tests.waiting import stretched

PROGRAM = """
import resource, sys, threading, time
import flowlog as fl

bootstrap, name, state_dir, hard = sys.argv[1:]
resource.setrlimit(resource.RLIMIT_NOFILE, (100, int(hard)))
app = fl.App(name, partitions=20)
numbers = app.topic(f"{name}-in", value=int)
for number in range(2):
    numbers.count(name=f"counts-{number}")

@app.stream(numbers)
def stop(number: int) -> None:
    raise SystemExit("it has run")

with app.connect(bootstrap) as client:
    client.send(numbers, 1, key="k")
app.run(bootstrap, state_dir=state_dir)
"""


@pytest.mark.e2e
@pytest.mark.thorough
@pytest.mark.parametrize(("hard", "text"), [(1000, "it has run"), (100, "limit of 100 open files")])
def test_the_hard_limit_decides_whether_many_stores_open(flowlog_broker, tmp_path, hard, text):
    arguments = flowlog_broker.bootstrap, f"files-{hard}", tmp_path, str(hard)
    command = [sys.executable, "-c", PROGRAM, *arguments]
    errors = subprocess.run(
        command, capture_output=True, text=True, timeout=stretched(120), check=False
    ).stderr
    assert text in errors
    assert "disk" not in errors
