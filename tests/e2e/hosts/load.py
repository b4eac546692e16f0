"""A live trickle of orders, from an idempotent librdkafka producer with its default timeouts."""

from __future__ import annotations

import itertools
import json
import math
import time
from dataclasses import asdict, dataclass, field
from typing import Any, Final

from confluent_kafka import Producer

from flowlog.streams.partitioner import partition_of
from tests.e2e.hosts.app import PARTITIONS, Order
from tests.waiting import stretched

INTERVAL_S: Final = 2.0
"""Between two orders of a partition. Each round of orders costs the hosts several commits."""
FLUSH_S: Final = stretched(120)


def _key_of(partition: int) -> str:
    keys = (f"k{number}" for number in itertools.count())
    return next(key for key in keys if partition_of(key.encode(), PARTITIONS) == partition)


KEYS: Final = tuple(map(_key_of, range(PARTITIONS)))
"""One for each partition. They name the customers and the shops."""
DISCOUNTS: Final = {key: discount for discount, key in enumerate(KEYS, 1)}


@dataclass
class SentOrder:
    order: Order
    acknowledged_s: float = math.inf
    sent_s: float = field(default_factory=time.monotonic)


def orders_with(number: int, at: int) -> list[Order]:
    """One for each partition. A shop gets its orders from all of them in turn."""
    return [
        Order(key, number, KEYS[(number + index) % PARTITIONS], 10 * number + index + 1, at)
        for index, key in enumerate(KEYS)
    ]


class Load:
    def __init__(self, bootstrap: str) -> None:
        self.sent: list[SentOrder] = []
        self._producer = Producer({"bootstrap.servers": bootstrap, "enable.idempotence": True})

    def send_customers(self) -> None:
        for key, discount in DISCOUNTS.items():
            self._produce("customers", key, {"discount": discount})
        self.flush()

    def step(self) -> None:
        """Send the next orders, and note acknowledgements until more orders are due."""
        end_s = time.monotonic() + INTERVAL_S
        for order in orders_with(len(self.sent) // PARTITIONS, time.time_ns() // 1_000_000):
            self._send(SentOrder(order))
        while (left_s := end_s - time.monotonic()) > 0:
            self._producer.poll(left_s)

    def has_delivered(self, order_count: int) -> bool:
        """Whether the cluster has acknowledged the first orders."""
        return sum(one.acknowledged_s < math.inf for one in self.sent[:order_count]) == order_count

    def longest_wait_s(self) -> float:
        return max(min(one.acknowledged_s, time.monotonic()) - one.sent_s for one in self.sent)

    def flush(self) -> None:
        assert self._producer.flush(FLUSH_S) == 0, "the producer could not deliver its records"

    def _send(self, sent: SentOrder) -> None:
        def note(error: object, _: object) -> None:
            assert error is None, f"the producer gave up {sent.order}: {error}"
            sent.acknowledged_s = time.monotonic()

        self.sent.append(sent)
        self._produce("orders", sent.order.customer, asdict(sent.order), on_delivery=note)

    def _produce(self, topic: str, key: str, value: object, **options: Any) -> None:
        self._producer.produce(topic, json.dumps(value), key, partition=KEYS.index(key), **options)
