"""`app.forget` in `app.test()`: the choice of tables, letters and later code.

`contract/` erases a key from each kind of store.
"""

import asyncio
from dataclasses import dataclass

import pytest

import flowlog as fl
from flowlog.errors import FlowlogError
from flowlog.streams.control.commands.forget.forget_remains import kept_until


@dataclass
class Order:
    customer: str
    product: str
    cents: int = 1


def stored(t, key):
    """The stores that have these bytes in a row."""
    return {
        name
        for task in t._worker.running().values()
        for name, store in task.stores.items()
        if any(key in row[0] + row[1] for row in store.scan(b"", None))
    }


def test_a_forgotten_key_starts_anew_behind_an_async_step():
    app = fl.App("shop")
    numbers = app.topic("numbers", key=str, value=int)

    @app.stream(numbers.repartition(name="moved").count(name="n"))
    async def called(n: int | None) -> int:
        await asyncio.sleep(0)
        return n or 0

    calls = called.count(name="calls").to("out")
    with app.test() as t:
        for key in ["ada", "adb"] * 2:
            t.send(numbers, 1, key=key, timestamp=1_000)
        assert stored(t, b"ada")
        t.forget("ada")
        assert not stored(t, b"ada")
        assert {one.key: one.value for one in t.read("out")} == {"ada": None, "adb": 2}
        t.send(numbers, 1, key="ada", timestamp=2_000)
        assert dict(t.table(calls).items()) == {"ada": 1, "adb": 2}


def test_groups_and_joins_follow_a_row_of_a_topic_table():
    app = fl.App("shop")
    cities, zones = app.table("cities", value=str), app.table("zones", value=int)
    sizes = cities.group_by(lambda city: city, key=str, name="by-city").count(name="sizes")

    @app.join(cities, zones, fk=lambda city: city)
    def zoned(city: str, zone: int) -> int:
        return zone

    @app.join(app.topic("visits", value=int), cities, history="1d")
    def visited(visit: int, city: str) -> str:
        return city

    with app.test(partitions=2) as t:
        t.send(zones, 7, key="rome")
        for key in "ada", "bob":
            t.send(cities, "rome", key=key)
        with pytest.raises(FlowlogError, match="sizes is computed from the rows of cities"):
            t.forget("rome", tables=[sizes])
        plan = t.forget("ada", tables=[cities])
        assert {x.name: x.action for x in plan if x.action not in ("remove", "remains")} == {
            "cities": "erase",
            "visited": "erase",
            "zones": "keep",
            "sizes": "follow",
            "zoned": "follow",
        }
        assert (dict(t.table(sizes).items()), dict(t.table(zoned).items())) == (
            {"rome": 1},
            {"bob": 7},
        )
        assert stored(t, b"ada") == {"zoned"}  # A version without a value, for answers in flight.


@pytest.mark.parametrize(("emit", "written"), [("update", [1, 2, 1]), ("close", [2])])
@pytest.mark.parametrize(
    "window",
    [
        fl.tumbling(1_000),
        fl.hopping(1_000, every=500),
        fl.custom_windows(lambda ms: (ms - ms % 1_000, ms - ms % 1_000 + 1_000), longest=1_000),
    ],
)
def test_the_closed_window_of_a_group_loses_the_key_and_stays_closed(window, emit, written):
    app = fl.App("shop")
    counts = app.topic("numbers", key=str, value=int).count(name="counts", window=window)
    everyone = counts.to_table(name="rows").group_by(lambda _: "all", key=str, name="all")
    keys = everyone.count(name="keys", window=window, emit=emit).to("out")
    with app.test() as t:
        for key, at_ms in ("ada", 1), ("bob", 2), ("bob", 9_000):
            t.send("numbers", 1, key=key, timestamp=at_ms)
        t.forget("ada")
        t.send("numbers", 1, key="bob", timestamp=20_000)
        assert t.windows(keys, "all")[0].value == 1
        assert [one.value for one in t.read("out") if one.key.start == 0] == written


def shop(*, failing=(), is_later=False):
    app = fl.App("shop", on_error=fl.dlq())
    orders, tables = app.topic("orders", value=Order), {}

    def checked(order: Order) -> Order:
        assert ("checked", order.cents) not in failing
        return order

    def add(name, by, source=orders, **options):
        @app.table(source, by=by, key=str, name=name, **options)
        def table(total: int, order: Order, ctx: fl.Ctx) -> int:
            assert (name, order.cents) not in failing
            assert not ctx.headers
            return total + order.cents

        tables[name] = table

    add("spent", lambda order: order.customer, orders.map(checked))
    add("sold", lambda order: order.product)
    if is_later:
        add("spent-too", lambda one: one.customer, backfill=True)
        add("sold-too", lambda one: one.product, backfill=True)
    return app, lambda: {name: dict(table.local.items()) for name, table in tables.items()}


@pytest.mark.parametrize(("chosen", "sold"), [(["spent"], {"7": 20, "8": 301}), (None, {"8": 301})])
def test_the_choice_of_tables_also_holds_for_a_backfill(chosen, sold):
    app, _ = shop()
    with app.test(partitions=2) as t:
        t.send("orders", Order("7", "8", 1))
        t.send("orders", Order("8", "7", 20))
        asyncio.run(app.forget("7", tables=chosen))
        t.send("orders", Order("7", "8", 300), timestamp=0)
        later, rows = shop(is_later=True)
        t.deploy(later)
        spent = {"7": 300, "8": 20}
        assert rows() == {"spent": spent, "spent-too": spent, "sold": sold, "sold-too": sold}


def test_only_the_letters_of_later_records_reach_the_table():
    failing = {("spent", 1), ("checked", 2), ("sold", 4), ("spent", 8)}
    app, rows = shop(failing=failing)
    with app.test() as t:
        for cents in 1, 2, 4:
            t.send("orders", Order("7", "7", cents))
        t.forget("7", tables=["spent"])
        assert sorted(one.step for one in t.dead_letters()) == ["checked", "sold"]
        t.send("orders", Order("7", "7", 8))
        failing.clear()
        t.replay(*t.dead_letters(settled=True))
        assert rows() == {"spent": {"7": 8}, "sold": {"7": 15}}


def test_unread_records_are_old_and_leave_no_letter():
    app, rows = shop(failing={("checked", 2)})
    with app.test() as t:
        with t.backlog():
            for cents in 1, 2:
                t.send("orders", Order("ada", "tea", cents), key="ada")
            t.forget("ada")
        assert rows() == {"spent": {}, "sold": {"tea": 3}}
        assert not t.dead_letters(settled=True)


def test_an_erasure_waits_for_a_migration():
    old, new = fl.App("shop"), fl.App("shop")

    @old.table(old.topic("numbers", value=int), name="kept")
    def total(total: int, n: int) -> int:
        return total + n

    @new.table(new.topic("numbers", value=int))
    def kept(known: list[int], n: int) -> list[int]:
        return [*known, n]

    @kept.migrate
    def _(total: int) -> list[int]:
        return [total]

    with old.test() as t:
        for key in "ada", "bob":
            t.send("numbers", 1, key=key)
        with t.backlog():
            t.deploy(new)
            t.forget("ada")
        assert dict(t.table(kept).items()) == {"bob": [1]}


def test_records_without_an_offset_are_judged_by_their_time():
    app = fl.App("shop")
    numbers = app.topic("numbers", value=int)
    numbers.to(copies := app.topic("copies", value=int))
    counts = copies.count(name="counts")
    with app.test() as t:
        with t.backlog():
            t.send(numbers, 1, key="ada")
            assert "later timestamp" in t.forget("ada")[0].detail
        t.advance(1)
        t.send(numbers, 1, key="ada")
        assert t.table(counts)["ada"] == 1


@pytest.mark.parametrize(
    ("key", "tables", "problem"),
    [
        ("", None, "empty"),
        (None, None, "empty"),
        (7, None, "no table has keys"),
        (7, ["spent"], "not a key"),
        ("7", [], "tables="),
        ("7", "spent", "tables="),
        ("7", ["spend"], "no table 'spend'"),
    ],
)
def test_a_wrong_request_changes_nothing(key, tables, problem):
    with shop()[0].test() as t:
        with pytest.raises(FlowlogError, match=problem):
            t.forget(key, tables=tables)
        assert "shop.flowlog-erasures" not in t._worker.cluster.topics


def test_a_lost_log_stops_the_worker_until_the_key_is_forgotten_again():
    app, rows = shop()
    with app.test() as t:
        t.forget("ada")
        t._worker.cluster.delete_topic("shop.flowlog-erasures")
        with pytest.raises(FlowlogError, match="lacks an erasure"):
            t.restart()
        t.forget("ada")
        t.send("orders", Order("ada", "tea"))
        assert rows()["spent"] == {"ada": 1}


@pytest.mark.parametrize(
    ("settings", "has_delete", "text"),
    [
        ({"retention.ms": "604800000"}, True, "until 1w after"),
        ({"retention.ms": "-1"}, True, "without a time limit"),
        ({"cleanup.policy": "compact", "retention.ms": "1"}, False, "until you write a delete"),
        (
            {"cleanup.policy": "compact", "max.compaction.lag.ms": "86400000"},
            True,
            "until compaction (due within 1d",
        ),
    ],
)
def test_the_plan_says_how_long_a_topic_keeps_bytes(settings, has_delete, text):
    assert kept_until(settings, has_delete=has_delete).startswith(text)
