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
