"""Batches that are taken as columns give the same topics, stores and counts as single records."""

import json
import os
from collections import Counter
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from math import inf, nan
from random import Random
from typing import Annotated, TypedDict
from unittest.mock import patch
from zoneinfo import ZoneInfo

import msgspec
import pyarrow as pa
import pytest

import flowlog as fl
from flowlog.records.native import codec
from flowlog.streams.column_functions import column_function
from flowlog.streams.frames.columns import ValueColumns
from flowlog.streams.operators.partial_aggregates import (
    PARTIAL_AGGREGATE_HEADER,
    read_partial_aggregate,
)
from flowlog.streams.runtime.steps import batch_ways, chains
from flowlog.streams.runtime.tasks.pace import OneByOne
from flowlog.streams.serdes.resolve import serde_for
from flowlog.streams.stored.changelog import INPUTS_KEY
from flowlog.streams.topology.graph.nodes import folds
from tests.streams.sandbox import Sandbox
from tests.streams.simulation import runs
from tests.streams.simulation.aggregating import AggregatingApp

pytestmark = pytest.mark.skipif(codec is None, reason="needs the native codec")

START_MS = 1_600_000_000_000
SEEDS = range(20 * int(os.environ.get("FLOWLOG_EXAMPLES", "1")))


@dataclass
class Sale:
    shop: str
    count: int
    weight: float | None
    price: Decimal
    at_ms: int
    at: datetime
    unused: bool


def per_item(sale: Sale) -> int | None:
    return 1000 // sale.count if sale.count < 90 else None


def mistyped(sale: Sale) -> int:
    return "many" if sale.count == 1000 else sale.count


EXACT = [
    *(fl.min("count"), fl.max("count"), fl.max("weight"), fl.min("price"), fl.max(per_item)),
    *(fl.count(), fl.count("weight"), fl.sum("count"), fl.mean(per_item), fl.distinct("shop")),
    *(fl.quantile("weight", 0.5), fl.quantile("price", 0.9), fl.top(2, by=per_item)),
    *(fl.stddev("weight"), fl.stddev("price"), fl.stddev(per_item)),
]
COLUMNS = [
    *EXACT,
    *(fl.sum("weight"), fl.sum("price"), fl.mean("weight"), fl.first("weight")),
    *(fl.last(mistyped), fl.max("at"), fl.collect("count")),
]
WINDOWS = [
    *(None, fl.tumbling(200), fl.tumbling(100, grace=50), fl.hopping(300, every=200, grace=30)),
    *(fl.session(30, grace=25), fl.session(100, grace=600)),
]
ODDITIES = [
    *({"unused": 3}, {"count": "7"}, {"count": 0}, {"count": 1000}, {"count": 2**70}),
    *({"weight": nan}, {"weight": inf}, {"price": "NaN"}, {"price": "Infinity"}, {"shop": ""}),
    *({"at_ms": -1}, {"at_ms": 3 * START_MS}, {"at": "2020-09-13T12:26:40"}),
]


def some_app(pick, *, is_combined):
    app = fl.App("app", partitions=pick.choice((1, 2)), on_error=fl.dlq())
    ts = pick.choice((None, "at_ms", "at", lambda sale: sale.at_ms + 1))
    sales = app.topic("sales", key=str, value=Sale, ts=ts)
    for name in "ab"[: pick.randint(1, 2)]:
        source = (
            sales.filter(lambda s: s.count % 5, name=f"{name}-if") if pick.random() < 0.3 else sales
        )
        options = {"name": name}
        if window := pick.choice(WINDOWS):
            options |= {"window": window, "emit": pick.choice(("update", "close"))}
            if pick.random() < 0.3:
                options["late"] = app.topic(f"{name}-late", value=Sale)
        if pick.random() < 0.15:
            source.count(**options).to(f"{name}-out")
            continue
        if is_combined or pick.random() < 0.5:
            options["by"] = pick.choice((lambda _: "x", lambda sale: sale.shop.lower() or None))
        columns = pick.sample(EXACT if is_combined else COLUMNS, pick.randint(1, 4))
        agg = fl.agg(**{f"c{at}": column for at, column in enumerate(columns)})
        app.table(source, agg=agg, **options).to(f"{name}-out")
    return app


def sale(time_ms=START_MS, **fields):
    at = datetime.fromtimestamp(time_ms / 1000, UTC).isoformat()
    usual = {"shop": "x", "count": 1, "weight": 1, "price": "1", "at_ms": time_ms, "at": at}
    return json.dumps(usual | {"unused": True} | fields).encode()


def send_sales(driver, pick, numbers):
    late_rate = pick.choice((0, 0.05))
    for number in numbers:
        time_ms = START_MS + 3 * number - pick.randrange(500 if pick.random() < late_rate else 20)
        fields = {"shop": pick.choice("xXy"), "count": pick.randint(1, 92)}
        fields["weight"] = None if pick.random() < 0.03 else pick.uniform(-1, 9) ** 9
        fields["price"] = pick.choice(("1.0", "1.00", "2.5"))
        value = sale(time_ms, **fields | (pick.choice(ODDITIES) if pick.random() < 0.02 else {}))
        driver.send_raw(
            "sales",
            pick.choices((value, None, b"", value[:-1]), (300, 2, 1, 1))[0],
            key=pick.choices((b"x", b"y", b"z", b"", None), (9, 9, 9, 1, 1))[0],
            timestamp=time_ms,
            headers=pick.choice((None, [("h", b"1")])),
        )


def outcome(app, seed):
    """The records of each topic, the dead letters, and what the steps have counted."""
    pick = Random(seed)
    with app.test() as driver:
        for start in 0, 120, 240:
            with driver.backlog():
                send_sales(driver, pick, range(start, start + 120))
            if pick.random() < 0.2:
                driver.restart()
        worker = Sandbox.of(driver)
        found = {
            name: Counter(map(comparable, (one for part in worker.topic(name) for one in part)))
            for name in worker.cluster.topics
            if "flowlog" not in name and "dlq" not in name
        }
        for records in found.values():
            del records[None]
        letters = driver.dead_letters()
        found["letters"] = Counter((one.step, one.error) for one in letters)
        found["counts"] = counts = Counter()
        for task in worker.running().values():
            for step, counted in task.pipeline.counts.steps.items():
                counts.update(
                    {
                        (step, n): count
                        for n, count in msgspec.to_builtins(counted).items()
                        if type(count) is int
                    }
                )
        return found


def comparable(message):
    if message.key() == INPUTS_KEY or (message.key() is None and "repartition" in message.topic()):
        return None  # They depend on the offsets in repartition topics.
    value = message.value()
    if value and (b"bins " in value or b"distinct " in value):  # A state has them in any order.
        value = bytes(sorted(value))
    return message.key(), value, message.timestamp(), repr(message.headers())


def plain_outcome(app, seed):
    with patch.object(chains, "plan_batches", lambda *_: None):
        return outcome(app, seed)


@pytest.fixture
def taken(monkeypatch):
    """Makes batches large, and counts the records that were taken as columns, by topic, and the partial aggregates."""
    counts, take = Counter(), batch_ways.ColumnWay._take

    def counting(way, messages, *columns):
        is_taken = take(way, messages, *columns)
        counts[messages[0].topic()] += len(messages) * is_taken
        return is_taken

    def counting_partial_aggregates(*arguments):
        counts["partial aggregates"] += 1
        return read_partial_aggregate(*arguments)

    monkeypatch.setattr(batch_ways.ColumnWay, "_take", counting)
    monkeypatch.setattr(folds, "read_partial_aggregate", counting_partial_aggregates)
    monkeypatch.setattr(batch_ways, "COLUMN_ROWS_MIN", 2)
    monkeypatch.setattr("flowlog.streams.operators.partial_aggregates.SENT_SHARE_MAX", 1)
    monkeypatch.setattr(OneByOne, "limit", lambda *_, **__: 40)
    return counts


@pytest.mark.thorough
@pytest.mark.parametrize("is_combined", [False, True])
def test_columns_give_what_single_records_give(taken, is_combined):
    saved_count = 0
    for seed in SEEDS:
        app = some_app(Random(seed), is_combined=is_combined)
        fast, plain = outcome(app, seed), plain_outcome(app, seed)
        for name, records in plain.items():
            if name.endswith("-repartition"):
                assert all(PARTIAL_AGGREGATE_HEADER in one[3] for one in fast[name] - records), (
                    seed,
                    name,
                )
                saved_count += records.total() - fast[name].total()
            else:
                assert fast[name] == records, (seed, name)
    assert taken["sales"] > 100 * len(SEEDS)
    assert (saved_count if is_combined else taken["app-a-repartition"]) > 20 * len(SEEDS)


@pytest.mark.thorough
def test_columns_give_the_right_results_on_workers_with_faults(taken):
    for seed in range(7):
        assert not runs.run(seed, make_app=AggregatingApp).differences
    assert taken["in"] > 500
    assert taken["partial aggregates"] > 20


@pytest.mark.thorough
def test_frames_from_buffers_equal_frames_from_objects(taken):
    def app_with(ts):
        app = fl.App("app", on_error=fl.dlq())

        @app.stream(app.topic("sales", key=str, value=Sale, ts=ts), to=app.topic("out", value=Sale))
        def same(frame: pa.Table) -> Annotated[pa.Table, Sale]:
            return frame

        return app

    for seed, ts in enumerate((None, "at", "at_ms", lambda sale: sale.at_ms + 1)):
        assert outcome(app_with(ts), seed) == plain_outcome(app_with(ts), seed)
    serde, encoded = serde_for(Sale), [sale(), sale(weight=None, shop="é\n", unused=False)]
    columns = ValueColumns(serde)
    assert columns.read(encoded)[0] == columns.arrays(list(map(serde.decode, encoded)))


@dataclass
class CheckedSale(Sale):
    def __post_init__(self):
        if not self.unused:
            raise ValueError("refused")


@pytest.mark.parametrize(("kind", "unused"), [(Sale, "yes"), (CheckedSale, False)])
def test_a_record_fails_for_a_field_that_no_aggregate_uses(taken, kind, unused):
    app = fl.App("app", partitions=1, on_error=fl.dlq())
    table = app.table(app.topic("sales", value=kind), name="a", agg=fl.agg(n=fl.sum("count")))
    with app.test() as driver:
        with driver.backlog():
            for number in range(80):
                driver.send_raw("sales", sale(unused=number != 7 or unused), key=b"x")
        assert (driver.table(table)["x"], len(driver.dead_letters())) == ({"n": 79}, 1)
    assert taken["sales"] == (40 if kind is Sale else 0)


@pytest.mark.thorough
def test_a_record_that_fails_in_its_group_fails_alone(taken):
    app = fl.App("app", partitions=1, on_error=fl.dlq())
    agg = fl.agg(n=fl.count(), shops=fl.count_distinct("shop"), p=fl.quantile("price", 0.5))
    table = app.table(app.topic("sales", value=Sale), name="a", agg=agg)
    with app.test() as driver:
        with driver.backlog():
            for number in range(80):
                value = sale(price="Infinity" if number == 7 else "0", shop=str(number // 10))
                driver.send_raw("sales", value, key=b"x")
        assert driver.table(table)["x"] == {"n": 79, "shops": 8, "p": 0}
        assert (len(driver.dead_letters()), taken["sales"]) == (1, 80)


@pytest.mark.parametrize("by", [None, lambda sale: sale.shop])
def test_a_rebuild_takes_only_the_new_records_of_an_erased_key(taken, by):
    def version(number):
        app = fl.App("app", partitions=1, version=number)
        sales = app.topic("sales", key=str, value=Sale)
        return app, app.table(sales, name="a", by=by, agg=fl.agg(n=fl.max("count")))

    with version(1)[0].test() as driver:
        for count in 100, 7, 8, 9, 1, 2, 3, 4:
            driver.send_raw("sales", sale(count=count), key=b"x")
            if count == 100:
                driver.forget("x", tables=["a"])
        app, table = version(2)
        driver.deploy(app)
        assert (driver.table(table)["x"], taken["sales"]) == ({"n": 9}, 8)


def test_each_record_that_fails_behind_a_repartition_topic_is_a_dead_letter(taken):
    app = fl.App("app", partitions=1, on_error=fl.dlq())
    app.table(
        app.topic("sales", value=Sale), name="a", by=lambda _: "x", agg=fl.agg(n=fl.max("at"))
    )
    with app.test() as driver:
        driver.send_raw("sales", sale())
        with driver.backlog():
            for _ in range(9):
                driver.send_raw("sales", sale(at="2020-09-13T12:26:40"))
        assert (len(driver.dead_letters()), taken["sales"]) == (9, 9)


@dataclass
class Fee:
    cents: int | None = None


class FixedFee(Fee):
    cents = 5


class FeeDict(TypedDict):
    cents: int


@pytest.mark.parametrize(
    ("kind", "value", "letter_count"),
    [
        (FixedFee, b"{}", 0),
        (Annotated[Fee | None, "a fee"], b"null", 3),
        (Annotated[FeeDict, "a fee"], b'{"cents":1}', 3),
    ],
)
def test_a_column_has_only_what_the_attribute_would_give(taken, kind, value, letter_count):
    app = fl.App("app", partitions=1, on_error=fl.dlq())
    table = app.topic("fees", value=kind).filter(lambda fee: fee.cents != 5).count(name="a")
    with app.test() as driver:
        with driver.backlog():
            for _ in range(3):
                driver.send_raw("fees", value, key=b"x")
        assert (driver.table(table).get("x"), len(driver.dead_letters())) == (None, letter_count)


def test_a_time_keeps_its_zone_behind_a_repartition_topic(taken):
    app, zone = fl.App("app", partitions=1), ZoneInfo("Europe/Paris")

    @app.stream(app.topic("sales", value=Sale))
    def local(sale: Sale) -> Sale:
        sale.at = sale.at.astimezone(zone)
        return sale

    agg = fl.agg(zone=fl.last(lambda sale: str(sale.at.tzinfo)))
    table = app.table(local, name="a", by=lambda sale: sale.shop, agg=agg)
    with app.test() as driver:
        with driver.backlog():
            for _ in range(9):
                driver.send_raw("sales", sale())
        assert driver.table(table)["x"] == {"zone": "Europe/Paris"}


@pytest.mark.parametrize(
    "function",
    [
        lambda sale: sale,
        lambda sale: str(sale),
        lambda sale: sale.__class__,
        lambda sale: print(sale.shop),
        lambda sale: ODDITIES.append(sale.shop),
        lambda sale: [sale.shop for _ in "ab"],
        lambda sale, seen=ODDITIES: seen.append(sale.shop),
    ],
)
def test_a_function_with_side_effects_or_that_needs_the_whole_value_gets_no_columns(function):
    assert column_function(function, Sale) is None
