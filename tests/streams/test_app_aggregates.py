"""Steps that read a table of `fl.agg` get its results, never its internal state."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import pytest

import flowlog as fl


@dataclass
class Click:
    ms: int


@pytest.mark.parametrize("ttl", [None, "1h"])
def test_a_join_gets_the_result(ttl: str | None) -> None:
    app = fl.App("app")
    clicks = app.topic("clicks", key=str, value=Click)
    visits, out = app.topic("visits", key=str, value=str), app.topic("out", value=float)
    means = app.table(clicks, agg=fl.agg(mean=fl.mean("ms")), name="means", ttl=ttl)

    @app.join(visits, means, to=out)
    def mean_of(visit: str, row: Any) -> float:
        return row["mean"]

    with app.test() as t:
        t.send(clicks, Click(1), key="a")
        t.send(clicks, Click(2), key="a")
        t.send(visits, "", key="a")
        assert [record.value for record in t.read(out)] == [1.5]


def test_regrouping_subtracts_the_previous_result_after_a_restart() -> None:
    app = fl.App("app")
    clicks = app.topic("clicks", key=str, value=Click)
    totals = app.table(clicks, agg=fl.agg(total=fl.sum("ms")), name="totals")
    pages = totals.group_by(lambda row: str(row["total"]), name="by-total").count(name="pages")
    with app.test() as t:
        t.send(clicks, Click(1), key="a")
        t.restart()
        t.send(clicks, Click(2), key="a")
        assert (t.table(pages).get("1"), t.table(pages).get("3")) == (0, 1)


def test_a_sum_of_rows_does_not_lose_small_floats_beside_a_large_one():
    def make():
        app = fl.App("app")
        agg = fl.agg(total=fl.sum(float), mean=fl.mean(float))
        rows = app.table("rows", key=str, value=float)
        return app, app.table(rows, by=lambda _: "all", name="totals", agg=agg)

    with pytest.MonkeyPatch.context() as patch:  # Earlier releases store only the rounded sums.
        patch.setattr("flowlog.streams.aggregates.columns.sums.types_in", lambda _: ())
        earlier, _ = make()
    app, totals = make()
    with earlier.test() as driver:
        driver.send("rows", 0.25, key="a")
        driver.deploy(app)
        for key, value in ("b", 1e40), ("c", 1e20), ("d", 0.1), ("b", None), ("c", None):
            driver.send("rows", value, key=key)
            driver.restart()
        assert driver.table(totals)["all"] == {"total": 0.35, "mean": 0.175}
