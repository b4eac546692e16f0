"""`fl.top` and `fl.count_distinct`."""

import random
import subprocess
import sys
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal
from typing import Any

import pydantic
import pytest

import flowlog as fl
from flowlog.errors import ConfigError
from flowlog.streams.aggregates.sketches import register_of


@dataclass
class Page:
    user: str
    views: int | None
    at: datetime = datetime(2026, 1, 1, tzinfo=UTC)
    tags: list[str] = field(default_factory=list)


COLUMNS = fl.agg(best=fl.top(3, by="views"), users=fl.count_distinct("user"))


def fold(ready, values):
    state = ready.init()
    for value in values:
        state = ready.update(state, value)
    return state


def pages_app(**options):
    app = fl.App("pages")
    pages = app.topic("pages", key=str, value=Page)
    return app, pages, app.table(pages, name="stats", **{"agg": COLUMNS, **options})


@pytest.mark.parametrize("on_error", ["stop", "skip"])
def test_a_table_has_the_best_values_and_the_count_also_after_a_restore(on_error):
    app, pages, stats = pages_app(on_error=on_error)
    given = [Page("a", 5), Page("b", 9), Page("a", None), Page("c", 1), Page("b", 7)]
    with app.test() as t:
        for page in given:
            t.send(pages, page, key="k")
            t.restart(wipe_state=True)
        assert t.table(stats)["k"] == {"best": [given[1], given[4], given[0]], "users": 3}


@pytest.mark.parametrize(
    "window",
    [
        fl.tumbling("10s", grace="1m"),
        fl.hopping("10s", every="2s", grace="1m"),
        fl.sliding("10s", grace="1m"),
        fl.session("3s", grace="1m"),
    ],
)
def test_every_kind_of_window_agrees_with_the_exact_columns(window):
    agg = fl.agg(**COLUMNS.columns, views=fl.collect("views"), exact=fl.distinct("user"))
    app, pages, stats = pages_app(agg=agg, window=window)
    pick = random.Random(1)
    with app.test() as t:
        for _ in range(25):
            page = Page(pick.choice("abcdefgh"), pick.randrange(20))
            t.send(pages, page, key="k", timestamp=t.now_ms + pick.randrange(40_000))
        rows = [one.value for one in t.windows(stats, "k")]
    assert rows
    for row in rows:
        assert [page.views for page in row["best"]] == sorted(row["views"], reverse=True)[:3]
        assert row["users"] == row["exact"]


@pytest.mark.parametrize("count", [0, 5, 150, 600])
def test_order_and_merges_do_not_change_the_result(count):
    ready, pick = COLUMNS.for_values(Page), random.Random(count)
    values = [Page(f"u{n}", pick.randrange(4)) for n in range(count)]
    expected, serde = ready.result(fold(ready, values)), ready.state_serde
    for cut in 0, 3, count // 2, count - 3:
        pick.shuffle(values)
        first, second = fold(ready, values[:cut]), fold(ready, values[cut:])
        before = serde.encode(second)
        merged = ready.merge(serde.decode(serde.encode(first)), second)
        assert ready.result(merged) == expected
        ready.update(merged, Page("another", 9))
        assert serde.encode(second) == before


@pytest.mark.parametrize("count", [100, 3_000, 12_000, 50_000])
def test_the_count_is_within_three_standard_errors_in_a_bounded_state(count):
    ready = fl.agg(n=fl.count_distinct("id")).for_values(dict[str, int])
    state = fold(ready, ({"id": n} for n in range(count)))
    assert ready.result(state)["n"] == pytest.approx(count, rel=3 * 0.016)
    assert len(ready.state_serde.encode(state)) < 4_200


def test_the_hash_is_a_stored_format():
    assert [register_of(one) for one in ("ada", 7, ("a", 1.5))] == [(2631, 6), (3586, 2), (2853, 1)]


def test_equal_values_count_once_and_others_do_not():
    noon = datetime(2026, 1, 1, 12, tzinfo=UTC)
    assert len({register_of(one) for one in (1, 1.0, True, Decimal("1.00"))}) == 1
    assert register_of(noon) == register_of(noon.astimezone(timezone(timedelta(hours=2))))
    others = 1, "1", b"1", (1,), ("a", "bc"), ("ab", "c"), float("inf"), "\ud800", noon
    assert len(set(map(register_of, others))) == len(others)


def test_a_record_that_cannot_be_ranked_or_counted_changes_nothing():
    agg = fl.agg(n=fl.count(), best=fl.top(2, by="x"), users=fl.count_distinct("u"))
    ready = agg.for_values(dict[str, Any])
    state = fold(ready, [{"x": 1, "u": 1}, {"x": float("nan"), "u": 1}])
    for bad in {"x": "text", "u": 2}, {"x": 2, "u": [2]}:
        with pytest.raises(TypeError):
            ready.update(state, bad)
    assert ready.result(state) == {"n": 2, "best": [{"x": 1, "u": 1}], "users": 1}


class Visit(pydantic.BaseModel):
    views: int


class Best(pydantic.BaseModel):
    best: list[Visit]


def test_pydantic_values_need_a_model_for_the_results():
    app = fl.App("visits")
    visits = app.topic("visits", key=str, value=Visit)
    with pytest.raises(ConfigError, match="pydantic"):
        app.table(visits, name="plain", agg=fl.agg(best=fl.top(1, by="views")))
    best = app.table(visits, name="best", agg=fl.agg(Best, best=fl.top(1, by="views")))
    with app.test() as t:
        t.send(visits, Visit(views=3), key="k")
        assert t.table(best)["k"] == Best(best=[Visit(views=3)])


@pytest.mark.parametrize(
    ("column", "message"),
    [
        (lambda: fl.top(0, by="views"), "1 or more"),
        (lambda: fl.top("views", by="views"), "1 or more"),
        (lambda: fl.top(1, by=None), "not a field"),
        (lambda: fl.top(1, by="vews"), "no field"),
        (lambda: fl.top(1, by="tags"), "cannot rank"),
        (lambda: fl.count_distinct("tags"), "cannot count"),
    ],
)
def test_mistakes_are_reported_at_the_declaration(column, message):
    with pytest.raises(ConfigError, match=message):
        pages_app(agg=fl.agg(x=column()))


def test_a_missing_package_is_named(monkeypatch):
    monkeypatch.setitem(sys.modules, "datasketch", None)
    with pytest.raises(ConfigError, match="datasketch") as raised:
        pages_app()
    assert "extra 'sketches' with `pip install 'datasketch" in raised.value.hint


def test_the_packages_are_imported_only_when_used():
    code = "import sys, flowlog; flowlog.App; assert not {'datasketch', 'cronsim'} & {*sys.modules}"
    subprocess.run([sys.executable, "-c", code], check=True)


@pytest.mark.thorough
def test_the_results_survive_faults():
    app, pages, _ = pages_app(window=fl.session("3s"))
    records = [fl.rec(Page(f"u{n % 5}", n % 3), key="ab"[n % 2]) for n in range(8)]
    fl.testing.check(app, {pages: records}, runs=2)
