"""What a backfill reads and records, step by step, and when the end of a history is known."""

from dataclasses import dataclass
from unittest.mock import Mock

import pytest

import flowlog as fl
from flowlog.client.bounded import NO_END
from flowlog.streams.control.logs.connector_log import note_history_end
from flowlog.streams.errors import StateError
from flowlog.streams.operators.event_sourcing.command_records import VERSION
from flowlog.streams.partitioner import partition_of
from flowlog.streams.runtime.jobs import backfill
from flowlog.streams.runtime.jobs.backfill import BackfillJob
from flowlog.streams.runtime.jobs.backfill_ranges import Backfills
from flowlog.streams.runtime.jobs.history import HistoryHold, HistoryJob
from flowlog.streams.runtime.jobs.job import Need
from flowlog.streams.state.store import StorePosition
from flowlog.streams.stored.positions import END_UNKNOWN, Backfill, TableScan, TaskPosition
from flowlog.streams.topology.passes.input_routers import with_placement
from flowlog.streams.topology.placement import Placement
from flowlog.streams.topology.topology import TaskId
from tests.streams.runtime.jobs.bench import away, job_of, never, next_pass
from tests.streams.runtime.small_apps import FIRST, SECOND
from tests.streams.simulation.shop import Origin, Target
from tests.streams.spying import spy

KEYED = "app-keyed-repartition"
OLD = TaskPosition(commit_number=1)


def filling(**options):
    app = fl.App("app", **options)
    app.topic("in", value=int).count(name="new", backfill=True)
    return app


def rekeyed():
    app = fl.App("app")
    app.topic("in", value=int).by(str, name="keyed").count(name="new", backfill=True)
    return app


def due(run, offset, last=OLD, task=None):
    """The hold of a task that has committed this offset, and lacked the new table."""
    task = task or run.task
    task.committed_offsets = dict.fromkeys(task.topics, offset)
    hold = job_of(run, BackfillJob).join(task, last)
    hold.start()
    return hold


def behind(start, count=6, offset=5, **options):
    """The input has records that the task does not fetch itself."""
    run = start(filling(**options), FIRST)
    run.write(FIRST, count)
    return run, job_of(run, BackfillJob), due(run, offset)


def counted(run):
    return run.task.pipeline.stage_of(run.task.sub_topology.stores[0]).operator.lookup(b"k")


def test_a_backfill_reads_the_records_below_the_tasks_offset(start, monkeypatch, caplog):
    monkeypatch.setattr(backfill, "BATCH_RECORDS", 2)
    caplog.set_level("INFO")
    run, job, hold = behind(start)
    opened = spy(run.session.context.admin, "open_reader")
    asked, sent = spy(run.session.context.admin, "offset_ranges"), spy(job._steps, "maybe_send")
    assert hold.ranges == (Backfill("in", ("new",), 0, 5, 0),)
    assert (hold.holds_input, hold.is_filling, hold.incomplete) == (True, True, {"new"})
    for offset in 0, 2, 4:
        assert hold.pending == [Backfill("in", ("new",), offset, 5)]
        assert (job.poll([hold]), job.need(hold)) == ([hold], Need.TURN)
        run.task.progress.needs_commit = False
        assert job.run([hold], never) is True
        assert run.task.progress.needs_commit
    assert (counted(run), hold.pending, hold.holds_input) == (5, [], False)
    assert (opened.call_count, asked.call_count, sent.call_count) == (1, 1, 3)
    assert (caplog.text.count("backfills new from"), caplog.text.count("has backfilled")) == (1, 1)
    assert hold.incomplete == {"new"}, "until the next commit"
    hold.written()
    assert not hold.incomplete


def test_the_reader_is_closed_once_nothing_is_left_to_read(start):
    run, job, hold = behind(start)
    reader = Mock(wraps=run.session.context.admin.open_reader())
    run.session.context.admin.open_reader = lambda: reader
    job.run([hold], never)
    reader.unassign.assert_called_once_with(FIRST)
    reader.close.assert_not_called()
    assert (job.poll([hold]), job.poll([hold])) == ([], [])
    reader.close.assert_called_once_with()


def test_the_reader_stays_open_while_any_task_reads(start, monkeypatch):
    monkeypatch.setattr(backfill, "BATCH_RECORDS", 2)
    run, job, hold = behind(start)
    opened = spy(run.session.context.admin, "open_reader")
    follower = Mock(holds_input=False, pending=[Backfill(KEYED, ("new",), 0, 3)])
    for _ in range(2):
        job.poll([hold, follower])
        job.run([hold], never)
    assert opened.call_count == 1


def test_a_backfill_that_goes_on_is_not_announced_again(start, caplog):
    caplog.set_level("INFO")
    run, job, _ = behind(start)
    last = TaskPosition(stores=("new",), backfills=(Backfill("in", ("new",), 3, 5),))
    hold = due(run, 5, last)
    job.run([hold], never)
    assert (counted(run), "backfills new" in caplog.text) == (2, False)


def test_records_are_read_again_after_an_outage(start):
    run, job, hold = behind(start)
    process, hold.process = hold.process, away
    assert job.run([hold], never) is False
    hold.process = process
    job.run([hold], never)
    assert counted(run) == 5


@pytest.mark.parametrize("count", [0, 3])
def test_a_backfill_ends_where_its_partition_ends(start, count):
    run, job, hold = behind(start, count)
    job.run([hold], never)
    assert (counted(run) or 0, hold.pending) == (count, [])


def test_a_backfill_waits_behind_an_open_transaction(start):
    run, job, hold = behind(start, count=2)
    end = run.hide(FIRST, 2)
    for _ in range(2):
        run.task.progress.needs_commit = False
        job.run([hold], never)
    assert (hold.pending[0].offset, run.task.progress.needs_commit) == (2, False)
    end(is_aborted=True)
    job.run([hold], never)
    assert (counted(run), hold.pending) == (2, [])


@pytest.mark.parametrize(("start_offset", "last"), [(1, 0), (3, 2), (6, 4)])
def test_deleted_records_stop_a_backfill(start, start_offset, last):
    run, job, hold = behind(start)
    run.cluster.log(*FIRST).start_offset = start_offset
    with pytest.raises(StateError, match=f"offsets 0 to {last} of in-0 were deleted"):
        job.run([hold], never)


@pytest.mark.parametrize(("start_offset", "left"), [(4, 1), (5, 0), (6, 0)])
def test_records_that_expire_during_a_backfill_are_left_out_of_its_range(
    start, monkeypatch, caplog, start_offset, left
):
    monkeypatch.setattr(backfill, "BATCH_RECORDS", 2)
    run, job, hold = behind(start, accept_missing_input=["in"])
    job.run([hold], never)
    run.cluster.log(*FIRST).start_offset = start_offset
    job.run([hold], never)
    assert f"offsets 2 to {4 - left} of in-0 are deleted" in caplog.text
    assert [(one.offset, one.end_offset) for one in hold.ranges] == [(0, 2)] + [(4, 5)] * left
    assert (counted(run), hold.pending) == (2 + left, [])


def test_the_marker_of_a_transaction_is_not_taken_for_deleted_records(start, monkeypatch):
    monkeypatch.setattr(backfill, "BATCH_RECORDS", 1)
    run, job, hold = behind(start, count=0)
    for _ in range(3):
        run.hide(FIRST)()
    asked = spy(run.session.context.admin, "offset_ranges")
    while hold.pending:
        job.run([hold], never)
    assert (counted(run), asked.call_count) == (3, 1)


def test_a_loss_changes_only_the_range_of_the_running_backfill(start):
    _, _, hold = behind(start)
    others = Backfill("in", ("new",), 0, 5, 1), Backfill("in", ("old",), 0, 5, 0)
    hold.ranges += others
    hold.note_deleted(2)
    assert hold.ranges == (Backfill("in", ("new",), 2, 5, 0), *others)
    letters = [Mock(origin=("in", 0, offset)) for offset in (1, 2, 5)]
    assert [*map(hold.filled_with, letters)] == [{"old"}, {"new", "old"}, set()]


@pytest.mark.parametrize(
    ("offset", "last"),
    [(0, OLD), (5, TaskPosition()), (5, TaskPosition(commit_number=1, stores=("new",)))],
    ids=["nothing was read", "no task has committed", "the table is old"],
)
def test_no_backfill_is_due(start, offset, last):
    hold = due(start(filling(), FIRST), offset, last)
    assert (hold.pending, hold.ranges, hold.holds_input) == ([], (), False)


def test_the_backfills_of_removed_tables_are_forgotten(start):
    found = Backfill("in", ("gone", "new"), 1, 5), Backfill("in", ("gone",), 0, 5)
    found += (Backfill("other", ("new",), 0, 5),)
    last = TaskPosition(stores=("new",), backfills=found, backfilled=found[:2])
    hold = due(start(filling(), FIRST), 5, last)
    assert hold.pending == [*hold.ranges] == [Backfill("in", ("new",), 1, 5)]


def test_only_rows_of_the_new_table_refuse_its_backfill(start):
    app = fl.App("app")
    numbers = app.topic("in", value=int)
    numbers.count(name="new", backfill=True)
    numbers.count(name="old")
    run = start(app, FIRST)
    run.task.stores["old"].write([(b"k", b"1")], StorePosition())
    assert due(run, 5).pending
    run.task.stores["new"].write([(b"k", b"1")], StorePosition())
    with pytest.raises(StateError, match="rows of an earlier run"):
        due(run, 5)


def test_a_sink_that_has_missed_results_cannot_come_back(start):
    app = fl.App("app")
    app.topic("in", value=int).filter(bool, name="some").to(
        Target(None), name="copy", backfill=True
    )
    run, topic = start(app, FIRST), "app-copy-sink"
    last = TaskPosition(commit_number=1, sinks={topic: True, "app-gone-sink": True})
    assert due(run, 5, last).sinks == {topic: True, "app-gone-sink": False}
    assert due(run, 5).pending == [Backfill("in", (topic,), 0, 5)]
    with pytest.raises(StateError):
        due(run, 5, TaskPosition(sinks={topic: False}))


def test_only_the_time_of_a_new_window_is_that_of_its_backfill(start, monkeypatch):
    monkeypatch.setattr(backfill, "BATCH_RECORDS", 2)
    app = fl.App("app")
    numbers = app.topic("in", value=int)
    numbers.count(name="new", backfill=True)
    numbers.count(name="windows", window=fl.tumbling(10), backfill=True)
    numbers.count(name="old", window=fl.tumbling(10))
    run = start(app, FIRST)
    run.write(FIRST, 6)
    hold = due(run, 5, TaskPosition(commit_number=1, stores=("old",)))
    assert {node.name: ms for node, ms in hold.held_times().items()} == {"windows": -1}
    job_of(run, BackfillJob).run([hold], never)
    assert {node.name: ms for node, ms in hold.held_times().items()} == {"windows": 5}
    assert (run.task.stream_time_ms, hold.incomplete) == (-1, {"new", "windows"})


def test_the_watermarks_of_a_writer_name_the_topic_that_it_backfills(start):
    run = start(rekeyed(), FIRST)
    hold = due(run, 5)
    assert run.task.progress.watermarks.backfilled == {KEYED}
    hold.set_range(5, 5)
    assert run.task.progress.watermarks.backfilled == set()


def test_a_table_behind_a_new_key_is_complete_when_it_has_all_that_the_writers_sent(start):
    run = start(rekeyed())
    run.commit_for("app", SECOND, 5, OLD)
    run.assign((KEYED, 0))
    run.step()
    job, task = job_of(run, BackfillJob), run.tasks[TaskId(1, 0)]
    hold = due(run, 0, task=task)
    assert (hold.ranges, hold.holds_input, hold.held_times()) == ((), False, {})
    filled = TaskPosition(sent={KEYED: 0})
    run.commit_for("app", FIRST, 5, filled)
    run.write((KEYED, 0), 3)
    next_pass(run)
    assert (job.poll([hold]), job.need(hold)) == ([hold], None)
    assert hold.pending == [Backfill(KEYED, ("new",), 0, END_UNKNOWN)]
    run.commit_for("app", SECOND, 5, filled)
    next_pass(run)
    job.poll([hold])
    run.write((KEYED, 0))
    job.poll([hold])
    assert hold.pending == [Backfill(KEYED, ("new",), 0, 3)]
    for offset, need in (2, None), (3, Need.NOTHING):
        task.progress.processed_offset = Mock(return_value=offset)
        assert job.need(hold) is need
    assert (job.run([hold], never), hold.pending) == (True, [])


def test_a_table_behind_an_empty_repartition_topic_is_complete_at_once(start):
    run = start(rekeyed(), (KEYED, 0))
    hold = due(run, 0, task=run.tasks[TaskId(1, 0)])
    next_pass(run)
    assert job_of(run, BackfillJob).poll([hold]) == []


def test_a_repartition_topic_that_was_read_cannot_be_backfilled(start):
    run = start(rekeyed(), (KEYED, 0))
    with pytest.raises(StateError, match=r"new .*other tables have read"):
        due(run, 1, task=run.tasks[TaskId(1, 0)])


# Aggregates

COMMANDS, EVENTS, OUTCOMES = (f"app-accounts-{x}" for x in ("commands", "events", "outcomes"))
WITH_ACCOUNTS = TaskPosition(commit_number=1, stores=("accounts",))


@dataclass
class Pay:
    cents: int


@dataclass
class Paid:
    cents: int


def banking(start, partition=0):
    app = fl.App("app", on_error="skip")
    accounts = app.aggregate("accounts", state=int)

    @accounts.command
    def pay(total: int, command: Pay) -> Paid:
        return Paid(command.cents)

    @accounts.event
    def paid(total: int, event: Paid) -> int:
        return total + event.cents

    accounts.events.count(name="new", backfill=True)
    run = start(app, *((topic, partition) for topic in (COMMANDS, EVENTS, OUTCOMES)))
    [task] = run.tasks.values()
    return run, task


def as_repartitioned(run):
    topology = with_placement(run.topology, Placement(1, 2))
    task_context = Mock(topology=topology, partition_counts=run.cluster.partition_counts())
    return lambda task, last: Backfills(task, task_context, last)


def test_the_range_of_a_projection_has_the_commands_too(start):
    run, task = banking(start)
    hold = due(run, 4, WITH_ACCOUNTS, task)
    assert hold.pending == [Backfill(EVENTS, ("new",), 0, END_UNKNOWN)]
    assert set(hold.ranges) == {
        Backfill(x, ("new",), 0, 4, 0) for x in (COMMANDS, EVENTS, OUTCOMES)
    }


def test_a_projection_reads_the_partitions_that_had_its_keys_first(start):
    run, task = banking(start, 1)
    hold = as_repartitioned(run)(task, WITH_ACCOUNTS)
    assert [(one.offset, one.partition) for one in hold.pending] == [(0, 0), (0, -1)]
    assert (hold.part, Backfill(EVENTS, ("new",), 0, NO_END, 0) in hold.ranges) == (
        (EVENTS, 0),
        True,
    )


def test_a_new_task_of_an_aggregate_first_reads_what_its_parent_has_left(start):
    run, task = banking(start, 1)
    join = as_repartitioned(run)
    hold = join(task, TaskPosition(stores=("new",)))
    hold.start()
    left = [Backfill(topic, ("accounts",), 0, END_UNKNOWN, 0) for topic in (EVENTS, OUTCOMES)]
    assert (hold.pending, hold.holds_input, hold.ranges) == (left, True, ())
    assert (hold.incomplete >= {"accounts", "new"}, task.progress.watermarks.backfilled) == (
        True,
        set(),
    )
    assert join(task, TaskPosition(stores=("accounts", "new"), backfills=(*left,))).pending == left


def test_a_projection_is_not_given_records_that_are_no_applied_events(start):
    run, task = banking(start)
    for key, version in (None, b"0"), (b"k", b"x"), (b"k", b""), (b"k", b"1"):
        row = key, b'{"type":"Paid","cents":1}', 5, [(VERSION, version)], None
        run.write((EVENTS, 0), row=row)
    hold = due(run, 0, WITH_ACCOUNTS, task)
    job_of(run, BackfillJob).run([hold], never)
    [table] = (one for one in task.sub_topology.stores if one.name == "new")
    assert (hold.pending, task.pipeline.stage_of(table).operator.dirty_count()) == ([], 0)


# Histories

PAST = "past", 0


def historic(start, *parts, is_rekeyed=False):
    app = fl.App("app")
    past = app.source("past", Origin(None, []), history=True)
    past = past.by(str, name="keyed") if is_rekeyed else past
    past.count(name="windows", window=fl.tumbling(10))
    past.count(name="totals")
    run = start(app, *parts)
    [task] = run.tasks.values()
    return run, job_of(run, HistoryJob), task.holds.of(HistoryHold)


def test_a_history_ends_at_the_offset_that_its_source_has_noted(start):
    run, job, hold = historic(start, PAST)
    assert {node.name: ms for node, ms in hold.held_times().items()} == {"windows": -1}
    next_pass(run)
    assert job.poll([hold]) == []
    run.write(PAST, 2)
    note_history_end(run.session.context.admin, "app", "past")
    run.write(PAST)
    next_pass(run)
    assert (job.poll([hold]), hold.ends) == ([hold], {"past": {"past": 2}})
    for offset, need in (1, None), (2, Need.COMMIT):
        hold.task.progress.processed_offset = Mock(return_value=offset)
        assert job.need(hold) is need
    assert (job.step(hold, never), hold.task.progress.needs_commit) == (True, True)
    assert (hold.position_fields(), hold.ends) == ({"histories": {"past": True}}, {})
    assert (hold.task.holds.holds_handover, hold.task.holds.held_times) == (False, {})


@pytest.mark.parametrize("has_passed", [False, True])
def test_the_connector_log_is_read_only_now_and_then_and_only_during_a_history(start, has_passed):
    run, job, hold = historic(start, PAST)
    hold = job.join(hold.task, TaskPosition(histories={"past": has_passed}))
    asked = spy(run.session.context.quick_admin, "describe_topics")
    next_pass(run)
    for _ in range(2):
        job.poll([hold])
        job._barriers.begin_pass()
    assert asked.call_count == (not has_passed)


@pytest.mark.parametrize(
    ("second", "is_written"),
    [
        (TaskPosition(sent={KEYED: 0}, histories={"past": True}), True),
        (TaskPosition(sent={KEYED: 0}, histories={"past": False}), False),
        (TaskPosition(sent={KEYED: 0}, histories={"past": True, "other": False}), False),
        (TaskPosition(sent={KEYED: 0}, histories={"past": True}, scans=(TableScan("t"),)), False),
        (TaskPosition(sent={KEYED: 0}), False),
        (None, False),
    ],
)
def test_a_history_behind_a_new_key_waits_for_each_writer(start, second, is_written):
    run, job, hold = historic(start, (KEYED, 0), is_rekeyed=True)
    note_history_end(run.session.context.admin, "app", "past")
    run.commit_for("app", PAST, 0, TaskPosition(sent={KEYED: 0}, histories={"past": True}))
    if second:
        run.commit_for("app", ("past", 1), 0, second)
    for count in 2, 1:
        run.write((KEYED, 0), count)
        next_pass(run)
        job.poll([hold])
    assert hold.ends == {"past": {KEYED: 2} if is_written else None}
    assert job.need(hold) is None


def test_one_reader_serves_the_tasks_that_come_and_go(start, monkeypatch):
    monkeypatch.setattr(backfill, "BATCH_RECORDS", 2)
    run = start(filling(), FIRST, SECOND)
    for part in FIRST, SECOND:
        run.write(part, 5)
    job, holds = job_of(run, BackfillJob), [due(run, 5, task=one) for one in run.tasks.values()]
    opened = spy(run.session.context.admin, "open_reader")
    for chosen in holds[:1], [], holds[1:], holds[:1]:
        job.run(chosen, never)
    assert ([one.pending[0].offset for one in holds], opened.call_count) == ([4, 2], 1)


def test_a_backfill_whose_first_record_is_in_an_open_transaction_skips_nothing(start):
    run, job, hold = behind(start, count=0)
    end = run.hide(FIRST, 2)
    for _ in range(2):
        job.run([hold], never)
    assert hold.pending[0].offset == 0
    end()
    job.run([hold], never)
    assert counted(run) == 2


def test_a_backfill_in_a_repartitioned_app_takes_only_its_own_keys(start):
    run = start(filling(), FIRST)
    run.write(SECOND, 3)
    keys = [b"%d" % n for n in range(8)]
    for key in keys:
        run.write(SECOND, row=(key, b"1", 5, None, None))
    last = TaskPosition(stores=("new",), backfills=(Backfill("in", ("new",), 3, END_UNKNOWN, 1),))
    job_of(run, BackfillJob).run([due(run, 0, last)], never)
    table = run.task.pipeline.stage_of(run.task.sub_topology.stores[0]).operator
    assert [bool(table.lookup(x)) for x in keys] == [partition_of(x, 2) == 0 for x in keys]


def test_each_backfill_has_its_own_targets(start):
    app = fl.App("app")
    numbers = app.topic("in", value=int)
    for name in "new", "later":
        numbers.count(name=name, backfill=True)
    run = start(app, FIRST)
    run.write(FIRST, 5)
    hold = due(
        run,
        5,
        TaskPosition(commit_number=1, stores=("new",), backfills=(Backfill("in", ("new",), 2, 4),)),
    )
    for names in {"new", "later"}, {"later"}:
        hold.written()
        assert (hold.incomplete, hold.holds_input) == (names, True)
        job_of(run, BackfillJob).run([hold], never)
    tables = {x.name: run.task.pipeline.stage_of(x).operator for x in run.task.sub_topology.stores}
    assert {name: one.lookup(b"k") for name, one in tables.items()} == {"new": 2, "later": 5}


def test_a_backfill_that_ends_at_its_last_record_stops_reading(start, caplog):
    caplog.set_level("INFO")
    _, job, hold = behind(start, count=5)
    job.run([hold], never)
    assert caplog.text.count("has backfilled") == 1
