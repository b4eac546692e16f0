"""A cron on real workers, through a rebuild and a reset."""

import json
import subprocess
import sys
from contextlib import closing

import pytest

from flowlog.client.cluster import Cluster
from flowlog.client.settings import ClientSettings
from tests.e2e.running_worker import read_committed
from tests.e2e.worker_process import WorkerProcess
from tests.process import Process
from tests.waiting import wait_until

pytestmark = [pytest.mark.e2e, pytest.mark.thorough]

CODE = """
import flowlog as fl

app = fl.App("clock", partitions=1, version={version})


@app.cron("* * * * * *", to="ticks")
def tick(ctx: fl.Ctx) -> str:
    with open("{calls}", "a") as calls:
        print(ctx.timestamp, file=calls)
    return f"{{ctx.timestamp}} {version}"
"""


def test_no_tick_runs_in_both_versions_and_no_topic_is_left(flowlog_broker, tmp_path):
    bootstrap, calls = flowlog_broker.bootstrap, tmp_path / "calls"
    cluster = Cluster(ClientSettings(bootstrap))
    program = [sys.executable, "-m", "flowlog", "-b", bootstrap, "app"]

    def code(version):
        (file := tmp_path / f"clock_{version}.py").write_text(
            CODE.format(version=version, calls=calls)
        )
        return str(file)

    def ticks():
        found = read_committed(bootstrap, "ticks") if "ticks" in cluster.topic_names() else []
        return [tuple(map(int, message.value().split())) for message in found]

    def cron_topics():
        return {name for name in cluster.topic_names() if name.endswith("-cron")}

    with closing(WorkerProcess(code(1), bootstrap, tmp_path, "old", {})) as old:
        old.start()
        wait_until(ticks, what="a tick", deadline_s=120)
        with Process([*program, "rebuild", code(2), "-y", "--keep=0s"], cwd=tmp_path) as rebuild:
            try:
                wait_until(
                    lambda: ticks()[-1][1] == 2 and cron_topics() == {"clock.v2-tick-cron"},
                    what="the switch",
                    deadline_s=120,
                )
            finally:
                rebuild.terminate()
    times, versions = zip(*ticks(), strict=True)
    assert list(versions) == sorted(versions)
    assert list(times) == sorted(set(times)) == [*map(int, calls.read_text().split())]

    reset = [*program, "reset", "clock.v2", "-y", "-o", "json"]
    plan = json.loads(subprocess.check_output(reset, cwd=tmp_path))
    assert {"action": "delete", "kind": "cron", "name": "clock.v2-tick-cron"} in plan
    assert cron_topics() == set()
