"""Joins by BETWEEN with a small table, such as price bands or calendar days."""

from dataclasses import dataclass

import pytest

import flowlog as fl
from flowlog.views.expressions import UnsupportedSqlError
from tests.views.against_duckdb import Run
from tests.views.shop import Order, fill, rows, shop

BY_BAND = """select b._key as band, count(*) as orders
    from orders o {how} join bands b on o.total between b.low and b.high group by all"""
PAIRS = "select x._key as sale, x2._key as band"
QUERIES = {
    "inner": f"{PAIRS} from t1 x join t2 x2 on x.n between x2.n and x2.m",
    "left": f"{PAIRS} from t1 x left join t2 x2 on x.price between x2.n and x2.m",
    "full": f"{PAIRS} from t1 x full join t2 x2 on x2.n <= x.n and x.n < x2.m",
    "a stream": f"{PAIRS} from s1 x left join t2 x2 on x.n between x2.n and x2.m",
    "an open end": f"{PAIRS} from t1 x join t2 x2 on x.n >= x2.n and (x2.m is null or x.n < x2.m)",
    "days": """select x._key as day, count(x2.id) as sales from t1 x left join s1 x2
        on x.seen::date between x2.seen::date and x2.seen::date + 1 group by all""",
    "both tables of bands first": f"""{PAIRS} from t2 x2, t2 x3, t1 x
        where x.n between x2.id and x2.m and x.m between x3.id and x3.id + 1""",
    "not exists": "select x.id from t1 x where not exists (from t2 x2 where x.n between x2.n and x2.m)",
}


@dataclass
class Band:
    low: int
    high: int


@pytest.mark.parametrize("how", ["inner", "left"])
def test_orders_follow_a_corrected_band(how):
    app = shop()
    app.table("bands", value=Band)
    view = app.view("by_band", BY_BAND.format(how=how))

    def without_band(count):
        return [(None, count)] if how == "left" else []

    with app.test(partitions=2) as t:
        fill(t)
        t.send("bands", Band(1, 5), key="cheap")
        t.send("bands", Band(20, 50), key="dear")
        assert rows(view) == [("cheap", 2), ("dear", 1), *without_band(1)]
        t.send("bands", Band(5, 50), key="dear")
        assert rows(view) == [("cheap", 2), ("dear", 3)]
        t.send("bands", None, key="cheap")
        t.send("orders", Order("ada", 51), key="o1")
        assert rows(view) == [("dear", 2), *without_band(2)]


@pytest.mark.thorough
@pytest.mark.parametrize("name", QUERIES)
def test_it_has_duckdbs_rows_through_changes_and_crashes(name):
    runs = [Run(f"{name}/{seed}", QUERIES[name]) for seed in range(3)]
    for run in runs:
        run.run()
    assert any(run.row_count for run in runs)


@pytest.mark.parametrize(
    ("declare", "condition"),
    [
        pytest.param(fl.App.topic, "o.total between b.low and b.high", id="no table"),
        pytest.param(fl.App.table, "o.total > b.low and b.high < o.total", id="no upper bound"),
    ],
)
def test_other_joins_without_an_equality_are_refused(declare, condition):
    app = shop(orders="topic")
    declare(app, "bands", value=Band)
    with pytest.raises(UnsupportedSqlError, match="no equality") as refused:
        app.view("pairs", f"from orders o join bands b on {condition}", keep_streams=True)
    assert "BETWEEN" in refused.value.hint
