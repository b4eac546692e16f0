"""A missing file counts until it is withdrawn, and a file stays the same when its project moves."""

import os
import re
import shlex
import shutil
from pathlib import Path

import pytest

from tests.cli.test_dev_follows_files import flowlog, wait_for
from tests.cli.test_dev_process import dev as dev
from tests.e2e import test_run_follows_files as follows_files
from tests.e2e.test_run import deliver, sql
from tests.e2e.test_run_follows_files import SALES, TOTAL
from tests.e2e.test_run_follows_files import run as run

pytestmark = [pytest.mark.e2e, pytest.mark.thorough]

WITHDRAWAL = r"flowlog source resync \S+ sales --data \S+"
TOTALS = "select value from total"


def with_rate(path):
    rate = f"int(Path({str(path)!r}).read_text())"
    return "from pathlib import Path\n" + TOTAL.replace("+ sale", f"+ {rate} * sale")


@pytest.mark.parametrize("new_name", ["a_v2.csv", "a.csv"])
def test_a_run_says_that_a_missing_file_counts_and_its_hint_withdraws_it(run, new_name):
    deliver("a.csv", (1, 9), (1, 1))
    deliver("no-rows.csv")
    assert "still count" not in run(TOTAL)
    os.remove("in/a.csv")
    os.remove("in/no-rows.csv")
    assert "still count the rows of in/a.csv, which" in run(TOTAL)
    deliver(new_name, (1, 90), (1, 1))
    hint = re.search(WITHDRAWAL, run(TOTAL))[0]
    assert sql(TOTALS) == [101]
    run(TOTAL, f"{hint} --yes")
    output = run(TOTAL)
    assert "were withdrawn" in output
    assert "still count" not in output
    assert sql(TOTALS) == [91]


def test_a_withdrawal_covers_only_the_files_that_it_has_listed(run):
    for name, amount in ("a.csv", 1), ("b.csv", 10):
        deliver(name, (1, amount))
    run(TOTAL)
    withdraw = "flowlog source resync shop_app.py sales --data data --yes"
    assert "nothing changes" in run(TOTAL, withdraw)
    os.remove("in/a.csv")
    run(TOTAL, withdraw)
    os.rename("in/b.csv", "b.csv")
    assert "would lose the records of in/b.csv" in run(TOTAL, exits=1)
    os.rename("b.csv", "in/b.csv")
    run(TOTAL)
    assert sql(TOTALS) == [10]


@pytest.mark.parametrize("pattern", ['"in/*"', '__file__.replace("shop_app.py", "in/*")'])
def test_a_copy_of_the_project_knows_its_files(run, tmp_path_factory, monkeypatch, pattern):
    def go_to_a_copy():
        copy = tmp_path_factory.mktemp("copy") / "project"
        monkeypatch.chdir(shutil.copytree(Path.cwd(), copy, copy_function=shutil.copy))

    monkeypatch.setattr(follows_files, "SALES", SALES.replace('"in/*"', pattern))
    code = with_rate("rate") + 'sales.to(fl.io.csv("all.csv"))'
    deliver("a.csv", (1, 9), (1, 1))
    Path("rate").write_text("1")
    run(code)

    go_to_a_copy()
    assert "still count" not in run(code)
    assert sql(TOTALS) == [10]
    assert len(Path("all.csv").read_text().splitlines()) == 3

    go_to_a_copy()
    deliver("a.csv", (1, 90), (1, 1))
    run(code)
    assert sql(TOTALS) == [91]

    go_to_a_copy()
    Path("rate").write_text("2")
    run(code)
    assert sql(TOTALS) == [182]


def test_a_file_that_a_step_reads_counts_outside_the_project(run, tmp_path_factory):
    rate = tmp_path_factory.mktemp("elsewhere") / "rate"
    deliver("a.csv", (1, 1))
    for factor in 2, 3:
        rate.write_text(str(factor))
        run(with_rate(rate))
        assert sql(TOTALS) == [factor]


def test_dev_recomputes_when_a_missing_file_is_back_or_withdrawn(dev, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    os.mkdir("in")
    Path("app.py").write_text(SALES + TOTAL)
    deliver("a.csv", (1, 9))
    deliver("b.csv", (1, 1))
    running = dev("app.py", "--http", "127.0.0.1:0", cwd=tmp_path)
    wait_for(TOTALS, [10])
    os.rename("in/b.csv", "b.csv")
    deliver("a.csv", (1, 90))
    running.wait_line("in/a.csv was corrected, but the results keep")
    os.rename("b.csv", "in/b.csv")
    running.wait_line("^in/a.csv was corrected: recomputed ")
    wait_for(TOTALS, [91])

    os.remove("in/a.csv")
    hint = running.wait_line(f"rows of in/a.csv, .*({WITHDRAWAL})")[1]
    flowlog(*shlex.split(hint)[1:], "--yes")
    wait_for(TOTALS, [1])
