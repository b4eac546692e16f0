"""An app goes on from what a released commit has stored, and gives the batch answer."""

import json
import shutil
import struct
from collections import Counter, defaultdict
from contextlib import ExitStack, closing
from itertools import chain
from pathlib import Path
from uuid import UUID

import pytest
from confluent_kafka import Producer

from flowlog.client.cluster import Cluster
from flowlog.client.cluster_logs import ClusterLogs
from flowlog.client.committed import committed_entries
from flowlog.client.offsets import Partition, end_offsets, partitions_of
from flowlog.client.records import ReceivedRecord
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic, create_topic, delete_records
from tests.upgrade.releases import (
    FIRST,
    SECOND,
    TREE,
    WAIT_S,
    broker,
    earlier_release,
    since,
    variants,
    worker,
)

PROGRAM = Path(__file__).parent / "stored" / "shop.py"
BUYERS = range(6)
START_MS = 1_780_000_000_000
PER_BUYER = [
    "str",
    "uuid",
    "date",
    "time",
    "datetime",
    "decimal",
    "newtype",
    "pair",
    "model",
    "rec",
]
INPUTS = ["sales", "spread", "users"]
WINDOWS = ["closed", "closed-by"]


class Shop:
    """Feeds `stored/shop.py`, and computes what its outputs must hold."""

    def __init__(self, bootstrap, folder, *, joins):
        self.name, self.bootstrap, self.folder, self.joins = "shop", bootstrap, folder, joins
        self.cluster = Cluster(ClientSettings(bootstrap=bootstrap))
        self.sales, self.users, self.user_changes, self.named = [], {}, 0, []
        self._outputs = defaultdict(list)
        self._reader = None
        self._totals = [*PER_BUYER, *(["state", "mean"] if joins else [])]
        others = ["enum", "baskets", "users", "initials", *(["named"] if joins else [])]
        self._names = [*self._totals, *WINDOWS, *others]
        for name in [*INPUTS, *(f"out-{name}" for name in self._names)]:
            count = 3 if name in ("spread", "users") else 1
            create_topic(self.cluster, NewTopic(f"shop-{name}", count, -1, {"retention.ms": "-1"}))

    def worker(self, release, place="one", fault="", without=""):
        env = {"SHOP": self.name, "SHOP_FAULT": fault, "SHOP_JOINS": "1" * self.joins}
        env["SHOP_WITHOUT"] = without
        return worker(release, PROGRAM, self.bootstrap, self.folder / place, env)

    def _write(self, rows):
        producer = Producer({"bootstrap.servers": self.bootstrap, "partitioner": "murmur2_random"})
        for topic, key, value, second in rows:
            producer.produce(f"shop-{topic}", value, key, timestamp=START_MS + second * 1000)
        assert producer.flush(WAIT_S) == 0

    def sell(self, *seconds):
        rows = []
        for second in seconds:
            for buyer in BUYERS:
                cents = 100 * buyer + second + 1
                self.sales.append((second, buyer, cents))
                self.named.append(f"{self.users.get(buyer)} {cents}".encode())
                value = json.dumps({"buyer": buyer, "cents": cents})
                rows += [(topic, str(buyer), value, second) for topic in ("sales", "spread")]
        self._write(rows)

    def set_users(self, second, users):
        self.users |= users
        self.user_changes += len(users)
        self._write([("users", str(buyer), user, second) for buyer, user in users.items()])

    def expected(self):
        totals, sizes, counts, windows, now = Counter(), Counter(), Counter(), Counter(), {}
        for second, buyer, cents in self.sales:
            totals[buyer] += cents
            sizes[buyer % 2] += cents
            counts[buyer] += 1
            now[buyer] = max(second, now.get(buyer, 0))
            if second // 10 == now[buyer] // 10:
                windows[second // 10, buyer] += cents
        closed = [(at, total) for (at, buyer), total in windows.items() if at < now[buyer] // 10]
        wanted = dict.fromkeys(self._totals, sorted(totals.values()))
        wanted |= dict.fromkeys(WINDOWS, sorted(closed))
        wanted["enum"] = sorted(sizes.values())
        wanted["baskets"] = sorted((totals[buyer], counts[buyer]) for buyer in totals)
        wanted["users"] = self.user_changes
        if self.joins:
            wanted["named"] = sorted(self.named)
        names = [user for user in self.users.values() if user not in (None, "Cy")]
        wanted["initials"] = Counter(name[0] for name in names)
        return wanted

    def found(self):
        """The last value of each key, by its bytes: a key in two spellings shows twice."""
        if self._reader is None:
            self._reader = ClusterLogs(self.cluster, "librdkafka").open_reader(is_strict=True)
            self._reader.assign({(f"shop-out-{name}", 0): 0 for name in self._names})
        while batches := self._reader.poll(0.05, limit=500).batches:
            for item in map(ReceivedRecord.of, chain(*batches.values())):
                self._outputs[item.topic.removeprefix("shop-out-")].append(item)
        last = {name: {r.key: r.value for r in self._outputs[name]} for name in self._names}
        found = {name: sorted(map(int, last[name].values())) for name in [*self._totals, "enum"]}
        for name in WINDOWS:
            found[name] = sorted((_window(r.key), int(r.value)) for r in self._outputs[name])
        found["baskets"] = sorted(tuple(json.loads(v).values()) for v in last["baskets"].values())
        found["users"] = len(self._outputs["users"])
        if self.joins:
            found["named"] = sorted(record.value for record in self._outputs["named"])
        initials = {key.decode(): int(value or 0) for key, value in last["initials"].items()}
        found["initials"] = +Counter(initials)
        return found

    def check(self, running):
        running.wait_until(self.found, self.expected())

    def has_read_inputs(self):
        parts = [p for t in INPUTS for p in partitions_of(self.cluster, f"shop-{t}")]
        read = committed_entries(self.cluster, self.name)
        offsets = {Partition(entry.topic, entry.partition): entry.offset for entry in read}
        return all(offsets.get(p, 0) == end for p, end in end_offsets(self.cluster, parts).items())

    def close(self):
        if self._reader is not None:
            self._reader.close()
        self._reader, self._outputs = None, defaultdict(list)


def _window(key):
    return (struct.unpack(">q", key[-8:])[0] - START_MS) // 10_000


def begin(shop, release):
    shop.set_users(-2, {0: "Ada", 1: "Alan", 2: "Bob", 3: "Cy"})
    shop.sell(0, 5, 12, 18, 25)
    with shop.worker(release) as running:
        shop.check(running)
        shop.set_users(26, {3: None})
        shop.check(running)
        running.stop()


def go_on(shop, running):
    shop.set_users(30, {1: "Bea"})
    shop.sell(31, 45, 100)
    shop.check(running)
    total = sum(cents for _, buyer, cents in shop.sales if buyer == 2)
    assert running.get(f"tables/by-uuid/{UUID(int=2)}")["value"] == total
    assert running.get("tables/by-newtype/c2")["value"] == total
    users = running.rows("shop-users")
    assert users == {str(buyer): user for buyer, user in shop.users.items() if user}


@pytest.mark.parametrize("state", variants("kept", "deleted"))
@pytest.mark.parametrize("release", since(FIRST))
def test_an_app_and_its_broker_go_on_after_a_stop(release, state, tmp_path):
    with broker(release, tmp_path / "data") as old:
        shop = Shop(old.bootstrap, tmp_path, joins=release != FIRST)
        with closing(shop):
            begin(shop, release)
        if state == "kept":  # As retention does: only the local store has these rows.
            users = partitions_of(shop.cluster, "shop-users")
            delete_records(shop.cluster, end_offsets(shop.cluster, users))
    if state == "deleted":
        shutil.rmtree(tmp_path / "one" / "state")
    with broker(TREE, tmp_path / "data", port=old.port), closing(shop):
        shop.cluster = Cluster(shop.cluster.settings)
        shop.sell(6)  # Its window is closed.
        with shop.worker(TREE) as running:
            shop.check(running)
            running.stop()
        with shop.worker(TREE) as running:
            go_on(shop, running)


@earlier_release
def test_the_checks_fail_without_the_migration_of_keys(tmp_path):
    with broker(TREE, tmp_path / "data") as server:
        shop = Shop(server.bootstrap, tmp_path, joins=False)
        with closing(shop):
            begin(shop, FIRST)
            shop.sell(31)
            with shop.worker(TREE, without="choose_spelling") as running:
                # Each buyer has a second total, so `Shop.check` can never pass.
                running.wait_until(lambda: len(shop.found()["uuid"]), 2 * len(BUYERS))
                assert len(shop.expected()["uuid"]) == len(BUYERS)


@earlier_release
def test_killed_workers_of_the_first_release_and_waiting_records_count_once(tmp_path):
    with broker(TREE, tmp_path / "data") as server:
        shop = Shop(server.bootstrap, tmp_path, joins=False)
        with closing(shop):
            begin(shop, FIRST)
            shop.sell(26, 27)
            with shop.worker(FIRST, fault="crash") as running:
                assert running.process.wait(WAIT_S) == 9, running.log
            shop.set_users(27, {4: "Dan"})
            with shop.worker(FIRST, fault="wait") as running:  # It writes those records again.
                running.wait_until(shop.has_read_inputs)
                running.stop()
            shop.sell(28, 29)
            with shop.worker(FIRST, fault="crash") as running:
                assert running.process.wait(WAIT_S) == 9, running.log
            with shop.worker(TREE) as running, shop.worker(TREE, "two"):  # Both try to convert.
                go_on(shop, running)


@earlier_release
def test_a_worker_waits_for_those_of_the_first_release_to_stop(tmp_path):
    with broker(TREE, tmp_path / "data") as server:
        shop = Shop(server.bootstrap, tmp_path, joins=False)
        shop.set_users(-2, {0: "Ada", 1: "Alan", 2: "Bob"})
        shop.sell(0, 12)
        with closing(shop), shop.worker(FIRST) as old:
            shop.check(old)
            with shop.worker(TREE, "two") as new:
                new.wait_until(lambda: "cannot run beside" in new.log)
                shop.sell(25)
                shop.check(old)
                old.stop()
                go_on(shop, new)


@pytest.mark.parametrize("release", since(SECOND))
def test_workers_are_replaced_one_by_one(release, tmp_path):
    with broker(TREE, tmp_path / "data") as server, ExitStack() as stack:
        shop = stack.enter_context(closing(Shop(server.bootstrap, tmp_path, joins=True)))
        shop.set_users(-2, {0: "Ada", 1: "Alan", 2: "Bob"})
        workers = {at: stack.enter_context(shop.worker(release, at)) for at in ("one", "two")}
        shop.sell(0, 5)
        shop.check(workers["one"])
        for second, place in ((12, "one"), (22, "two")):
            shop.sell(second)
            workers[place].stop()
            new = workers[place] = stack.enter_context(shop.worker(TREE, place))
            new.wait_until(lambda new=new: "to be restored" in new.log)
            shop.sell(second + 5)
            shop.check(new)
        go_on(shop, workers["one"])
