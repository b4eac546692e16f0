"""An app that was sent to another process does there what it does here."""

from __future__ import annotations

import subprocess
import sys
import threading

import pytest

import flowlog as fl
from flowlog.errors import ConfigError
from flowlog.running.shipping import pack_app, unpack_app

PROGRAM = """
import enum, sys
from collections.abc import Iterator
from dataclasses import dataclass
import msgspec
import flowlog as fl
from flowlog.running.shipping import pack_app

class Size(enum.Enum):
    SMALL = "s"
    LARGE = "l"

class Item(msgspec.Struct, frozen=True, rename="camel"):
    item_name: str
    size: Size
    count: int = 1
    tags: list[str] = []

    def weight(self) -> int:
        return self.count * FACTOR[self.size]

@dataclass
class Order:
    items: list[Item]

FACTOR = {Size.SMALL: 1, Size.LARGE: 10}
app = fl.App("shop")
orders = app.topic("orders", value=Order)

@app.stream(orders)
def items(order: Order) -> Iterator[Item]:
    yield from order.items

items.to(app.topic("items", value=Item))
weights = app.table(
    items.group_by(lambda item: item.item_name, name="by-name"),
    name="weights",
    window=fl.tumbling("10s"),
    agg=fl.agg(n=fl.count(), count=fl.sum("count")),
)
sys.stdout.buffer.write(pack_app(app))
"""
ELSEWHERE = """
import sys
from flowlog.running.shipping import unpack_app

app = unpack_app(sys.stdin.buffer.read())
orders, items = app.topics["orders"], app.topics["items"]
with app.test() as t:
    order = b'{"items": [{"itemName": "pen", "size": "l", "count": 4}, {"itemName": "cap", "size": "s"}]}'
    t.send(orders, orders.value_serde.decode(order))
    for record in t.read(items):
        print(record.value.item_name, record.value.weight(), record.value.tags)
"""


@pytest.mark.thorough
def test_functions_and_classes_of_a_script_go_along() -> None:
    packed = subprocess.run([sys.executable, "-c", PROGRAM], check=True, stdout=subprocess.PIPE)
    command = [sys.executable, "-c", ELSEWHERE]
    done = subprocess.run(command, input=packed.stdout, check=True, stdout=subprocess.PIPE)

    assert done.stdout.decode().splitlines() == ["pen 40 []", "cap 1 []"]


def test_what_cannot_be_sent_is_refused_with_a_way_out() -> None:
    app, lock = fl.App("locked"), threading.Lock()

    @app.stream("numbers")
    def number(value: int) -> int:
        with lock:
            return value

    with pytest.raises(ConfigError, match="locked cannot be sent to other processes") as told:
        pack_app(app)
    assert "inside the functions" in told.value.hint


def test_an_app_with_an_unannotated_function_compiles_in_the_worker() -> None:
    app = fl.App("app")
    app.topic("in", value=str).map(lambda text: len(text)).to(app.topic("out", value=int))
    unpack_app(pack_app(app)).topology()
