"""What `flowlog dev` does about the rows of earlier data, on clusters in memory."""

from __future__ import annotations

import shutil
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

import flowlog as fl
from flowlog.io.databases.urls import DatabaseUrl
from flowlog.running.data_run import Consent
from flowlog.running.earlier_rows import EarlierRows
from flowlog.running.staged_outputs import StagedOutputs
from flowlog.streams.connectors.protocols import SinkBatch, SinkRow
from flowlog.streams.control.commands.recompute.code_record import CodeRecord
from flowlog.streams.control.commands.recompute.recompute_plan import sinks_of
from flowlog.streams.control.resources.connector_runs import outside_run
from flowlog.streams.runtime.memory.lockstep import LockstepWorker


@pytest.fixture(autouse=True)
def _in_own_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def sql(statement: str) -> list:
    with closing(sqlite3.connect("shop.db")) as database, database:
        return [row[0] for row in database.execute(statement)]


def session(data: str, *, files="in/*.jsonl", agrees=False) -> tuple[str, list[str]]:
    """It writes one row, which is the name of its data. Returns the question and the warnings."""
    app, risks = fl.App("shop"), []
    sales = app.source("sales", fl.io.files(files, value=str))
    sales.to(fl.io.sql("sqlite:///shop.db", table="sales"))
    worker = LockstepWorker(app.topology(), partitions=1, now_ms=0)
    for _ in range(ord(data) - ord("a")):  # A cluster in memory counts its topics' ids.
        worker.cluster.delete_topic("sales")
        worker.cluster.create_topic("sales", 1)
    earlier = EarlierRows(worker.admin, app.topology(), Path(data))
    warning = earlier.plan_dev(lambda found: risks.extend(found) or agrees)
    [sink] = sinks_of(app.topology())
    confirm = Consent(yes=agrees).confirm_replacing
    with closing(StagedOutputs(worker.admin, [sink], confirm, is_whole=False)) as staged_outputs:
        staged_output = staged_outputs.begin(earlier.replaced_ids(CodeRecord()))[sink.name]
        with staged_output.open(outside_run(worker.admin, sink)[1]) as writer:
            writer.write(SinkBatch(0, [SinkRow("ada", data, 0, 0, ())], None, 1))
        staged_outputs.publish()
    earlier.note_replaced()
    assert earlier.remember()
    return "; ".join(risks), [warning] if warning else []


def test_the_rows_of_data_that_is_gone_are_replaced_unasked() -> None:
    for data in "abc":
        assert session(data) == ("", [])
        assert sql("select value from sales") == [data]
        shutil.rmtree(data)


def test_the_rows_of_data_that_still_exists_are_left_to_the_workers_guard() -> None:
    session("a")
    question, _ = session("b")
    assert (question, sql("select value from sales")) == ("", ["a", "b"])


@pytest.mark.parametrize("agrees", [False, True])
@pytest.mark.parametrize("risk", ["not read again", "another machine", "from elsewhere"])
def test_a_loss_needs_a_yes(risk: str, agrees: bool, monkeypatch) -> None:
    if risk == "from elsewhere":
        session("c")
        sql("delete from flowlog_offsets")
    monkeypatch.setattr(DatabaseUrl, "is_local", risk != "another machine")
    session("a", files="other/*.jsonl" if risk == "not read again" else "in/*.jsonl")
    shutil.rmtree("a")
    before = sql("select value from sales")
    question, warnings = session("b", agrees=agrees)
    assert risk in question
    assert sql("select value from sales") == (["b"] if agrees else [*before, "b"])
    assert [risk in one for one in warnings] == ([] if agrees else [True])
