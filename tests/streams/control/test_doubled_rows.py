"""Which targets the guard against doubled rows stops at, on a cluster in memory."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

import flowlog as fl
from flowlog.streams.control.checks.doubled_rows import (
    has_rows_of_other_data,
    refuse_or_warn,
    sources_of_sinks,
)
from flowlog.streams.control.creating import ids_of
from flowlog.streams.control.logs.connector_log import ConnectorLog, ConnectorRemoved
from flowlog.streams.control.resources.connector_runs import outside_run
from flowlog.streams.runtime.memory.lockstep import LockstepWorker

TARGETS = {
    "sql": lambda folder: fl.io.sql(f"sqlite:///{folder}/shop.db", table="t"),
    "csv": lambda folder: fl.io.csv(folder / "t.csv"),
    "parquet": lambda folder: fl.io.parquet(folder / "t"),
}


def is_stopped(target, *writer_ids, is_table=False):
    """Whether the guard stops shop's sink `out` in partition 0, once these sinks have written partition 1."""
    app = fl.App("shop")
    numbers = app.topic("numbers", value=int)
    counts = numbers.count(name="counts")
    (counts if is_table else numbers).to(target, name="out")
    [sink] = app.topology().connectors
    admin = LockstepWorker(app.topology(), partitions=2, now_ms=0).admin
    ConnectorLog(admin, "shop").append(ConnectorRemoved("", "", {}, "removed", has_gap=True))
    topic_id = ids_of(admin, [sink.topic.name])[sink.topic.name]
    run = outside_run(admin, sink)[1]
    for writer_id in writer_ids:
        with target.open(replace(run, id=writer_id.replace("HERE", topic_id))) as writer:
            writer.write(fl.io.SinkBatch(1, [fl.io.SinkRow("a", 1, 0, 0, ())], None, 1))
    with target.open(replace(run, partitions=[0])) as writer:
        return has_rows_of_other_data(admin, sink, writer, topic_id)


@pytest.mark.parametrize("kind", TARGETS)
@pytest.mark.parametrize(
    ("writer_ids", "is_expected"),
    [
        pytest.param(["shop/out/elsewhere"], True, id="another cluster"),
        pytest.param(["shop/renamed/whole-input"], True, id="a run, under another name"),
        pytest.param([], False, id="empty"),
        pytest.param(["shop2/out/elsewhere"], False, id="another app"),
        pytest.param(["shop/second/HERE"], False, id="another sink on this cluster"),
        pytest.param(["shop/removed/deleted"], False, id="a removed sink"),
        pytest.param(["shop/out/elsewhere", "shop/out/HERE"], False, id="moved here long ago"),
    ],
)
def test_only_the_apps_rows_from_other_data_stop_a_stream(kind, writer_ids, is_expected, tmp_path):
    assert is_stopped(TARGETS[kind](tmp_path), *writer_ids) == is_expected


@pytest.mark.parametrize("kind", TARGETS)
def test_a_table_is_stopped_only_where_its_changes_are_appended(kind, tmp_path):
    target = TARGETS[kind](tmp_path)
    assert is_stopped(target, "shop/out/elsewhere", is_table=True) == (kind == "parquet")


def multiply(amount: int, rate: int) -> int:
    return amount * rate


def test_input_that_may_be_new_gets_a_warning_and_no_refusal(caplog):
    app = fl.App("shop")
    files = app.source("files", fl.io.files("in/*.jsonl", value=int))
    files.to(fl.io.csv("a.csv"), name="direct")
    files.by(lambda number: str(number), name="keyed").count(name="n").to(
        fl.io.csv("b.csv"), name="far"
    )
    app.source("hooks", fl.io.webhook("/hooks/in", value=int)).to(fl.io.csv("c.csv"))
    app.topic("sent", value=int).to(fl.io.csv("d.csv"))
    rates = app.table(app.source("rates", fl.io.files("rates.jsonl", value=int, key=str)))
    joined = app.join(app.topic("amounts", value=int), rates, name="joined")(multiply)
    joined.to(fl.io.csv("e.csv"))
    sources = sources_of_sinks(app.topology())
    assert sources.keys() == {"direct", "far"}
    writer = SimpleNamespace(appending_sinks=lambda: ["shop/direct/elsewhere"])
    refuse_or_warn(app.topology().connectors[-1], writer, "new", sources["direct"])
    assert "will be there twice" in caplog.text
