"""Deprecated forms give the results that they always gave, and refuse where those are wrong."""

import pytest

import flowlog as fl


def test_idle_close_beside_a_second_tumbling_window_moves_the_time_of_both():
    app = fl.App("shop")
    clicks = app.topic("clicks", value=int)
    tables = [
        clicks.count(name="minutes", window=fl.tumbling("1m"), idle_close="30s"),
        clicks.count(name="seconds", window=fl.tumbling("1s")),
        clicks.count(name="hours", window=fl.tumbling("1h")),
    ]
    with pytest.warns(FutureWarning, match="would move time ahead"):
        app.topology()
    with app.test() as t:
        t.send(clicks, 1, key="k", timestamp=0)
        t.advance("31s")
        assert [t.windows(table, "k")[0].closed for table in tables] == [True, True, False]
