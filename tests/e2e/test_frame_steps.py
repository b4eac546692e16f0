"""A step on frames in a real worker, which is killed with results written and not committed."""

from __future__ import annotations

import json
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest

from flowlog.client.cluster import Cluster
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic, create_topic
from flowlog.testing.broker_process import BrokerProcess
from tests.e2e.running_worker import producing, read_committed
from tests.e2e.streams_chaos.rounds import BROKER, DEADLINE_S
from tests.e2e.worker_process import WorkerProcess
from tests.waiting import wait_until

APP = """
from pathlib import Path
import msgspec, polars as pl
import flowlog as fl
from flowlog.streams.runtime.committer import Committer

class Number(msgspec.Struct):
    n: int

app = fl.App("frames", on_error=fl.dlq())
trap, seen = Path(__file__).with_name("trap"), [0]

@app.stream(app.topic("in", value=Number), to=app.topic("out", value=Number))
def negate(frame: pl.DataFrame) -> pl.DataFrame:
    assert 777 not in frame["n"]
    seen.append(frame["n"].max())
    return frame.with_columns(-pl.col("n"))

def commit_unless_trapped(committer, commit=Committer.commit, **options):
    return True if trap.exists() and max(seen) >= 20_000 else commit(committer, **options)

Committer.commit = commit_unless_trapped
"""
WORKER = {"session.timeout.ms": "3000", "heartbeat.interval.ms": "500"}


@pytest.mark.thorough
def test_each_record_is_one_result_or_one_dead_letter_through_a_kill(tmp_path: Path) -> None:
    (tmp_path / "app.py").write_text(APP)
    (tmp_path / "trap").touch()
    bad = {777: '{"n":777}', 20_001: '{"n":null}', 35_000: "{"}

    def wait_for(count: int, what: str, isolation: str = "read_committed") -> None:
        read = partial(read_committed, bootstrap, "out", isolation=isolation)
        wait_until(lambda: len(read()) >= count, what=what, deadline_s=DEADLINE_S)

    def send(numbers: range) -> None:
        with producing(bootstrap) as producer:
            for n in numbers:
                producer.produce("in", bad.get(n, f'{{"n":{n}}}'), key=str(n % 7))

    with BrokerProcess(tmp_path / "broker", BROKER) as broker:
        bootstrap = broker.bootstrap
        for topic in "in", "out":
            create_topic(Cluster(ClientSettings(bootstrap=bootstrap)), NewTopic(topic, 2))
        app = f"{tmp_path}/app.py"
        with closing(WorkerProcess(app, bootstrap, tmp_path, "worker", WORKER)) as worker:
            worker.start()
            send(range(20_000))
            wait_for(19_999, "a commit")
            send(range(20_000, 40_000))
            wait_for(22_000, "an open transaction", "read_uncommitted")
            worker.kill()
            (tmp_path / "trap").unlink()
            worker.start()
            wait_for(39_997, "the results")
            worker.stop()
        results = read_committed(bootstrap, "out")
        written = read_committed(bootstrap, "out", isolation="read_uncommitted")
        letters = read_committed(bootstrap, "frames-dlq")

    for key in range(7):
        found = [-json.loads(one.value())["n"] for one in results if one.key() == b"%d" % key]
        assert found == [n for n in range(key, 40_000, 7) if n not in bad]
    assert len(written) > len(results) == 39_997
    assert sorted(one.value().decode() for one in letters) == sorted(bad.values())
