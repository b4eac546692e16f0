"""A release is killed while records wait in its sorters, joins, windows and repartition topics."""

import runpy
import shutil
from collections import Counter, defaultdict
from contextlib import closing
from datetime import UTC, datetime
from functools import cache
from itertools import chain
from pathlib import Path

import msgspec
import pytest

from flowlog.client.bounded import read_records
from flowlog.client.cluster import Cluster
from flowlog.client.cluster_logs import ClusterLogs
from flowlog.client.offsets import OffsetRange
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic, create_topic
from flowlog.streams.formats import LAYOUT_FORMAT
from flowlog.streams.topology.compile import with_stored_views
from flowlog.streams.transports.direct.transport import admin_of
from tests.e2e.running_worker import producing
from tests.upgrade.releases import (
    FIFTH,
    RELEASES,
    SEVENTH,
    SIXTH,
    TREE,
    between,
    broker,
    since,
    variants,
    worker,
)

PROGRAM = Path(__file__).parent / "stored" / "market.py"
INPUTS = "trades", "offers", "products", "wishes"
START_S = 1_780_000_020
KEYS = "abcd"


@cache
def program():
    return runpy.run_path(str(PROGRAM))


def repartition_topics(release):
    """Lists of a release's topics. Only the earlier lists lead to the topics of a later one."""
    topology, levels = program()["app"].topology(), []
    if RELEASES.index(release) < RELEASES.index(SEVENTH):
        topology = with_stored_views(topology, dict.fromkeys(topology.view_plans, False))
    parts = topology.sub_topologies
    topics = {topic for part in parts for topic in part.topics} - set(INPUTS)
    while topics:
        later = {x.topic.name for part in parts if topics & set(part.topics) for x in part.writes}
        levels.append(sorted(topics - later))
        topics = later
    return levels


class Market:
    """Feeds `stored/market.py`. The right results are those of a run that nothing interrupts."""

    def __init__(self, bootstrap):
        self.bootstrap, self.sent, self.rounds = bootstrap, [], 0
        self.admin = admin_of(cluster := Cluster(ClientSettings(bootstrap)))
        self.outputs = [f"out-{name}" for name in program()["STREAMS"] | program()["TABLES"]]
        for name in (*INPUTS, *self.outputs):
            create_topic(cluster, NewTopic(name, 2, -1, {"retention.ms": "-1"}))

    def send(self, *seconds):
        """Trades and offers of each key at these times, and changes of most rows of the tables."""
        self.rounds += 1
        rows, turn = [], self.rounds
        for second in seconds:
            time = datetime.fromtimestamp(START_S + second, UTC)
            for number, key in enumerate(KEYS):
                price = (7 * second + number) % 23
                trade = {"id": 10 * second + number, "shop": "xyzx"[number], "price": price}
                topics = INPUTS[: 1 if key == "b" else 2]
                rows += [(topic, key, trade | {"time": time}) for topic in topics]
        for number in range(9):
            product = {"category": f"c{(number + turn) % 4}", "price": 10 * number + turn}
            wish = {"category": f"c{(number * turn) % 3}", "price": 40 + 20 * ((number + turn) % 3)}
            for topic, row in ("products", product), ("wishes", wish):
                if (number + turn) % 5:
                    rows.append((topic, f"k{number}", row if (number + turn) % 7 else None))
        with producing(self.bootstrap) as producer:
            for topic, key, row in rows:
                value = row and msgspec.json.encode(row)
                self.sent.append((topic, key, value))
                producer.produce(topic, value, key)

    def unread(self, topics):
        """Those of these topics that have unread records. A watermark has no key."""
        offsets = {part: one.offset for part, one in self.admin.positions("market").items()}
        ranges = {
            part: OffsetRange(offsets.get((part.topic, part.number), 0), end)
            for part, end in self.admin.end_offsets(self.admin.partitions(topics)).items()
        }
        return {one.topic for one in read_records(self.admin, ranges) if one.key}

    def formats(self):
        return {one.format for one in self.admin.positions("market").values()}

    def expected(self):
        with program()["app"].test(partitions=2) as t:
            for topic, key, value in self.sent:
                t.send_raw(topic, value, key=key.encode())
            return results({x: [(r.key, r.value) for r in t.read_raw(x)] for x in self.outputs})

    def check(self, running):
        records, wanted = defaultdict(list), self.expected()
        assert len(wanted) == len(self.outputs)

        def found():
            while batches := reader.poll(0.05, limit=500).batches:
                for one in chain(*batches.values()):
                    records[one.topic()].append((one.key(), one.value()))
            return results(records)

        logs = ClusterLogs(Cluster(ClientSettings(self.bootstrap)), "librdkafka")
        with closing(logs.open_reader(is_strict=True)) as reader:
            reader.assign({(name, number): 0 for name in self.outputs for number in range(2)})
            running.wait_until(found, wanted)


def results(records):
    """A table's last rows. A stream is compared whole, so a result that is written twice fails."""
    found = {}
    for topic, rows in records.items():
        if topic.removeprefix("out-") in program()["TABLES"]:
            rows = [row for row in dict(rows).items() if row[1] is not None]
        if rows:
            found[topic] = Counter(rows)
    return found


@pytest.mark.parametrize("state", variants("kept", "deleted"))
@pytest.mark.parametrize("release", [*between(FIFTH, SIXTH), *since(SEVENTH)])
def test_waiting_and_unread_records_give_their_results_once(release, state, tmp_path):
    """The views are partitioned up to 0.4.0, and gathered from 0.5.0 on."""
    folder, held_file = tmp_path / "worker", tmp_path / "held"
    levels, held = repartition_topics(release), set()
    topics = [*INPUTS, *chain(*levels)]
    held_file.touch()
    with broker(release, tmp_path / "data") as old:
        market = Market(old.bootstrap)
        env = {"MARKET_HELD": str(held_file)}
        with worker(release, PROGRAM, old.bootstrap, folder, env) as running:
            market.send(0, 3, 20)
            running.wait_until(lambda: max(market.formats(), default=0) >= LAYOUT_FORMAT)
            market.send(70, 66, 90)  # The first records get their results, and these ones wait.
            running.wait_until(lambda: market.unread(INPUTS), set())
            for second, level in enumerate(reversed(levels), 92):
                held.update(level)
                held_file.with_suffix(".new").write_text(" ".join(held))
                held_file.with_suffix(".new").replace(held_file)
                market.send(second, second - 10)
                # These records must pass the earlier topics before those are held too.
                running.wait_until(lambda: market.unread(topics), held)
        assert market.unread(topics) >= held
        old.kill()
    if state == "deleted":
        shutil.rmtree(folder / "state")
    with broker(TREE, tmp_path / "data", port=old.port):
        market.admin = admin_of(Cluster(ClientSettings(old.bootstrap)))
        market.send(68, 97)  # They go between the records that wait, and match some of them.
        with worker(TREE, PROGRAM, old.bootstrap, folder, {}) as running:
            running.wait_until(lambda: market.unread(INPUTS), set())
            market.send(1_000)
            market.check(running)
            running.stop()
