"""Joins by any field, ranked tables and sorted aggregates beside the other features of an app."""

from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal
from types import SimpleNamespace
from zoneinfo import ZoneInfo

import pytest

import flowlog as fl
from flowlog.errors import ConfigError, FlowlogError
from flowlog.io.writing.columns import layout_of
from flowlog.streams.api import row_steps
from flowlog.streams.api.stream import Stream
from flowlog.streams.operators.changing_rows.row_join import WAITING, JoinRules, RowJoin
from flowlog.streams.operators.changing_rows.row_table import RowTable
from flowlog.streams.operators.changing_rows.sorted_rows import SortedRows, list_of
from flowlog.streams.operators.changing_rows.top_rows import TopRows, TopRules
from flowlog.streams.operators.operator import Operator
from flowlog.streams.serdes.serde import STR
from flowlog.streams.state.index_values import encode_value
from flowlog.streams.state.memory import MemoryStore
from flowlog.streams.state.store import StorePosition
from flowlog.streams.testing import START_MS

HOUR = 3_600_000


@dataclass
class Item:
    group: str | None
    n: int


def rows(table):
    return dict(table.local.scan())


def stored_count(t, name):
    tasks = (task for task in t._worker.running().values() if name in task.stores)
    return sum(len(list(task.stores[name].scan(b"", None))) for task in tasks)


def added(left: Item, right: Item | None) -> int:
    return left.n + (right.n if right else 0)


def group_of(item: Item) -> str | None:
    return item.group


def views(app, items, **options):
    by = items.by(group_of, name="by")
    agg = fl.agg(high=fl.max("n"))
    return [
        app.join(by, by, how="left", name="pairs", **options)(added),
        items.top(1, by="n").to_table(name="best", **options),
        app.table(by, agg=agg, name="highs", drop_empty=True, **options),
    ]


ONLY_B = [{("b", "b"): 2}, {"b": Item("x", 1)}, {"x": {"high": 1}}]


def test_new_tables_begin_with_the_existing_rows_once_or_are_refused():
    def make(**options):
        app = fl.App("app")
        items = app.table("items", value=Item)
        return app, views(app, items, **options) if options else []

    with make()[0].test(partitions=3) as t:
        t.send("items", Item("x", 5), key="a")
        t.send("items", Item("x", 1), key="b")
        with pytest.raises(FlowlogError, match="would lack the rows") as refused:
            t.deploy(make(backfill=False)[0])
        assert "backfill=True" in refused.value.hint
        for _ in range(2):
            app, tables = make(backfill=True)
            t.deploy(app)
            assert [len(rows(one)) for one in tables] == [4, 1, 1]
        t.send("items", None, key="a")
        assert list(map(rows, tables)) == ONLY_B


def test_a_join_of_two_tables_is_backfilled_but_not_beside_its_earlier_rows():
    def make(*, has_tables):
        app = fl.App("app")
        left, right = (app.table(name, value=Item).by(group_of, name=f"{name}-by") for name in "lr")
        if not has_tables:
            return app, None
        app.table(left, agg=fl.agg(high=fl.max("n")), name="highs", backfill=True)
        return app, app.join(left, right, name="pairs", backfill=True)(added)

    with make(has_tables=False)[0].test(partitions=2) as t:
        t.send("l", Item("x", 5), key="a")
        t.send("r", Item("x", 1), key="b")
        app, pairs = make(has_tables=True)
        t.deploy(app)
        assert rows(pairs) == {("a", "b"): 6}
        t.deploy(make(has_tables=False)[0])
        t.send("l", None, key="a")
        with pytest.raises(FlowlogError, match="earlier run") as refused:
            t.deploy(make(has_tables=True)[0])
        assert "a new name" in refused.value.hint
        for name in "pairs-left", "pairs-right", "pairs", "highs":
            t._worker.admin.delete_topic(f"app-{name}-repartition")
        for stores, left in [
            ((), "(pairs-rows|highs)"),
            (("pairs-rows", "highs"), "(pairs|highs-groups)"),
            (("pairs", "pairs-identities"), "highs-groups"),
        ]:
            for name in stores:
                t._worker.admin.delete_topic(f"app-{name}-changelog")
            with pytest.raises(FlowlogError, match=f"is gone, but {left} has rows"):
                t.deploy(make(has_tables=True)[0])


@pytest.mark.parametrize("way", ["ttl", "forget", "repartition"])
def test_a_row_is_retracted_after(way):
    def make():
        app = fl.App("app")

        @app.table(app.topic("events", value=Item), ttl="1h", init=lambda: Item(None, 0))
        def items(_: Item, item: Item) -> Item:
            return item

        return app, views(app, items)

    app, tables = make()
    with app.test(partitions=2) as t:
        t.send("events", Item("x", 5), key="a", timestamp=START_MS)
        t.send("events", Item("x", 1), key="b", timestamp=START_MS + HOUR)
        assert rows(tables[1]) == {"a": Item("x", 5)}
        if way == "repartition":
            app, tables = make()
            t.deploy(app, partitions=4)
        if way == "ttl":  # Both keys are in one partition, whose time this moves.
            t.send("events", Item("x", 1), key="b", timestamp=START_MS + HOUR + 9)
        else:
            t.forget("a")
        assert list(map(rows, tables)) == ONLY_B
        assert stored_count(t, "pairs-rows") == 2


def joining(how="inner", key_of=group_of, function=added, is_swapped=False):
    app = fl.App("app")
    sides = [app.table(name, value=Item).by(key_of, name=f"by-{name}") for name in ("l", "r")]
    app.join(*sides[:: -1 if is_swapped else 1], how=how, name="pairs")(function)
    return app


def ranking(size=2, by="n", lowest=False):
    app = fl.App("app")
    app.table("l", value=Item).top(size, by=by, lowest=lowest, name="r").to_table(name="best")
    return app


def grouping(drop_empty=False, **columns):
    app = fl.App("app")
    by = app.table("l", value=Item).by(group_of, name="groups")
    app.table(by, agg=fl.agg(n=fl.count(), **columns), name="groups", drop_empty=drop_empty)
    return app


def upper(item: Item) -> str:
    return str(item.group).upper()


def negated(item: Item) -> int:
    return -item.n


def doubled(item: Item) -> int:
    return 2 * item.n


@pytest.mark.parametrize(
    ("make", "before", "now"),
    [
        (joining, {}, {"how": "left"}),
        (joining, {}, {"key_of": upper}),
        (joining, {}, {"is_swapped": True}),
        (ranking, {}, {"size": 3}),
        (ranking, {}, {"by": "group"}),
        (ranking, {}, {"lowest": True}),
        (ranking, {"by": negated}, {"by": doubled}),
        (grouping, {}, {"drop_empty": True}),
        (grouping, {"drop_empty": True}, {}),
        (grouping, {}, {"high": fl.max("n")}),
        (grouping, {"high": fl.max("n")}, {"high": fl.max("n"), "drop_empty": True}),
        (grouping, {"high": fl.max(negated)}, {"high": fl.max(doubled)}),
    ],
)
def test_code_that_could_not_retract_the_stored_rows_is_refused(make, before, now):
    with make(**before).test() as t:
        t.send("l", Item("x", 1), key="a")
        t.deploy(make(**before))
        with pytest.raises(FlowlogError, match="changed"):
            t.deploy(make(**now))


def test_a_migration_of_the_rows_is_refused():
    def make(row):
        app = fl.App("app")
        events = app.topic("events", value=Item)

        @app.table(events, init=lambda: row(None, 0))
        def items(_: row, item: Item) -> row:
            return row(item.group, item.n)

        def moved(old: Item) -> Renamed:
            return Renamed(old.group, old.n)

        if row is Renamed:
            items.migrate(moved)
        ranking = items.top(1, by="n" if row is Item else "number")
        ranking.to_table(name="best")
        return app

    with make(Item).test() as t:
        t.send("events", Item("x", 5), key="a")
        with pytest.raises(FlowlogError, match="could not retract them"):
            t.deploy(make(Renamed))


@dataclass
class Renamed:
    group: str | None
    number: int


def test_a_changed_join_function_still_deletes_the_earlier_results():
    def failing(left: Item, right: Item) -> int:
        raise ValueError

    with joining().test() as t:
        t.send("l", Item("x", 1), key="a")
        t.send("r", Item("x", 2), key="b")
        t.deploy(joining(function=failing))
        assert stored_count(t, "pairs") == 1
        t.send("r", None, key="b")
        assert stored_count(t, "pairs") == stored_count(t, "pairs-identities") == 0


def test_one_side_may_be_a_table_by_its_keys_and_a_tuple_with_none_matches_nothing():
    app = fl.App("app")
    items, names = app.table("items", value=Item), app.table("names", value=str)

    @app.join(names, items.by(group_of, name="by"), how="anti")
    def unused(name: str) -> str:
        return name

    by = items.by(lambda x: (x.group, x.n), name="both", key=tuple[str | None, int])
    pairs = app.join(by, by, how="left", name="pairs")(added)
    with app.test(partitions=2) as t:
        t.send(names, "Ex", key="x")
        t.send(names, "Why", key="y")
        t.send(items, Item("x", 1), key="a")
        t.send(items, Item(None, 1), key="b")
        assert rows(unused) == {"y": "Why"}
        assert rows(pairs) == {("a", "a"): 2, ("b", None): 1}


def test_a_sink_gets_keys_without_null_for_an_outer_join():
    def key_columns(how):
        _, table = joining(how).topology().store("pairs")
        run = SimpleNamespace(
            key_type=table.key_serde.type, value_type=int, is_table=True, key_names=None
        )
        layout = layout_of(run)
        return layout.tuple_of((("a", None if how == "left" else "b"), 1, 0))[: layout.key_count]

    assert (key_columns("inner"), key_columns("left")) == (("a", "b"), ('["a",null]',))


@dataclass
class Price:
    amount: Decimal
    at: datetime
    share: float
    tags: frozenset[str]


def test_extremes_keep_their_types_and_leave_out_nan():
    app = fl.App("app")
    agg = fl.agg(low=fl.min("amount"), at=fl.max("at"), most=fl.max("share"), n=fl.distinct("tags"))
    table = app.table(app.table("prices", value=Price), by=lambda _: "all", agg=agg, name="all")
    early, late = (datetime(2026, 1, day, tzinfo=ZoneInfo("UTC")) for day in (1, 2))
    with app.test() as t:
        t.send("prices", Price(Decimal("9.5"), early, 0.5, frozenset("ab")), key="a")
        t.send("prices", Price(Decimal("10"), early, float("nan"), frozenset("ba")), key="b")
        t.send("prices", Price(Decimal("1"), late, 2.0, frozenset("c")), key="c")
        t.restart(wipe_state=True)
        t.send("prices", None, key="c")
        assert rows(table) == {"all": {"low": Decimal("9.5"), "at": early, "most": 0.5, "n": 1}}


@pytest.mark.parametrize("emit", ["update", "close"])
@pytest.mark.parametrize("partitions", [1, 3])
def test_each_window_has_its_ranked_rows_until_it_expires(emit, partitions):
    app = fl.App("app")
    window = fl.tumbling("1h", retention="5h")
    counts = app.topic("clicks", value=int).count(name="counts", window=window, emit=emit)
    best = counts.top(1).to_table(name="best").to("out")
    several = best.filter(lambda count: count > 1, name="several")

    def click(keys, hour):
        for key in keys:
            t.send("clicks", 1, key=key, timestamp=START_MS + hour * HOUR)

    def found(table):
        return {(at.key, (at.start - START_MS) // HOUR): n for at, n in rows(table).items()}

    with app.test(partitions=partitions) as t:
        click("abbcc", 0)
        click("ba", 1)
        click("abcdefgh", 2)
        assert {k: n for k, n in found(best).items() if k[1] < 2} == {("c", 0): 2, ("b", 1): 1}
        assert found(several) == {("c", 0): 2}
        assert all(best.local[key] == n for key, n in rows(best).items())
        t.read("out")
        for hour in 20, 21, 22, 23:
            click("abcdefgh", hour)
        assert min(hour for _, hour in found(best)) == 20
        assert found(several) == {}
        assert stored_count(t, "best-rows") <= 4 * 8
        assert stored_count(t, "best-identities") == len(found(best))
        assert not [x for x in t.read("out") if x.value is None and x.key.start < START_MS + HOUR]


def test_a_row_of_a_window_that_the_ranking_has_forgotten_is_late():
    rules, options = TopRules(1), {"on_failure": None, "cache_entries": 0}
    top = TopRows("top", store := MemoryStore(), bytes, rules, retention_ms=50, **options)
    late, in_time = ((b"k", (None, b"x", at.to_bytes(8), 1), at, None, 100) for at in (49, 50))
    top.process([late, in_time])
    assert (top.late, len(commit(top, store))) == ([late], 1)


def test_a_top_n_of_a_stream_keeps_only_its_rows_until_they_are_erased():
    app = fl.App("app")
    numbers = row_steps.stream_rows(app.topic("numbers", value=int)._as_node(), name="rows")
    top = row_steps.top_rows(numbers, encode_value, TopRules(3), name="top")
    agg = fl.agg(total=fl.sum(int_of))
    totals = app.table(Stream(app, top), agg=agg, name="totals")
    with app.test() as t:
        for number in 9, 5, 7, 2, 8, 2, 6, 4:
            t.send("numbers", number, key="k")
        assert rows(totals) == {"k": {"total": 2 + 2 + 4}}
        assert stored_count(t, "top") == 3
        t.forget("k")
        assert (rows(totals), stored_count(t, "top")) == ({"k": {"total": 0}}, 0)


def int_of(number: int) -> int:
    return number


def test_what_has_no_right_answer_is_refused():
    app = fl.App("app")
    items, events = app.table("items", value=Item), app.topic("events", value=Item)
    sessions = events.count(name="sessions", window=fl.session("1m"))
    windows = events.count(name="hours", window=fl.tumbling("1h")).to_table(name="hour-rows")
    by, by_count = items.by(group_of, name="by"), windows.by(str, name="by-count", key=str)
    mistakes = {
        "no drop_empty": lambda: events.count(name="x", drop_empty=True),
        "ranked together": lambda: sessions.top(1).to_table(name="x"),
        "are windows": lambda: app.join(by_count, by),
        "joins two tables": lambda: app.join(events, items, how="semi"),
        "has no fk=": lambda: app.join(by, items, fk="group"),
        "with window=": lambda: by_count.count(name="x", window=fl.tumbling("1h"), drop_empty=True),
    }
    for text, mistake in mistakes.items():
        with pytest.raises(ConfigError, match=text):
            mistake()
    with pytest.raises(FlowlogError, match="no record would match"):
        app.join(by, items.by(negated, name="by-number"))(added)


# The operators alone


def commit(operator, store):
    flushed = operator.flush()
    store.write(flushed.changes, StorePosition())
    operator.written(0)
    return flushed.updates


def change(key, old, new, identity):
    return key, (old, new, identity, 1), 0, None, 0


def test_the_table_takes_a_new_row_before_the_retraction_of_the_old_one():
    store, lists = MemoryStore(), SortedRows(MemoryStore())
    table = RowTable(store, STR, lists, cache_entries=0)
    shown = []
    for one in (None, b"a", b"1"), (None, b"b", b"2"), (None, b"c", b"3"), (b"c", None, b"3"):
        table.process([change(b"k", *one)])
        shown += (update[1] for update in commit(table, store))
    table.process([change(b"k", b"a", None, b"1")])
    assert (shown, commit(table, store), table.lookup(b"k")) == (["a", "b", "c", "b"], [], "b")


def test_a_change_with_many_matches_is_joined_in_steps_that_outlast_a_restart(monkeypatch):
    store, results = MemoryStore(), []

    def start():
        return RowJoin("join", store, JoinRules("inner"), on_failure=None, cache_entries=9)

    join = start()
    join.process([change(b"k", None, b"", b"%d" % n) for n in range(100)])
    commit(join, store)
    monkeypatch.setattr(Operator, "step_rows", 10)
    join.process([change(b"k", None, b"", b"r")], 1)
    join.process([change(b"k", None, b"", b"s")], 1)
    results.append(commit(join, store))
    while (join := start()).due is not None:
        results.append(join.take_due(10) + commit(join, store))
    assert max(map(len, results)) <= 14
    identities = [update[1][2] for some in results for update in some]
    assert len(identities) == len(set(identities)) == 200
    assert not list(store.scan(WAITING, None))


def test_a_list_is_not_read_from_its_start_again_and_its_cache_is_bounded():
    store, prefix, begins = MemoryStore(), list_of(b"k"), []
    lists = SortedRows(store, cache_entries=40)
    for number in range(200):
        lists.add(prefix, number.to_bytes(2), 1, 0)
    commit(lists, store)
    lists = SortedRows(store, cache_entries=40)  # After a restart, any list may be in the store.
    scan, store.scan = store.scan, lambda begin, end: begins.append(begin) or scan(begin, end)
    for number in range(200):
        [(name, _)] = lists.first(prefix, 1)
        assert name == number.to_bytes(2)
        lists.add(prefix, name, -1, 0)
        commit(lists, store)
    assert begins == sorted(set(begins))
    assert len(begins) < 20
    for number in range(100):
        lists.first(list_of(b"%d" % number), 1)
    commit(lists, store)
    assert lists.cached_count() == 40
