"""Apps whose tasks read what they write: a table that is joined twice, by different keys."""

from __future__ import annotations

from contextlib import closing
from dataclasses import dataclass, replace
from typing import Any

import pytest

import flowlog as fl
from flowlog.streams.errors import TopologyError
from tests.streams.sandbox import Sandbox

CLIENT_THREADS = "abcdef"


@dataclass
class Sale:
    buyer: str
    seller: str
    at: int
    found: tuple[int | None, ...] = ()


def note(sale: Sale, row: int | None) -> Sale:
    return replace(sale, found=(*sale.found, row))


def market(*, by_buyer: bool = True, folds: bool = False) -> tuple[fl.App, Any, Any]:
    """The app, and the sales after the first and the second join."""
    app = fl.App("market")
    sales: Any = app.topic("sales", value=Sale)
    rows = app.topic("people", value=int)

    def latest(_: int, row: int) -> int:
        return row

    people: Any = app.table(rows, name="latest")(latest) if folds else app.table(rows)
    if by_buyer:
        sales = sales.by(lambda sale: sale.buyer, name="by-buyer")
    bought = app.join(sales, people, how="left", name="bought")(note)
    by_seller = bought.by(lambda sale: sale.seller, name="by-seller")
    return app, bought, app.join(by_seller, people, how="left", name="sold", to="out")(note)


def send_sale(app: fl.App, t: Any, at: int) -> None:
    sale = Sale(CLIENT_THREADS[at // 10 % 6], CLIENT_THREADS[at // 10 % 5], at)
    t.send(app.topics["sales"], sale, key=sale.buyer, timestamp=at)


def restart(t: Any, count: int) -> None:
    for number in range(count):
        t.crash(at=("now", "committed", "flushed")[number % 3])
        t.restart(records=17, wipe_state=number > 1)


@pytest.mark.parametrize(("partitions", "restarts"), [(1, 0), (3, 0), (3, 6)])
@pytest.mark.parametrize("by_buyer", [True, False])
@pytest.mark.parametrize("folds", [True, False])
def test_both_joins_meet_the_row_as_of_the_records_time(
    partitions: int, restarts: int, by_buyer: bool, folds: bool
) -> None:
    app, _, _ = market(by_buyer=by_buyer, folds=folds)
    rows = [None, 1, 2, 3 if folds else None, 4, 5]
    with app.test(partitions=partitions) as t:
        t.commit()
        with t.backlog():
            for number, row in enumerate(rows):
                for key in CLIENT_THREADS:
                    t.send(app.topics["people"], row, key=key, timestamp=number * 100)
            for at in range(0, 500, 10):
                send_sale(app, t, at)
            restart(t, restarts)
        found = sorted((one.value.at, one.value.found) for one in t.read(app.topics["out"]))
        assert found == [(at, (rows[at // 100],) * 2) for at in range(0, 500, 10)]
        history = t.read_raw(f"market-{'latest' if folds else 'people'}-history-changelog")
        kept = {one.key: one.value for one in history if b"flowlog" not in (one.key or b"")}
        assert set(kept.values()) == {None}


def test_an_old_record_meets_the_rows_that_came_before_it_in_both_joins() -> None:
    app, _, _ = market()
    with app.test(partitions=3) as t:
        t.commit()
        t.send(app.topics["people"], 7, key="a", timestamp=1_000)
        send_sale(app, t, 0)
        assert [one.value.found for one in t.read(app.topics["out"])] == [(7, 7)]


@pytest.mark.thorough
@pytest.mark.parametrize(("partitions", "restarts"), [(1, 0), (3, 0), (3, 6)])
@pytest.mark.parametrize("by_buyer", [True, False])
def test_windows_close_with_all_their_records(
    partitions: int, restarts: int, by_buyer: bool
) -> None:
    app, bought, sold = market(by_buyer=by_buyer)
    streams = {"before": bought, "after": sold, "behind": sold.by(lambda s: s.buyer, name="again")}
    for name, stream in streams.items():
        stream.count(name=name, window=fl.tumbling(100), emit="close").to(f"{name}-closed")
    with app.test(partitions=partitions) as t:
        with t.backlog():
            for at in range(0, 500, 10):
                send_sale(app, t, at)
            restart(t, restarts)
        for at in range(500, 610, 10):
            send_sale(app, t, at)
        for name in streams:
            assert sum(one.value for one in t.read(app.topics[f"{name}-closed"])) == 60, name


def test_time_waits_for_records_in_a_loop_that_was_idle() -> None:
    app, _, sold = market()
    sold.count(name="counts", window=fl.tumbling(100), emit="close").to("closed")
    with app.test(partitions=1) as t:
        send_sale(app, t, 0)
        with t.one_commit():
            send_sale(app, t, 10)
            send_sale(app, t, 100)
        assert sum(one.value for one in t.read(app.topics["closed"])) == 2


def test_windows_close_beside_a_foreign_key_join_of_a_table_with_itself() -> None:
    app = fl.App("firm")
    bosses = app.table("bosses", value=str)
    calls = app.topic("calls", value=str)

    def second(_: str, boss: str) -> str:
        return boss

    app.join(bosses, bosses, fk=lambda boss: boss, name="above")(second)
    joined = app.join(calls, bosses, name="joined")(second)
    joined.count(name="counts", window=fl.tumbling(100), emit="close").to("closed")
    with app.test(partitions=3) as t:
        t.send(bosses, "bob", key="ada", timestamp=0)
        for at in (1, 2, 100):
            t.send(calls, "hello", key="ada", timestamp=at)
        assert [one.value for one in t.read(app.topics["closed"])] == [2]


def test_windows_that_would_wait_for_each_other_are_refused() -> None:
    app = fl.App("chain")
    left, right = app.topic("left", value=str), app.topic("right", value=str)

    def pair(one: str, other: str) -> str:
        return one + other

    first = app.join(left, right, within="1s", name="first")(pair)
    app.join(first.by(lambda text: text, name="again"), right, within="1s", name="second")(pair)
    with pytest.raises(TopologyError, match="first and second"):
        app.topology()


def table_behind_a_loop() -> fl.App:
    """The table `last` is read beside the results of a task that reads its own."""
    app = fl.App("app")
    first, last = app.table("first", value=int), app.table("last", value=int)
    counts = app.topic("events", value=int).count(name="counts")

    def add(left: int, right: int) -> int:
        return left + right

    once = app.join(first, counts, fk=str, name="once")(add)
    app.join(once, counts, name="twice")(add)
    app.join(counts, last, fk=str, name="behind")(add)
    last.to("out")
    return app


def test_a_table_behind_a_loop_is_read_while_only_tables_change() -> None:
    app = table_behind_a_loop()
    with app.test(partitions=3) as t:
        t.crash()
        t.restart()
        t.send_raw("first", b"3", key=b"1")
        t.send_raw("last", b"4", key=b"0")
        assert len(t.read_raw("out")) == 1


def test_a_table_behind_a_loop_is_read_while_the_loop_is_never_idle() -> None:
    with closing(Sandbox(table_behind_a_loop().topology(), partitions=1, now_ms=0)) as sandbox:
        sandbox.start()
        for second in range(10):
            sandbox.write("last" if second == 1 else "first", (b"1", b"3", second, None, None))
            sandbox.run(commit=False)
            sandbox.commit()
        assert len(sandbox.topic("out")[0]) == 1


def test_a_stream_that_is_merged_with_its_own_new_key_is_refused_or_in_order() -> None:
    def seen(*, is_repartitioned: bool) -> list[int]:
        app = fl.App("app")
        times = app.topic("times", key=str, value=int)
        kept = times.repartition(name="kept") if is_repartitioned else times
        merged = kept.merge(times.by(lambda _: "a", name="moved"))
        table = app.table(merged, name="seen", agg=fl.agg(times=fl.collect(lambda time: time)))
        with app.test(partitions=3) as t:
            with t.backlog():
                for time in range(5):
                    t.send(times, time, key="a", timestamp=time)
            return list(t.table(table)["a"]["times"])

    with pytest.raises(TopologyError, match="merged with its own records"):
        seen(is_repartitioned=False)
    assert seen(is_repartitioned=True) == sorted(2 * [*range(5)])


@pytest.mark.parametrize("change", ["", "rekeyed", "merged"])
def test_a_fold_is_warned_if_the_app_s_own_topic_mixes_its_input(
    change: str, caplog: pytest.LogCaptureFixture
) -> None:
    app = fl.App("app")
    raw, own, other = (app.topic(name, key=str, value=str) for name in ("raw", "own", "other"))
    (raw.by(str.upper, name="upper") if change == "rekeyed" else raw).to(own)

    @app.table(own.merge(other) if change == "merged" else own)
    def last(_: str, value: str) -> str:
        return value

    app.topology()
    assert ("out of timestamp order" in caplog.text) == bool(change)
