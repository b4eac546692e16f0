"""The steps of the jobs that go through stored rows: erasures, resyncs and migrations."""

from contextlib import closing
from itertools import product
from unittest.mock import Mock

import pytest

import flowlog as fl
from flowlog.streams.control.logs.control_log import LOOK_S
from flowlog.streams.control.logs.erasure_log import ErasureLog
from flowlog.streams.control.logs.resync import request_resyncs
from flowlog.streams.errors import StateError
from flowlog.streams.runtime.jobs import scans
from flowlog.streams.runtime.jobs.erasure import ErasureHold, ErasureJob
from flowlog.streams.runtime.jobs.job import Need
from flowlog.streams.runtime.jobs.migration import MigrationJob
from flowlog.streams.runtime.jobs.resync import ResyncHold, ResyncJob
from flowlog.streams.runtime.memory.disk import DiskStore
from flowlog.streams.state.entry import pack_value
from flowlog.streams.stored.changelog import INPUTS_KEY
from flowlog.streams.stored.erasures import Erasure, ErasureCut, ErasureProgress
from flowlog.streams.stored.positions import (
    ResyncProgress,
    ResyncStep,
    RowCursor,
    TableScan,
    TaskPosition,
)
from flowlog.streams.stored.resyncs import EarlierTable, Resync
from flowlog.streams.topology.upkeep.row_paths import target_name
from flowlog.testing.workers import Faults, WorkerSimulation
from tests.streams.runtime.jobs.bench import always, away, job_of, never, next_pass, set_role
from tests.streams.runtime.small_apps import FIRST, SECOND
from tests.streams.simulation.shop import Target
from tests.streams.spending import Cents, Euros
from tests.streams.spying import spy


def with_rows(start, keys="abc", **options):
    app = fl.App("app")
    seen = app.topic("in", key=str, value=int).count(name="seen", **options)
    seen.to("out")
    seen.to("copy")
    run = start(app, FIRST)
    for key in keys:
        run.write(FIRST, row=(key.encode(), b"1", 5, None, None))
    run.step(after_s=1)
    run.sent.clear()
    return run


def sent(run, topic="out"):
    """Commit, and return what is new in a topic."""
    before = len(run.cluster.read(topic))
    ends = [log.end_offset for log in run.cluster.topics[topic]]
    run.session.committer.commit()
    new = [x for x in run.cluster.read(topic) if x.offset() >= ends[x.partition()]]
    assert len(run.cluster.read(topic)) == before + len(new)
    return sorted((one.key()[:1], one.value()) for one in new)


# Erasures


def erasure(key, number, **options):
    return Erasure(key, {"seen": key}, number=number, **options)


class Erasing:
    def __init__(self, run, *entries):
        self.run, self.job = run, job_of(run, ErasureJob)
        self.hold = run.task.holds.of(ErasureHold)
        self.log = ErasureLog(run.session.context.admin, "app")
        self.append(*entries)

    def append(self, *entries):
        if entries:
            self.log.append(*entries)
            self.job.catch_up([self.log.part.topic])

    def poll(self):
        next_pass(self.run)
        return self.job.poll([self.hold])

    def step(self):
        assert (self.poll(), self.job.need(self.hold)) == ([self.hold], Need.COMMIT)
        assert self.job.step(self.hold, never) is True
        return sent(self.run)

    def second_task(self, number, has_paused=False):
        position = TaskPosition(offset=7, erasure=ErasureProgress(number, has_paused))
        self.run.commit_for("app", SECOND, 7, position)


def test_a_task_deletes_goes_on_pauses_with_the_others_and_goes_on_after_the_cut(start):
    erasing = Erasing(with_rows(start))
    holds, job, hold = erasing.run.task.holds, erasing.job, erasing.hold
    assert (erasing.poll(), job.need(hold)) == ((), None)
    erasing.append(erasure(b"a", 5))
    assert erasing.step() == [(b"a", None)]
    assert (erasing.poll(), job.need(hold)) == ([hold], None)
    assert (holds.holds_input, holds.holds_time) == (False, False)
    erasing.second_task(5)
    assert erasing.step() == []
    erasing.poll()
    assert (holds.holds_input, job.need(hold), erasing.log.read().cuts) == (True, None, [])
    erasing.second_task(5, has_paused=True)
    assert (erasing.poll(), holds.holds_input) == ([], False)
    [cut] = erasing.log.read().cuts
    assert {topic: ends for topic, (_, ends) in cut.ends.items()} == {"in": (3, 7)}


def test_erasures_are_taken_one_after_the_other(start):
    erasing = Erasing(with_rows(start), erasure(b"a", 5), erasure(b"b", 6))
    assert erasing.step() == [(b"a", None)]
    erasing.append(ErasureCut(5, 0, {}))
    assert erasing.step() == [(b"b", None)]


def test_a_version_deletes_only_what_was_erased_while_it_did_not_run(start):
    entries = erasure(b"a", 5, others=("app",)), erasure(b"b", 6), erasure(b"c", 7, others=("app",))
    erasing = Erasing(with_rows(start), *entries, *(ErasureCut(n, 0, {}) for n in (5, 6, 7)))
    erasing.hold.progress = ErasureProgress(5, has_paused=True)
    assert erasing.step() == [(b"c", None)]
    assert erasing.hold.progress == ErasureProgress(7, has_paused=True)


def test_a_version_that_is_being_built_waits_for_the_cut(start, monkeypatch):
    erasing = Erasing(with_rows(start), erasure(b"a", 5))
    set_role(erasing.run, monkeypatch, is_live=False)
    asked = spy(erasing.run.session.context.quick_admin, "positions")
    erasing.poll()
    assert (erasing.hold.holds_input, erasing.job.need(erasing.hold)) == (True, None)
    asked.assert_not_called()


def test_the_other_tasks_are_looked_at_only_now_and_then(start):
    erasing = Erasing(with_rows(start), erasure(b"a", 5))
    asked = spy(erasing.run.session.context.quick_admin, "positions")
    erasing.poll()
    erasing.job._barriers.begin_pass()
    erasing.job.poll([erasing.hold])
    assert asked.call_count == 1


def test_an_erasure_that_a_commit_names_is_looked_up_at_once(start):
    erasing = Erasing(with_rows(start))
    erasing.log.append(erasure(b"a", 5))
    erasing.hold.progress = ErasureProgress(5)
    erasing.job.poll([erasing.hold])
    assert erasing.hold.goal == ErasureProgress(5)


def test_a_task_waits_while_the_erasure_of_its_commit_cannot_be_read(start):
    erasing = Erasing(with_rows(start))
    hold = erasing.job.join(erasing.run.task, TaskPosition(erasure=ErasureProgress(5)))
    assert hold.holds_input
    erasing.run.session.context.admin.describe_topics = away
    assert (erasing.job.poll([hold, erasing.hold]), hold.holds_input) == ([hold], True)


@pytest.mark.parametrize("is_replaced", [False, True])
def test_a_log_that_lacks_an_erasure_stops_the_worker(start, is_replaced):
    erasing = Erasing(with_rows(start), erasure(b"a", 5))
    erasing.poll()
    if is_replaced:
        erasing.run.cluster.delete_topic(erasing.log.part.topic)
        erasing.append(erasure(b"b", 6))
    else:
        erasing.hold.progress = ErasureProgress(6)
    with pytest.raises(StateError, match="lacks an erasure"):
        erasing.poll()


def test_time_stands_still_while_the_rows_of_a_key_are_searched(start):
    erasing = Erasing(with_rows(start, window=fl.tumbling(10)), erasure(b"c", 5))
    job, hold, holds = erasing.job, erasing.hold, erasing.run.task.holds
    erasing.poll()
    for _ in range(3):
        assert job.step(hold, always) is True
        assert (holds.holds_input, holds.holds_time, hold.progress.number) == (True, True, 0)
        erasing.poll()
    assert erasing.step() == [(b"c", None)]
    erasing.poll()
    assert (holds.holds_input, holds.holds_time) == (False, False)


def test_a_task_without_an_offset_takes_the_end_of_its_input_to_commit_an_erasure(start):
    erasing = Erasing(with_rows(start), erasure(b"a", 5))
    task, admin = erasing.run.task, erasing.run.session.context.admin
    erasing.poll()
    task.next_offsets.clear()
    working, admin.stable_offsets = admin.stable_offsets, away
    assert (erasing.job.step(erasing.hold, never), erasing.hold.progress.number) == (False, 0)
    admin.stable_offsets = working
    assert (erasing.job.step(erasing.hold, never), task.next_offsets) == (True, {"in": 3})


def test_a_task_without_an_offset_skips_no_record_that_it_has_fetched(start):
    erasing = Erasing(with_rows(start), erasure(b"a", 5))
    run = erasing.run
    erasing.poll()
    run.task.next_offsets.clear()
    run.write(FIRST, 2)
    run.task.add("in", run.cluster.log(*FIRST).read(3)[0])
    erasing.job.step(erasing.hold, never)
    assert run.task.next_offsets == {"in": 3}


def test_an_erasure_job_closes_its_log(start):
    job = Erasing(with_rows(start)).job
    close = spy(job._log, "close")
    job.close()
    close.assert_called_once_with()


# Resyncs


class Resyncing:
    def __init__(self, run, request, earlier=None):
        self.run, self.job = run, job_of(run, ResyncJob)
        self.hold = run.task.holds.of(ResyncHold)
        if earlier is not None:
            run.cluster.create_topic("old", 4)
            for partition, *row in earlier:
                run.write(("old", partition), row=(*row, None, None))
        [self.request] = request_resyncs(run.session.context.admin, "app", [request], "id")
        self.job.catch_up(list(run.cluster.topics))

    def need(self):
        next_pass(self.run)
        return self.job.poll([self.hold]) and self.job.need(self.hold)

    def step(self, need, is_over=never):
        assert self.need() is need
        assert self.job.step(self.hold, is_over) is True
        return sent(self.run)

    def let_the_other_task_finish(self):
        done = TaskPosition(stores=("seen",), resync=ResyncProgress(self.request.number))
        self.run.commit_for("app", SECOND, 0, done)


def test_a_resync_writes_the_rows_in_batches_to_the_topics_that_it_names(start, monkeypatch):
    monkeypatch.setattr(scans, "BATCH_ROWS", 2)
    resync = Resyncing(with_rows(start), Resync("seen", ("out",)))
    assert resync.step(Need.NOTHING) == []
    assert resync.step(Need.COMMIT) == [(b"a", b"1"), (b"b", b"1")]
    number = resync.request.number
    assert resync.run.position(FIRST).resync == ResyncProgress(number, ResyncStep.WRITING, b"b")
    assert resync.step(Need.COMMIT) == [(b"c", b"1")]
    assert (resync.need(), {topic for topic, _ in resync.run.sent}) == ([], {"out"})


def test_a_resync_goes_on_from_the_key_in_the_commit(start):
    resync = Resyncing(with_rows(start), Resync("seen"))
    resync.hold.progress = ResyncProgress(resync.request.number, ResyncStep.WRITING, b"c")
    resync.step(Need.NOTHING)
    assert resync.step(Need.COMMIT) == [(b"c", b"1")]


def test_a_batch_that_an_output_has_refused_is_read_again(start):
    resync = Resyncing(with_rows(start), Resync("seen"))
    resync.step(Need.NOTHING)
    [one] = resync.job._open.values()
    emit, one._emit = one._emit, Mock(side_effect=ValueError("refused"))
    with pytest.raises(ValueError, match="refused"):
        resync.step(Need.COMMIT)
    one._emit = emit
    assert len(resync.step(Need.COMMIT)) == 3


def test_a_resync_of_an_output_that_is_gone_ends_at_once(start):
    resync = Resyncing(with_rows(start), Resync("seen", ("gone",)))
    assert (resync.step(Need.NOTHING), resync.step(Need.COMMIT), resync.need()) == ([], [], [])


@pytest.mark.parametrize("role", [{"is_live": False}, {"drain_request": 3}])
def test_only_a_live_version_that_may_write_takes_a_resync(start, monkeypatch, role):
    resync = Resyncing(with_rows(start), Resync("seen"))
    set_role(resync.run, monkeypatch, **role)
    assert resync.need() == []


def test_a_resync_waits_for_a_table_that_is_complete_and_for_an_offset(start):
    resync = Resyncing(with_rows(start), Resync("seen"))
    resync.run.task.progress.is_loaded = False
    assert resync.need() is None
    resync.run.task.next_offsets.clear()
    assert (resync.need(), resync.job.need(resync.hold)) == ([], None)


def test_a_task_leaves_the_resync_of_another_table_alone(start):
    assert Resyncing(with_rows(start), Resync("other")).need() == []


EARLIER = [
    (0, b"a", b"1", 5),
    (0, INPUTS_KEY, b"{}", 0),
    (0, b"x", b"1", 9),
    (0, b"y", b"1", 1),
    (0, b"y", None, 1),
    (1, b"z", b"1", 1),
    (2, b"b", b"7", 5),
    (2, b"w", b"1", 1),
    (2, b"\xff", b"1", 1),
]
"""The first of two tasks answers for the partitions 0 and 2."""


def correcting(start, **options):
    request = Resync("seen", earlier=EarlierTable("old", "keyed", **options))
    return Resyncing(with_rows(start), request, EARLIER)


@pytest.mark.parametrize(("is_comparable", "keys"), [(True, b"bc"), (False, b"abc")])
def test_a_correction_deletes_first_and_writes_when_all_tasks_have_deleted(
    start, is_comparable, keys
):
    resync = correcting(start, is_comparable=is_comparable)
    assert (resync.step(Need.NOTHING), resync.step(Need.NOTHING)) == ([], [])
    assert resync.step(Need.COMMIT) == [(b"w", None), (b"x", None)]
    times = {x.key(): x.timestamp()[1] for x in resync.run.cluster.read("out") if not x.value()}
    assert (times, resync.need()) == ({b"w": 5, b"x": 9}, None)
    resync.let_the_other_task_finish()
    assert b"".join(key for key, _ in resync.step(Need.COMMIT)) == keys


def test_the_earlier_table_is_loaded_in_steps_and_waits_for_records(start):
    resync = correcting(start)
    end = resync.run.hide(("old", 0))
    resync.run.worker.machine.fetch_limit = lambda limit: 1
    resync.step(Need.NOTHING)
    for _ in range(3):
        resync.step(Need.NOTHING, always)
    assert [resync.job.step(resync.hold, never) for _ in range(2)] == [False, False]
    end(is_aborted=True)
    resync.step(Need.NOTHING)
    assert resync.need() is Need.COMMIT


def test_a_correction_waits_while_the_cluster_is_away(start):
    resync = correcting(start)
    resync.run.session.context.admin.offset_ranges = away
    assert (resync.need(), resync.job.step(resync.hold, never)) == (Need.NOTHING, False)


def test_without_its_earlier_table_a_correction_starts_over_and_writes_all_rows(start, caplog):
    resync = Resyncing(with_rows(start), Resync("seen", earlier=EarlierTable("old", "keyed")))
    resync.hold.progress = ResyncProgress(resync.request.number, ResyncStep.WRITING, b"c")
    resync.step(Need.NOTHING)
    assert (len(resync.step(Need.COMMIT)), "old is deleted" in caplog.text) == (3, True)


@pytest.mark.parametrize("end", ["the task leaves", "the log is deleted", "the job closes"])
def test_the_copy_of_the_earlier_table_is_emptied_and_closed(start, end, monkeypatch):
    def clear(store, working=DiskStore.clear):
        assert store.is_open
        working(store)

    monkeypatch.setattr(DiskStore, "clear", clear)
    resync = correcting(start)
    resync.step(Need.NOTHING)
    resync.step(Need.NOTHING)
    if end == "the task leaves":
        resync.job.poll([])
    elif end == "the job closes":
        resync.job.close()
    else:
        resync.job._requests.forget()
        resync.need()
    assert [*resync.run.worker.disk.open_store("seen+earlier", 0).scan(b"", None)] == []


def test_what_a_crash_has_left_in_the_copy_does_not_count(start):
    resync = correcting(start)
    left = resync.run.worker.disk.open_store("seen+earlier", 0)
    left.write([(b"q", bytes(9))], left.position())
    left.close()
    resync.step(Need.NOTHING)
    resync.step(Need.NOTHING)
    assert resync.step(Need.COMMIT) == [(b"w", None), (b"x", None)]


@pytest.mark.parametrize(
    ("closed_at_ms", "deleted", "written"),
    [
        ({0: 9}, [], []),
        ({0: 10}, [(b"x", None)], [(b"a", b"1")]),
        ({0: 99}, [(b"x", None)], [(b"a", b"1")]),
        ({1: 9}, [(b"x", None)], [(b"a", b"1")]),
    ],
)
def test_a_correction_leaves_the_windows_that_the_earlier_version_had_not_closed(
    start, closed_at_ms, deleted, written
):
    run = with_rows(start, "a", window=fl.tumbling(10, grace=0), emit="close")
    run.write(FIRST, row=(b"b", b"1", 15, None, None))
    run.step(after_s=1)
    key = next(x.key() for x in run.cluster.read("app-seen-changelog") if x.key()[:1] == b"a")
    earlier = EarlierTable("old", "grid", closed_at_ms=closed_at_ms)
    resync = Resyncing(run, Resync("seen", earlier=earlier), [(0, b"x" + key[1:], b"1", 5)])
    resync.step(Need.NOTHING)
    resync.step(Need.NOTHING)
    resync.let_the_other_task_finish()
    assert (resync.step(Need.COMMIT), resync.step(Need.COMMIT)) == (deleted, written)


def test_an_app_without_outputs_does_not_read_the_requests(start):
    app = fl.App("app")
    app.topic("in", value=int).count(name="seen")
    job = job_of(start(app, FIRST), ResyncJob)
    poll, read = spy(job._requests, "poll"), spy(job._requests, "read")
    job.catch_up(["in"])
    assert (job.poll([]), poll.called, read.called) == ((), False, False)


# Scans of a table


def scanning(start, *pending):
    run = with_rows(start)
    job, (out, copy) = job_of(run, MigrationJob), run.task.sub_topology.stores[0].children
    targets = {"out": (target_name(out),), "copy": (target_name(copy),)}
    pending = [TableScan("seen", targets=targets[x]) if isinstance(x, str) else x for x in pending]
    hold = job.join(run.task, TaskPosition(scans=tuple(pending)))
    hold.start()
    return run, job, hold


def test_scans_pass_on_each_row_once_and_hold_the_task_until_their_commit(start, monkeypatch):
    monkeypatch.setattr(scans, "BATCH_ROWS", 2)
    run, job, hold = scanning(start, "out", "copy")
    for topic, count in ("out", 2), ("out", 1), ("copy", 2), ("copy", 1):
        hold.written()
        assert (hold.holds_input, hold.holds_time, hold.is_filling) == (True, True, True)
        assert (job.poll([hold]), job.need(hold)) == ([hold], Need.COMMIT)
        assert job.step(hold, never) is True
        assert len(sent(run, topic)) == count
        if count == 2:
            assert hold.position_fields()["scans"][0].cursor == RowCursor(b"b", 1)
    assert (job.poll([hold]), job.need(hold), hold.is_filling) == ([hold], None, False)
    hold.written()
    assert (job.poll([hold]), hold.holds_time, hold.holds_steps) == ([], False, False)


def test_the_scans_of_removed_tables_and_steps_are_forgotten(start):
    _, _, hold = scanning(start, TableScan("gone", "m"), TableScan("seen", targets=("gone",)))
    assert (hold.pending, hold.holds_input) == ([], False)


def test_a_migration_keeps_its_table_from_queries_and_waits_for_the_cluster(start):
    run, job, hold = scanning(start, TableScan("seen", "m"))
    assert (hold.incomplete, hold.holds_steps) == ({"seen"}, True)
    admin = run.session.context.quick_admin
    working, admin.positions = admin.positions, away
    next_pass(run)
    assert job.need(hold) is None
    admin.positions = working
    assert job.need(hold) is Need.COMMIT


@pytest.mark.parametrize("kind", ["topic", "fold", "foreign key"])
@pytest.mark.parametrize("has_changed", [False, True])
def test_a_correction_compares_each_kind_of_table_with_its_own_changelog(kind, has_changed):
    app = fl.App("app", partitions=1)
    rows, names = app.topic("in", key=str, value=int), app.table("names", key=str, value=int)
    if kind == "fold":
        table = rows.count(name="t")
    elif kind == "topic":
        table = rows.to_table(name="t")
    else:

        @app.join(app.table(rows), names, fk=lambda number: "parent")
        def t(number: int, other: int) -> int:
            return number

        table = t
    table.to("out")
    with closing(WorkerSimulation(app, 0, faults=Faults(slows_workers=False))) as simulation:
        cluster = simulation.cluster
        simulation.start_workers(1)
        for topic, key in ("names", b"parent"), ("in", b"a"), ("in", b"b"):
            simulation.write(topic, (key, b"1", 5, None, None))
        simulation.settle(0.5)
        cluster.topics["old"], cluster.topic_ids["old"] = (
            [cluster.log("app-t-changelog", 0).copy()],
            "old",
        )
        if has_changed:
            simulation.write("in", (b"b", b"3", 5, None, None))
            simulation.settle(0.5)
        before = len(cluster.read("out"))
        earlier = EarlierTable("old", kind if kind == "foreign key" else "keyed")
        request_resyncs(simulation.admin, "app", [Resync("t", earlier=earlier)], "id")
        simulation.settle(2.5)
        assert [one.key() for one in cluster.read("out")[before:]] == [b"b"] * has_changed


@pytest.mark.parametrize("is_over", [always, never])
def test_a_migration_converts_each_row_once_and_names_the_row_that_fails(start, is_over):
    def convert(old: Euros) -> Cents:
        if old.euros == 3 and is_broken:
            raise ValueError("three")
        return Cents(old.euros * 100)

    app, is_broken = fl.App("app"), True

    @app.table(app.topic("in", key=str, value=int))
    def spent(state: Cents, euros: int) -> Cents:
        return state

    spent.migrate(convert)
    run = start(app, FIRST)
    store, [node] = run.task.stores["spent"], run.task.sub_topology.stores
    rows = [(b"k%d" % n, pack_value(n, b'{"euros":%d}' % n)) for n in range(1, 5)]
    store.write(rows, store.position())
    hold = job_of(run, MigrationJob).join(
        run.task, TaskPosition(scans=(TableScan("spent", node.migrations[0].id),))
    )
    run.task.holds.all += (hold,)
    hold.start()
    while hold.pending:
        try:
            hold.advance(is_over)
        except StateError as error:
            is_broken = not str(error).endswith("at key 'k3': ValueError: three")
            if is_broken:
                raise
        run.session.committer.commit()
    logged = [
        (x.key(), x.value(), x.timestamp()[1]) for x in run.cluster.read("app-spent-changelog")
    ]
    wanted = [(b"k%d" % n, b'{"cents":%d00}' % n, n) for n in range(1, 5)]
    assert ([one for one in logged if one[0] != INPUTS_KEY], is_broken) == (wanted, False)
    assert store.get(b"k4") == pack_value(4, b'{"cents":400}')


def test_a_search_ends_when_its_erasure_needs_nothing_more_of_the_task(start):
    erasing = Erasing(with_rows(start, window=fl.tumbling(10)), erasure(b"c", 5))
    erasing.poll()
    erasing.job.step(erasing.hold, always)
    erasing.run.task.committed_position = TaskPosition(erasure=ErasureProgress(5))
    erasing.poll()
    assert not erasing.run.task.holds.holds_time


def test_a_search_begins_again_when_it_is_for_other_keys(start):
    entries = erasure(b"a", 5, others=("app",)), erasure(b"c", 6)
    erasing = Erasing(with_rows(start, window=fl.tumbling(10)), *entries)
    erasing.poll()
    erasing.job.step(erasing.hold, always)
    erasing.append(ErasureCut(5, 0, {}))
    assert erasing.step() == [(b"a", None), (b"c", None)]


def test_the_delete_of_an_update_that_is_held_back_comes_at_once_and_once(start):
    erasing = Erasing(with_rows(start, emit=fl.every("1h")), erasure(b"a", 5))
    assert erasing.step() == [(b"a", None)]
    times = [one.timestamp()[1] for one in erasing.run.cluster.read("out") if not one.value()]
    assert times == [5]


def test_the_cut_of_an_erasure_has_the_inputs_and_sinks_but_no_repartition_topic(start):
    app = fl.App("app")
    app.topic("in", value=int).by(str, name="by").count(name="seen").to(Target(None), name="copy")
    erasing = Erasing(start(app, FIRST), erasure(b"a", 5))
    run, paused = erasing.run, TaskPosition(offset=7, erasure=ErasureProgress(5, has_paused=True))
    for part in product(("in", "app-by-repartition"), (0, 1)):
        run.commit_for("app", part, 7, paused)
    run.write(("app-copy-sink", 1))
    erasing.poll()
    ends = {topic: one for topic, (_, one) in erasing.log.read().cuts[0].ends.items()}
    assert ends == {"in": (7, 7), "app-copy-sink": (0, 1)}


def test_an_erasure_that_another_worker_has_ended_meanwhile_gets_no_second_cut(start):
    erasing = Erasing(with_rows(start), erasure(b"a", 5))
    for part in FIRST, SECOND:
        erasing.run.commit_for("app", part, 0, TaskPosition(erasure=ErasureProgress(5, True)))
    erasing.job._log.poll = lambda: None
    erasing.log.append(ErasureCut(5, 0, {}))
    erasing.poll()
    assert erasing.log.read().next_offset == 2


@pytest.mark.parametrize("has_other_windows", [False, True])
def test_a_window_that_the_earlier_table_has_dropped_is_deleted_if_its_size_has_changed(
    start, has_other_windows
):
    run = with_rows(start, "a", window=fl.tumbling(10))
    key = next(x.key() for x in run.cluster.read("app-seen-changelog") if x.key()[:1] == b"a")
    earlier = EarlierTable("old", "grid", has_other_windows=has_other_windows)
    resync = Resyncing(run, Resync("seen", earlier=earlier), [(0, b"x" + key[1:], None, 5)])
    resync.step(Need.NOTHING)
    resync.step(Need.NOTHING)
    assert resync.step(Need.COMMIT) == [(b"x", None)] * has_other_windows


def test_a_task_without_a_partition_of_the_earlier_table_deletes_nothing(start):
    app = fl.App("app")
    app.topic("in", value=int).count(name="seen").to("out")
    run = start(app, SECOND)
    run.cluster.create_topic("old", 1)
    run.write(("old", 0))
    request_resyncs(
        run.session.context.admin,
        "app",
        [Resync("seen", earlier=EarlierTable("old", "keyed"))],
        "id",
    )
    for _ in range(5):
        run.step(after_s=1)
    assert (run.position(SECOND).resync.step, run.sent) == (ResyncStep.WRITING, [])


def test_a_resync_job_closes_its_log_and_keeps_a_request_that_is_under_way(start):
    resync = correcting(start)
    opened, close = (
        spy(resync.run.session.context.admin, "open_reader"),
        spy(resync.job._requests, "close"),
    )
    resync.step(Need.NOTHING)
    resync.step(Need.NOTHING)
    assert opened.call_count == 1
    resync.job.close()
    close.assert_called_once_with()


def test_a_poll_finds_a_new_erasure(start):
    erasing = Erasing(with_rows(start))
    erasing.log.append(erasure(b"a", 5))
    erasing.run.now_s += LOOK_S
    assert erasing.poll() == [erasing.hold]
