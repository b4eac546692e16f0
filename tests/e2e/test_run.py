"""`flowlog run` and `App.run_once`, on a real broker."""

import gzip
import json
import os
import shutil
import signal
import sqlite3
import subprocess
import sys
import uuid
from collections.abc import Iterator
from contextlib import closing, nullcontext
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

import duckdb
import pytest

import flowlog as fl
from benchmarks import run_once as flights
from flowlog.cli.main import main
from flowlog.demo.flight_data import january
from flowlog.errors import ConfigError, FlowlogError
from flowlog.running import run_watch
from flowlog.streams.control.resources.sink_starts import run_of
from flowlog.streams.errors import ProcessingError, StateError
from tests.waiting import stretched

pytestmark = pytest.mark.e2e


@pytest.fixture(autouse=True)
def _in_own_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("FLOWLOG_BOOTSTRAP", raising=False)
    (tmp_path / "in").mkdir()


@dataclass
class Sale:
    at: datetime
    shop: str
    amount: int


def deliver(name, *sales):
    """Each sale is a day of March, and an amount."""
    lines = [f"2025-03-{day:02}T10:00:00Z,north,{amount}\n" for day, amount in sales]
    Path("in", name).write_text("".join(["at,shop,amount\n", *lines]))


def shop(name="shop", *, history=False, **options):
    """Each day's total goes to Parquet and to SQLite, and each sale to SQLite."""
    app = fl.App(name, **options)
    files = fl.io.files("in/*", value=Sale, key="shop", settle="0s")
    sales = app.source(f"{name}-sales", files, ts="at", history=history)

    @app.table(sales, window=fl.tumbling("1d"), emit="close")
    def days(total: int, sale: Sale) -> int:
        return total + sale.amount * sale.amount // sale.amount

    days.to(fl.io.parquet("days"))
    days.to(fl.io.sql("sqlite:///shop.db", table="days"))
    sales.to(fl.io.sql("sqlite:///shop.db", table="sales"), name="sales-sql")
    return app


def sql(statement):
    with closing(sqlite3.connect("shop.db")) as database, database:
        return [row[0] for row in database.execute(statement)]


def totals():
    """By day. Both sinks must agree."""
    has_files = any(Path("days").glob("*.parquet"))
    query = "select value from 'days/*.parquet' order by window_start"
    found = [row[0] for row in duckdb.sql(query).fetchall()] if has_files else []
    assert found == sql("select value from days order by window_start")
    return found


@pytest.mark.thorough
def test_each_run_closes_all_windows_of_files_in_any_order_and_replaces_the_last_runs_rows():
    deliver("a.csv", (9, 1), (9, 2))
    deliver("b.csv", (1, 4), (5, 8))
    summary = shop().run_once()
    assert totals() == [4, 8, 3]
    assert summary.read == {"shop-sales": 4}
    assert summary.written == {"days-parquet": 3, "days-sql": 3, "sales-sql": 4}
    assert (summary.is_complete, summary.has_closed_windows) == (True, True)
    deliver("b.csv", (5, 16))
    shop().run_once()
    assert (totals(), sql("select sum(amount) from sales")) == ([16, 3], [19])


@pytest.mark.thorough
def test_a_data_folder_gets_what_is_new_and_leaves_windows_open():
    deliver("a.csv", (2, 1))
    deliver("b.csv", (1, 2))
    shop().run_once()
    summary = shop(history=True).run_once(data_dir="data")
    assert (totals(), summary.is_complete, summary.has_closed_windows) == ([2], True, False)
    deliver("c.csv", (3, 8), (2, 4))
    summary = shop(history=True).run_once(data_dir="data")
    assert (totals(), sql("select sum(amount) from sales")) == ([2, 5], [15])
    assert (summary.read, summary.recomputed, summary.is_complete) == ({"shop-sales": 2}, "", True)
    with pytest.raises(StateError, match="may have written with other data"):
        shop().run_once()
    assert totals() == [2, 5]


@pytest.mark.thorough
def test_a_run_on_a_cluster_goes_on_where_the_last_one_ended(each_broker, monkeypatch):
    name = f"shop-{uuid.uuid4().hex[:8]}"
    deliver("a.csv", (1, 1), (2, 2))
    shop(name).run_once(each_broker.bootstrap)
    deliver("b.csv", (3, 4))
    monkeypatch.setenv("FLOWLOG_BOOTSTRAP", each_broker.bootstrap)
    summary = shop(name).run_once()
    assert (totals(), summary.read) == ([1, 2], {f"{name}-sales": 1})


def on_cluster(broker, capsys, *arguments):
    """Returns the command's notes."""
    code = main(["-b", broker.bootstrap, *arguments])
    for module in "whole", "sinkless":
        sys.modules.pop(module, None)
    output = capsys.readouterr()
    assert code == 0, output
    return output.err


@pytest.mark.thorough
def test_a_run_without_input_writes_the_rows_of_a_resync(flowlog_broker, capsys):
    name = f"shop-{uuid.uuid4().hex[:8]}"
    target = 'fl.io.sql("sqlite:///shop.db", table="counts")'
    Path("sinkless.py").write_text(
        f"import flowlog as fl\nfrom {__name__} import Sale\napp = fl.App({name!r})\n"
        'files = fl.io.files("in/*", value=Sale, key="shop", settle="0s")\n'
        f'sales = app.source("{name}-sales", files, ts="at")\n'
        'days = sales.count(name="days", window=fl.tumbling("1d", retention="30d"))\n'
    )
    Path("whole.py").write_text(f'{Path("sinkless.py").read_text()}days.to({target}, name="copy")')

    flowlog = partial(on_cluster, flowlog_broker, capsys)
    deliver("a.csv", (1, 1))
    flowlog("run", "whole.py")
    assert "warning" not in flowlog("sink", "resync", "whole.py", "copy", "--yes")
    flowlog("run", "whole.py")
    deliver("b.csv", (2, 1), (2, 1))
    flowlog("run", "sinkless.py")
    assert "passed their retention" in flowlog("sink", "resync", "whole.py", "copy", "--yes")
    flowlog("run", "whole.py")
    assert sql("select value from counts order by window_start") == [1, 2]


@pytest.mark.thorough
def test_a_run_without_input_replays_the_letters_that_wait(flowlog_broker, capsys):
    name, least = f"shop-{uuid.uuid4().hex[:8]}", 1
    app = fl.App(name, on_error=fl.dlq())
    files = fl.io.files("in/*", value=Sale, key="shop", settle="0s")

    @app.stream(app.source(f"{name}-sales", files))
    def amounts(sale: Sale) -> int:
        assert sale.amount >= least
        return sale.amount

    amounts.to(fl.io.sql("sqlite:///shop.db", table="amounts"))
    deliver("a.csv", (1, 0), (1, 5))
    assert app.run_once(flowlog_broker.bootstrap).failed == {"amounts": 1}
    least = 0
    on_cluster(flowlog_broker, capsys, "dlq", "replay", name, "--step", "amounts", "--yes")
    assert app.run_once(flowlog_broker.bootstrap).is_complete
    assert sql("select value from amounts order by value") == [0, 5]


def command(capsys, *arguments, **options):
    Path("app.py").write_text(f"from {__name__} import shop\napp = shop(**{options})\n")
    sys.modules.pop("app", None)
    code = main(["run", "app.py", *arguments])
    sys.modules.pop("app", None)
    return code, capsys.readouterr()


@pytest.mark.thorough
def test_failed_records_and_unreadable_files_are_in_the_summary_and_in_the_exit_code(capsys):
    deliver("a.csv", (1, 1), (1, 0), (1, "none"))
    Path("in/b.csv.gz").write_bytes(b"\x1f\x8b\x08\0\0\0\0\0\0\x03")
    code, output = command(capsys, "-o", "json", on_error="skip")
    summary = json.loads(output.out)
    assert (code, totals()) == (7, [1])
    assert summary["failed"] == {"days": 1, "shop-sales": 1}
    assert summary["unreadable"] == {"shop-sales": 1}


@pytest.mark.thorough
def test_the_command_prints_a_summary_and_exits_with_0(capsys):
    deliver("a.csv", (1, 1))
    code, output = command(capsys)
    assert code == 0
    assert "read shop-sales 1 written days-parquet 1" in " ".join(output.out.split())
    assert output.out.endswith("All windows are closed.\n")


@pytest.mark.thorough
def test_a_step_that_stops_the_worker_ends_the_run_and_leaves_the_last_results(capsys):
    deliver("a.csv", (1, 1))
    assert shop().run_once().replaced == ()
    deliver("a.csv", (1, 2), (1, 0))
    with pytest.raises(ProcessingError, match="ZeroDivisionError"):
        shop().run_once()
    assert (totals(), sql("select amount from sales")) == ([1], [1])
    deliver("a.csv", (1, 2))
    _, output = command(capsys)
    assert "Replaced the rows of an earlier run in sales in sqlite:///shop.db." in output.out
    assert (totals(), sql("select amount from sales")) == ([2], [2])


@pytest.mark.thorough
def test_new_data_replaces_the_rows_of_deleted_data_unless_that_would_lose_some():
    deliver("a.csv", (1, 1))
    deliver("b.csv", (2, 2))
    shop().run_once(data_dir="data")
    with pytest.raises(StateError, match="may have written with other data"):
        shop().run_once(data_dir="other")
    shutil.rmtree("data")
    assert len(shop().run_once(data_dir="data").replaced) == 3
    assert (totals(), sql("select amount from sales")) == ([1], [1, 2])
    shutil.rmtree("data")
    Path("in/a.csv").unlink()
    with pytest.raises(StateError, match=r"would lose the rows of .*a\.csv"):
        shop().run_once(data_dir="data")
    assert (totals(), sql("select amount from sales")) == ([1], [1, 2])


@pytest.mark.thorough
def test_a_client_creates_the_declared_topics_of_an_app_that_joins_behind_by(flowlog_broker):
    name = f"shop-{uuid.uuid4().hex[:8]}"
    app = fl.App(name)
    sales = app.topic(f"{name}-sales", value=Sale).by(lambda sale: sale.shop, name="by-shop")

    @app.join(sales, app.table(app.topic(f"{name}-cities", value=str)))
    def cities(sale: Sale, city: str) -> str:
        return city

    cities.count(name="counts")
    with app.connect(flowlog_broker.bootstrap) as client:
        assert client._connection.identity(f"{name}-cities").partition_count


@pytest.mark.thorough
def test_rows_of_others_are_never_deleted():
    deliver("a.csv", (1, 1))
    sql("create table sales as select 7 as amount")
    with pytest.raises(StateError, match="sales-sql could write rows twice"):
        shop().run_once()
    assert sql("select amount from sales") == [7]


@pytest.mark.thorough
def test_a_run_with_data_is_refused_if_an_earlier_runs_rows_are_among_those_of_others():
    sinks = [one for one in shop().topology().connectors if one.name == "sales-sql"]
    for sink_id in "shop/sales-sql/whole-input", "other/sink/1":
        with sinks[0].sink.open(replace(run_of(sinks[0], "", [0]), id=sink_id)) as writer:
            row = fl.io.SinkRow("north", Sale(datetime.now(UTC), "north", 1), 0, 0, ())
            writer.write(fl.io.SinkBatch(0, [row], None, 1))
    with pytest.raises(StateError, match="among rows from elsewhere"):
        shop().run_once(data_dir="data")
    assert sql("select amount from sales") == [1, 1]


@pytest.mark.thorough
def test_a_join_finds_the_rows_of_a_file_that_is_read_later():
    app = fl.App("shop")
    sales = app.source("sales", fl.io.files("in/*", value=Sale, key="shop", settle="0s"), ts="at")
    shops = app.source("shops", fl.io.files("shops.csv", value=dict, key="shop", settle="2s"))

    @app.join(sales, app.table(shops), how="left")
    def cities(sale: Sale, shop: dict | None) -> str:
        return shop["city"] if shop else "unknown"

    cities.to(sink := ListSink({}))
    deliver("a.csv", (1, 1))
    Path("shops.csv").write_text("shop,city\nnorth,Oslo\n")
    app.run_once()
    assert sink.rows == ["Oslo"]


class ListSink:
    """It keeps offsets unless they are None."""

    info = fl.io.SinkInfo(kind="list", description="a list")

    def __init__(self, offsets, error=None):
        self.rows, self.offsets, self.error = [], offsets, error

    def open(self, run):
        return nullcontext(self)

    def stored_offsets(self):
        return self.offsets

    def write(self, batch):
        if self.error:
            raise self.error
        self.rows += [row.value for row in batch.rows]
        self.offsets[batch.partition] = batch.next_offset


def counting(sink):
    app = fl.App("counting")

    @app.source("numbers")
    def numbers(position: int | None) -> Iterator[tuple[int, int]]:
        yield from ((number, number + 1) for number in range(position or 0, 3))

    numbers.to(sink)
    return app


@pytest.mark.thorough
def test_a_sink_that_cannot_replace_its_rows_is_written_only_once():
    counting(sink := ListSink({})).run_once()
    with pytest.raises(StateError, match="has the rows of an earlier run"):
        counting(sink).run_once()
    assert sink.rows == [0, 1, 2]
    with pytest.raises(StateError, match="cannot tell what an earlier run has written"):
        counting(ListSink(None)).run_once()


@pytest.mark.thorough
def test_a_sink_that_keeps_failing_ends_the_run(monkeypatch):
    monkeypatch.setattr(run_watch, "FAILING_S", 0)
    with pytest.raises(FlowlogError, match="keeps failing: OSError: it is away"):
        counting(ListSink({}, OSError("it is away"))).run_once()


def test_a_run_that_could_not_end_or_has_no_input_is_refused():
    app = fl.App("logs")
    app.topic("lines", value=str).count(name="counts")
    with pytest.raises(ConfigError, match="has no source"):
        app.run_once()
    app = fl.App("logs")
    app.source("lines", fl.io.tail("app.log"))
    with pytest.raises(ConfigError, match=r"source lines \(.*app.log\) has no end"):
        app.run_once(data_dir="data")
    with pytest.raises(ConfigError, match=r"finds nothing to read in in/\*"):
        shop().run_once()
    with pytest.raises(ConfigError, match="either a data folder or a cluster"):
        shop().run_once("127.0.0.1:1", data_dir="data")


DYING = """
import os, signal
from flowlog.streams.runtime.tasks.task import Task
from tests.e2e.test_run import shop
written = Task.written
def dying(task, *arguments):
    if task.record_count:
        os.kill(os.getpid(), signal.SIGKILL)
    written(task, *arguments)
Task.written = dying
shop().run_once(data_dir="data")
"""


@pytest.mark.thorough
def test_a_killed_run_goes_on_exactly_once():
    for day in range(1, 11):
        deliver(f"{day:02}.csv", *[(day, 1)] * 3_000)
    environment = os.environ | {"PYTHONPATH": str(Path(__file__).parents[2])}
    died = subprocess.run([sys.executable, "-c", DYING], env=environment, timeout=stretched(120))
    assert died.returncode == -signal.SIGKILL
    assert shop().run_once(data_dir="data").is_complete
    assert (totals(), sql("select count(*) from sales")) == ([3_000] * 9, [30_000])


@pytest.mark.thorough
def test_caught_up_waits_for_the_files_that_are_there(flowlog_broker):
    app = fl.App(f"shop-{uuid.uuid4().hex[:8]}")
    sales = app.source(app.name, fl.io.files("in/*", value=Sale, settle="1s"))
    sales.to(fl.io.sql("sqlite:///shop.db", table="sales"))
    deliver("a.csv", *[(1, 1)] * 600)
    Path("in/empty.csv").touch()
    with app.running(flowlog_broker.bootstrap, http=None) as client:
        client.caught_up()
        assert sql("select count(*) from sales") == [600]
        deliver("b.csv", (1, 1))
        client.caught_up()
        assert sql("select count(*) from sales") == [601]


@pytest.mark.thorough
def test_caught_up_gives_up_a_file_that_the_source_cannot_finish(
    flowlog_broker, monkeypatch, caplog
):
    monkeypatch.setattr("flowlog.streams.connection.catching_up.STANDSTILL_S", 1.0)
    app = fl.App(f"shop-{uuid.uuid4().hex[:8]}")
    app.source(app.name, fl.io.files("in/*", value=Sale, settle="10ms")).count(name="counts")
    deliver("a.csv", (1, 1))
    Path("in/b.csv.gz").write_bytes(gzip.compress(Path("in/a.csv").read_bytes())[:-12])
    with app.running(flowlog_broker.bootstrap, http=None) as client:
        client.caught_up()
    assert "which does not read" in caplog.text


@pytest.mark.thorough
@pytest.mark.skipif(sys.platform != "linux", reason="the benchmark reads /proc")
def test_flights_in_shuffled_files_give_the_answers_of_duckdb(tmp_path):
    flights.write_files(tmp_path, january()[:6_000], files=6, copies=2)
    summary = flights.run(tmp_path)
    assert (summary["read"], summary["is_complete"]) == ({"flights": 12_000}, True)
    assert flights.wrong_rows(tmp_path) == 0
