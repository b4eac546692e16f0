"""The examples as real workers: one is killed in the middle, and nothing is lost or doubled."""

from __future__ import annotations

import json
import os
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Producer, TopicPartition

from flowlog.client.cluster import Cluster
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic, create_topic
from flowlog.testing.broker_process import BrokerProcess
from tests.e2e.worker_process import WorkerProcess
from tests.waiting import wait_until

pytestmark = pytest.mark.e2e

EXAMPLES = Path(__file__).parents[2] / "examples"
BROKER = {
    "group.initial.rebalance.delay.ms": "0",
    "group.min.session.timeout.ms": "500",
    "num.partitions": "3",
    "offsets.topic.num.partitions": "4",
    "transaction.state.log.num.partitions": "4",
}
EXTERNAL = os.environ.get("FLOWLOG_TEST_BOOTSTRAP")
"""A fresh Apache Kafka, for instance: the examples' topics have fixed names."""
# A killed worker is missed soon; a broker that is not ours may not allow that.
WORKER = {} if EXTERNAL else {"session.timeout.ms": "2000", "heartbeat.interval.ms": "300"}

Records = Iterable[tuple[str | None, object]]


class Example:
    """A worker of one example, and the broker's other clients."""

    def __init__(self, name: str, bootstrap: str, folder: Path) -> None:
        app = f"{EXAMPLES / name}.py"
        self.worker = WorkerProcess(app, bootstrap, folder, name, WORKER)
        self._bootstrap = bootstrap
        self._producer = Producer(
            {"bootstrap.servers": bootstrap, "partitioner": "murmur2_random", "linger.ms": 5}
        )

    def start(self) -> None:
        """Start the worker and wait until it has its partitions."""
        self.worker.start()
        wait_until(lambda: self.worker.ask("/readyz") is not None, what="ready")

    def send(self, topic: str, records: Records) -> None:
        for key, value in records:
            self._producer.produce(topic, json.dumps(value), key)
        assert self._producer.flush(30) == 0

    def read(self, topic: str) -> list[tuple[str, Any]]:
        """Keys and values of all committed records of a topic, by partition."""
        consumer = Consumer(
            {
                "bootstrap.servers": self._bootstrap,
                "group.id": "reader",
                "enable.partition.eof": True,
            }
        )
        partitions = consumer.list_topics(topic, 10).topics[topic].partitions
        consumer.assign([TopicPartition(topic, p, OFFSET_BEGINNING) for p in partitions])
        found, ended = [], 0
        try:
            while ended < len(partitions):
                message = consumer.poll(10)
                assert message is not None, f"{topic} has no end"
                error = message.error()
                if error is None:
                    found.append((message.partition(), message.key(), json.loads(message.value())))
                else:
                    assert error.code() == KafkaError._PARTITION_EOF, error
                    ended += 1
        finally:
            consumer.close()
        found.sort(key=lambda record: record[0])
        return [(key.decode(errors="replace") if key else "", value) for _, key, value in found]

    def run(self, topic: str, records: list[Any], out: str, count: int) -> list[tuple[str, Any]]:
        """Send records, kill the worker half-way, and give what it has written in the end."""
        half = len(records) // 2
        self.send(topic, records[:half])
        wait_until(lambda: len(self.read(out)) > 0, what="at work")
        self.send(topic, records[half:])
        self.worker.kill()
        self.start()
        wait_until(lambda: len(self.read(out)) >= count, what=f"{count} records in {out}")
        self.worker.stop()
        return self.read(out)


@pytest.fixture(scope="module")
def bootstrap(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    if EXTERNAL:
        yield EXTERNAL
        return
    with BrokerProcess(tmp_path_factory.mktemp("broker"), BROKER) as broker:
        yield broker.bootstrap


@pytest.fixture
def example(request: pytest.FixtureRequest, bootstrap: str, tmp_path: Path) -> Iterator[Example]:
    if request.param == "visits":  # Its results have old timestamps: retention would delete them.
        topic = NewTopic("visits", 3, -1, {"retention.ms": "-1"})
        create_topic(Cluster(ClientSettings(bootstrap=bootstrap)), topic)
    example = Example(request.param, bootstrap, tmp_path)
    try:
        example.start()
        yield example
    finally:
        example.worker.close()


@pytest.mark.parametrize("example", ["invoices"], indirect=True)
@pytest.mark.thorough
def test_every_order_has_one_invoice(example: Example) -> None:
    users = [f"user{n}" for n in range(10)]
    example.send("customers", [(user, {"name": user.title(), "discount": 0.5}) for user in users])
    wait_until(lambda: _entries(example, "customers") == len(users), what="known")
    orders = [
        (None, {"id": n, "customer": users[n % len(users)], "total": 2.0 * n}) for n in range(2000)
    ]
    invoices = [value for _, value in example.run("orders", orders, "invoices", len(orders))]
    assert sorted(invoices, key=lambda invoice: invoice["order"]) == [
        {"order": n, "name": users[n % len(users)].title(), "total": 1.0 * n} for n in range(2000)
    ]


@pytest.mark.parametrize("example", ["visits"], indirect=True)
@pytest.mark.slow
def test_every_visit_is_given_once_and_whole(example: Example) -> None:
    """Each user clicks five times in every hour: as many visits as hours."""
    hours, users = 40, [f"user{n}" for n in range(10)]
    clicks = [
        (user, {"user": user, "page": f"/{hour}/{n}", "at": _time(hour, n)})
        for hour in range(hours)
        for n in range(5)
        for user in users
    ]
    clicks.append(("end", {"user": "end", "page": "/", "at": _time(hours + 1, 0)}))
    visits = example.run("clicks", clicks, "visits", hours * len(users))
    pages = sorted(visit["pages"] for _, visit in visits)
    assert pages == sorted(
        [f"/{hour}/{n}" for n in range(5)] for hour in range(hours) for _ in users
    )


@pytest.mark.parametrize("example", ["bank"], indirect=True)
@pytest.mark.thorough
def test_every_command_leads_to_one_event_and_no_account_is_overdrawn(example: Example) -> None:
    accounts = [f"account{n}" for n in range(10)]
    commands: list[tuple[str, Any]] = []
    for n in range(200):
        kind, amount = ("deposit", n) if n % 3 == 0 else ("withdraw", n // 2 + n % 7)
        commands += [(account, {"kind": kind, "amount": amount}) for account in accounts]
    events = example.run("commands", commands, "events", len(commands))
    balances = _bank(commands)
    for account in accounts:
        given = [event for key, event in events if key == account]
        assert given == balances[account][0]
    example.start()

    def balance(account: str) -> int | None:
        answer = example.worker.ask(f"/v1/tables/balances/{account}")
        return answer and answer["value"]

    expected = [balances[account][1] for account in accounts]
    wait_until(lambda: list(map(balance, accounts)) == expected, what="all events applied")


def _bank(commands: Records) -> dict[str | None, tuple[list[Any], int]]:
    """Events and balance of each account, worked out one command after the other."""
    found: dict[str | None, tuple[list[Any], int]] = {}
    for account, command in commands:
        assert isinstance(command, dict)
        events, balance = found.get(account, ([], 0))
        kind, amount = "deposited", command["amount"]
        if command["kind"] == "withdraw":
            kind = "withdrawn" if amount <= balance else "declined"
        balance += {"deposited": amount, "withdrawn": -amount, "declined": 0}[kind]
        found[account] = [*events, {"kind": kind, "amount": amount}], balance
    return found


def _time(hour: int, minute: int) -> str:
    return f"2026-01-{5 + hour // 24:02}T{hour % 24:02}:{minute:02}:00Z"


def _entries(example: Example, table: str) -> int:
    answer = example.worker.ask(f"/v1/tables/{table}?limit=1000")
    return 0 if answer is None else len(answer["entries"])
