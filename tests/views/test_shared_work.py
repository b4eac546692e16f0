"""Views of one input decode each of its rows once, and none can disturb another."""

import json
from collections.abc import Iterator
from dataclasses import asdict, dataclass
from typing import Any

import pytest

import flowlog as fl

FORMS = [
    "select who, sum(n) s from {} where n > {} group by all",
    "select who, n from {} where n > {}",
    "select _key, n * 2 d from {} where n > {}",
    "select who, n from {} where n > {} order by n desc limit 1",
]


@dataclass
class Order:
    who: str
    n: int
    extra: dict[str, Any]


def decodes_of_an_update(kind, forms):
    """Only of rows that no view keeps: behind a repartition topic, a group decodes its own."""
    decoded = []

    def decode(data):
        decoded.append(data)
        return Order(**json.loads(data))

    app = fl.App("app")
    serde = fl.serde(Order, encode=lambda one: json.dumps(asdict(one)).encode(), decode=decode)
    getattr(app, kind)("orders", value=serde)
    for number, form in enumerate(forms):
        app.view(f"v{number}", form.format("orders", 10 + number)).to(f"out{number}")
    with app.test() as t:
        t.send("orders", Order("ada", 1, {}), key="k")
        decoded.clear()
        t.send("orders", Order("ada", 2, {}), key="k")
    return len(decoded)


@pytest.mark.parametrize("kind", ["table", "topic"])
def test_more_views_decode_no_more_rows(kind):
    assert decodes_of_an_update(kind, FORMS * 3) == decodes_of_an_update(kind, FORMS) <= 5


def tagged(extra: dict[str, Any]) -> int:
    extra[str(len(extra))] = 0
    return len(extra)


@pytest.mark.parametrize("kind", ["table", "topic"])
def test_code_that_changes_its_input_changes_no_other_view(kind):
    app = fl.App("app")
    orders = getattr(app, kind)("orders", value=Order)
    for name in "ab":
        app.view(f"{name}1", "select tagged(extra) k from orders", functions=[tagged]).to(name)
        twice = "select extra from orders union all select extra from orders"
        listed = app.view(f"{name}2", f"with w as ({twice}) from w union all from w")

        @app.stream(listed, name=f"{name}3", to=name)
        def spoil(row: dict) -> dict:
            return {"k": tagged(row["extra"])}

    app.view("first", "select who from orders").to("who")
    with app.test() as t:
        t.send(orders, Order("ada", 1, {}), key="k")
        assert [one.value["k"] for name in "ab" for one in t.read(name)] == [1] * 10


def test_each_view_reports_its_own_failure_of_a_shared_row():
    app = fl.App("app", on_error=fl.dlq())
    app.table("orders", value=Order)
    good = app.view("good", "select _key, n + 1 m from orders")
    for name in "ab":
        app.view(name, "select who::int i from orders")
    with app.test() as t:
        t.send("orders", Order("ada", 1, {}), key="k")
        assert sorted(one.step for one in t.dead_letters()) == ["a", "b"]
        assert t.table(good)["k"]["m"] == 2


@dataclass
class Part:
    n: int
    time: int


def test_a_view_keeps_its_own_copy_of_a_value_that_a_generator_changes_again():
    app = fl.App("app", partitions=1)
    wholes, _ = (app.topic(name, key=str, value=Part, ts="time") for name in ("wholes", "others"))

    @app.stream(wholes)
    def parts(one: Part) -> Iterator[Part]:
        for one.n in range(3):
            yield one

    near = "o.time between p.time - 10 and p.time + 10"
    sql = f"select p.n from parts p join others o on p._key = o._key and {near}"
    app.view("v", sql, grace="1s").to("out")
    with app.test() as t:
        for topic in "others", "wholes":
            t.send(topic, Part(9, 1_600_000_000_000), key="k")
        assert [one.value["n"] for one in t.read("out")] == [0, 1, 2]
