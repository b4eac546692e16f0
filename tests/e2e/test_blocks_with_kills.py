"""Aggregates whose input travels in blocks give DuckDB's rows on real workers that are killed."""

import json
import os
import time
from contextlib import ExitStack, closing, suppress
from random import Random

import duckdb
import pyarrow as pa
import pytest

from flowlog.client.cluster import Cluster
from flowlog.client.offsets import end_offsets, partitions_of
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic, create_topic, with_new_topic
from tests.e2e.running_worker import producing, read_committed
from tests.e2e.streams_chaos.rounds import DEADLINE_S, WORKER
from tests.e2e.test_recipes_with_kills import bootstrap  # noqa: F401
from tests.e2e.worker_process import WorkerProcess
from tests.waiting import wait_until

ROUNDS = int(os.environ.get("FLOWLOG_KILL_ROUNDS", "2"))
BURST = 10_000
PROGRAM = """
from dataclasses import dataclass
import flowlog as fl

@dataclass
class Event:
    who: str
    n: int
    ms: int

app = fl.App("blocks", wait="10m")
events = app.topic("events", value=Event, ts="ms")
agg = fl.agg(first=fl.min("ms"), count=fl.count(), total=fl.sum("n"))
for name, kind in {"windows": fl.tumbling, "sessions": fl.session}.items():
    app.table(events, name=name, by="who", window=kind("2s", grace="1s"), emit="close", agg=agg).to(name)
"""
COLUMNS = "select min(ms), count(*), sum(n)"
QUERIES = {
    "windows": f"{COLUMNS} from events group by who, ms // 2000",
    "sessions": f"""{COLUMNS} from (
        select *, count(*) filter (gap > 2000) over (partition by who order by ms) as session
        from (select *, ms - lag(ms) over (partition by who order by ms) as gap from events)
    ) group by who, session""",
}


def some_events(start_ms):
    """Those of one name pause now and then, which ends its session."""
    random = Random(1)
    return [
        {
            "who": "uvwxyz"[(at // 1_500 + random.randrange(3)) % 6],
            "n": random.randrange(100),
            "ms": start_ms + at + random.randrange(900),
        }
        for at in range(ROUNDS * BURST)
    ]


@pytest.mark.thorough
def test_windows_and_sessions_of_blocks_through_kills(bootstrap, tmp_path, monkeypatch):  # noqa: F811
    monkeypatch.chdir(tmp_path)
    (tmp_path / "app.py").write_text(PROGRAM)
    cluster = Cluster(ClientSettings(bootstrap=bootstrap))
    sent = some_events((int(time.time()) - 3_600) * 1_000)
    with duckdb.connect() as database:
        database.register("events", pa.Table.from_pylist(sent))
        wanted = {name: sorted(database.sql(sql).fetchall()) for name, sql in QUERIES.items()}
    for name in "events", *QUERIES:
        create_topic(cluster, NewTopic(name, 2))

    def send(events):
        with producing(bootstrap) as producer:
            for at, event in enumerate(events):
                producer.produce("events", json.dumps(event), partition=at % 2)

    def rows():
        found = {name: read_committed(bootstrap, name) for name in QUERIES}
        return {x: sorted(tuple(json.loads(y.value()).values()) for y in found[x]) for x in found}

    def written(topic):
        partitions = with_new_topic(cluster, lambda: partitions_of(cluster, topic))
        return sum(end_offsets(cluster, partitions).values())

    with ExitStack() as stack:
        workers = [WorkerProcess("app.py:app", bootstrap, tmp_path, name, WORKER) for name in "ab"]
        for worker in workers:
            stack.enter_context(closing(worker)).start()
        for number in range(ROUNDS):
            before, victim = written("windows"), workers[number % 2]
            send(sent[number * BURST : (number + 1) * BURST])
            wait_until(lambda n=before: written("windows") > n, what="more", deadline_s=DEADLINE_S)
            victim.kill()
            if number % 3:
                victim.lose_disk()
            victim.start()
        send([{"who": "u", "n": 0, "ms": sent[-1]["ms"] + 60_000}] * 2)
        with suppress(TimeoutError):  # The comparison below says more.
            wait_until(lambda: rows() == wanted, what="the batch answer", deadline_s=DEADLINE_S)
        assert rows() == wanted
        for name in QUERIES:
            assert written(f"blocks-{name}-repartition") < len(sent) / 2, "they travelled singly"
