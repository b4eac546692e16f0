"""A total has its row before any input, as in SQL."""

import duckdb
import pytest

import flowlog as fl
from flowlog.streams.errors import ProcessingError
from flowlog.streams.runtime.tasks.first_rows import FirstRows
from tests.views.shop import Customer, Order, rows, shop

TOTAL = "select count(*) n, sum(total) s, min(total) lo, count(distinct code) codes from orders"
NET = """with sold as (select 1 as k, sum(total) as total from orders),
    back as (select 1 as k, coalesce(sum(total), 0) as total from refunds)
    select sold.total - back.total as net from sold join back using (k)"""


@pytest.mark.parametrize("orders", ["table", "topic"])
@pytest.mark.parametrize("sql", [TOTAL, f"select count(*) as n from ({TOTAL} where total > 0)"])
def test_the_row_comes_once_through_crashes(orders, sql):
    app = shop(orders=orders)
    view = app.view("report", sql)
    view.to("out")
    named = "with orders as (select 1 as total, '1' as code where {}) " + sql
    with app.test(partitions=3) as t:
        assert rows(view) == duckdb.sql(named.format("false")).fetchall()
        assert t.read("out")
        t.crash()
        t.restart(wipe_state=True)
        assert t.read("out") == []
        t.send("orders", Order("ada", 1), key="o1")
        assert rows(view) == duckdb.sql(named.format("true")).fetchall()


def test_a_run_subtracts_an_empty_file_of_refunds(tmp_path):
    app = fl.App("shop")
    for name, lines in ("orders", "ada,30\nbob,5\n"), ("refunds", ""):
        (path := tmp_path / f"{name}.csv").write_text("customer,total\n" + lines)
        app.source(name, fl.io.files(path, value=Order, settle="0s"))
    net = app.view("net", NET)
    app.run_once()
    assert net.rows() == [("all", {"net": 35})]


@pytest.mark.parametrize("backfill", [False, True])
def test_a_stored_total_without_a_row_gets_it_once(backfill):
    """Release 0.3.0 stored none. A view that is backfilled from it must not get the row twice."""

    def made(*, reader):
        app = shop()
        app.view("report", TOTAL)
        sql = "select count(*) as n from report"
        return app, reader and app.view("reader", sql, backfill=backfill)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(FirstRows, "__bool__", lambda _: False)
        with made(reader=not backfill)[0].test(partitions=2) as t:
            t.send("customers", Customer("uk"), key="ada")
            patch.undo()
            app, reader = made(reader=True)
            t.deploy(app)
            assert rows(reader) == [(1,)]


SHARE = "(100 * large / n)::int as share"
COUNTS = "select count(*) filter (total > 9) as large, count(*) as n from orders"


@pytest.mark.parametrize("counts", [f"({COUNTS})", "counts"])
def test_a_share_of_no_rows_does_not_stop_a_new_app(counts, caplog):
    app = shop()
    app.view("counts", COUNTS)
    view = app.view("report", f"select {SHARE} from {counts}")
    with app.test() as t:
        assert rows(view) == []
        assert "view report leaves out a row until a total has input" in caplog.text
        t.send("orders", Order("ada", 30), key="o1")
        assert rows(view) == [(100,)]


def test_a_total_with_input_fails_as_any_row_does():
    app = shop()
    app.view("report", "select (sum(total) / count(*))::tinyint as mean from orders")
    with app.test() as t, pytest.raises(ProcessingError):
        t.send("orders", Order("ada", 300), key="o1")


def test_the_row_outlasts_a_rebuild_and_a_repartitioning():
    def made(version):
        app = shop(version=version)
        app.view("report", TOTAL)
        return app, app.view("reader", "select count(*) as n, sum(n) as orders from report")

    with made(1)[0].test(partitions=1) as t:
        app, reader = made(2)
        t.deploy(app, partitions=4)
        assert rows(reader) == [(1, 0)]
        t.send("orders", Order("ada", 1), key="o1")
        assert rows(reader) == [(1, 1)]
