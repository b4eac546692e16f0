"""Open sessions, pending timers and both sides of joins go on from what a release stored."""

import json
import shutil
from contextlib import closing
from itertools import chain
from pathlib import Path

import pytest

from flowlog.client.cluster import Cluster
from flowlog.client.cluster_logs import ClusterLogs
from flowlog.client.records import ReceivedRecord
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic, create_topic
from tests.e2e.running_worker import producing
from tests.upgrade.releases import SECOND, TREE, broker, since, variants, worker

PROGRAM = Path(__file__).parent / "stored" / "desk.py"
START_MS = 1_780_000_000_000

# A stream's records are (key, second), and the second is their value too.
BEFORE = {
    "clicks": [("a", 0), ("b", 1), ("a", 4), ("b", 30), ("a", 31)],
    "pings": [("a", 0), ("b", 15), ("c", 25)],
    "orders": [("1", 0), ("2", 3), ("3", 20), ("4", 21)],
    "payments": [("1", 2), ("5", 22)],
    "customers": {"c1": "Ada", "c2": "Bob"},
    "invoices": {"i1": "c1", "i2": "c1", "i3": "c2", "i4": "c3"},
}
WRITTEN_BEFORE = {
    "visits": ["[0,4]", "[1]"],
    "runs": ["[0,4]", "[1]"],
    "silent": ["a 0"],
    "paid": ["0 2", "3 None"],
    "named": {"i1": "Ada", "i2": "Ada", "i3": "Bob"},
}
AFTER = {
    "clicks": [("b", 35), ("a", 38), ("z", 100), ("z", 101)],
    "pings": [("b", 30), ("y", 40), ("z", 100)],  # The timer of b is replaced before it is due.
    "orders": [("5", 26), ("9", 100)],
    "payments": [("3", 25), ("9", 100)],
    "customers": {"c1": "Ann", "c2": None, "c3": "Cy"},
    "invoices": {"i2": "c3"},
}
WRITTEN_IN_ALL = {
    "visits": ["[0,4]", "[1]", "[30,35]", "[31,38]"],
    "runs": ["[0,4]", "[1]", "[30,38]", "[31,35]"],
    "silent": ["a 0", "b 30", "c 25", "y 40"],
    "paid": ["0 2", "100 100", "20 25", "21 None", "26 22", "3 None"],
    "named": {"i1": "Ann", "i2": "Cy", "i4": "Cy"},
}


def send(bootstrap, inputs):
    with producing(bootstrap) as producer:
        for topic, rows in inputs.items():
            if isinstance(rows, list):
                for key, second in rows:
                    producer.produce(topic, str(second), key, timestamp=START_MS + second * 1000)
                continue
            for key, value in rows.items():
                text = json.dumps({"customer": value}) if topic == "invoices" else value
                producer.produce(topic, text, key)


def check(bootstrap, running, wanted):
    """Streams are compared whole, so a result that is written twice fails."""
    records = {name: [] for name in wanted}

    def found():
        while batches := reader.poll(0.05, limit=500).batches:
            for item in map(ReceivedRecord.of, chain(*batches.values())):
                value = item.value and item.value.decode()
                records[item.topic.removeprefix("out-")].append((item.key, value))
        streams = {name: [value for _, value in rows] for name, rows in records.items()}
        rows = {key.decode(): value for key, value in dict(records["named"]).items() if value}
        return {name: sorted(streams[name]) for name in wanted if name != "named"} | {"named": rows}

    cluster = Cluster(ClientSettings(bootstrap=bootstrap))
    with closing(ClusterLogs(cluster, "librdkafka").open_reader(is_strict=True)) as reader:
        reader.assign({(f"out-{name}", 0): 0 for name in wanted})
        running.wait_until(found, wanted)


@pytest.mark.parametrize("state", variants("deleted", "kept"))
@pytest.mark.parametrize("release", since(SECOND))
def test_sessions_timers_and_joins_go_on_after_a_stop(release, state, tmp_path):
    folder = tmp_path / "worker"
    with broker(release, tmp_path / "data") as old:
        cluster = Cluster(ClientSettings(bootstrap=old.bootstrap))
        for name in [*BEFORE, *(f"out-{name}" for name in WRITTEN_BEFORE)]:
            count = 3 if name in ("customers", "invoices") else 1
            create_topic(cluster, NewTopic(name, count, -1, {"retention.ms": "-1"}))
        del cluster
        send(old.bootstrap, BEFORE)
        with worker(release, PROGRAM, old.bootstrap, folder, {}) as running:
            check(old.bootstrap, running, WRITTEN_BEFORE)
            running.stop()
    if state == "deleted":
        shutil.rmtree(folder / "state")
    with broker(TREE, tmp_path / "data", port=old.port) as new:
        send(new.bootstrap, AFTER)
        with worker(TREE, PROGRAM, new.bootstrap, folder, {}) as running:
            check(new.bootstrap, running, WRITTEN_IN_ALL)
            running.stop()
