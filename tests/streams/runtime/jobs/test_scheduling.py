"""When a job takes a step, when its task is committed, and how often the jobs ask the cluster."""

from types import SimpleNamespace
from unittest.mock import MagicMock, Mock

import pytest

from flowlog.client.errors import ClientError
from flowlog.streams.runtime.jobs import scans
from flowlog.streams.runtime.jobs.barrier import CHECK_S, Barriers
from flowlog.streams.runtime.jobs.due_results import DueResultsJob
from flowlog.streams.runtime.jobs.index import IndexJob
from flowlog.streams.runtime.jobs.job import Job, Need, follow
from flowlog.streams.runtime.jobs.scans import CURSOR_BYTES, RowScan
from flowlog.streams.runtime.jobs.scheduler import WORK_S, Scheduler
from flowlog.streams.runtime.steps.lifecycle import RUNNING, WAITING
from flowlog.streams.state.memory import MemoryStore
from flowlog.streams.state.store import StorePosition
from flowlog.streams.stored.positions import RowCursor, TaskPosition
from flowlog.streams.transports.memory.cluster import VirtualClock
from tests.streams.runtime.jobs.bench import always, away, never


def tools():
    made = MagicMock()
    made.session_context.clock = VirtualClock()
    made.barriers = Barriers(made.session_context)
    return made


class Chore(Job):
    """Its holds say what they need, what a step returns, and how long that takes."""

    name = "a chore"

    def join(self, task, last):
        raise NotImplementedError

    def poll(self, holds):
        return [one for one in holds if one.is_pending]

    def need(self, hold):
        return hold.need

    def step(self, hold, is_over):
        hold.events.append("step")
        self._session_context.clock.advance(hold.duration_s)
        return hold.works


class Earlier(Chore):
    name = "an earlier chore"


class Workshop:
    def __init__(self):
        self.events, self.tasks, self.free = [], [], []
        self.scheduler = Scheduler({Earlier: (), Chore: (Earlier,)}, tools())
        self.on_commit = lambda: None

    def add(self, need, *, works=True, duration_s=0, is_free=True, may_go_on=True, **state):
        task = Mock(**{"state": RUNNING, "is_at_commit": True, **state})
        own = {"task": task, "events": self.events, "need": need, "duration_s": duration_s}
        task.holds.all = [
            Mock(is_pending=is_pending, holds_input=False, works=works, **own)
            for is_pending in (False, True)
        ]
        task.holds.blocks_flush = not may_go_on
        self.tasks.append(task)
        self.free += [task] * is_free
        return task

    def run(self):
        def commit():
            self.events.append("commit")
            self.on_commit()
            for task in self.tasks:
                task.state = RUNNING
                task.is_at_commit = True

        self.events.clear()
        self.scheduler.poll(self.tasks)
        self.scheduler.run(lambda: self.free, commit)
        return " ".join(self.events)


DIRTY = {"is_at_commit": False}
IN_BATCH = {**DIRTY, "state": WAITING}


@pytest.mark.parametrize(
    ("need", "task", "events"),
    [
        (None, IN_BATCH, ""),
        (Need.NOTHING, {**IN_BATCH, "is_free": False}, "step"),
        (Need.TURN, DIRTY, "step"),
        (Need.TURN, {"is_free": False}, ""),
        (Need.TURN, IN_BATCH, "commit step"),
        (Need.TURN, {**IN_BATCH, "may_go_on": False}, ""),
        (Need.COMMIT, {"is_free": False}, "step commit"),
        (Need.COMMIT, {"works": False}, "step"),
        (Need.COMMIT, DIRTY, "commit step commit"),
        (Need.COMMIT, {**DIRTY, "may_go_on": False}, ""),
    ],
)
def test_a_step_gets_what_it_needs_of_its_task(need, task, events):
    shop = Workshop()
    assert (shop.scheduler.is_busy, shop.scheduler.unfinished()) == (False, [])
    shop.add(need, **task)
    assert shop.run() == events
    assert shop.scheduler.is_busy is ("step" in events and task.get("works", True))
    assert shop.scheduler.unfinished() == ["a chore"]
    shop.tasks.clear()
    assert (shop.run(), shop.scheduler.is_busy) == ("", False)


def test_one_task_that_needs_a_commit_gets_it():
    shop = Workshop()
    shop.add(Need.NOTHING)
    shop.add(Need.COMMIT, **DIRTY)
    assert shop.run() == "commit step step commit"


def test_a_job_waits_for_an_earlier_one_that_a_commit_has_given_work():
    shop = Workshop()
    earlier = shop.add(Need.COMMIT, **DIRTY).holds.all[0]
    shop.on_commit = lambda: setattr(earlier, "holds_input", True)
    assert (shop.run(), shop.run()) == ("commit", "")


def test_the_worker_is_busy_if_any_job_has_worked():
    shop = Workshop()
    earlier = shop.add(Need.NOTHING, works=False).holds.all[0]
    earlier.is_pending = earlier.works = True
    assert (shop.run(), shop.scheduler.is_busy) == ("step step", True)


@pytest.mark.parametrize(
    ("steps", "count"),
    [
        ([(True, WORK_S / 2)] * 3, 2),
        ([(False, WORK_S), (True, 0), (True, 0)], 2),
        ([(True, 0), (False, WORK_S), (True, 0)], 2),
    ],
)
def test_a_job_stops_when_its_time_is_over_and_it_has_done_something(steps, count):
    shop = Workshop()
    for works, duration_s in steps:
        shop.add(Need.NOTHING, works=works, duration_s=duration_s)
    assert (shop.run().count("step"), shop.scheduler.is_busy) == (count, True)


def test_the_scheduler_closes_its_jobs(monkeypatch):
    monkeypatch.setattr(Chore, "close", close := Mock())
    scheduler = Workshop().scheduler
    close.assert_not_called()
    scheduler.close()
    assert close.call_count == 2


def test_a_job_outlasts_an_outage_but_no_refusal():
    job = Chore(tools())
    with job._asking_cluster():
        away()
    with pytest.raises(ClientError, match="no"), job._asking_cluster():
        raise ClientError("no", code="NOT_ALLOWED")
    follow(Mock(poll=away))


def test_the_commits_are_read_once_in_a_pass_and_only_now_and_then():
    made = tools()
    barriers, reads, reached = made.barriers, made.session_context.quick_admin.positions, Mock()
    reached.return_value = False
    made.session_context.clock.now_s = 0.0
    for now_s, count in (0, 1), (CHECK_S / 2, 1), (CHECK_S, 2), (CHECK_S * 1.5, 2):
        made.session_context.clock.now_s = now_s
        assert [barriers.has_passed(point, reached) for point in "ab"] == [False, False]
        assert (reads.call_count, reached.call_count) == (count, 2 * count)
        barriers.begin_pass()


def test_a_pass_that_asks_puts_off_the_next_one_from_its_first_question():
    made = tools()
    assert made.barriers.may_ask()
    made.session_context.clock.advance(1)
    assert made.barriers.may_ask()
    made.barriers.begin_pass()
    assert made.barriers.may_ask()


def test_a_point_stays_passed_without_further_questions():
    made = tools()
    assert made.barriers.has_passed("a", lambda positions: True)
    assert made.barriers.has_passed("a", away)


def test_an_index_is_built_while_any_of_a_tasks_indexes_is_due():
    job = IndexJob(tools())
    keepers = [Mock(is_due=Mock(return_value=is_due)) for is_due in (False, True)]

    def hold(*indexes):
        stores = {n: SimpleNamespace(indexes=one) for n, one in enumerate(indexes)}
        return job.join(Mock(stores=stores), TaskPosition())

    holds = [hold(None), hold(keepers[0]), hold(None, *keepers)]
    assert job.poll(holds) == holds[2:]
    assert (job.need(holds[2]), job.step(holds[2], never)) == (Need.NOTHING, True)
    assert [one.build.call_count for one in keepers] == [1, 1]


@pytest.mark.parametrize(
    ("is_over", "state", "count"),
    [(never, RUNNING, 3), (always, RUNNING, 1), (never, WAITING, 1)],
)
def test_due_results_are_emitted_until_the_time_is_over_or_the_task_waits(is_over, state, count):
    def emit(limit):
        events.append("emit")
        hold.task.state = state
        if events.count("emit") == 3:
            hold.stages = []

    made, events = tools(), []
    job, hold = DueResultsJob(made), Mock(stages=[Mock(), Mock(), Mock(emit_due=emit)])
    hold.task.state = RUNNING
    hold.task.pipeline.process_stages = lambda: events.append("process")
    made.steps.maybe_send = lambda task: events.append("send")
    assert (job.need(hold), job.step(hold, is_over)) == (Need.TURN, True)
    assert events == ["emit", "process", "send"] * count
    assert hold.task.progress.needs_commit is True


def test_expired_rows_ask_only_for_commits():
    job, holds = DueResultsJob(tools()), [Mock(stages=[]), Mock(stages=[])]
    holds[0].task.pipeline.has_cleanup = False
    assert job.poll(holds) == holds[1:]
    assert (job.need(holds[1]), job.step(holds[1], never)) == (Need.NOTHING, False)
    assert holds[1].task.progress.needs_commit is True


# Scans


def store_of(keys, value=b"v"):
    store = MemoryStore()
    store.write([(key, value) for key in keys], StorePosition())
    return store


def test_a_scan_begins_with_short_chunks(monkeypatch):
    monkeypatch.setattr(scans, "CHUNK_ROWS", 5)
    monkeypatch.setattr(scans, "BATCH_ROWS", 14)
    scan = RowScan(store_of(b"%02d" % n for n in range(16)), RowCursor())
    assert ([*map(len, scan.chunks(never))], scan.is_done) == ([1, 2, 4, 5, 2], False)
    assert ([*map(len, scan.chunks(always))], scan.is_done) == ([1], False)
    assert ([*map(len, scan.chunks(never))], scan.is_done) == ([1], True)


@pytest.mark.parametrize(("size", "count"), [(12, 3), (13, 7)])
def test_a_batch_ends_when_it_has_enough_bytes(monkeypatch, size, count):
    monkeypatch.setattr(scans, "BATCH_BYTES", size)
    scan = RowScan(store_of((b"%02d" % n for n in range(16)), b"vv"), RowCursor())
    assert len([*scan.batch(never)]) == count


@pytest.mark.parametrize("rows", [1, 2, 3, 7])
def test_a_cursor_goes_on_among_keys_that_begin_alike(monkeypatch, rows):
    monkeypatch.setattr(scans, "BATCH_ROWS", rows)
    keys = [head * CURSOR_BYTES + b"%d" % n for head in (b"b", b"c") for n in range(5)]
    keys = [b"a", *keys, b"d", b"d\0"]
    store, cursor, found = store_of(keys), RowCursor(), []
    for _ in keys:
        scan = RowScan(store, cursor)
        found += [key for key, _ in scan.batch(never)]
        cursor = scan.cursor
    assert found == keys


def test_a_cursor_skips_no_row_when_its_own_is_gone():
    scan = RowScan(store_of([b"a", b"c"]), RowCursor(b"b", 1))
    assert [*scan.batch(never)] == [(b"c", b"v")]
