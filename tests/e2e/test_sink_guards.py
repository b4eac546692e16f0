"""A stream's target gets each row once, or the app is refused, however it starts."""

import re
import runpy
import shlex
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest

from flowlog.cli.main import main
from flowlog.errors import FlowlogError
from flowlog.running.data_folder import open_for_run
from flowlog.running.staged_outputs import StagedOutputs
from flowlog.streams.runtime.connectors import postponed_rows
from tests.e2e.test_run import deliver, sql
from tests.e2e.test_run_follows_files import SALES, TOTAL
from tests.e2e.test_run_follows_files import run as run

pytestmark = [pytest.mark.e2e, pytest.mark.thorough]

AMOUNTS = """
@app.stream(sales)
def amounts(sale: Sale) -> int:
    return sale.amount

amounts.to(table("amounts"))
"""


def amounts():
    return sql("select value from amounts order by value")


def work(bootstrap):
    """Run a plain worker on the saved code until it has caught up."""
    module = runpy.run_path("shop_app.py", run_name="shop_app")
    with module["app"].running(bootstrap, http=None) as client:
        client.caught_up(timeout="2m")


def command(bootstrap, text):
    arguments = shlex.split(re.sub(r"FILE\.py|APP", "shop_app.py", text))[1:]
    try:
        return main(["-b", bootstrap, *arguments, "--yes"])
    finally:
        sys.modules.pop("shop_app", None)


@contextmanager
def broker(data_dir=None):
    with open_for_run(data_dir) as opened:
        yield opened.settings.bootstrap


@pytest.mark.parametrize("has_only_new_input", [False, True])
def test_a_worker_on_a_new_broker_is_refused_until_its_hint_is_followed(
    run, capsys, has_only_new_input
):
    deliver("a.csv", (1, 1), (1, 5), (1, 9))
    run(AMOUNTS, "flowlog run shop_app.py")
    deliver("a.csv" if has_only_new_input else "b.csv", (1, 10))
    with broker() as bootstrap:
        with pytest.raises(FlowlogError, match="could write rows twice") as refusal:
            work(bootstrap)
        assert amounts() == [1, 5, 9]
        if has_only_new_input:
            resync = re.search("flowlog sink resync .*", refusal.value.hint)[0]
            assert command(bootstrap, resync.removesuffix("--accept-gap")) != 0
            assert "written from another cluster" in capsys.readouterr().err
            assert command(bootstrap, resync) == 0
        else:
            sql("delete from amounts")
        work(bootstrap)
    assert amounts() == [1, 5, 9, 10]


def test_a_worker_on_a_new_broker_goes_on_with_new_files(run):
    deliver("a.csv", (1, 1), (1, 5), (1, 9))
    run(AMOUNTS, "flowlog run shop_app.py")
    Path("in/a.csv").unlink()
    deliver("b.csv", (1, 10))
    with broker() as bootstrap:
        work(bootstrap)
    assert amounts() == [1, 5, 9, 10]


def test_a_worker_is_refused_until_an_interrupted_recompute_has_ended(run, monkeypatch):
    def fail(_):
        raise FlowlogError("interrupted", code="CONNECTOR_FAILED")

    deliver("a.csv", (1, 1), (1, 5), (1, 9))
    run(AMOUNTS)
    deliver("a.csv", (1, 1), (1, 5), (1, 90))
    with monkeypatch.context() as failing:
        failing.setattr(StagedOutputs, "publish", fail)
        run(AMOUNTS, exits=1)
    with (
        broker("data") as bootstrap,
        pytest.raises(FlowlogError, match="recompute of shop has not"),
    ):
        work(bootstrap)
    assert amounts() == [1, 5, 9]
    run(AMOUNTS)
    deliver("b.csv", (1, 100))
    with broker("data") as bootstrap:
        work(bootstrap)
    assert amounts() == [1, 5, 90, 100]


def test_the_hint_for_reading_a_source_anew_on_a_cluster_doubles_no_row(run, capsys):
    Path("shop_app.py").write_text(SALES + AMOUNTS)
    deliver("a.csv", (1, 1), (1, 9))
    with broker() as bootstrap:
        work(bootstrap)
        deliver("a.csv", (1, 1), (1, 90))
        assert command(bootstrap, "flowlog source resync APP sales") != 0
        hint = " ".join(capsys.readouterr().err.split())
        for step in re.findall(r"flowlog (?:app reset \S+|sink resync \S+ SINK)", hint):
            assert command(bootstrap, step.replace("SINK", "amounts-sql")) == 0
        for topic in re.search(r"then delete the topics (\S+) and (\S+)", hint).groups():
            assert command(bootstrap, f"flowlog topics delete {topic}") == 0
        work(bootstrap)
    assert amounts() == [1, 90]


def test_a_correction_keeps_ids_and_notes_and_may_move_a_unique_value(run, monkeypatch):
    monkeypatch.setattr(postponed_rows, "GRACE_S", 0)
    sql("create table total (id integer primary key, key text unique, value int unique, note)")
    header, at = "at,shop,amount\n", "2025-03-01T10:00:00Z"
    Path("in/a.csv").write_text(f"{header}{at},typo,1\n{at},north,9\n")
    run(TOTAL)
    sql("update total set id = 70 + value, note = key")
    Path("in/a.csv").write_text(f"{header}{at},east,1\n{at},north,90\n")
    assert "delete 1 row of table \"total\" with values in 'note'" in run(TOTAL, exits=1)
    sql("update total set note = null where key = 'typo'")
    run(TOTAL)
    rows = sql("select printf('%d %s %d %s', id, key, value, note) from total order by id")
    assert rows == ["79 north 90 north", "80 east 1 "]
