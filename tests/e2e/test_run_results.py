"""The results of a run without sinks, in Python and on the command line."""

import asyncio
import dataclasses
import gc
import json
import pickle
import sys
import tempfile
from dataclasses import dataclass
from datetime import datetime
from itertools import accumulate
from pathlib import Path

import pytest

import flowlog as fl
from flowlog.cli.main import main
from flowlog.errors import ConfigError, FlowlogError
from flowlog.running.shipping import pack_app
from flowlog.streams.errors import StateError

pytestmark = pytest.mark.e2e

DAYS = range(1, 13)


@pytest.fixture(autouse=True)
def _in_own_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("FLOWLOG_BOOTSTRAP", raising=False)
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "temporary"))
    monkeypatch.setattr(sys, "path", sys.path[:])
    Path("temporary").mkdir()
    deliver("a.csv", DAYS)


def deliver(name, days):
    lines = [f"2025-03-{day:02}T10:00:00Z,north,{day}\n" for day in days]
    Path(name).write_text("".join(["at,shop,amount\n", *lines]))


@dataclass
class Sale:
    at: datetime
    shop: str
    amount: int


def add_source(app):
    return app.source("sales", fl.io.files("*.csv", value=Sale, key="shop", settle="0s"), ts="at")


def shop():
    app = fl.App("shop")
    sales = add_source(app)

    @app.table(sales)
    def totals(total: int, sale: Sale) -> int:
        return total + sale.amount

    days = sales.count(name="days", window=fl.tumbling("1d"), emit="close")
    sales.filter(lambda sale: sale.amount > 10, name="large")
    totals.map(lambda total: 2 * total, name="doubled", value=int)
    return app, totals, days


@pytest.mark.thorough
def test_a_cell_runs_twice_in_an_event_loop_and_has_all_windows_and_streams(caplog):
    app, totals, days = shop()
    with pytest.raises(ConfigError, match="has no results"):
        totals.rows()
    steps = app.topology().describe()

    async def cell():
        return app.run_once()

    first = asyncio.run(cell())
    deliver("b.csv", [13])
    summary = asyncio.run(cell())
    assert (first.tables["totals"].rows(), totals.rows()) == ([("north", 78)], [("north", 91)])
    assert [(key, one.value, one.closed) for key, one in days.rows()] == [("north", 1, True)] * 13
    assert days.to_polars()["_window_start"].dt.day().to_list() == [*DAYS, 13]
    assert summary.tables["large"].to_polars()["amount"].to_list() == [11, 12, 13]
    assert (app.topology().describe(), "retention" in caplog.text) == (steps, False)
    assert pickle.loads(pickle.dumps(summary)) == summary == dataclasses.replace(summary)
    assert "tables" not in json.dumps(dataclasses.asdict(summary))
    assert pack_app(app)
    del first, summary
    app._run_tables = None
    gc.collect()
    assert not list(Path("temporary").iterdir())


@pytest.mark.thorough
def test_a_data_folders_tables_warn_of_dropped_windows_and_belong_to_the_latest_run(caplog):
    app, totals, days = shop()
    first = app.run_once(data_dir="data")
    assert totals.to_arrow()["value"].to_pylist() == [78]
    assert len(days.rows()) < len(DAYS)
    assert "days: windows before 2025-03-12" in caplog.text
    deliver("b.csv", [13])
    app.run_once(data_dir="data")
    assert totals.rows() == [("north", 91)]
    with pytest.raises(StateError, match="has changed"):
        first.tables["totals"].rows()


@pytest.mark.thorough
def test_the_command_shows_the_first_rows_of_what_is_final(capsys, monkeypatch):
    Path("shown.py").write_text(f"from {__name__} import shop\napp = shop()[0]")
    monkeypatch.delitem(sys.modules, "shown", raising=False)
    assert main(["run", "shown.py", "-o", "json"]) == 0
    tables = json.loads(capsys.readouterr().out)["tables"]
    counts = {name: (len(one["rows"]), one["row_count"]) for name, one in tables.items()}
    assert counts == {"doubled": (1, 1), "days": (10, 12), "large": (2, 2)}
    assert main(["run", "shown.py", "--data", "data"]) == 0
    out = capsys.readouterr().out
    assert "doubled: 1 row\nkey    value\nnorth    156\n" in out
    assert "are past their retention" in out
    assert "stream large are not kept" in out


@pytest.mark.thorough
def test_a_final_result_of_the_wrong_type_fails_only_for_those_who_look():
    app = fl.App("shop")

    @app.stream(add_source(app))
    def amounts(sale: Sale) -> int:
        return sale.shop

    @app.stream(app.topics["sales"])
    def printed(sale: Sale) -> None:
        pass

    summary = app.run_once()
    assert (summary.is_complete, [*summary.tables]) == (True, ["amounts"])
    with pytest.raises(StateError, match="not of the declared type"):
        amounts.rows()


@pytest.mark.parametrize(
    "cell",
    [
        lambda app: app.source("more", fl.io.files("*.csv", value=Sale)),
        lambda app: app.topic("more", value=Sale),
        lambda app: app.topics["sales"].count(name="counts"),
        lambda app: app.view("amounts", "select amount from sales"),
    ],
)
def test_declaring_the_same_again_says_which_cells_to_run(cell):
    app = fl.App("shop")
    add_source(app)
    cell(app)
    with pytest.raises(FlowlogError) as raised:
        (cell(app), app.run_once())
    assert "run the cell with fl.App(...) again" in raised.value.hint


@pytest.mark.thorough
def test_a_run_closes_its_windows_only_after_the_records_that_wait_for_calls():
    app = fl.App("shop")

    @app.stream(add_source(app))
    async def summed(sale: Sale, total: fl.State[int]) -> int:
        await asyncio.sleep(0.2)  # The calls outlast the input and several commits.
        total.value = (total.value or 0) + sale.amount
        return total.value

    @app.table(summed, window=fl.tumbling("1d"), emit="close")
    def days(before: int, total: int) -> int:
        return total

    app.run_once()
    expected = [(total, True) for total in accumulate(DAYS)]
    assert [(window.value, window.closed) for _, window in days.rows()] == expected


@pytest.mark.thorough
def test_a_shop_whose_file_comes_later_has_its_own_time():
    app = fl.App("shop", partitions=1)
    window = fl.tumbling("1d", retention="30d", time_per_key=True)
    days = add_source(app).count(name="days", window=window, emit="close")
    app.run_once(data_dir="data")
    Path("b.csv").write_text("at,shop,amount\n" + "2025-03-01T10:00:00Z,south,1\n" * 2)
    app.run_once(data_dir="data")
    found = sorted((key, one.value, one.closed) for key, one in days.rows())
    assert found == [("north", 1, False), *[("north", 1, True)] * 11, ("south", 2, False)]
    app.run_once()
    found = sorted((key, one.value, one.closed) for key, one in days.rows())
    assert found == [*[("north", 1, True)] * 12, ("south", 2, True)]
