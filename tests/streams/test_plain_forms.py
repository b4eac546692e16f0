"""Fields by name, derived names, `on=` for every join, single aggregates, and sinks in `to=`."""

from dataclasses import dataclass
from decimal import Decimal
from pathlib import Path

import pytest

import flowlog as fl
from flowlog.streams.api.join_kinds import KINDS
from flowlog.streams.topology.identity.definition import define


@dataclass
class Order:
    customer: str | None
    item: str = "tea"
    amount: int | None = 1
    price: Decimal = Decimal("0.10")


def shop(value=Order):
    app = fl.App("shop")
    return app, app.topic("orders", value=value), app.table("cities", value=str)


def results(t, topic="out"):
    return [(one.key, one.value) for one in t.read(topic)]


def test_a_name_and_its_lambda_have_one_definition_and_another_name_has_not():
    def definition(by):
        app, orders, _ = shop()
        app.table(orders, by=by, agg=fl.agg(n=fl.count()), name="counts")
        return define(app.topology(), {}).id

    assert definition("item") == definition(lambda order: order.item) != definition("customer")
    assert definition(("item", "amount")) == definition(lambda order: (order.item, order.amount))


def test_steps_without_names_are_named_by_their_fields_and_share_a_grouping():
    app, orders, _ = shop()
    pairs, items = orders.by(["customer", "item"]).count(), orders.by("item").count()
    last = orders.by("item").to_table(name="last")
    assert (pairs.name, items.name) == ("orders-by-customer-item-count", "orders-by-item-count")
    assert sum(one.kind == "repartition" for one in app.topology().internal_topics) == 2
    with app.test(partitions=3) as t:
        for customer in "ada", "bob", "ada":
            t.send(orders, Order(customer))
        assert dict(t.table(pairs).items()) == {("ada", "tea"): 2, ("bob", "tea"): 1}
        assert (t.table(items)["tea"], t.table(last)["tea"].item) == (3, "tea")


def test_an_entry_of_a_dict_may_have_any_name():
    app, orders, _ = shop(dict)
    counts = orders.by("it's an item", key=str).count()
    with app.test() as t:
        t.send(orders, {"it's an item": "tea"})
        assert t.table(counts)["tea"] == 1


@pytest.mark.parametrize(
    ("declare", "said"),
    [
        (lambda app, x, table: x.by("custmer"), "Order has no field 'custmer'"),
        (lambda app, x, table: x.by(lambda order: order.item), "with a lambda needs a name"),
        (lambda app, x, table: x.by(3), "is not a field's name"),
        (lambda app, x, table: x.map(lambda one: [one]).by("item"), "type is not known"),
        (lambda app, x, table: app.join(x, table, on="city")(pair), "has no field 'city'"),
        (lambda app, x, table: app.join(x, table, on="amount")(pair), "no record would match"),
        (lambda app, x, table: app.join(x, table, grace="1s"), "with a table has no grace="),
        (lambda app, x, table: app.join(x, table, how="inside"), "no inside join"),
    ],
)
def test_mistakes_are_refused_at_the_declaration(declare, said):
    with pytest.raises(fl.FlowlogError, match=said):
        declare(*shop())


def pair(order: Order, city: str | None) -> str:
    return f"{order.item} to {city}"


@pytest.mark.parametrize("on", ["customer", lambda order: order.customer])
@pytest.mark.parametrize(
    ("kind", "key"),
    [("table", "ada"), ("history", "ada"), ("stream", "ada"), ("global", "o1"), ("tables", "o1")],
)
def test_on_names_the_partners_key_in_each_kind_of_join(kind, key, on):
    app = fl.App("shop")
    orders, cities = app.topic("orders", value=Order), app.topic("cities", value=str)
    left = app.table(orders) if kind == "tables" else orders
    right = {"stream": lambda one: one, "global": app.global_table}.get(kind, app.table)(cities)
    options = {"history": {"history": "1h"}, "stream": {"within": "1h"}}.get(kind, {})
    app.join(left, right, on=on, to="out", **options)(pair)
    with app.test(partitions=3) as t:
        t.send(cities, "Rome", key="ada")
        t.send(orders, Order("ada"), key="o1")
        t.send(orders, Order("bob"), key="o2")
        t.finish()
        assert results(t) == [(key, "tea to Rome")]


def test_a_left_join_fails_a_record_that_on_gives_no_key_and_keeps_the_others():
    app, orders, cities = shop()
    app.join(orders, cities, on="customer", how="left", to="out", on_error=fl.dlq())(pair)
    with app.test() as t:
        t.send(orders, Order(None))
        t.send(orders, Order("bob"))
        assert (results(t), len(t.dead_letters())) == ([("bob", "tea to None")], 1)


@pytest.mark.parametrize("of_rows", [False, True])
@pytest.mark.parametrize(
    ("column", "expected"),
    [
        (fl.count(), 3),
        (fl.sum("amount"), 4),
        (fl.sum("price"), Decimal("0.30")),
        (fl.mean("price"), Decimal("0.1")),
        (fl.max("item"), "tea"),
        (fl.count_distinct("customer", exact=True), 2),
        (fl.top(1, by="amount"), [Order("bob", amount=3)]),
    ],
)
def test_a_single_aggregate_gives_its_value(column, expected, of_rows):
    app, orders, _ = shop()
    source = app.table(orders) if of_rows else orders
    table = app.table(source, by="item", agg=column, name="figure", drop_empty=of_rows).to("out")
    with app.test() as t:
        for key, order in enumerate(
            [Order("ada", amount=None), Order("ada"), Order("bob", amount=3)]
        ):
            t.send(orders, order, key=str(key))
            t.restart(wipe_state=True)
        assert t.table(table)["tea"] == results(t)[-1][1] == expected
        assert type(t.table(table)["tea"]) is type(expected)
        for key in "012" if of_rows else ():
            t.send(orders, fl.Tombstone, key=key)
        assert (t.table(table).get("tea") is None) == of_rows


def test_a_single_aggregate_that_may_be_none_is_refused():
    app, orders, _ = shop()
    with pytest.raises(fl.ConfigError, match="a row cannot be None"):
        app.table(orders, by="item", agg=fl.min("amount"), name="least")
    with pytest.raises(fl.ConfigError, match="add drop_empty=True"):
        app.table(orders.to_table(name="last"), by="item", agg=fl.min("price"), name="cheapest")


def test_a_single_aggregate_works_in_windows_and_in_sql_sinks(tmp_path):
    app, orders, _ = shop()
    hours = app.table(
        orders, by="item", agg=fl.sum("price"), name="hours", window=fl.hopping("1h", every="30m")
    )
    hours.to(sink := fl.io.sql(f"sqlite:///{tmp_path}/shop.db", table="hours"))
    with app.test() as t:
        for _ in range(2):
            t.send(orders, Order("ada"))
        assert [one.value for one in t.windows(hours, "tea")] == [Decimal("0.20")] * 2
        assert results(t, sink)[-1][1] == Decimal("0.20")


def test_count_takes_a_ttl():
    app, orders, _ = shop()
    counts = orders.by("item").count(ttl="1h", on_error="skip")
    with app.test() as t:
        t.send(orders, Order("ada"))
        t.advance("2h")
        t.send(orders, Order("ada"))
        assert t.table(counts)["tea"] == 1


def test_to_takes_a_sink(tmp_path):
    app, orders, cities = shop()
    sink = fl.io.jsonl(tmp_path / "parcels.jsonl")
    app.join(orders, cities, on="customer", how="left", to=sink)(pair)
    with app.test() as t:
        t.send(orders, Order("ada"))
        assert results(t, sink) == [("ada", "tea to None")]


def test_the_guide_shows_the_kinds_of_join():
    guide = (Path(__file__).parents[2] / "docs/guide/joins.md").read_text()
    for kind in KINDS:
        [row] = [one for one in guide.splitlines() if one.startswith(f"| [{kind.name}]")]
        hows, options = (one.strip() for one in row.split("|")[2:4])
        assert hows == ", ".join(kind.hows)
        assert options == ", ".join(f"`{one}=`" for one in kind.options if one != "fk")


@pytest.mark.parametrize(
    ("has_state", "option", "value"),
    [(True, "concurrency", 8), (True, "ordered", "none"), (False, "ordered", "none")],
)
def test_a_step_whose_calls_cannot_overlap_takes_no_options_for_that(has_state, option, value):
    def total(amount: int, state: fl.State[int]) -> int:
        return amount + (state.value or 0)

    def double(amount: int) -> int:
        return 2 * amount

    with pytest.raises(fl.ConfigError, match="one after the other") as caught:
        fl.App("shop").stream("amounts", **{option: value})(total if has_state else double)
    assert f"leave {option}= out" in caught.value.hint


def test_a_test_crashes_only_at_the_known_points():
    app, orders, _ = shop()
    orders.count(name="n")
    with app.test() as t, pytest.raises(fl.ConfigError, match="at='later'"):
        t.crash(at="later")


def test_a_table_takes_a_type_in_key_and_no_field():
    app, orders, _ = shop()
    with pytest.raises(fl.ConfigError, match="takes the type") as caught:
        app.table(orders, key="customer", agg=fl.count(), name="slip")
    assert all(edit in caught.value.hint for edit in ("write by='customer'", "leave key= out"))
    app.table(orders, key=str, agg=fl.count(), name="typed")


@pytest.mark.parametrize(
    ("declare", "text"),
    [
        (lambda app, _: fl.sum(None), "not the name of one field"),
        (lambda app, _: fl.count(["item"]), "not the name of one field"),
        (lambda app, _: app.topic("t", value=Order, ts=["amount"]), "not the name of one field"),
        (lambda app, _: app.topic("t", value=Order, key="item"), "takes the type of the keys"),
        (
            lambda app, x: app.table(x, agg=fl.sum("amont"), name="t"),
            "name one of amount, customer",
        ),
        (lambda app, x: app.join(app.table("t", value=str), x), "put the stream first"),
        (
            lambda _, x: x.count(name="t", window=fl.tumbling("1m"), late=fl.io.csv("late.csv")),
            "late= takes a topic",
        ),
    ],
)
def test_a_slip_in_a_declaration_is_explained(declare, text):
    app, orders, _ = shop()
    with pytest.raises(fl.ConfigError) as caught:
        declare(app, orders)
    assert text in f"{caught.value} {caught.value.hint}"


def test_a_joins_on_error_applies_to_its_foreign_key_and_the_row_leaves_its_partner():
    app = fl.App("shop")
    orders, cities = app.table("orders", value=Order), app.table("cities", value=str)

    @app.join(orders, cities, on=lambda one: one.customer or 5, on_error="skip", to="out")
    def placed(order: Order, city: str) -> str:
        return city

    with app.test() as t:
        t.send("cities", "Oslo", key="ann")
        t.send("orders", Order("ann"), key="1")
        t.send("orders", Order(None), key="1")
        assert [value for _, value in results(t)] == ["Oslo", None]
