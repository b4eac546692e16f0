"""The shop's traffic, and the results that a batch job computes from it."""

import json
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from random import Random

from confluent_kafka import Producer

INTERVAL_S = 1.0
WINDOW_MS = 300_000
COUPONS = {"1": 60, "3": 36, "ten": 3, "void": 1}
"""Their weights. The shop fails on "ten" until it is fixed, and always on "void"."""


class OrderTraffic:
    def __init__(self, bootstrap):
        settings = {
            "enable.idempotence": True,
            "partitioner": "murmur2_random",
            "topic.metadata.refresh.interval.ms": 5000,
        }
        self._producer = Producer({"bootstrap.servers": bootstrap, **settings})
        self._random = Random(1)
        self._start_ms = int(time.time() - 6 * 3600) * 1000
        self._sending = threading.Lock()
        self.orders = []

    def send(self, count, **fields):
        """Their times are a second apart. Over 60 at once could be late for a running window."""
        random, errors = self._random, []
        with self._sending:
            for _ in range(count):
                order = {
                    "id": len(self.orders),
                    "at": self._start_ms + 1000 * len(self.orders),
                    "customer": f"customer-{random.randrange(200)}",
                    "product": f"product-{random.randrange(12)}",
                    "quantity": random.randint(1, 4),
                    "cents": 25 * random.randint(1, 400),  # Quarters are exact as floats.
                    "coupon": random.choices(list(COUPONS), COUPONS.values())[0],
                } | fields
                self.orders.append(order)
                self._producer.produce(
                    "orders",
                    json.dumps(order),
                    order["customer"],
                    timestamp=order["at"],
                    on_delivery=lambda error, _: errors.append(error),
                )
            self._producer.flush()
            assert errors == [None] * count

    @contextmanager
    def flowing(self):
        def flow():
            while not stop.wait(INTERVAL_S):
                self.send(1)

        stop = threading.Event()
        with ThreadPoolExecutor(1) as thread:
            done = thread.submit(flow)
            try:
                yield
            finally:
                stop.set()
            done.result()


def batch_answer(orders, features, erased):
    """The tables, and the ids of the orders with an open letter. `erased` has ids of orders too."""
    spent, sold, points, shipped, recent = (Counter() for _ in range(5))
    letters = []
    for order in orders:
        customer, product, coupon = order["customer"], order["product"], order["coupon"]
        sold[product] += order["quantity"] if "quantities" in features else 1
        shipped[product] += order["quantity"]
        recent[product, order["at"] // WINDOW_MS * WINDOW_MS] += 1
        if order["id"] in erased:
            continue
        spent[customer] += order["cents"] if "cents" in features else order["cents"] / 100
        if coupon.isdigit():
            points[customer] += int(coupon) * (2 if "double" in features else 1)
        elif coupon == "ten" and "coupons" in features:
            points[customer] += 10
        else:
            letters.append(order["id"])
    tables = {"spent": spent, "sold": sold, "points": points, "shipped": shipped}
    if "windows" in features:
        tables["recent"] = recent
    if "loyal" in features:
        tables["loyal"] = {customer: total for customer, total in points.items() if total >= 20}
    return tables, letters
