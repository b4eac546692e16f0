"""Joins through `app.test()`: streams with tables, streams with streams, tables with tables."""

from __future__ import annotations

from binascii import crc32
from dataclasses import dataclass
from typing import Any

import pytest

import flowlog as fl
from flowlog.errors import ConfigError
from flowlog.streams.errors import StateError, TopologyError
from tests.streams.sandbox import Sandbox


@dataclass
class Order:
    user: str
    total: int


@dataclass
class User:
    name: str
    city: str = ""


def values(records: list[Any]) -> list[Any]:
    return [record.value for record in records]


# KI/KStreamKTableJoinTest
@pytest.mark.parametrize("how", ["inner", "left"])
def test_a_stream_finds_the_row_that_a_table_has_at_that_time(how: Any) -> None:
    app = fl.App("shop")
    orders = app.topic("orders", value=Order)
    users = app.table("users", value=User)
    out = app.topic("out", value=str)

    @app.join(orders.by(lambda o: o.user, name="orders-by-user"), users, how=how, to=out)
    def price(order: Order, user: User | None) -> str:
        return f"{order.total} {user.name if user else '?'}"

    with app.test(partitions=3) as t:
        t.send(orders, Order("1", 5))
        t.send(app.topics["users"], User("ada"), key="1")
        t.send(orders, Order("1", 6))
        t.send(app.topics["users"], User("ada l"), key="1")
        t.send(orders, Order("1", 7))
        t.send(app.topics["users"], None, key="1")
        t.send(orders, Order("1", 8))
        found = values(t.read(out))
    alone = how == "left"
    assert found == ["5 ?"] * alone + ["6 ada", "7 ada l"] + ["8 ?"] * alone


def test_what_a_step_deletes_is_joined_with_nothing() -> None:
    app = fl.App("shop")
    left, right = app.topic("left", value=str), app.topic("right", value=str)
    out = app.topic("out", value=str)

    @app.stream(left)
    def kept(text: str) -> str | type[fl.Tombstone]:
        return fl.Tombstone if text == "bye" else text

    @app.join(kept, right, within="1s", to=out)
    def both(left: str, right: str) -> str:
        return f"{left} {right}"

    with app.test() as t:
        t.send(right, "ada", key="k")
        for text in ("hello", "bye"):
            t.send(left, text, key="k")
        assert values(t.read(out)) == ["hello ada"]


def test_a_table_is_read_to_its_end_before_the_first_record() -> None:
    """Even where its rows are younger than the records that look them up."""
    app = fl.App("shop")
    orders = app.topic("orders", value=Order)
    users = app.table("users", value=User)
    out = app.topic("out", value=str)

    @app.join(orders, users, to=out)
    def price(order: Order, user: User) -> str:
        return f"{order.total} {user.name}"

    with app.test() as t:
        with t.backlog():
            for n in range(3):
                t.send(orders, Order("1", n), key="1", timestamp=n)
            t.send(app.topics["users"], User("ada"), key="1", timestamp=99)
        assert values(t.read(out)) == ["0 ada", "1 ada", "2 ada"]


def test_a_table_whose_first_reading_was_cut_off_is_still_read_to_its_end_first() -> None:
    app = fl.App("shop")
    orders = app.topic("orders", value=Order)
    users = app.table("users", value=User)
    out = app.topic("out", value=str)

    @app.join(orders, users, to=out)
    def price(order: Order, user: User) -> str:
        return f"{order.total} {user.name}"

    with app.test() as t:
        with t.one_commit():
            t.crash()
            with t.backlog():
                t.send(orders, Order("3", 7), key="3", timestamp=0)
                for key in "123":
                    t.send(app.topics["users"], User(f"u{key}"), key=key, timestamp=99)
            t.restart(records=1)  # commits after the first row
            t.crash()
            t.restart()
        assert values(t.read(out)) == ["7 u3"]


def test_pairs_of_streams_within_some_time_of_each_other() -> None:
    app = fl.App("shop")
    orders = app.topic("orders", value=int)
    payments = app.topic("payments", value=int)
    out = app.topic("out", value=str)

    @app.join(orders, payments, within=("-5s", "10s"), grace="1s", how="outer", to=out)
    def paid(order: int | None, payment: int | None) -> str:
        return f"{order}+{payment}"

    with app.test(partitions=2) as t:
        t.send(orders, 1, key="a", timestamp=10_000)
        t.send(payments, 2, key="a", timestamp=20_000)
        t.send(payments, 3, key="a", timestamp=20_001)
        t.send(payments, 4, key="a", timestamp=5_000)
        assert values(t.read(out)) == ["1+2"]  # 4 is late by now
        t.crash()
        t.restart(wipe_state=True)
        t.send(orders, 9, key="a", timestamp=60_000)
        assert values(t.read(out)) == ["None+3"]


def test_two_tables_give_a_third_that_follows_both() -> None:
    app = fl.App("shop")
    users, totals = app.table("users", value=User), app.table("totals", value=int)

    @app.join(users, totals, how="left", to="summaries")
    def summary(user: User, total: int | None) -> str:
        return f"{user.name}: {total or 0}"

    with app.test(partitions=2) as t:
        t.send(app.topics["users"], User("ada"), key="1")
        assert t.table(summary)["1"] == "ada: 0"
        t.send(app.topics["totals"], 7, key="1")
        t.send(app.topics["totals"], 9, key="2")
        assert dict(t.table(summary).items()) == {"1": "ada: 7"}
        t.crash()
        t.restart(wipe_state=True)
        assert dict(t.table(summary).items()) == {"1": "ada: 7"}
        t.send(app.topics["users"], None, key="1")
        assert dict(t.table(summary).items()) == {}
        assert values(t.read(app.topics["summaries"])) == ["ada: 0", "ada: 7", None]


def test_a_grouped_table_counts_rows_not_changes() -> None:
    app = fl.App("shop")
    users = app.table("users", value=User)
    by_city = users.group_by(lambda u: u.city, name="by-city")
    counts = by_city.count(name="users-of-city")

    @app.table(by_city)
    def names(state: list[str], user: User) -> list[str]:
        return sorted([*state, user.name])

    @names.undo
    def _(state: list[str], user: User) -> list[str]:
        return [name for name in state if name != user.name]

    with app.test(partitions=3) as t:
        topic = app.topics["users"]
        t.send(topic, User("ada", "london"), key="1")
        t.send(topic, User("bob", "london"), key="2")
        t.send(topic, User("ada l", "london"), key="1")
        t.send(topic, User("bob", "paris"), key="2")
        assert dict(t.table(counts).items()) == {"london": 1, "paris": 1}
        assert dict(t.table(names).items()) == {"london": ["ada l"], "paris": ["bob"]}
        t.crash()
        t.restart(wipe_state=True)
        t.send(topic, None, key="1")
        assert dict(t.table(counts).items()) == {"london": 0, "paris": 1}
        assert dict(t.table(names).items()) == {"london": [], "paris": ["bob"]}


@pytest.mark.parametrize("way", ["by=", "by()"])
def test_a_table_by_another_key_is_folded_by_rows_however_it_is_said(way: str) -> None:
    app = fl.App("shop")
    orders = app.table("orders", value=Order)
    by_user: dict[str, Any] = {"source": orders, "by": lambda o: o.user}
    if way == "by()":
        by_user = {"source": orders.by(lambda o: o.user, name="by-user")}

    @app.table(**by_user)
    def spent(total: int, order: Order, ctx: fl.Ctx) -> int:
        return total + order.total

    @spent.undo
    def _(total: int, order: Order, ctx: fl.Ctx) -> int:
        return total - order.total

    stats = app.table(**by_user, name="stats", agg=fl.agg(n=fl.count(), mean=fl.mean("total")))
    with app.test(partitions=3) as t:
        for key, order in [
            ("1", Order("ada", 9)),
            ("2", Order("ada", 5)),
            ("1", Order("bob", 7)),
            ("2", Order("ada", 6)),
        ]:
            t.send(app.topics["orders"], order, key=key)
        assert dict(t.table(spent).items()) == {"ada": 6, "bob": 7}
        assert dict(t.table(stats).items()) == {
            "ada": {"n": 1, "mean": 6.0},
            "bob": {"n": 1, "mean": 7.0},
        }


def test_an_undo_that_returns_a_tombstone_ends_the_state() -> None:
    """What comes next, even of the same change, is folded into a new one."""
    app = fl.App("people")
    cities = app.table("cities", value=str)

    @app.table(cities, by=lambda city: city[0])
    def people(count: int, city: str) -> int | type[fl.Tombstone]:
        return count + 1

    @people.undo
    def _(count: int, city: str) -> int | type[fl.Tombstone]:
        return count - 1 or fl.Tombstone

    with app.test() as t:
        t.send(cities, "London", key="ada")
        t.send(cities, "Leeds", key="ada")
        assert dict(t.table(people).items()) == {"L": 1}
        t.send(cities, "York", key="ada")
        assert dict(t.table(people).items()) == {"Y": 1}
        t.send(cities, None, key="ada")
        assert dict(t.table(people).items()) == {}


def test_a_table_of_aggregates_is_grouped_and_joined_by_what_readers_see() -> None:
    app = fl.App("shop")
    orders = app.topic("orders", value=Order)
    names = app.table("names", value=str)
    stats = app.table(orders, by=lambda o: o.user, name="stats", agg=fl.agg(n=fl.count()))
    users = stats.by(lambda s: s["n"], name="by-n", key=int).count(name="users-of-n")

    @app.join(stats, names, fk=lambda s: str(s["n"]))
    def named(row: dict[str, Any], name: str) -> str:
        return f"{row['n']} is {name}"

    with app.test(partitions=2) as t:
        t.send(app.topics["names"], "two", key="2")
        for user in ("ada", "bob", "ada"):
            t.send(orders, Order(user, 1))
        assert dict(t.table(users).items()) == {1: 1, 2: 1}
        assert dict(t.table(named).items()) == {"ada": "2 is two"}


@pytest.mark.parametrize("way", ["by=", "by()"])
def test_a_fold_of_rows_without_undo_is_refused(way: str) -> None:
    app = fl.App("shop")
    users = app.table("users", value=User)
    by_city: dict[str, Any] = {"source": users, "by": lambda u: u.city}
    if way == "by()":
        by_city = {"source": users.by(lambda u: u.city, name="by-city")}

    @app.table(**by_city)
    def names(state: list[str], user: User) -> list[str]:
        return [*state, user.name]

    with pytest.raises(TopologyError) as caught:
        app.topology()
    assert (caught.value.code, "@names.undo" in caught.value.hint) == ("UNDO_MISSING", True)


def test_only_the_changes_of_a_table_are_folded_in_windows_or_written_under_a_new_key() -> None:
    app = fl.App("shop")
    users = app.table("users", value=User)
    with pytest.raises(fl.ConfigError, match="a window cannot undo") as in_window:

        @app.table(users, by="city", window=fl.tumbling("1h"))
        def longest(most: int, user: User) -> int:
            return max(most, len(user.name))

    app = fl.App("shop")
    app.table("users", value=User).by("city").to(app.topic("out", value=User))
    with pytest.raises(TopologyError, match="cannot follow it") as written:
        app.topology()
    assert all("@app.stream(table)" in caught.value.hint for caught in (in_window, written))


def test_streams_are_filtered_mapped_merged_and_written_on_the_way() -> None:
    app = fl.App("shop")
    eu, us = app.topic("eu", value=int), app.topic("us", value=int, partitions=3)
    both = eu.merge(us).to("all")
    big = both.filter(lambda n: n > 10).map(lambda n: n * 2, value=int).to("big")
    counts = big.group_by(lambda n: n % 10, name="by-digit", key=int).count(name="digits")
    with app.test(partitions=2) as t:
        for n in (5, 15, 25):
            t.send(eu, n, key="k")
            t.send(us, n + 100, key="k")
        assert sorted(values(t.read(app.topics["all"]))) == [5, 15, 25, 105, 115, 125]
        assert sorted(values(t.read(app.topics["big"]))) == [30, 50, 210, 230, 250]
        assert dict(t.table(counts).items()) == {0: 5}


def test_topics_can_be_named_and_one_function_may_take_several() -> None:
    app = fl.App("shop")

    @app.stream("eu", "us", to="all")
    def all_numbers(number: int) -> int:
        return number + 1

    with app.test() as t:
        t.send(app.topics["eu"], 1)
        t.send(app.topics["us"], 2)
        assert sorted(values(t.read(app.topics["all"]))) == [2, 3]


def test_a_topic_is_a_table_or_folded() -> None:
    app = fl.App("shop")
    users, numbers = app.topic("users", value=User), app.topic("numbers", value=int)
    table = app.table(users)

    @app.table(numbers)
    def total(state: int, number: int) -> int:
        return state + number

    with app.test() as t:
        t.send(users, User("ada"), key="1")
        t.send(numbers, 3, key="1")
        t.send(numbers, 4, key="1")
        assert t.table(table)["1"] == User("ada")
        assert t.table(total)["1"] == 7


def test_joined_topics_with_different_partition_counts_are_refused_by_name() -> None:
    app = fl.App("shop")
    orders = app.topic("orders", value=int, partitions=4)
    users = app.table(app.topic("users", value=User, partitions=3))

    @app.join(orders, users, to="out")
    def price(order: int, user: User) -> int:
        return order

    with pytest.raises(TopologyError, match="orders has 4 partitions and users has 3") as caught:
        app.test()
    assert ".repartition(" in caught.value.hint

    app = fl.App("shop")
    orders = app.topic("orders", value=int, partitions=4)
    users = app.table(app.topic("users", value=User, partitions=3))

    @app.join(orders.repartition(name="orders-again"), users, to="out")
    def again(order: int, user: User) -> int:
        return order

    with app.test() as t:
        t.send(app.topics["users"], User("ada"), key="1")
        t.send(orders, 5, key="1")
        assert values(t.read(app.topics["out"])) == [5]


def test_a_join_that_cannot_be_is_refused_with_the_fix() -> None:
    app = fl.App("shop")
    orders, users = app.topic("orders", value=int), app.table("users", value=User)
    other = app.table("others", key=int, value=User)
    with pytest.raises(ConfigError, match="within some time") as caught:
        app.join(orders, app.topic("payments", value=int))  # type: ignore[call-overload]
    assert caught.value.hint == 'within="5m"'
    with pytest.raises(ConfigError, match="no outer join"):
        app.join(orders, users, how="outer")  # type: ignore[call-overload]
    with pytest.raises(ConfigError, match="gets 2 values and takes 1"):

        @app.join(orders, users)
        def one(order: int) -> int:
            return order

    with pytest.raises(TopologyError, match="no record would match"):

        @app.join(users, other)
        def both(user: User, another: User) -> str:
            return user.name


def test_a_global_table_is_looked_up_by_any_key_and_from_any_function() -> None:
    app = fl.App("shop")
    orders = app.topic("orders", value=Order)
    rates = app.global_table("rates", value=float)

    @app.join(orders, rates, on=lambda o: o.user, how="left", to="priced")
    def priced(order: Order, rate: float | None) -> float:
        return order.total * (rate or 0.0)

    @app.stream(orders, to="known")
    def known(order: Order) -> bool:
        return rates.get(order.user) is not None

    with app.test(partitions=3) as t:
        t.send(rates, 2.0, key="eur")
        t.send(orders, Order("eur", 4), key="x")
        t.send(orders, Order("usd", 4), key="x")
        assert values(t.read(app.topics["priced"])) == [8.0, 0.0]
        assert values(t.read(app.topics["known"])) == [True, False]
        assert dict(rates.items()) == {"eur": 2.0}
        t.send(rates, None, key="eur")
        assert rates.get("eur") is None


# IT/KTableKTableForeignKeyJoinIntegrationTest
@pytest.mark.parametrize("partitions", [1, 3])
@pytest.mark.parametrize("how", ["inner", "left"])
def test_tables_join_by_a_key_in_the_value(how: Any, partitions: int) -> None:
    app = fl.App("shop")
    orders, users = app.table("orders", value=Order), app.table("users", value=User)

    @app.join(orders, users, fk="user", how=how, to="out")
    def named(order: Order, user: User | None) -> str:
        return f"{order.total} {user.name if user else '?'}"

    is_left = how == "left"
    with app.test(partitions=partitions) as t:
        t.send(app.topics["orders"], Order("ada", 1), key="o1")
        t.send(app.topics["orders"], Order("ada", 2), key="o2")
        assert dict(t.table(named).items()) == ({"o1": "1 ?", "o2": "2 ?"} if is_left else {})
        t.send(app.topics["users"], User("Ada"), key="ada")
        assert dict(t.table(named).items()) == {"o1": "1 Ada", "o2": "2 Ada"}
        t.send(app.topics["users"], User("Bob"), key="bob")
        t.send(app.topics["orders"], Order("bob", 3), key="o1")
        t.crash()
        t.restart(wipe_state=True)
        t.send(app.topics["users"], User("Ada L"), key="ada")
        assert dict(t.table(named).items()) == {"o1": "3 Bob", "o2": "2 Ada L"}
        t.send(app.topics["users"], None, key="ada")
        rest = {"o1": "3 Bob"}
        assert dict(t.table(named).items()) == (rest | {"o2": "2 ?"} if is_left else rest)
        t.send(app.topics["orders"], None, key="o1")
        t.send(app.topics["orders"], None, key="o2")
        assert dict(t.table(named).items()) == {}


def test_a_table_that_is_joined_by_a_foreign_key_may_have_other_readers() -> None:
    app = fl.App("shop")
    orders, users = app.table("orders", value=Order), app.table("users", value=User)

    @app.join(orders, users, fk="user")
    def named(order: Order, user: User) -> str:
        return f"{order.total} {user.name}"

    per_user = orders.group_by(lambda order: order.user, name="by-user").count(name="per-user")

    with app.test() as t:
        for key, user in (("o", "a"), ("p", "a"), ("q", "a"), ("o", "b")):
            t.send(app.topics["orders"], Order(user, 1), key=key)
        assert dict(t.table(per_user).items()) == {"a": 2, "b": 1}


def test_a_foreign_key_that_cannot_be_read_is_skipped_and_the_old_one_forgotten() -> None:
    app = fl.App("shop", on_error="skip")
    orders, users = app.table("orders", value=Order), app.table("users", value=User)

    @app.join(orders, users, fk=lambda o: {"a": "a", "b": "b"}[o.user])
    def named(order: Order, user: User) -> str:
        return f"{order.total} {user.name}"

    with app.test() as t:
        t.send(app.topics["users"], User("Ada"), key="a")
        t.send(app.topics["orders"], Order("a", 1), key="o")
        assert dict(t.table(named).items()) == {"o": "1 Ada"}
        t.send(app.topics["orders"], Order("?", 2), key="o")
        t.send(app.topics["users"], User("Ada L"), key="a")
        assert dict(t.table(named).items()) == {}


@pytest.mark.parametrize("is_rekeyed", [True, False])
def test_topics_that_place_their_keys_differently_are_not_joined_silently(is_rekeyed: bool) -> None:
    """As a topic that confluent-kafka has filled with its default partitioner."""
    app = fl.App("shop")
    orders, users = app.topic("orders", value=Order), app.table("users", value=User)
    stream = orders.by(lambda o: o.user, name="orders-by-user") if is_rekeyed else orders

    @app.join(stream, users, how="left", to="out")
    def price(order: Order, user: User | None) -> str:
        return f"{order.total} {user}"

    with app.test(partitions=3) as t:
        t.crash()
        for n in range(100):
            t.send(orders, Order(f"{n}", n), key=f"{n}")
            t.send(app.topics["users"], User("ada"), key=f"{n}", partition=crc32(b"%d" % n) % 3)
        with pytest.raises(StateError, match="would not match") as caught:
            t.restart()
    assert caught.value.hint.startswith("delete users, ")
    assert "partitioner=murmur2_random" in caught.value.hint


def test_topics_that_place_their_keys_alike_are_joined_whatever_the_way() -> None:
    app = fl.App("shop")
    orders, users = app.topic("orders", value=Order), app.table("users", value=User)

    @app.join(orders, users, to="out")
    def price(order: Order, user: User) -> int:
        return order.total

    with app.test(partitions=3) as t:
        with t.backlog():
            for n in range(100):
                place = crc32(b"%d" % n) % 3
                t.send(orders, Order(f"{n}", n), key=f"{n}", partition=place)
                t.send(app.topics["users"], User("ada"), key=f"{n}", partition=place)
        assert sorted(values(t.read(app.topics["out"]))) == list(range(100))


def test_a_foreign_key_may_be_a_field_of_a_dict() -> None:
    app = fl.App("shop")
    orders, users = app.table("orders", value=dict), app.table("users", value=str)

    @app.join(orders, users, fk="user")
    def named(order: Any, user: str) -> str:
        return user

    with app.test() as t:
        t.send(users, "Ada", key="a")
        t.send(orders, {"user": "a"}, key="o")
        assert t.table(named)["o"] == "Ada"


def pair(left: str | None, right: str | None) -> str:
    return f"{left}+{right}"


# KI/KStreamKStreamJoinTest#testWindowing
def test_the_bounds_of_a_stream_join_are_inclusive() -> None:
    app = fl.App("shop")
    left, right, out = (app.topic(name, value=str) for name in ("left", "right", "out"))
    app.join(left, right, within=100, to=out)(pair)
    with app.test() as t:
        for key in "0123":
            t.send(right, "B", key=key, timestamp=1_000 + int(key))
        for at, joined in (1_100, "0123"), (1_101, "123"):
            for key in "0123":
                t.send(left, "b", key=key, timestamp=at)
            assert [(r.key, r.timestamp) for r in t.read(out)] == [(key, at) for key in joined]


# KI/KStreamKStreamLeftJoinTest, IT/RelaxedNullKeyRequirementJoinTest
@pytest.mark.parametrize("how", ["inner", "left", "outer"])
def test_keyless_and_unmatched_records_of_a_stream_join(how: Any) -> None:
    app = fl.App("shop")
    left, right, out = (app.topic(name, value=str) for name in ("left", "right", "out"))
    app.join(left, right, within=100, how=how, to=out)(pair)
    with app.test() as t:
        t.send(right, "B", key="k", timestamp=0)
        t.send(left, "a", timestamp=0)
        assert values(t.read(out)) == ["a+None"] * (how != "inner")
        t.send(right, "C", key="k", timestamp=1_000)
        assert values(t.read(out)) == ["None+B"] * (how == "outer")


# KI/KStreamKTableJoinTest
def test_an_inner_join_with_a_table_skips_null_keys_and_values(
    caplog: pytest.LogCaptureFixture,
) -> None:
    app = fl.App("shop")
    left, rows = app.topic("left", value=str), app.table("rows", value=str)
    app.join(left, rows, to="out")(pair)
    with app.test() as t:
        t.send(rows, "B", key="k")
        t.send(left, "a")
        t.send(left, None, key="k")
        t.send(left, "a", key="unknown")
        assert t.read_raw("out") == []
        assert [task.pipeline.counts.total("dropped") for task in t._worker.running().values()] == [
            2
        ]
    assert "pair skips records whose key is None" in caplog.text


# IT/KTableKTableForeignKeyJoinIntegrationTest
def test_a_foreign_key_join_unsubscribes_and_deletes_once() -> None:
    app = fl.App("shop")
    left, right = app.table("left", value=str), app.table("right", value=str)
    app.join(left, right, fk=str.lower, how="left", to="out")(pair)
    with app.test(partitions=2) as t:
        for table, key, value, expected in [
            (right, "r1", "A", []),
            (left, "l", "r1", [b"r1+A"]),
            (left, "l", "r2", [b"r2+None"]),
            (right, "r1", "B", []),
            (left, "l", None, [None]),
            (left, "l", None, []),
        ]:
            t.send(table, value, key=key)
            assert values(t.read_raw("out")) == expected


# processor/internals/PartitionGroupTest#shouldChooseNextRecordBasedOnHeadTimestamp
def test_the_first_record_of_each_input_decides_the_order() -> None:
    app = fl.App("shop")
    one, two = app.topic("one", value=int), app.topic("two", value=int)

    @app.table(one.merge(two))
    def seen(times: list[int], at: int) -> list[int]:
        return [*times, at]

    with app.test() as t:
        with t.backlog():
            for at in 1, 5, 3, 2, 4, 6:
                t.send(one if at % 2 else two, at, key="k", timestamp=at)
        assert t.table(seen)["k"] == [1, 2, 4, 5, 3, 6]


@pytest.mark.parametrize("history", [None, "1h"])
def test_a_record_whose_worker_is_away_meets_the_row_of_its_time(history: Any) -> None:
    app = fl.App("shop")
    left, rows = app.topic("left", value=str), app.table("rows", value=str)
    app.join(left.by(str.lower, name="keyed"), rows, history=history, to="out")(pair)
    with app.test(partitions=2) as t:
        t.send(rows, "old", key="k", timestamp=1)
        sandbox = Sandbox.of(t)
        sandbox.write("left", (None, b"k", 2, None, None))
        sandbox.write("rows", (b"k", b"new", 3, None, None))
        for task in sandbox.running().values():
            if task.stores:  # Only the joining tasks have a worker.
                sandbox.process(task, limit=10)
        sandbox.commit()
        sandbox.run()
        assert values(t.read_raw("out")) == [b"k+old"]


def test_a_table_is_not_joined_with_a_global_table() -> None:
    app = fl.App("app")
    with pytest.raises(ConfigError, match="lose its deletes"):
        app.join(app.table("rows", value=str), app.global_table("names", value=str), on=str)


@pytest.mark.parametrize(
    ("size", "within", "message"),
    [("1h", None, "whole window"), ("1h", "5m", "whole window"), ("1m", "1h", "one to one")],
)
def test_windows_are_joined_only_if_all_can_match(size: str, within: Any, message: str) -> None:
    app = fl.App("app")
    events = app.topic("events", value=int)
    hours = events.count(name="hours", window=fl.tumbling("1h"), emit="close")
    other = events.count(name="other", window=fl.tumbling(size), emit="close")
    app.join(hours, hours, within="1h")
    with pytest.raises(ConfigError, match=message):
        app.join(hours, other, within=within)


@pytest.mark.parametrize("has_own_time", [False, True])
def test_windows_on_the_changes_of_a_joined_table_need_their_own_time(
    has_own_time: bool, caplog: pytest.LogCaptureFixture
) -> None:
    app = fl.App("app")
    prices = app.table("prices", value=int)
    app.join(app.topic("orders", value=int), prices, name="bills")(lambda count, price: count)

    @app.stream(prices)
    def changes(price: int) -> int:
        return price

    own = changes.repartition(name="own") if has_own_time else changes
    own.count(name="seen", window=fl.tumbling("1s"), emit="close").to("closed")
    with app.test(partitions=2) as t:
        for timestamp in 0, 5_000:
            t.send(prices, timestamp, key="pen", timestamp=timestamp)
        assert len(t.read("closed")) == has_own_time
    assert ("seen gets only the changes of a table" in caplog.text) != has_own_time


@pytest.mark.parametrize("has_by", [False, True])
def test_idle_close_ends_the_grace_of_a_join_while_its_table_changes(has_by: bool) -> None:
    app = fl.App("app")
    amounts, rates = app.topic("amounts", value=int), app.table("rates", value=int)
    left = amounts.by(lambda _: "usd", name="keyed") if has_by else amounts

    @app.join(left, rates, history="1d", grace="1m", idle_close="3s", to="euros")
    def convert(amount: int, rate: int) -> int:
        return amount * rate

    with app.test() as t:
        t.send(rates, 2, key="usd", timestamp=0)
        t.send(amounts, 10, key="usd", timestamp=1)
        for second in range(3):
            assert t.read("euros") == []
            t.send(rates, second, key="gbp", timestamp=second)
            t.advance("1s")
        assert [record.value for record in t.read("euros")] == [20]


@pytest.mark.parametrize("is_computed", [False, True])
def test_a_table_made_of_the_changes_of_another_is_up_to_date_or_reported(
    is_computed: bool, caplog: pytest.LogCaptureFixture
) -> None:
    app = fl.App("app")
    orders, prices = app.topic("orders", value=int), app.table("prices", value=int)
    sums = app.table(prices, by=lambda _: "all", name="sums", agg=fl.agg(n=fl.sum(int)))

    @app.stream(prices.filter(bool, name="known") if is_computed else prices)
    def doubled(price: int) -> int:
        return 2 * price

    @app.join(orders, doubled.to_table(name="doubles"), to="bills")
    def bill(count: int, price: int) -> int:
        return count * price

    sandbox = Sandbox(app.topology(), partitions=1, now_ms=0)
    sandbox.start()
    sandbox.run()
    for time_ms, topic in enumerate(["prices", "orders", "prices", "orders"], 1):
        sandbox.write(topic, (b"pen", b"%d" % time_ms, time_ms, None, None))
    sandbox.run()
    bills = [message.value() for message in sandbox.topic("bills")[0]]
    assert (bills == [b"4", b"24"]) != is_computed
    assert ("bill looks up doubles" in caplog.text) == is_computed
    assert sandbox.topic(f"app-{sums.name}-changelog")[0][-2].value().endswith(b"\3"), (
        "old rows were taken back"
    )
    sandbox.close()


def test_a_foreign_key_join_gets_one_change_for_each_commit_whoever_else_reads_its_table() -> None:
    app = fl.App("app")
    products, vendors = app.table("products", value=str), app.table("vendors", value=int)

    @app.join(products, vendors, fk=lambda vendor: vendor, to="catalog")
    def listed(vendor: str, _: int) -> str:
        return vendor

    @app.stream(products)
    def sizes(vendor: str | None) -> int:
        return len(vendor or "")

    app.join(app.topic("orders", value=int), sizes.to_table(name="known"), name="bills")(
        lambda count, size: count
    )
    sandbox = Sandbox(app.topology(), partitions=4, now_ms=0)
    sandbox.start()
    names = [b"%d" % number for number in range(8)]
    for name in names:
        sandbox.write("vendors", (name, b"1", 1, None, None))
        sandbox.write("products", (name, name, 1, None, None))
    sandbox.run()
    for name, vendor in zip(names, reversed(names), strict=True):
        for value in None, vendor:
            sandbox.write("products", (name, value, 2, None, None))
    sandbox.run()
    catalog = {one.key(): one.value() for log in sandbox.topic("catalog") for one in log}
    assert catalog == dict(zip(names, reversed(names), strict=True))
    sandbox.close()
