"""Views show each transaction of a database whole or not at all. `bank.py` has the simulated database."""

import logging
from collections import Counter
from contextlib import ExitStack, closing
from random import Random

import msgspec
import pytest

import flowlog as fl
from flowlog.streams.log_positions import LogPosition, LogProgress, parse_position, position_headers
from flowlog.streams.operators.gathering.frontiers import Frontiers, ViewSources
from flowlog.streams.operators.gathering.waiting_rows import WaitingRows
from flowlog.streams.runtime.steps.transaction_input import TransactionInput
from flowlog.streams.runtime.tasks.transaction_holds import STALLED_S
from flowlog.streams.state.entry import PendingWrites
from flowlog.streams.state.memory import MemoryStore
from flowlog.testing.workers import Faults, WorkerSimulation
from tests.negative_controls import shown_by
from tests.streams.simulation import commands
from tests.views.bank import (
    VIEWS,
    Database,
    Row,
    Story,
    TableSource,
    answers,
    bank,
    check_view,
    open_accounts,
    transact,
)
from tests.views.every_commit import FalseAnswerError

pytestmark = pytest.mark.thorough


@pytest.mark.parametrize("seed", range(14))
def test_each_answer_is_a_state_of_the_database(seed):
    Story(seed).run()


def test_a_rebuild_does_not_get_ahead_of_the_live_version():
    Story(3).run()


def test_a_copied_view_waits_for_the_rest_of_a_transaction_that_the_live_version_has_begun():
    """The new version has its first frontier at once, and that lies before the transaction."""
    waiting = WaitingRows(MemoryStore(), PendingWrites())
    topics = frozenset(["ledger"])
    frontiers = Frontiers({"entries": ViewSources(topics, frozenset(["entries"]), topics)}, waiting)
    frontiers.logs = {"ledger": LogProgress(frozenset(["main"]), 0, 1_429, 1_430)}
    for lsn, awaited in (1_429, {"ledger"}), (1_430, set()):
        frontiers.add_sample("ledger", LogPosition(frontiers.logs["ledger"].generation, lsn), [0])
        frontiers.advance(0.0, ())
        assert frontiers.awaited("entries") == awaited


@pytest.mark.parametrize(
    ("owner", "name", "planted"),
    [
        (Frontiers, "_by_database", lambda self, topics: ({x} for x in topics & self.logs.keys())),
        (TransactionInput, "_flush_tables", lambda self: None),
        (Frontiers, "awaited", lambda self, view: set()),
    ],
    ids=["each source by itself", "tables merge transactions", "nothing is held"],
)
def test_the_story_finds_a_planted_bug(owner, name, planted, monkeypatch):
    monkeypatch.setattr(owner, name, planted)
    with shown_by(FalseAnswerError):
        for seed in range(0, 35, 7):
            Story(seed).run()


class Running:
    """An app on one simulated worker without faults."""

    def __init__(self, app, database):
        self.app, self.database = app, database
        faults = Faults(slows_workers=False, loses_disks=False)
        self.simulation = WorkerSimulation(app, 0, faults=faults, runs_connectors=True)
        self.simulation.start_workers(1)
        self.simulation.run_for(3)

    def rows(self, view):
        return sorted([Counter(), *answers(self.simulation.cluster, self.app, view)][-1])

    def commit(self, *changes):
        self.database.commit(*changes)
        self.simulation.run_for(2)

    def write(self, topic, row):
        """Write a record without a position."""
        self.simulation.write(topic, (b"%d" % row.id, msgspec.json.encode(row), 1, None, None))
        self.simulation.run_for(2)

    @property
    def views_task(self):
        [session] = self.simulation.sessions()
        return next(task for task in session.tasks.running.values() if task.pipeline.views)


@pytest.fixture
def start():
    with ExitStack() as stack:

        def start(*views, database=None, app=None):
            if database is None:
                open_accounts(database := Database())
            running = Running(app or bank(database, views, partitions=1), database)
            stack.enter_context(closing(running.simulation))
            return running

        yield start


def paid_order(number):
    return ("orders", number, Row(number, 0, 5)), ("payments", number, Row(number, 0, 5))


def test_a_stopped_source_holds_only_its_views_and_is_named(start, caplog):
    running = start("total", "settled", "paid", "books")
    running.database.stopped.add("orders")
    running.commit(*paid_order(1), ("accounts", 9, Row(9, 9, 1)))
    running.simulation.run_for(STALLED_S)
    running.commit(*paid_order(2))
    assert (running.rows("total"), running.rows("paid")) == ([(601, 7)], [(0, 10)])
    assert running.rows("settled") == running.rows("books") == []
    assert caplog.messages == [
        "bank: the views' task waits for the transactions of source orders,"
        " which holds up books and settled"
    ]
    running.simulation.stop_workers()  # The waiting rows are in a store.
    running.simulation.start_workers(1)
    running.database.stopped.clear()
    running.simulation.settle(1)
    for view in "total", "settled", "paid", "books":
        check_view(running.simulation.cluster, running.app, view, running.database)
    stored = running.views_task.stores["flowlog-views"].scan(b"w", b"x")
    assert (list(stored), running.views_task.committed_position.transactions.offset) == ([], None)


def test_healthy_views_cause_no_warning_and_come_to_rest(start, caplog):
    running, random = start(*VIEWS), Random(1)
    for _ in range(40):
        transact(running.database, random)
        running.simulation.run_for(0.4)
    running.simulation.settle(1)
    assert [record for record in caplog.records if record.levelno >= logging.WARNING] == []


def test_a_row_without_a_position_does_not_wait_for_other_keys(start):
    running = start("unpaid")
    running.database.stopped.add("payments")
    running.commit(*paid_order(1))
    running.write("orders", Row(2, 0, 1))
    assert running.rows("unpaid") == [(2,)]


def test_a_row_without_a_position_comes_after_its_keys_waiting_change(start):
    running = start("paid", "books")
    running.database.stopped.add("payments")
    running.commit(*paid_order(1))
    running.write("orders", Row(1, 2, 8))
    assert running.rows("books") == []
    assert running.views_task.committed_position.transactions.incomplete == ("books",)
    running.database.stopped.clear()
    running.simulation.settle(1)
    assert running.rows("books") == [(2, 8, None)]


def test_an_erasure_removes_a_key_whose_change_waits(start):
    running = start("unpaid")
    running.database.stopped.add("payments")
    running.commit(("orders", 1, Row(1, 0, 5)), ("orders", 2, Row(2, 0, 5)))
    simulation = running.simulation
    simulation.finish(simulation.command(commands.forget(running.app, "1")))
    running.database.stopped.clear()
    simulation.settle(1)
    assert running.rows("unpaid") == [(2,)]


def test_a_view_has_no_answer_until_its_snapshots_have_reached_one_position(start):
    open_accounts(database := Database())
    database.commit(("ledger", 1, Row(1, 0, 5)))
    database.stopped.add("ledger")
    app = fl.App("bank")
    app.table(app.source("accounts", TableSource(database, "accounts")))
    app.source("ledger", TableSource(database, "ledger"))
    entries = "(select account, count(*) n from ledger group by all)"
    app.view("used", f"select id, n from accounts a left join {entries} l on l.account = a.id")
    running = start(database=database, app=app)
    assert not running.views_task.serves("used")
    database.stopped.clear()
    running.simulation.settle(1)
    assert running.views_task.serves("used")
    shown = [answer for answer in answers(running.simulation.cluster, app, "used") if answer]
    assert shown == [Counter([(0, 1), *((number, None) for number in range(1, 6))])]


def test_a_view_over_two_databases_waits_for_each_by_itself(start):
    main, other = Database(), Database("other", first_lsn=10**9)
    app = fl.App("bank")
    app.table(app.source("orders", TableSource(main, "orders")))
    app.table(app.source("payments", TableSource(other, "payments")))
    app.view("unpaid", VIEWS["unpaid"][0])
    running = start(database=main, app=app)
    running.commit(("orders", 1, Row(1, 0, 5)), ("orders", 2, Row(2, 0, 5)))
    main.stopped.add("orders")
    other.commit(("payments", 1, Row(1, 0, 5)))
    running.simulation.run_for(2)
    assert running.rows("unpaid") == [(2,)]


def test_a_reset_shows_no_answer_of_a_compacted_past(start):
    running, random = start("total"), Random(2)
    for _ in range(30):
        transact(running.database, random)
    simulation = running.simulation
    simulation.settle(1)
    simulation.stop_workers()
    simulation.run_for(10)
    for log in simulation.cluster.topics["accounts"]:
        log.compact(deletes_before=log.end_offset)
    simulation.finish(simulation.command(commands.reset(running.app)))
    simulation.start_workers(1)
    simulation.settle(1)
    assert list(answers(simulation.cluster, running.app, "total")) == [Counter([(600, 6)])]


def test_a_rebuild_that_gives_up_the_promise_loses_no_change(start):
    running = start("settled")
    simulation, database = running.simulation, running.database
    for number in range(100):
        simulation.plan(number / 20, lambda number=number: database.commit(*paid_order(number)))
    new = bank(database, ["settled"], partitions=1, version=2, partitioned=True)
    simulation.finish(simulation.command(commands.rebuild(simulation, new)))
    simulation.settle(1)
    assert sorted(int(x.value()) for x in simulation.cluster.read("receipts")) == [*range(100)]


def test_the_test_driver_applies_all_rows_at_once():
    app = bank(Database(), [])
    unpaid = app.view("unpaid", VIEWS["unpaid"][0])
    with app.test() as t:
        t.send("orders", Row(1, 0, 5), key=1)
        t.send("orders", Row(2, 0, 5), key=2, headers=position_headers(0, 7))
        assert sorted(row["id"] for _, row in t.table(unpaid).items()) == [1, 2]


@pytest.mark.parametrize("text", [None, b"", b"7", b"a:1", b"-1:2", b"1:2:3", b"0:" + b"9" * 5_000])
def test_another_value_of_the_header_is_no_position(text):
    assert parse_position(text) is None
