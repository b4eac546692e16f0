"""Orders and customers of some minutes, and the app that joins them; a process of its own can run it."""

from __future__ import annotations

import json
import os
import time
from collections import Counter
from contextlib import ExitStack
from dataclasses import dataclass
from typing import Any

import flowlog as fl
from flowlog.client.cluster import Cluster
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic, create_topic
from tests.e2e.running_worker import counting_committed, producing, read_committed

PARTITIONS = 4
CUSTOMERS = 20
ORDER_MS = 10
CHANGE_MS = 1_000
"""Each customer changes so often."""


@dataclass
class Order:
    customer: str
    at: int


@dataclass
class Customer:
    id: str = ""
    since: int = 0


def make_app(name: str, *, is_table_behind_by: bool) -> fl.App:
    """Joins orders with customers, and says of which time they are."""
    app = fl.App(name, partitions=PARTITIONS)
    orders = app.topic(f"{name}-orders", value=Order)
    out = app.topic(f"{name}-out", value=tuple[int, int])

    def pack(order: Order, customer: Customer) -> tuple[int, int]:
        return order.at, customer.since

    if is_table_behind_by:
        changes = app.topic(f"{name}-customers", value=Customer)

        @app.table(changes, by=lambda customer: customer.id)
        def customers(_: Customer, row: Customer) -> Customer:
            return row

        app.join(orders, customers, to=out)(pack)
    else:
        rows = app.table(f"{name}-customers", value=Customer)
        app.join(orders.by(lambda order: order.customer, name="by-customer"), rows, to=out)(pack)
    return app


class Backlog:
    """Writes the topics of `make_app`, and knows what has to come out."""

    def __init__(
        self, bootstrap: str, name: str, *, order_count: int, is_table_behind_by: bool
    ) -> None:
        self._bootstrap = bootstrap
        self._name = name
        self._is_table_behind_by = is_table_behind_by
        self._order_count = order_count
        now_ms = time.time_ns() // 1_000_000
        self._base_ms = (now_ms - order_count * ORDER_MS) // CHANGE_MS * CHANGE_MS - 60_000
        self._expected: Counter[tuple[int, int]] = Counter()
        cluster = Cluster(ClientSettings(bootstrap=bootstrap))
        for topic in ("orders", "customers", "out"):
            create_topic(cluster, NewTopic(f"{name}-{topic}", PARTITIONS))
        self._open = ExitStack()
        self._joined_count = self._open.enter_context(
            counting_committed(bootstrap, f"{name}-out", PARTITIONS)
        )

    def close(self) -> None:
        self._open.close()

    def write_first(self) -> None:
        """One order and its customer: what a table has at the first start is read before all else."""
        with producing(self._bootstrap) as producer:
            self._change_customers(producer, self._base_ms)
            self._order(producer, 0, partition=0)

    def write_rest(self) -> None:
        """What the app misses while it is down; the first partitions have most of it."""
        with producing(self._bootstrap) as producer:
            for number in range(CUSTOMERS, self._order_count):
                if number * ORDER_MS % CHANGE_MS == 0:
                    self._change_customers(producer, self._base_ms + number * ORDER_MS)
                self._order(producer, number, partition=min(number % 7, PARTITIONS - 1))
                if number % 1_000 == 0:
                    producer.poll(0)

    @property
    def is_joined(self) -> bool:
        """Whether as much has come out as has to."""
        return self.has_joined(self._expected.total())

    def has_joined(self, count: int) -> bool:
        """Whether so much has come out."""
        return self._joined_count() >= count

    def differences(self) -> list[Any]:
        """Orders that are missing, there twice, or were joined with another row."""
        found = Counter(self._results())
        return [sorted(self._expected - found)[:9], sorted(found - self._expected)[:9]]

    def _change_customers(self, producer: Any, at: int) -> None:
        for customer in range(CUSTOMERS):
            row = {"id": str(customer), "since": at + customer}
            place = {"partition": at // CHANGE_MS % PARTITIONS} if self._is_table_behind_by else {}
            self._produce(producer, "customers", row, customer, at + customer, place)

    def _order(self, producer: Any, number: int, *, partition: int) -> None:
        at, customer = self._base_ms + number * ORDER_MS, number * 7919 % CUSTOMERS
        self._expected[at, (at - customer) // CHANGE_MS * CHANGE_MS + customer] += 1
        place = {} if self._is_table_behind_by else {"partition": partition}
        self._produce(
            producer, "orders", {"customer": str(customer), "at": at}, customer, at, place
        )

    def _produce(
        self, producer: Any, topic: str, value: Any, key: int, at: int, place: dict[str, int]
    ) -> None:
        row = json.dumps(value)
        producer.produce(f"{self._name}-{topic}", row, key=str(key), timestamp=at, **place)

    def _results(self) -> list[tuple[int, int]]:
        messages = read_committed(self._bootstrap, f"{self._name}-out")
        return [(at, since) for at, since in (json.loads(m.value()) for m in messages)]


app = make_app(os.environ.get("JOINED_BACKLOG", "joined"), is_table_behind_by=False)
"""For `flowlog worker`."""
