"""A sink of a gathered view writes whole answers, also of a change that takes several commits."""

import csv
import json
import sqlite3
from contextlib import closing, nullcontext

import pytest

import flowlog as fl
from flowlog.io.csv_sink.writer import FileWriter
from flowlog.io.sql_sink.writer import SqlWriter
from flowlog.streams.connectors.answer_marks import GOES_ON, NEXT_COMMIT
from flowlog.streams.runtime.connectors import sinking, waiting_rows
from tests.streams.simulation import commands
from tests.views.large_change import ORDERS, PRICED, Order, Rate, is_answer, running, set_rate, shop
from tests.waiting import wait_until

TOPIC = "shop-copy-sink"


class Copy:
    """A user's sink, which remembers its rates after each write."""

    def __init__(self, refused=(), batch_records=5, **options):
        self.info = fl.io.SinkInfo(
            kind="copy", description="a copy", batch_records=batch_records, **options
        )
        self.rows, self.offsets, self.batches, self.states = {}, {}, [], []
        self._refused = refused

    def open(self, run):
        return nullcontext(self)

    def stored_offsets(self):
        return dict(self.offsets)

    def write(self, batch):
        if self.offsets.get(batch.partition) != batch.stored_offset:
            raise RuntimeError("another worker has written")
        if any(row.value in self._refused for row in batch.rows):
            raise fl.io.BadRowError("refused")
        self.offsets[batch.partition] = batch.next_offset
        rows = self.rows | {row.key: row.value for row in batch.rows}
        self.rows = {key: value for key, value in rows.items() if value}
        self.batches.append(batch.rows)
        self.states.append([row["rate"] for row in self.rows.values()])


def shop_with(sink, *arguments, name="copy", backfill=False, **options):
    app, view = shop(*arguments, **options)
    view.to(sink, name=name, backfill=backfill)
    return app


def change_rates(simulation, *rates):
    for rate in rates:
        set_rate(simulation, rate)
        simulation.settle(1)


@pytest.mark.parametrize("kind", ["sql", "csv"])
def test_each_write_of_a_built_in_sink_leaves_one_answer(kind, tmp_path, monkeypatch):
    path, states = tmp_path / "copy", []
    writer = SqlWriter if kind == "sql" else FileWriter
    write = writer.write

    def write_and_look(self, batch):
        write(self, batch)
        with closing(sqlite3.connect(path)) if kind == "sql" else path.open() as target:
            if kind == "sql":
                states.append([rate for (rate,) in target.execute("select rate from t")])
            else:
                states.append([int(row["rate"]) for row in csv.DictReader(target)])

    monkeypatch.setattr(writer, "write", write_and_look)
    monkeypatch.setattr(sinking, "POLL_RECORDS", 3)
    sink = fl.io.sql(f"sqlite:///{path}", table="t") if kind == "sql" else fl.io.csv(path)
    with running(shop_with(sink), runs_connectors=True) as simulation:
        simulation.settle()
        set_rate(simulation, 2)
        simulation.settle()
    assert states == [[1] * ORDERS, [2] * ORDERS]


@pytest.mark.thorough
@pytest.mark.parametrize("seed", range(6))
@pytest.mark.parametrize("step_rows", [4, 20_000])
def test_each_write_leaves_one_answer_while_workers_die(seed, step_rows):
    sink = Copy(takes_answers=True)
    with running(shop_with(sink), seed, step_rows=step_rows, runs_connectors=True) as simulation:
        for rate in range(2, 7):
            set_rate(simulation, rate)
            simulation.disturb(1.5, 3)
        simulation.settle()
    assert all(map(is_answer, sink.states))
    assert sink.states[-1] == [6] * ORDERS
    assert not any(row.headers for batch in sink.batches for row in batch)


def test_a_sink_that_does_not_ask_for_answers_keeps_its_batches_and_its_partitions():
    sink = Copy()
    with running(shop_with(sink), runs_connectors=True) as simulation:
        change_rates(simulation, 2)
        assert len(simulation.cluster.topics[TOPIC]) == 2
        assert not any(message.headers() for message in simulation.cluster.read(TOPIC))
    assert max(map(len, sink.batches)) <= 5
    assert sink.states[-1] == [2] * ORDERS


def test_an_answer_ends_although_its_last_commit_changes_no_row():
    sql = PRICED.replace("max(r.rate)", "case when o.number < 2 then max(r.rate) else 0 end")
    sink = Copy(takes_answers=True)
    app = shop_with(sink, sql.replace("by all", "by o.number"))
    with running(app, runs_connectors=True) as simulation:
        change_rates(simulation, 2)
        assert simulation.cluster.read(TOPIC)[-2].headers() == [NEXT_COMMIT]
    assert [sum(rates) for rates in sink.states] == [2, 4]


def test_an_answer_beyond_the_memory_bound_is_written_in_parts(monkeypatch, caplog):
    monkeypatch.setattr(waiting_rows, "ANSWER_BYTES_MAX", 10 * waiting_rows.MESSAGE_BYTES)
    sink = Copy(takes_answers=True)
    with running(shop_with(sink), runs_connectors=True):
        assert len(sink.states) > 1
        assert sink.states[-1] == [1] * ORDERS
    assert "of one answer of its view, and writes it in parts" in caplog.text


def test_a_refused_row_becomes_a_dead_letter_and_splits_only_its_own_answer():
    sink = Copy(
        [{"number": 7, "rate": 3}], batch_records=4 * ORDERS, batch_s=60, takes_answers=True
    )
    with running(shop_with(sink, on_error=fl.dlq()), runs_connectors=True) as simulation:
        change_rates(simulation, 2, 3, 4)
        assert len(simulation.cluster.read("shop-dlq")) == 1
    assert sink.states[-1] == [4] * ORDERS
    assert all(set(rates) == {2, 3} for rates in sink.states if not is_answer(rates))


@pytest.mark.parametrize(("header", "count"), [(GOES_ON, 1), (NEXT_COMMIT, 0)])
def test_the_end_of_the_topic_ends_an_answer_unless_a_later_commit_has_more(header, count):
    sink = Copy(takes_answers=True)
    with running(shop_with(sink), runs_connectors=True) as simulation:
        row = json.dumps({"number": 99, "rate": 9}).encode()
        simulation.write(TOPIC, (b"99", row, 1, [header], None))
        simulation.run_for(5)
        assert sink.states[-1].count(9) == count


def test_a_reset_in_the_middle_of_an_answer_does_not_keep_the_sink_waiting():
    app = shop_with(sink := Copy(takes_answers=True))
    with running(app, runs_connectors=True) as simulation:
        set_rate(simulation, 2)
        wait_until(
            lambda: len(simulation.cluster.read(TOPIC)) > ORDERS,
            step=lambda: simulation.run_for(0.001),
        )
        simulation.stop_workers()
        assert simulation.cluster.read(TOPIC)[-1].headers() == [NEXT_COMMIT]
        simulation.run_for(15)
        simulation.finish(simulation.command(commands.reset(app)))
        simulation.start_workers(1)
        simulation.settle()
    assert sink.states[-1] == [2] * ORDERS


def test_a_resync_and_an_erasure_reach_the_target(tmp_path):
    path = tmp_path / "copy.db"
    app = shop_with(fl.io.sql(f"sqlite:///{path}", table="t"))
    with (
        running(app, runs_connectors=True) as simulation,
        closing(sqlite3.connect(path, isolation_level=None)) as db,
    ):
        db.execute("update t set rate = 0")
        simulation.finish(simulation.command(commands.resync_sink(app, "copy")))
        assert db.execute("select count(*), min(rate) from t").fetchall() == [(ORDERS, 1)]
        simulation.finish(simulation.command(commands.forget(app, "o7", ["orders"])))
        simulation.settle()
        assert db.execute("select count(*) from t").fetchall() == [(ORDERS - 1,)]


def test_a_sink_keeps_its_partitions_when_a_rebuild_gathers_its_view(caplog):
    sink = Copy(takes_answers=True)
    with running(shop_with(sink, partitioned=True), runs_connectors=True) as simulation:
        gathered = shop_with(sink, PRICED.replace("max(", "min("), version=2)
        simulation.finish(simulation.command(commands.rebuild(simulation, gathered)))
        simulation.start_workers(1)
        change_rates(simulation, 2)
        assert simulation.tables.shows_answers("priced")
        assert not any(message.headers() for message in simulation.cluster.read(TOPIC))
    assert sink.states[-1] == [2] * ORDERS
    assert "sink copy writes each answer of its view in up to 2 parts" in caplog.text


def test_a_test_reads_the_rows_of_a_sink_without_their_marks():
    sink = fl.io.sql("sqlite:///unused.db", table="t")
    with shop_with(sink).test() as t:
        t.send("orders", Order(1, "eur"), key="o1")
        t.send("orders", Order(2, "eur"), key="o2")
        t.send("rates", Rate("eur", 1), key="eur")
        assert [record.headers for record in t.read(sink)] == [[], []]
