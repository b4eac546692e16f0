"""The quantiles of a table equal DuckDB's, and read only the values beside them."""

import pytest

from flowlog.streams.operators.changing_rows import sorted_rows

from .against_duckdb import Run
from .shop import Order, rows, shop

LEVELS = ", ".join(
    f"quantile_{kind}({value}, {level})"
    for kind, value in (("cont", "n"), ("disc", "m"), ("disc", "word"))
    for level in (0, 0.25, 0.5, 1)
)


@pytest.mark.parametrize("group", ["", "group by id % 2"])
@pytest.mark.parametrize("seed", range(2))
def test_they_equal_duckdb_under_changes_and_crashes(group, seed):
    Run(seed, f"select {LEVELS} from (from t1 x union all from t2 x) {group}").run()


def test_a_change_reads_few_values(monkeypatch):
    app = shop()
    view = app.view("v", "select median(total) as middle from orders")
    read, read_entry = [], sorted_rows.read_entry
    monkeypatch.setattr(sorted_rows, "read_entry", lambda x: read.append(x) or read_entry(x))
    with app.test() as t:
        with t.backlog():
            for n in range(301):
                t.send("orders", Order("ada", n), key=str(n))
        t.restart(wipe_state=True)
        for key, row, middle in ("0", None, 150.5), ("1", Order("ada", 999), 151.5):
            t.send("orders", row, key=key)
            assert rows(view) == [(middle,)]
        assert 0 < len(read) < 60
