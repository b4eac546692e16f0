"""The input of the job `revenue`: three tables whose rows are added, replaced and deleted."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import asdict
from random import Random
from typing import Any

import msgspec
import pyarrow as pa

from benchmarks.streams.events import START_MS
from benchmarks.streams.programs.model import Customer, Item, Order
from benchmarks.streams.topics import create_input, publish


def write_shop(bootstrap: str, topic: str, count: int) -> Iterator[tuple[str, int, pa.Table]]:
    """Write about `count` changes. Yields each table's name, its number of records, and its last rows.

    Seven changes in ten add a row. The others replace a random one, or one in ten of them deletes it.
    """
    pick = Random(1).randrange
    customers, orders, items = count // 50 + 1, count * 14 // 100, count * 54 // 100
    tables: dict[str, tuple[int, Callable[[int], Any]]] = {
        "customers": (customers, lambda n: Customer(n, pick(25), f"Customer#{n:09}", "c" * 70)),
        "orders": (orders, lambda n: Order(n, pick(customers), pick(5), "o" * 50)),
        "items": (
            items,
            lambda n: Item(n, pick(orders), pick(10**6), pick(11), 1 + pick(50), "i" * 30),
        ),
    }
    for name, (size, make) in tables.items():
        changes = [(n, make(n)) for n in range(size)]
        changes += [(n := pick(size), make(n) if pick(10) else None) for _ in range(size * 3 // 7)]
        own = topic if name == "items" else f"{topic}-{name}"
        create_input(bootstrap, own)
        records = ((str(n), row and msgspec.json.encode(row), START_MS) for n, row in changes)
        last = pa.Table.from_pylist([asdict(row) for row in dict(changes).values() if row])
        yield name, publish(bootstrap, own, records), last
