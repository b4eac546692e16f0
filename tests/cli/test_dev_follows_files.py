"""Under a real `flowlog dev`, the results follow the files. `flowlog run` has the other cases."""

from __future__ import annotations

import json
import signal
import sqlite3
import subprocess
import sys
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import urlopen

import pytest

from tests.cli.test_dev_process import WAIT_S, wait_until
from tests.cli.test_dev_process import dev as dev
from tests.e2e.test_run import deliver, sql
from tests.e2e.test_run_follows_files import DAYS, LOOKUP, SALES

pytestmark = [
    pytest.mark.e2e,
    pytest.mark.thorough,
    pytest.mark.skipif(sys.platform == "win32", reason="stops by signals"),
]

VIEW = """
from pathlib import Path
app.view("sums", Path("sums.sql").read_text()).to(table("sums"))
"""
TIPS = """
tips = app.topic("tips", value=int)
tips.filter(lambda tip: tip > 0).to(table("tips"))
"""
NUMBERS = """
from collections.abc import Iterator
import flowlog as fl

app = fl.App("numbers")

@app.source("numbers")
def numbers(position: int | None) -> Iterator[tuple[int, int]]:
    yield from ((number, number + 1) for number in range(position or 0, 3))

numbers.to(fl.io.sql("sqlite:///shop.db", table="numbers"))
numbers.to(fl.io.csv("numbers.csv", key=()))
"""
HELD = """
import os, sys, time

@app.table(sales)
def total(before: int, sale: Sale) -> int:
    if sale.amount == 90 and "flowlog.running.trial" not in sys.modules:
        print("the recompute is held", file=sys.stderr, flush=True)
        while not os.path.exists("go on"):
            time.sleep(0.05)
    return before + sale.amount

total.to(table("total"))
"""
INTERRUPTED = """
import os, signal, sys
import flowlog as fl

app = fl.App("numbers", partitions=1)
numbers = app.source("numbers", fl.io.files("in/*.jsonl", value=int, settle="0s"))

@app.stream(numbers)
def scaled(number: int) -> int:
    is_worker = "flowlog.running.trial" not in sys.modules
    if is_worker and os.path.exists("interrupt"):
        signal.raise_signal(signal.SIGTERM)
    return 10 * number

scaled.to(fl.io.csv("out.csv"))
scaled.to(fl.io.sql("sqlite:///shop.db", table="scaled"))
"""


@pytest.fixture(autouse=True)
def _in_own_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "in").mkdir()


def flowlog(*arguments, **options):
    command = sys.executable, "-m", "flowlog", *arguments
    subprocess.run(command, check=True, timeout=WAIT_S, capture_output=True, text=True, **options)


def wait_for(statement, rows):
    def has_rows():
        try:
            return sql(statement) == rows
        except sqlite3.OperationalError:  # The table is not there yet.
            return False

    wait_until(has_rows, f"{statement} gives {rows}")


def test_corrected_late_and_saved_files_recompute_only_the_sinks_that_they_reach(dev, tmp_path):
    Path("app.py").write_text(SALES + DAYS + LOOKUP + VIEW + TIPS)
    Path("sums.sql").write_text("select shop, sum(amount) as n from sales group by shop")
    Path("shops.csv").write_text("shop,city\nnorth,Oslo\n")
    deliver("a.csv", (5, 1), (1, 100))
    running = dev("app.py", "--data", "data", "--http", "127.0.0.1:0", cwd=tmp_path)
    bootstrap = running.wait_line(r"  kafka +(\S+)")[1]
    wait_for("select n from days", [100])
    flowlog("-b", bootstrap, "produce", "tips", input="1\n2\n")
    wait_for("select value from tips", [1, 2])
    sql("insert into tips (value) values (7)")

    deliver("a.csv", (5, 1), (1, 90))
    running.wait_line("^in/a.csv was corrected: recomputed ")
    assert (sql("select n from sums"), sql("select n from days")) == ([91], [90])

    deliver("b.csv", (2, 3))
    running.wait_line("^rows came late for days: recomputed ")
    assert sql("select n from days order by window_start") == [90, 3]

    Path("shops.csv").write_text("shop,city\nnorth,Bergen\n")
    running.wait_line("^shops.csv was corrected: .* and rewrote cities in sqlite:///shop.db$")
    assert sql("select value from cities") == ["Bergen"] * 3

    Path("sums.sql").write_text("select shop, count(*) as n from sales group by shop")
    running.wait_line("^sums has changed: .* and rewrote sums in sqlite:///shop.db$")
    assert sql("select n from sums") == [3]

    flowlog("-b", bootstrap, "produce", "tips", input="3\n")
    wait_for("select value from tips", [1, 2, 7, 3])
    assert running.end(signal.SIGINT) == 0


def test_dev_replaces_the_rows_that_a_run_has_written_from_a_function(dev, tmp_path):
    Path("app.py").write_text(NUMBERS)
    flowlog("run", "app.py")
    sql("update numbers set value = value + 10")
    running = dev("app.py", "--http", "127.0.0.1:0", cwd=tmp_path)
    wait_for("select value from numbers", [0, 1, 2])
    assert running.end(signal.SIGINT) == 0
    assert sorted(Path("numbers.csv").read_text().split()[1:]) == ["0", "1", "2"]


def test_targets_keep_their_rows_until_a_recompute_has_ended(dev, tmp_path):
    def values():
        lines = Path("out.csv").read_text().split() if Path("out.csv").exists() else []
        return [int(line.rpartition(",")[2]) for line in lines[1:]]

    def warns_without_the_app():
        broker = dev(*arguments[1:], cwd=tmp_path)
        broker.wait_line("  kafka ")
        assert broker.end(signal.SIGINT) == 0
        return any("last recompute of numbers has not ended" in line for line in broker.seen)

    arguments = "app.py", "--data", "data", "--http", "127.0.0.1:0"
    Path("app.py").write_text(INTERRUPTED)
    Path("in/a.jsonl").write_text("1\n2\n")
    flowlog("run", "app.py", "--data", "data")
    Path("app.py").write_text(INTERRUPTED.replace("10 *", "100 *"))
    Path("interrupt").touch()
    running = dev(*arguments, cwd=tmp_path)
    running.wait_line("worker stopped")
    assert values() == [10, 20]
    assert running.end(signal.SIGINT) == 0
    running.wait_line("^warning: the recompute has not ended.* run this command again")
    assert values() == sql("select value from scaled") == [10, 20]
    assert warns_without_the_app()

    Path("interrupt").unlink()
    running = dev(*arguments, cwd=tmp_path)
    wait_until(lambda: values() != [10, 20], "the file is replaced")
    assert values() == [100, 200]
    Path("in/b.jsonl").write_text("3\n")
    wait_until(lambda: values() == [100, 200, 300], "the sink goes on")
    wait_for("select value from scaled", [100, 200, 300])
    Path("in/b.jsonl").write_text("4\n")
    running.wait_line("^in/b.jsonl was corrected: recomputed ")
    assert values() == [100, 200, 400]
    assert running.end(signal.SIGINT) == 0
    assert not warns_without_the_app()


def test_neither_a_target_nor_a_query_is_empty_during_a_recompute(dev, tmp_path):
    def query():
        with urlopen(f"{url}/v1/tables/total", timeout=WAIT_S) as answer:
            return [row["value"] for row in json.load(answer)["entries"]]

    Path("app.py").write_text(SALES + HELD)
    deliver("a.csv", (1, 9), (1, 1))
    running = dev("app.py", "--http", "127.0.0.1:0", cwd=tmp_path)
    url = running.wait_line(r"serving queries at (http://[\d.:]+)")[1]
    wait_for("select value from total", [10])
    deliver("a.csv", (1, 90), (1, 1))
    running.wait_line("the recompute is held")
    with pytest.raises(HTTPError, match="503") as refusal:
        query()
    with refusal.value as answer:
        assert b"being recomputed" in answer.read()
    assert sql("select value from total") == [10]
    Path("go on").touch()
    running.wait_line("^in/a.csv was corrected: recomputed ")
    assert query() == sql("select value from total") == [91]


def test_closed_windows_keep_their_rows_through_a_recompute_in_spite_of_a_long_wait(dev, tmp_path):
    Path("app.py").write_text(SALES.replace('App("shop")', 'App("shop", wait="1h")') + DAYS)
    deliver("a.csv", (1, 9), (5, 1))
    flowlog("run", "app.py", "--data", "data")
    sql("alter table days add note")
    sql("update days set note = 'mine'")
    deliver("a.csv", (1, 90), (5, 1))
    dev("app.py", "--data", "data", "--http", "127.0.0.1:0", cwd=tmp_path)
    wait_until(lambda: sql("select n from days") != [9], "the rows are replaced")
    assert sql("select n || note from days") == ["90mine"]
