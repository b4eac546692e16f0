"""`history=` with derived tables, with one table twice, and with global tables."""

from __future__ import annotations

import random
from collections.abc import Iterator, Mapping
from dataclasses import dataclass

import pytest

import flowlog as fl
from flowlog.errors import ConfigError
from flowlog.streams.errors import ProcessingError, TopologyError
from flowlog.streams.losses import noted_losses
from flowlog.streams.transports.memory.admin import MemoryAdmin
from flowlog.streams.transports.memory.cluster import START_MS
from tests.streams.arrivals import WAYS, Sent, arranged, play

KEYS = "abcdefgh"
GRACE_MS = 20_000
OPTIONS = {"history": "1h", "grace": GRACE_MS, "how": "left"}
END_MS = 1_000_000


@dataclass
class Sale:
    at: int
    buyer: str
    seller: str
    found: tuple[int | None, ...] = ()


def note(sale: Sale, row: int | None) -> Sale:
    return Sale(sale.at, sale.buyer, sale.seller, (*sale.found, row))


def some_records(seed, tables=("rows",)):
    pick, records = random.Random(seed), []
    for at in range(1_000, 121_000, 1_000):
        key, topic = pick.choice(KEYS), pick.choice(["sales", "sales", *tables])
        row = pick.choice([None, *range(9)])
        value = Sale(at, key, pick.choice(KEYS)) if topic == "sales" else row
        records.append(Sent(topic, key, value, at))
    return records


def row_at(records, key, at, topic="rows"):
    earlier = [x.value for x in records if (x.topic, x.key) == (topic, key) and x.time_ms <= at]
    return earlier[-1] if earlier else None


def joined(app, records, way, partitions, seed, grace_ms=GRACE_MS):
    last = [Sent("sales", key, Sale(END_MS, key, key), END_MS) for key in KEYS]
    sent = arranged(records, way, seed, grace_ms) + last
    out = play(app, sent, is_backlog=way == "backlog", partitions=partitions, seed=seed)[
        "topic out"
    ]
    return sorted(((x.at, x.found) for _, x in out if x.at < END_MS), key=lambda one: one[0])


def wanted(records, found):
    return [(x.time_ms, found(x.value)) for x in records if x.topic == "sales"]


def all_ways(test):
    test = pytest.mark.parametrize("seed", [4, *(slow(n) for n in range(4))])(test)
    ways = [(way, count) for way in WAYS for count in (1, 4)]
    marked = [one if one == ("backlog", 4) else slow(*one) for one in ways]
    return pytest.mark.parametrize(("way", "partitions"), marked)(test)


def slow(*values):
    return pytest.param(*values, marks=pytest.mark.slow)


@all_ways
@pytest.mark.parametrize("has_by", [False, True])
def test_a_table_is_joined_twice(has_by, way, partitions, seed):
    app = fl.App("market")
    sales, rows = app.topic("sales", value=Sale), app.table("rows", value=int)
    if has_by:
        sales = sales.by(lambda sale: sale.buyer, name="by-buyer")
    bought = app.join(sales, rows, name="bought", **OPTIONS)(note)
    by_seller = bought.by(lambda sale: sale.seller, name="by-seller")
    app.join(by_seller, rows, name="sold", to="out", **OPTIONS)(note)
    records = some_records(seed)
    assert joined(app, records, way, partitions, seed) == wanted(
        records, lambda x: (row_at(records, x.buyer, x.at), row_at(records, x.seller, x.at))
    )


@all_ways
def test_filters_maps_and_joins_of_tables_are_computed_as_of_the_record(way, partitions, seed):
    app = fl.App("market")
    odd = app.table("rows", value=int).filter(lambda row: row % 2)
    tens = app.table("more", value=int).map(lambda row: 10 * row, value=int)

    @app.join(odd, tens, how="left")
    def both(one: int, ten: int | None) -> int:
        return one + (ten or 0)

    app.join(app.topic("sales", value=Sale), both, to="out", **OPTIONS)(note)
    records = some_records(seed, ("rows", "more"))

    def found(sale):
        one, ten = (row_at(records, sale.buyer, sale.at, topic) for topic in ("rows", "more"))
        return (one + 10 * (ten or 0) if one and one % 2 else None,)

    assert joined(app, records, way, partitions, seed) == wanted(records, found)


@all_ways
def test_the_latest_records_of_a_stream_are_versions_in_any_order(way, partitions, seed):
    app = fl.App("market")
    latest = app.topic("rows", value=int).repartition(name="spread").to_table(name="latest")
    app.join(app.topic("sales", value=Sale), latest, to="out", **OPTIONS)(note)
    records = some_records(seed)
    assert joined(app, records, way, partitions, seed) == wanted(
        records, lambda sale: (row_at(records, sale.buyer, sale.at),)
    )


@pytest.mark.parametrize(
    ("ties", "rows", "row"),
    [
        (None, [1, 3, 2], 3),
        (None, [1, None, 2], None),
        (lambda row: -row, [2, 1, 3], 1),
        ("arrival", [1, 3, 2], 2),
        (lambda row: 1 / row, [1, 0], 1),
    ],
)
def test_of_records_of_one_time_the_version_is_the_one_that_the_table_keeps(ties, rows, row):
    app = fl.App("market", on_error=fl.dlq())
    latest = app.topic("rows", value=int).to_table(name="latest", by_time=True, ties=ties)
    app.join(app.topic("sales", value=Sale), latest, to="out", history="1h", how="left")(note)
    with app.test() as t:
        for one in rows:
            t.send("rows", one, key="a", timestamp=10)
        t.send("sales", Sale(10, "a", "a"), key="a", timestamp=10)
        assert [one.value.found for one in t.read("out")] == [(row,)]
        assert t.table(latest).get("a") == row


def test_results_of_one_record_that_are_joined_in_different_commits_have_different_ids():
    app = fl.App("market")

    @app.stream(app.topic("words", key=str, value=str))
    def letters(word: str, ctx: fl.Ctx) -> Iterator[str]:
        for at, letter in enumerate(word):
            yield fl.rec(letter, timestamp=ctx.timestamp + 10 * at)

    @app.join(letters, app.table("rows", value=int), history="1h", grace=5, how="left")
    def found(letter: str, row: int | None) -> str:
        return letter

    @app.stream(found, to="out")
    def ids(letter: str, ctx: fl.Ctx) -> tuple[str, str, int]:
        return letter, ctx.id, ctx.offset

    with app.test() as t:
        for word, ms in ("abc", 1_000), ("d", 1_005), ("e", 1_015), ("f", 2_000):
            t.send("words", word, key="k", timestamp=ms)
        out = [record.value for record in t.read("out")]
    assert len({id_ for _, id_, _ in out}) == 5
    assert [letter for letter, _, offset in out if offset >= 0] == ["a", "d", "e"]


def test_a_fold_has_a_version_for_each_record_and_reports_records_out_of_order(caplog):
    app = fl.App("market")
    sales, rows = app.topic("sales", value=Sale), app.topic("rows", value=int)
    app.join(sales, rows.count(name="counts"), to="out", history="1h", how="left")(note)
    before = noted_losses()
    with app.test() as t:
        with t.backlog():
            for at in range(10, 1_010, 10):
                t.send(rows, 0, key="a", timestamp=at)
        t.crash()
        t.restart(wipe_state=True)
        for at in 5, 10, 505:
            t.send(sales, Sale(at, "a", "a"), key="a", timestamp=at)
        assert [one.value.found for one in t.read("out")] == [(None,), (1,), (50,)]
        assert noted_losses() == before
        t.send(rows, 0, key="a", timestamp=700)
    assert "Put .in_order(...) before the fold" in caplog.text
    assert list(noted_losses() - before) == ["joined_rows"]


def test_a_record_waits_for_a_table_behind_a_window():
    app = fl.App("market")
    sales = app.topic("sales", value=Sale)
    counts = app.topic("rows", value=int).count(name="c", window=fl.tumbling(100), emit="close")

    @app.stream(counts)
    def closed(count: int, ctx: fl.Ctx) -> fl.Rec[str, int]:
        return fl.rec(count, key=ctx.key.key)

    app.join(sales, closed.to_table(name="latest"), to="out", history="1h", how="left")(note)
    with app.test() as t:
        t.send("rows", 0, key="a", timestamp=10)
        t.send(sales, Sale(50, "a", "a"), key="a", timestamp=50)
        t.finish()
        assert [one.value.found for one in t.read("out")] == [(1,)]


def test_a_row_that_comes_after_its_records_is_reported(caplog):
    app = fl.App("market")
    sales, rows = app.topic("sales", value=Sale), app.table("rows", value=int)
    app.join(sales, rows, to="out", history="1h", how="left")(note)
    with app.test() as t:
        t.send(rows, 1, key="a", timestamp=10)
        t.send(sales, Sale(50, "a", "a"), key="a", timestamp=50)
        t.send(rows, 1, key="a", timestamp=20)
        t.send(rows, 2, key="b", timestamp=20)
        assert not caplog.text
        t.send(rows, 2, key="a", timestamp=30)
    assert "came 20 ms too late" in caplog.text


def test_idle_close_and_the_end_of_the_input_release_both_joins_of_a_loop():
    for idle_close in "1m", None:
        app = fl.App("market")
        sales, rows = app.topic("sales", value=Sale), app.table("rows", value=int)
        options = {**OPTIONS, "idle_close": idle_close}
        bought = app.join(sales, rows, name="bought", **options)(note)
        by_seller = bought.by(lambda sale: sale.seller, name="by-seller")
        app.join(by_seller, rows, name="sold", to="out", **options)(note)
        with app.test(partitions=3) as t:
            for number, key in enumerate(KEYS):
                t.send(rows, number, key=key, timestamp=0)
            for key in KEYS:
                t.send(sales, Sale(5, key, "b"), key=key, timestamp=5)
            t.advance("5m") if idle_close else t.finish()
            assert sorted(x.value.found for x in t.read("out")) == [(n, 1) for n in range(8)]


def test_a_window_before_a_loop_is_still_refused():
    app = fl.App("market")
    sales, rows = app.topic("sales", value=Sale), app.table("rows", value=int)
    bought = app.join(sales, rows, name="bought", **OPTIONS)(note)
    more = app.join(bought, app.topic("more", value=int), within="1m", name="more-")(note)
    app.join(more.by(lambda sale: sale.seller, name="by"), rows, name="sold", **OPTIONS)(note)
    with pytest.raises(TopologyError, match="more- and sold would wait"):
        app.topology()


def with_rules(**options):
    app = fl.App("market", **options)
    sales, rows = app.topic("sales", value=Sale), app.global_table("rows", value=int)
    one = app.join(sales, rows, on=lambda sale: sale.seller, history="1h", how="left")(note)

    @app.join(one, rows, history="1h", to="out")
    def total(sale: Sale, rules: Mapping[str, int]) -> Sale:
        return note(sale, sum(rules.values()))

    return app


@all_ways
def test_a_global_table_gives_one_row_or_all_rows_as_of_the_record(way, partitions, seed):
    records = some_records(seed)

    def found(sale):
        total = sum(row_at(records, key, sale.at) or 0 for key in KEYS)
        return row_at(records, sale.seller, sale.at), total

    grace_ms = GRACE_MS if way == "backlog" else 0  # Nothing here waits for late rows.
    assert joined(with_rules(), records, way, partitions, seed, grace_ms) == wanted(records, found)


def test_a_global_table_takes_its_times_from_ts_and_reports_late_rows(caplog):
    app = fl.App("market")
    rows = app.global_table(app.topic("rows", value=Sale, ts="at"))

    @app.join(app.topic("times", value=int), rows, history="1h", to="out")
    def names(_: int, rules: Mapping[str, Sale]) -> str:
        return "".join(rules)

    with app.test() as t:
        t.send(rows, Sale(20, "", ""), key="b")
        t.send(rows, Sale(10, "", ""), key="a")
        for at in 9, 10, 20:
            t.send("times", 0, timestamp=at)
        assert [one.value for one in t.read("out")] == ["", "a", "ab"]
        assert not caplog.text
        t.send(rows, Sale(15, "", ""), key="c")
    assert "came 5 ms too late" in caplog.text


@pytest.mark.parametrize("is_compacted", [False, True])
def test_a_record_fails_if_compaction_may_have_removed_its_row(is_compacted, monkeypatch):
    monkeypatch.setattr(MemoryAdmin, "is_compacted", lambda *_: is_compacted)
    with with_rules().test() as t:
        for row, at in (1, 100), (2, 200), (3, START_MS):
            t.send("rows", row, key="a", timestamp=at)
        t.crash()
        t._worker.cluster.log("rows", 0)._entries[0] = None
        t.restart()
        t.send("sales", Sale(0, "a", "a"), timestamp=200)
        assert [one.value.found for one in t.read("out")] == [(2, 2)]
        if is_compacted:
            with pytest.raises(ProcessingError, match="has lost rows from before 200 ms"):
                t.send("sales", Sale(0, "a", "a"), timestamp=199)
        else:
            t.send("sales", Sale(0, "a", "a"), timestamp=199)
            assert len(t.read("out")) == 1


def test_a_global_table_does_not_wait():
    app = fl.App("market")
    with pytest.raises(ConfigError, match="global table has no grace="):
        app.join(app.topic("sales", value=Sale), app.global_table("rows", value=int), **OPTIONS)
