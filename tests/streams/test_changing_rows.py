"""Groups, rankings and joins of changing rows give what a batch query gives, whatever happens."""

import os
import random
import statistics
from collections import Counter, defaultdict
from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal
from operator import attrgetter

import pytest

import flowlog as fl
from flowlog.streams.api import row_steps
from flowlog.streams.api.stream import Stream
from flowlog.streams.operators.changing_rows.top_rows import TopRules
from flowlog.streams.operators.operator import Operator
from flowlog.streams.runtime.jobs import due_results, scheduler
from flowlog.streams.serdes.resolve import key_serde_for, serde_for
from flowlog.streams.state import budget
from flowlog.streams.state.index_values import encode_value

SEEDS = range(int(os.environ.get("FLOWLOG_EXAMPLES", "1")))
HOWS = "inner", "left", "outer", "semi", "anti"
BAD = 7
"""The functions raise for a row with this number."""


@dataclass(frozen=True)
class Item:
    group: str | None
    n: int | None


@pytest.fixture(params=[(seed, n) for seed in SEEDS for n in (1, 4)], ids=str)
def story(request, monkeypatch):
    """Runs an app through random changes and crashes, and yields whenever it has caught up."""
    seed, partitions = request.param
    pick = random.Random(f"{seed} {partitions}")
    if (seed + partitions) % 2 == 0:  # Nothing is cached, and results fall due in steps.
        monkeypatch.setattr(budget, "ROWS_MAX", 0)
        monkeypatch.setattr(Operator, "step_rows", 0)
        monkeypatch.setattr(due_results, "CHUNK_ROWS", 1)
        monkeypatch.setattr(scheduler, "WORK_S", 0)

    def change(t, tables):
        name, key = pick.choice(list(tables)), f"k{pick.randrange(7)}"
        item = Item(pick.choice(["a", "a", "b", None]), pick.choice([*range(8), None]))
        if pick.random() < 0.25:
            tables[name].pop(key, None)
            t.send(name, None, key=key)
        else:
            tables[name][key] = item
            t.send(name, item, key=key)

    def run(app, *names):
        tables = {name: {} for name in names}
        with app.test(partitions=partitions) as t:
            for _ in range(8):
                way = pick.choice(["live", "backlog", "backlog", "now", "flushed", "committed"])
                if way == "live":
                    change(t, tables)
                    change(t, tables)
                else:
                    with t.backlog() if way == "backlog" else t.one_commit():
                        for _ in range(pick.randrange(1, 9)):
                            change(t, tables)
                        if way != "backlog":
                            t.crash(at=way)
                            t.restart(wipe_state=pick.random() < 0.5)
                yield t, *tables.values()

    return run


def rows(table):
    return dict(table.local.scan())


def grouped(items):
    groups = defaultdict(list)
    for key, item in items.items():
        if item.group is not None:
            groups[item.group].append((key, item))
    return groups


def checked(item):
    if item is not None and item.n == BAD:
        raise ValueError("a bad row")
    return item and item.n


def test_aggregates_of_groups_equal_the_batch_answer(story):
    app = fl.App("app")
    items = app.table("items", value=Item)
    by = items.by(attrgetter("group"), name="by", key=str)
    agg = fl.agg(
        n=fl.count(),
        total=fl.sum("n"),
        low=fl.min("n"),
        high=fl.max("n"),
        kinds=fl.distinct("n"),
        about=fl.count_distinct("n"),
        best=fl.top(2, by="n"),
        spread=fl.stddev("n"),
    )
    kept = app.table(items, by=lambda item: item.group, key=str, agg=agg, name="kept")
    dropped = app.table(by, agg=agg, name="dropped", drop_empty=True)
    counts, plain = by.count(name="counts", drop_empty=True), by.count(name="plain")

    @app.table(by, drop_empty=True, on_error=fl.dlq())
    def own(total: int, item: Item) -> int:
        return total + (checked(item) or 0)

    @own.undo
    def subtract(total: int, item: Item) -> int:
        return total - (item.n or 0)

    def summary(members):
        ranked = sorted((item.n, key, item) for key, item in members if item.n is not None)
        ns = [n for n, _, _ in ranked]
        return {
            "n": len(members),
            "total": sum(ns),
            "low": min(ns, default=None),
            "high": max(ns, default=None),
            "kinds": len(set(ns)),
            "about": len(set(ns)),
            "best": [item for _, _, item in ranked[::-1][:2]],
            "spread": pytest.approx(statistics.stdev(ns)) if len(ns) > 1 else None,
        }

    for _, model in story(app, "items"):
        groups = grouped(model)
        assert rows(dropped) == {name: summary(one) for name, one in groups.items()}
        assert rows(kept) == dict.fromkeys(rows(kept), summary([])) | rows(dropped)
        assert rows(counts) == {name: len(one) for name, one in groups.items()}
        assert {name: n for name, n in rows(plain).items() if n} == rows(counts)
        good = grouped({key: item for key, item in model.items() if item.n != BAD})
        assert rows(own) == {g: sum(x.n or 0 for _, x in one) for g, one in good.items()}


def test_the_table_of_a_ranking_has_the_rows_of_the_ranking(story):
    app = fl.App("app", on_error=fl.dlq())
    items = app.table("items", value=Item)

    def place(rank: int, item: Item) -> str:
        return f"{rank}. {item.n}"

    best = items.top(3, by="n")
    whole, places = best.to_table(name="whole"), best.to_table(name="places", row=place)
    lowest = items.top(2, by=checked, per="group", lowest=True, name="low").to_table(name="lowest")

    for t, model in story(app, "items"):
        ranked = sorted((x.n, key) for key, x in model.items() if x.n is not None)
        top = ranked[::-1][:3]
        assert rows(whole) == {key: model[key] for _, key in top} == dict(t.top(best))
        assert rows(places) == {key: f"{at}. {n}" for at, (n, key) in enumerate(top, 1)}
        each = (
            [key for n, key in ranked if model[key].group == group and n != BAD][:2]
            for group in ("a", "b", None)
        )
        assert rows(lowest) == {key: model[key] for keys in each for key in keys}


def joined(left, right, how, condition=lambda one, other: True):
    """By the pair of keys, the pair of rows."""
    pairs = {
        (i, j): (one, other)
        for i, one in left.items()
        for j, other in right.items()
        if one.group is not None and one.group == other.group and condition(one, other)
    }
    lefts, rights = ({key[side] for key in pairs} for side in (0, 1))
    if how in ("semi", "anti"):
        return {i: one for i, one in left.items() if (i in lefts) == (how == "semi")}
    if how != "inner":
        pairs |= {(i, None): (one, None) for i, one in left.items() if i not in lefts}
    if how == "outer":
        pairs |= {(None, j): (None, other) for j, other in right.items() if j not in rights}
    return pairs


def both(left: Item | None, right: Item | None) -> str:
    return f"{checked(left)} {right and right.n}"


def alone(left: Item) -> Item:
    return left


@pytest.mark.thorough
@pytest.mark.parametrize("how", [*HOWS, "self"])
def test_a_join_by_any_field_equals_the_batch_answer(story, how):
    app, names = fl.App("app", on_error=fl.dlq()), ["left"] if how == "self" else ["left", "right"]
    sides = [app.table(x, value=Item).by(lambda x: x.group, name=f"by-{x}", key=str) for x in names]
    how, has_pairs = how.replace("self", "outer"), how not in ("semi", "anti")
    table = app.join(sides[0], sides[-1], how=how, name="joined")(both if has_pairs else alone)
    table.to("out")
    written = {}

    for t, *models in story(app, *names):
        wanted = joined(models[0], models[-1], how)
        if has_pairs:
            wanted = {key: both(*x) for key, x in wanted.items() if not x[0] or x[0].n != BAD}
        assert rows(table) == wanted
        assert all(table.local[key] == row for key, row in wanted.items())
        written |= {record.key: record.value for record in t.read("out")}
        assert {key: row for key, row in written.items() if row is not None} == wanted


def is_less(one, other):
    return checked(one) < other.n  # It raises for None too.


def is_known_less(one, other):
    return None not in (one.n, other.n) and one.n != BAD and one.n < other.n


def by_group(table, name):
    return row_steps.table_rows(table._as_node(), name=name, key_of=attrgetter("group"))


@pytest.mark.thorough
@pytest.mark.parametrize("how", HOWS)
def test_a_join_with_a_condition_equals_the_batch_answer(story, how):
    app = fl.App("app", on_error=fl.dlq())
    sides = [by_group(app.table(x, value=Item), f"{x}-rows") for x in ("left", "right")]
    join = row_steps.join_rows(*sides, name="join", how=how, condition=is_less)
    keyed = row_steps.key_rows(join, key_serde_for(str), name="text", key_of=repr)
    counts = Stream(app, keyed).count(name="counts", drop_empty=True)

    for _, left, right in story(app, "left", "right"):
        assert rows(counts) == Counter(map(repr, joined(left, right, how, is_known_less).values()))


@pytest.mark.thorough
def test_steps_are_chained_without_a_table_between_them(story):
    """Two joins, with a map, a filter, a merge with a stream and a new key between them."""
    app, item_serde, text = fl.App("app"), serde_for(Item), key_serde_for(str)
    a, b, c = (by_group(app.table(name, value=Item), f"{name}-rows") for name in "abc")
    events = app.topic("events", value=Item)

    def moved(pair):
        total = sum(one.n or 0 for one in pair if one)
        return None if total % 5 == 4 else Item("ab"[total % 2], total)

    first = row_steps.join_rows(a, b, name="first", how="left")
    inputs = [
        row_steps.map_rows(first, moved, item_serde, name="moved"),
        row_steps.stream_rows(events._as_node(), name="event-rows"),
    ]
    merged = row_steps.merge_rows(inputs, name="merged")
    again = row_steps.key_rows(merged, text, name="again", key_of=attrgetter("group"))
    second = row_steps.join_rows(again, c, name="second")
    sums = row_steps.map_rows(
        second,
        lambda pair: Item(pair[0].group, sum(x.n or 0 for x in pair)),
        item_serde,
        name="sum",
    )
    agg = fl.agg(n=fl.count(), high=fl.max("n"))
    totals = app.table(Stream(app, sums), agg=agg, name="totals", drop_empty=True)
    rules = TopRules(3, is_numbered=True)
    top = row_steps.top_rows(sums, lambda item: encode_value(item.n), rules, name="top")
    ranks = row_steps.key_rows(top, text, name="rank", key_of=lambda x: f"{x[1].group}{x[0]}")
    numbers = row_steps.map_rows(ranks, lambda x: x[1].n, serde_for(int), name="number")
    lowest = fl.Table(app, row_steps.rows_table(numbers, name="lowest"))
    assert {node.name for _, node in app.topology().tables()} == {*"abc", "totals", "lowest"}

    sent = []
    for t, one, other, third in story(app, *"abc"):
        sent.append(Item("ab"[len(sent) % 2], len(sent) % 3))
        t.send(events, sent[-1])
        middle = [*filter(None, map(moved, joined(one, other, "left").values())), *sent]
        groups = defaultdict(list)
        for x, y in joined(dict(enumerate(middle)), third, "inner").values():
            groups[x.group].append((x.n or 0) + (y.n or 0))
        assert rows(totals) == {g: {"n": len(ns), "high": max(ns)} for g, ns in groups.items()}
        assert rows(lowest) == {
            f"{g}{at}": n for g, ns in groups.items() for at, n in enumerate(sorted(ns)[:3], 1)
        }


@pytest.mark.parametrize("is_own_key", [False, True])
@pytest.mark.parametrize(
    ("one", "other"),
    [
        (Decimal("1.5"), Decimal("1.50")),
        (Decimal("1E+2"), Decimal("100.0")),
        (0.0, -0.0),
        (
            datetime.fromisoformat("2026-01-01T12:00Z"),
            datetime.fromisoformat("2026-01-01T14:00+02"),
        ),
    ],
)
def test_equal_values_match_however_they_are_spelled(one, other, is_own_key):
    app, kind = fl.App("app"), type(one)
    left = app.table("left", value=kind).by(lambda row: row, key=kind, name="l")
    right = app.table("right", key=kind, value=kind)
    right_side = right if is_own_key else right.by(lambda row: row, key=kind, name="r")

    @app.join(left, right_side, how="semi")
    def matched(_: object) -> bool:
        return True

    with app.test(partitions=3) as t:
        t.send("left", one, key="a")
        t.send(right, other, key=other)
        assert dict(t.table(matched).items()) == {"a": True}
