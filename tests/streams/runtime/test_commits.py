"""When a worker commits, in which order, and what it does when a commit fails."""

import pytest

import flowlog as fl
from flowlog.client.settings import ClientSettings
from flowlog.streams.errors import StateError, TableMovingError
from flowlog.streams.ports import BATCH_RECORDS, Committed
from flowlog.streams.progress import task_progress
from flowlog.streams.progress.watermarks import BUSY, IDLE, pack_watermark
from flowlog.streams.runtime import committer, pacing, step_runner
from flowlog.streams.runtime.readiness import is_stuck
from flowlog.streams.stored.positions import TaskPosition
from flowlog.streams.topology.topology import TaskId
from tests.streams.runtime.small_apps import FIRST, OTHER, SECOND, counting, rekeying
from tests.streams.runtime.stepped_worker import refusal


def stored_count(run):
    stored = run.task.stores["seen"].get(b"k")
    return None if stored is None else int(stored[-1:])


def test_a_restored_task_commits_its_owner_before_it_works(start):
    run = start(counting())
    run.assign(FIRST)
    run.write(FIRST, 2)
    run.session.loop.step()  # without the restorer
    assert (run.unready_reason(), run.paused) == ("1 task is being restored", {FIRST})
    assert run.committed == {}
    run.step()
    position = run.position(FIRST)
    assert (position.producer, position.member, position.topic_id) == (
        run.output.transactional_id,
        run.input.member_id(),
        run.cluster.topic_ids["in"],
    )
    assert (run.commit_count(), run.committed, run.unready_reason()) == (1, {FIRST: 0}, None)
    assert run.task.next_offsets == {"in": 2}


def test_a_new_task_names_its_producer_before_it_writes_watermarks(start):
    """Nobody could end a transaction that holds watermarks if the worker died within it."""
    run = start(rekeying())
    run.assign(FIRST)
    run.step()
    assert run.points.index("committed") < run.points.index("sent")
    assert run.watermarks()


def test_a_new_task_may_be_revoked_before_its_first_watermarks(start):
    run = start(rekeying(), is_incremental=False)
    run.assign(FIRST)
    run.revoke(FIRST)
    assert (run.tasks, "sent" in run.points) == ({}, False)


def test_changed_tasks_commit_when_the_interval_is_over(start):
    run = start(counting(), FIRST, SECOND, commit_interval_ms=250)
    unchanged = run.position(SECOND)
    run.step({FIRST: 2})
    run.step(after_s=0.1875)
    assert run.worker.machine.poll_wait_s == pytest.approx(0.0625 - 0.25 * pacing.EARLY_SHARE)
    assert (run.commit_count(), stored_count(run)) == (0, None)
    run.step(after_s=0.063)
    assert (run.committed[FIRST], stored_count(run), run.position(SECOND)) == (2, 2, unchanged)
    run.step(after_s=0.5)
    assert (run.commit_count(), run.worker.machine.poll_wait_s) == (1, pacing.IDLE_POLL_S)


@pytest.mark.parametrize(
    ("since_s", "count", "is_due"),
    [(0.05, 1, False), (0.2, 1, True), (0.9, BATCH_RECORDS, False), (1.1, BATCH_RECORDS, True)],
)
def test_commits_are_further_apart_only_while_there_is_a_backlog(start, since_s, count, is_due):
    run = start(counting(), FIRST)
    run.step({FIRST: count}, after_s=since_s)
    assert run.commit_count() == is_due


@pytest.mark.parametrize(("count", "is_due"), [(0, False), (1, True), (BATCH_RECORDS, False)])
def test_input_that_is_on_time_does_not_wait_for_the_backlog_of_a_repartition_topic(
    start, count, is_due
):
    app = fl.App("app")
    app.topic("in", value=int).to("out")
    app.topic("other", value=int).by(str, name="keyed").count(name="counts")
    part = "app-keyed-repartition", 0
    run = start(app, FIRST, part)
    run.step(after_s=0.2)
    run.task.progress.needs_commit = True
    run.session.committer.commit()
    run.commit_count()
    run.step({FIRST: count, part: BATCH_RECORDS}, after_s=0.2)
    assert run.commit_count() == is_due


@pytest.mark.parametrize(
    ("count", "since_s", "is_due"),
    [(BATCH_RECORDS, 1.1, False), (BATCH_RECORDS, 3.1, True), (1, 0.2, True)],
)
def test_a_join_whose_rows_expire_commits_a_backlog_later(
    start, monkeypatch, count, since_s, is_due
):
    monkeypatch.setattr(pacing, "TURNOVER_ROWS", 2)
    app = fl.App("app")

    @app.join(app.topic("in", value=int), app.topic("other", value=int), within="1s", to="out")
    def add(left: int, right: int) -> int:
        return left + right

    run = start(app, FIRST, OTHER)
    run.task.inputs._arrival_s = 0
    run.step({FIRST: 2}, after_s=0.2)
    assert (run.commit_count(), run.committed[FIRST]) == (1, 2)
    run.write(FIRST, count, (b"k", b"1", 60_000, None, None))
    run.write(OTHER, 1, (b"j", b"1", 60_000, None, None))
    run.step(after_s=since_s)
    assert run.commit_count() == is_due


def test_the_transaction_of_a_backlog_has_watermarks_between_its_records(start, monkeypatch):
    monkeypatch.setattr(step_runner, "EARLY_ROWS", 1)
    monkeypatch.setattr(task_progress, "RECORDS_PER_WATERMARK", 5)
    run = start(rekeying(), FIRST)
    for time_ms in range(1, 101):
        run.write(FIRST, row=(b"k", b"1", time_ms, None, None))
    run.step(after_s=0.15)
    [topic] = run.task.progress.watermarks.sent
    messages = max((run.cluster.log(topic, partition).read()[0] for partition in (0, 1)), key=len)
    times = [one.timestamp()[1] for one in messages]
    assert run.commit_count() == 1
    assert times == sorted(times), "no watermark overtakes a record"
    assert 3 <= run.watermarks().count(BUSY) <= 12


def test_many_changed_keys_force_a_commit(start, monkeypatch):
    monkeypatch.setattr(pacing, "DIRTY_KEYS_MAX", 2)
    run = start(counting(), FIRST, SECOND)
    run.step({FIRST: BATCH_RECORDS}, after_s=0.5)
    assert run.commit_count() == 0
    run.step({SECOND: BATCH_RECORDS})
    assert run.commit_count() == 1


@pytest.mark.parametrize("other", ["", "foreign", "worker"])
def test_stores_are_flushed_with_the_changelog_end_unless_another_owner_committed(start, other):
    run = start(counting(), FIRST)
    store, flushed = run.task.stores["seen"], []
    store.flush = lambda waits=True: flushed.append(store.position().changelog_offset)

    def commit_too(point):
        if point == "committed" and other == "worker":
            run.commit_for("app", FIRST, 2, TaskPosition(commit_number=1))
        elif point == "committed" and other:
            run.cluster.commit_offsets("app", [Committed(*FIRST, 2, other)])

    run.worker.machine.at = commit_too
    run.step({FIRST: 1}, after_s=committer.STORE_FLUSH_S - 1)
    assert flushed == []
    run.step({FIRST: 1}, after_s=1.5)
    assert flushed == [0 if other else run.cluster.log("app-seen-changelog", 0).end_offset]


def test_a_failed_commit_rewinds_to_the_last_one(start):
    run = start(counting(), FIRST)
    run.step({FIRST: 2}, after_s=1)
    before = run.task.stores["seen"].position()
    run.refuses = refusal()
    run.step({FIRST: 3}, after_s=1)
    assert (stored_count(run), run.task.stores["seen"].position()) == (2, before)
    assert (run.committed[FIRST], run.task.next_offsets) == (2, {"in": 2})
    run.refuses = None
    for _ in range(2):
        run.step(after_s=1)
    assert (stored_count(run), run.committed[FIRST]) == (5, 5)
    counts = [one.value() for one in run.cluster.read("app-seen-changelog") if one.key() == b"k"]
    assert counts == [b"2", b"5"]


def test_a_failed_commit_looks_for_a_recreated_topic(start):
    run = start(counting(), FIRST)
    run.step({FIRST: 1})
    run.cluster.create_topic("in", 2)
    run.refuses = refusal()
    with pytest.raises(StateError, match="recreated"):
        run.step(after_s=1)


def test_offsets_that_go_back_reveal_a_recreated_topic(start):
    run = start(counting(), FIRST)
    run.step({FIRST: 2})
    run.cluster.create_topic("in", 2)
    run.input.read_again({FIRST: 0})
    with pytest.raises(StateError, match="recreated"):
        run.step({FIRST: 1})


def test_a_worker_rejoins_when_a_topic_has_grown(start):
    run, joins = start(counting(), FIRST), []
    run.input.rejoin = lambda: joins.append(None)
    run.step()
    run.session.context.topics.take_growth = lambda: True
    run.step()
    assert len(joins) == 1


@pytest.mark.parametrize("has_input", [True, False])
def test_old_idle_watermarks_do_not_let_time_pass_a_writer_with_input(start, has_input):
    """Its worker is away, and this worker's tasks have started again."""
    app = fl.App("app")
    app.topic("in", value=int).by(str, name="keyed").count(name="n", window=fl.tumbling(10))
    part = "app-keyed-repartition", 0
    run = start(app, part)
    for writer, time_ms in enumerate([5, 90]):
        run.write(part, row=(None, pack_watermark(writer, time_ms, IDLE), time_ms, None, None))
        run.commit_for("app", ("in", writer), 0, TaskPosition(sent={part[0]: time_ms}))
    run.write(FIRST, has_input)
    run.session.committer.roll_back()
    for _ in range(20):
        run.step(after_s=0.25)
    assert run.tasks[TaskId(1, 0)].stream_time_ms == (5 if has_input else 90)


def test_a_worker_waits_two_minutes_for_a_moving_table(start):
    run = start(counting(), FIRST)
    run.refuses = TableMovingError("moving")
    run.step({FIRST: 1}, after_s=1)
    run.step(after_s=119)
    with pytest.raises(TableMovingError):
        run.step(after_s=2)


@pytest.mark.parametrize(
    ("is_incremental", "is_revoked", "is_stopping", "should_give_up"),
    [
        (True, True, False, False),
        (False, True, False, True),
        (False, False, False, False),
        (True, False, True, True),
    ],
)
def test_a_commit_gives_up_only_if_all_tasks_are_leaving(
    start, is_incremental, is_revoked, is_stopping, should_give_up
):
    def commit(offsets, member, give_up):
        run.now_s += committer.STOP_WAIT_S - 1
        assert not give_up()
        run.now_s += 100
        assert give_up() == should_give_up
        assert not is_stuck(run.session)
        return not should_give_up

    run = start(counting(), FIRST, SECOND, is_incremental=is_incremental)
    run.step({FIRST: 1})
    store, run.output.commit = run.task.stores["seen"], commit
    if is_stopping:
        run.stop.set()
    released = [TaskId(0, 0)] if is_revoked else []
    assert run.session.committer.commit(released=released) != should_give_up
    assert (store.get(b"k") is None) == (not run.tasks) == should_give_up


def bursting(start, monkeypatch, durations_s):
    """Each commit calls a step, which notes how many results were sent before."""
    monkeypatch.setattr(step_runner, "EARLY_ROWS", 2)
    app, sent_before = fl.App("app"), []
    numbers = app.topic("in", value=int)
    numbers.to("copies")

    @app.stream(numbers.count(name="counts"))
    def slow(count: int) -> None:
        sent_before.append(len(run.sent))
        run.now_s += durations_s.pop(0)

    run = start(app, FIRST)
    return run, sent_before


@pytest.mark.parametrize(
    ("count", "duration_s", "sent_early"), [(1, 1, [0, 1]), (2, 1, [2, 4]), (2, 6, [2, 2])]
)
def test_results_open_a_transaction_early_only_if_they_are_many_and_there_was_no_burst(
    start, monkeypatch, count, duration_s, sent_early
):
    run, sent_before = bursting(start, monkeypatch, [duration_s] * 2)
    for _ in range(2):
        run.step({FIRST: count}, after_s=1)
    assert (sent_before, len(run.sent)) == (sent_early, 2 * count)


@pytest.mark.parametrize(("burst_s", "calm_s"), [(6, 60), (31, 600)], ids=["long", "expiring"])
def test_results_are_sent_early_again_a_while_after_a_burst(start, monkeypatch, burst_s, calm_s):
    run, sent_before = bursting(start, monkeypatch, [burst_s, 0, 0])
    for after_s in 1, calm_s - 1, 2:
        run.step({FIRST: 2}, after_s=after_s)
    assert sent_before == [2, 2, 6]


def test_without_transactions_results_are_visible_at_once(start):
    app = fl.App("app", processing="at_least_once")
    app.topic("in", value=int).to("out")
    run = start(app, FIRST)
    run.step({FIRST: 1})
    assert (len(run.cluster.read("out")), run.committed) == (1, {FIRST: 0})


def test_a_worker_that_starts_at_the_end_commits_nothing_before_its_first_record(start):
    settings = ClientSettings(properties={"auto.offset.reset": "latest"})
    assert not start(counting(), FIRST, settings=settings).committed
