"""Ordinary changes of an app that has data, with their results in letters and in SQL tables."""

from dataclasses import make_dataclass

import pytest

import flowlog as fl
from flowlog.errors import FlowlogError
from tests.io.test_repair import Database
from tests.streams.simulation.test_new_failures import Order, TaxedOrder, having_read, rebuild
from tests.streams.simulation.till import Till
from tests.streams.test_app_migrations import Euros, bank, order, spending, warnings


def test_a_backfill_has_a_letter_for_each_record_without_a_new_required_field():
    def shop(kind, *names):
        def count(before: int, order: kind) -> int:
            return before + 1

        app = fl.App("shop", on_error=fl.dlq())
        orders = app.topic("orders", value=kind)
        return app, [app.table(orders, name=x, backfill=x == "later")(count) for x in names]

    app, _ = shop(Order, "first")
    with app.test() as t:
        for cents in range(10):
            t.send(app.topics["orders"], Order(cents), key="ada")
        t.deploy(shop(TaxedOrder, "first", "later")[0])
        letters = t.dead_letters()
        assert [one.value for one in letters] == [b'{"cents":%d}' % n for n in range(10)]
        app, tables = shop(Order, "first", "later")
        t.deploy(app)
        t.replay(*letters)
        assert [t.table(table)["ada"] for table in tables] == [10, 10]


def test_a_renamed_field_of_an_event_refuses_a_rebuild():
    def paying(version, fee):
        return bank(make_dataclass("Paid", [("cents", int), (fee, int, 0)]), version)[0]

    command = b'{"type":"Pay","cents":100}'
    with (
        having_read(paying(1, "fee"), "shop-accounts-commands", command) as simulation,
        pytest.raises(FlowlogError, match=r"Paid\.fee was replaced by Paid\.charge"),
    ):
        rebuild(simulation, paying(2, "charge"))


def test_a_rebuild_corrects_each_sql_row_and_repeats_no_unrelated_call(tmp_path):
    def more(app, orders):
        @app.table(orders, by=lambda cents: f"price {cents}")
        def taxes(total: int, cents: int) -> int:
            return total + app.version * cents

        taxes.to(Database(tmp_path).sink)

    with Till(more=more) as till:
        till.sell(*range(1, 21))
        assert Database(tmp_path).values() == till.sold
        till.switch(2)
        assert Database(tmp_path).values() == [2 * cents for cents in till.sold]
        assert sorted(till.calls) == till.sold


def test_a_sql_table_has_only_the_windows_of_the_new_size(tmp_path):
    def more(app, orders):
        size = "1m" if app.version == 1 else "5m"
        orders.count(name="busy", window=fl.tumbling(size)).to(Database(tmp_path).sink)

    with Till(more=more) as till:
        till.sell(3, 63, 123, 303, 363)
        assert Database(tmp_path).values() == [1] * 5
        till.switch(2)
        assert Database(tmp_path).values() == [2, 3]


def test_a_new_sink_is_no_change_of_its_table(tmp_path):
    with spending(Euros)[0].test() as t:
        order(t)
        app, spent = spending(Euros)
        spent.to(Database(tmp_path).sink)
        [warning] = warnings(t, app)
        assert "spent-sql is new" in warning
        assert "has changed" not in warning
        assert "reset" not in warning
