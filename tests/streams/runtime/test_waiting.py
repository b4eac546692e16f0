"""What a task waits for, when it counts as idle, and what its watermarks say meanwhile."""

import asyncio
from math import inf
from unittest.mock import ANY, Mock, call

import pytest

import flowlog as fl
from flowlog.streams.control.logs.app_logs import VersionLog
from flowlog.streams.losses import noted_losses
from flowlog.streams.ports import Replicas
from flowlog.streams.progress.watermarks import BUSY, IDLE, pack_watermark
from flowlog.streams.runtime import intake, step_runner
from flowlog.streams.runtime.pacing import POLL_RECORDS
from flowlog.streams.stored.positions import TaskPosition
from flowlog.streams.stored.versions import Versions
from tests.streams.runtime.small_apps import FIRST, OTHER, SECOND, counting, joining, rekeying
from tests.streams.spying import spy

STOPPING = Versions(number=7, next=2, step="stopping")
BUILDING = Versions(number=6, next=2, step="building", followed=("in", "other"))

# Idleness


@pytest.mark.parametrize("obstacle", ["", "input", "silent leader", "transaction"])
def test_a_task_is_idle_after_the_apps_wait_without_input(start, obstacle):
    run = start(counting(wait="4s"), FIRST)
    run.step(after_s=0.25)
    run.input.cut_off = {FIRST} if obstacle == "silent leader" else set()
    end = run.hide(FIRST) if obstacle == "transaction" else Mock()
    run.step({FIRST: int(obstacle == "input")}, after_s=3)
    assert not run.position(FIRST).is_idle
    run.step(after_s=1.1)
    assert run.position(FIRST).is_idle == (not obstacle)
    run.input.cut_off = set()
    end()
    pass_time(run, 4.5)
    assert run.position(FIRST).is_idle


def test_silence_counts_from_when_a_task_can_run(start):
    run = start(counting())
    run.assign(FIRST)
    run.step(after_s=1)
    run.step(after_s=0.25)
    assert not run.position(FIRST).is_idle


def test_tasks_are_told_the_time_five_times_a_second(start):
    run = start(counting(), FIRST)
    check = spy(run.task.progress, "check")
    for _ in range(3):
        run.step(after_s=0.125)
    assert [one.args for one in check.mock_calls] == [(pytest.approx(run.now_s - 0.125),)]


def test_windows_close_when_their_task_has_been_idle(start):
    app = fl.App("app")
    app.topic("in", value=int).count(
        name="seen", window=fl.tumbling("1m"), emit="close", idle_close="5s"
    ).to("out")
    run = start(app, FIRST)
    run.step({FIRST: 2})
    run.step(after_s=4.75)
    assert run.sent == []
    run.step(after_s=0.26)
    assert run.sent == [("out", ANY)]


@pytest.mark.parametrize("has_input", [True, False])
def test_idle_close_waits_for_the_input_of_a_writer_whose_worker_is_away(start, has_input):
    part = "app-keyed-repartition", 0
    run = start(windowed(idle_close="1s"), part)
    run.write(part)
    for writer in 0, 1:
        run.write(part, row=(None, pack_watermark(writer, 5, IDLE), 5, None, None))
        run.commit_for("app", ("in", writer), 0, TaskPosition(sent={part[0]: 5}))
    run.write(SECOND, has_input)
    pass_time(run, 5)
    assert run.sent == ([] if has_input else [("out", b"1")])


@pytest.mark.parametrize("table", ["at its end", "busy", "behind", "counted"])
def test_updates_of_a_joined_table_do_not_keep_windows_open(start, table):
    app = fl.App("app")
    rows = app.table("other", value=int)
    sums = app.join(app.topic("in", value=int), rows, name="add")(lambda left, right: left)
    if table == "counted":
        sums = sums.merge(app.stream(rows, name="changes")(lambda row: row))
    sums.count(name="seen", window=fl.tumbling("1m"), emit="close", idle_close="5s").to("out")
    run = start(app, FIRST, OTHER)
    run.step({FIRST: 1, OTHER: 1})
    run.step(after_s=0.1)
    if table == "behind":
        run.hide(OTHER)
    elif table == "busy":  # It never reports its end.
        run.task.note_end = Mock()
    for second in range(8):
        assert run.sent == [] or second >= 4
        run.step({OTHER: 1}, after_s=1)
        if table != "busy":
            run.step(after_s=0.25)
    assert len(run.sent) == (table in ("at its end", "busy"))


# Wall-clock timers


@pytest.mark.parametrize("obstacle", ["", "backlog", "silent leader"])
def test_wall_clock_timers_wait_until_the_task_has_seen_its_input(start, obstacle):
    app = fl.App("app")

    @app.stream(app.topic("in", value=int), to="out")
    def watch(_: int, ctx: fl.Ctx, _state: fl.State[int]) -> str | None:
        ctx.timer("silent", after="1s")
        return None

    watch.on_timer("silent", wall_clock=True)(lambda: "silent")
    run = start(app, FIRST)
    run.step({FIRST: 1})
    run.step(after_s=0.9)
    abort = run.hide(FIRST) if obstacle == "backlog" else Mock()
    run.input.cut_off = {FIRST} if obstacle == "silent leader" else set()
    for _ in range(2):
        run.step(after_s=0.22)
    assert run.sent == ([] if obstacle else [("out", b"silent")])
    abort(is_aborted=True)
    run.input.cut_off = set()
    for _ in range(4):
        run.step(after_s=0.9)
    assert run.sent == [("out", b"silent")]


def test_wall_clock_timers_follow_a_task_that_never_catches_up(start, caplog):
    app = fl.App("app")

    @app.stream(app.topic("in", value=int), to="out")
    def watch(_: int, ctx: fl.Ctx, _state: fl.State[int]) -> str | None:
        run.now_s += 5
        if ctx.offset == 0:
            ctx.timer("due", after="1s")
        return None

    watch.on_timer("due", wall_clock=True)(lambda: "due")
    run = start(app, FIRST)
    run.step({FIRST: 10})
    for _ in range(40):
        run.step({FIRST: 1})
        assert run.task.inputs.waiting("in")
    assert run.sent == [("out", b"due")]
    assert "they wait for a backlog" in caplog.text


# Watermarks


@pytest.mark.parametrize(("count", "state"), [(0, IDLE), (1, BUSY)])
def test_a_writer_is_not_idle_while_its_input_waits_behind_a_backlog(start, count, state):
    run = start(rekeying(), FIRST, SECOND)
    run.step({FIRST: 1})
    run.input._reader._turn = 0  # The next poll is full before it comes to the first partition.
    run.step({FIRST: count, SECOND: POLL_RECORDS}, after_s=2)
    assert run.watermarks()[-1] == state


@pytest.mark.parametrize("busy", [OTHER, FIRST], ids=["table", "stream"])
def test_a_writer_that_gets_only_the_rows_of_a_table_counts_as_idle(start, busy):
    app = fl.App("app")

    @app.join(app.topic("in", value=int), app.table("other", value=int), history="1d")
    def nothing(left: int, right: int) -> int | None:
        return None

    nothing.by(str, name="keyed").count(name="seen", window=fl.tumbling("1m"))
    run = start(app, FIRST, OTHER)
    for _ in range(8):
        run.step({busy: 1}, after_s=0.125)
        run.step(after_s=0.125)
    assert (run.watermarks()[-1] == IDLE) == (busy == OTHER)


@pytest.mark.parametrize("state", [IDLE, BUSY])
def test_watermarks_that_an_idle_writer_repeats_do_not_keep_the_next_task_busy(start, state):
    app = fl.App("app")
    first = app.topic("in", value=int).by(str, name="first").count(name="counts")

    @app.stream(first)
    def again(count: int) -> int:
        return count

    again.by(str, name="second").count(name="seen")
    part = ("app-first-repartition", 0)
    run = start(app, part)
    for _ in range(8):
        for writer in 0, 1:
            run.write(part, row=(None, pack_watermark(writer, 5, state), 5, None, None))
        run.step(after_s=0.25)
    assert run.position(part).is_idle == (state == IDLE)


@pytest.mark.parametrize("part", [OTHER, FIRST], ids=["table", "stream"])
def test_a_row_that_is_only_looked_up_does_not_wake_an_idle_writer(start, part):
    app = fl.App("app")

    @app.join(app.topic("in", value=int), app.table("other", value=int))
    def add(left: int, right: int) -> int:
        return left + right

    add.by(str, name="keyed").count(name="seen", window=fl.tumbling("1m"))
    run = start(app, FIRST, OTHER)
    for _ in range(8):
        run.step(after_s=0.25)
    run.step({part: 1}, after_s=0.25)
    assert (run.watermarks()[-1] == IDLE) == (part == OTHER)


@pytest.mark.parametrize("topic_count", [1, 2])
def test_a_writer_never_claims_the_end_while_transactions_hide_records(start, topic_count, caplog):
    run = start(rekeying(topic_count), *[FIRST, OTHER][:topic_count])
    for _ in range(2):
        run.step(after_s=1)
    assert run.watermarks()[-1] == IDLE
    commits = [run.hide(FIRST) for _ in range(5)]
    for ends_one in (False, False, True) * 4:  # Each ends when the next has been open for long.
        if ends_one:
            commits.pop(0)()
        run.step(after_s=0.3)
        assert not run.task.progress.watermarks.is_idle
    assert (len(run.sent), caplog.text) == (4, "")
    run.step(after_s=30)
    assert "waited 33 s for the records of in-0 from offset 4" in caplog.text
    commits.pop()()
    for after_s in 0.3, 1, 1:
        run.step(after_s=after_s)
    assert run.watermarks()[-1] == IDLE


@pytest.mark.parametrize("was_idle", [True, False])
def test_a_writer_whose_leader_is_silent_does_not_become_idle(start, was_idle):
    run = start(rekeying(), FIRST)
    for count in [1, *[0] * (9 if was_idle else 2)]:
        run.step({FIRST: count}, after_s=0.21)
    assert run.watermarks()[-1] == (IDLE if was_idle else BUSY)
    for cut_off, state in ({FIRST}, run.watermarks()[-1]), (set(), IDLE):
        run.input.cut_off = cut_off
        for _ in range(9):
            run.step(after_s=0.21)
        assert run.watermarks()[-1] == state


def windowed(*, by=str, topic_count=1, idle_close=None, **options):
    app = fl.App("app", **options)
    numbers = app.topic("in", value=int)
    if topic_count == 2:
        numbers = numbers.merge(app.topic("other", value=int))
    numbers = numbers.by(by, name="keyed") if by else numbers
    window = fl.tumbling("1s")
    numbers.count(name="seen", window=window, emit="close", idle_close=idle_close).to("out")
    return app


def pass_time(run, seconds, counts=None):
    for _ in range(round(seconds / 0.25)):
        run.step(counts, after_s=0.25)


def replace_leader(run, *, silent_s=4):
    run.input.cut_off = {FIRST}
    pass_time(run, silent_s)
    run.input.cut_off, run.input.leader_epochs[FIRST] = set(), 1


@pytest.mark.parametrize(
    ("quiet_s", "silent_s", "leader_wait", "is_awaited"),
    [
        (0, 4, "15s", True),
        (5, 4, "15s", True),
        (0, 20, "15s", True),
        (12, 4, "15s", False),
        (0, 0, "15s", False),
        (0, 4, "0s", False),
    ],
    ids=["busy", "slow producer", "long outage", "idle", "planned change", "switched off"],
)
def test_a_busy_partition_is_not_idle_after_its_leader_has_failed(
    start, quiet_s, silent_s, leader_wait, is_awaited
):
    run = start(windowed(leader_wait=leader_wait), FIRST)
    pass_time(run, 1, {FIRST: 1})
    pass_time(run, quiet_s)
    replace_leader(run, silent_s=silent_s)
    count = len(run.watermarks())
    pass_time(run, 14 if is_awaited else 1.5)
    assert (IDLE in run.watermarks()[count - (not is_awaited) :]) != is_awaited
    if is_awaited:
        assert (
            str(run.task.progress.hindrances.waits_for())
            == "the producers of in-0 to find its new leader"
        )
        pass_time(run, 1.5)
    assert run.watermarks()[-1] == IDLE


@pytest.mark.parametrize(("after_s", "is_awaited"), [(0, True), (5, False)])
def test_the_wait_ends_with_records_that_were_sent_to_the_new_leader(start, after_s, is_awaited):
    run = start(windowed(), FIRST)
    pass_time(run, 1, {FIRST: 1})
    replace_leader(run)
    pass_time(run, after_s)
    run.step({FIRST: 1}, after_s=0.25)
    pass_time(run, 1.5)
    assert (run.watermarks()[-1] == IDLE) != is_awaited


@pytest.mark.parametrize(
    ("quiet_s", "has_moved", "is_awaited"),
    [(0, False, True), (0, True, True), (12, False, False)],
    ids=["busy", "busy, and the task has moved", "idle"],
)
def test_a_busy_partition_is_not_idle_after_the_connections_to_its_leader_have_timed_out(
    start, quiet_s, has_moved, is_awaited
):
    run = start(windowed(), FIRST)
    pass_time(run, 1, {FIRST: 1})
    pass_time(run, quiet_s)
    run.input.cut_off = {FIRST}
    pass_time(run, 10)
    run.input.cut_off, run.input.connections_lost_s[FIRST] = set(), run.now_s
    if has_moved:
        take_over(run)
    pass_time(run, 60)
    assert run.position(FIRST).is_idle != is_awaited
    pass_time(run, 0.25, {FIRST: 1})
    pass_time(run, 2)
    assert run.position(FIRST).is_idle


def take_over(run):
    """The task starts from its last commit, on a worker that has seen nothing of its leader."""
    run.lose()
    run.session.committer._intake.leaders._failovers.clear()
    run.assign(FIRST)


@pytest.mark.parametrize(
    ("quiet_s", "unread_count", "replicas", "epoch", "is_awaited"),
    [
        (0, 0, Replicas(3, 2), 1, True),
        (0, 0, Replicas(3, 3), 1, True),
        (3, 1, Replicas(3, 2), 1, True),
        (3, 0, Replicas(3, 2), 1, False),
        (0, 0, Replicas(3, 2), 0, False),
        (0, 0, Replicas(1, 1), 1, False),
    ],
    ids=["busy", "broker is back", "busy since", "idle", "same leader", "only broker"],
)
def test_a_new_owner_waits_for_the_producers_of_a_leader_that_failed_after_the_last_commit(
    start, caplog, quiet_s, unread_count, replicas, epoch, is_awaited
):
    run = start(windowed(leader_wait="15s"), FIRST)
    pass_time(run, 1, {FIRST: 1})
    pass_time(run, quiet_s)
    run.write(FIRST, unread_count)
    run.cluster.replicas, run.input.leader_epochs[FIRST] = replicas, epoch
    take_over(run)
    pass_time(run, 14)
    assert run.position(FIRST).is_idle != is_awaited
    assert ("the leader of in-0 has changed" in caplog.text) == is_awaited
    pass_time(run, 2)
    assert run.position(FIRST).is_idle


@pytest.mark.parametrize("are_producers_back", [False, True])
def test_a_new_owner_goes_on_with_the_wait_of_the_last(start, are_producers_back):
    run = start(windowed(), FIRST)
    run.cluster.replicas = Replicas(3, 3)
    pass_time(run, 1, {FIRST: 1})
    replace_leader(run)
    pass_time(run, 3)
    pass_time(run, 0.5, {FIRST: int(are_producers_back)})
    for _ in range(2):
        take_over(run)
        pass_time(run, 5)
    assert run.position(FIRST).is_idle == are_producers_back


@pytest.mark.parametrize(("in_sync_count", "is_awaited"), [(2, True), (3, False)])
def test_a_first_owner_waits_for_the_producers_of_a_partition_that_lacks_a_replica(
    start, in_sync_count, is_awaited
):
    run = start(windowed())
    run.cluster.replicas, run.input.leader_epochs[FIRST] = Replicas(3, in_sync_count), 4
    run.write(FIRST)
    run.assign(FIRST)
    pass_time(run, 5)
    assert run.position(FIRST).is_idle != is_awaited


def test_a_leader_that_fails_right_after_a_task_has_moved_is_waited_for(start):
    run = start(windowed(), FIRST)
    pass_time(run, 1, {FIRST: 1})
    take_over(run)
    pass_time(run, 0.5)
    replace_leader(run)
    pass_time(run, 20)
    assert not run.position(FIRST).is_idle


def test_the_end_of_the_input_ends_the_wait_for_producers(start):
    run = start(windowed(), FIRST)
    pass_time(run, 1, {FIRST: 1})
    replace_leader(run)
    pass_time(run, 3)
    assert not run.position(FIRST).is_idle
    run.task.progress.end_input()
    pass_time(run, 1)
    assert run.position(FIRST).is_idle


def test_idle_close_waits_for_the_producers_of_a_failed_leader(start):
    run = start(windowed(by=None, idle_close="2s", leader_wait="8s"), FIRST)
    pass_time(run, 1, {FIRST: 1})
    replace_leader(run)
    pass_time(run, 7)
    assert run.sent == []
    pass_time(run, 2)
    assert run.sent == [("out", b"4")]


@pytest.mark.parametrize("through", ["by", "merge"])
@pytest.mark.parametrize(("leader_wait", "is_lost"), [(None, False), ("0s", True)])
def test_no_record_is_late_that_a_producer_held_for_a_failed_leader(
    start, through, leader_wait, is_lost
):
    if through == "by":
        app, healthy = windowed(leader_wait=leader_wait), SECOND
        parts = [(topic, n) for topic in app.topology().source_topics() for n in (0, 1)]
    else:
        app, healthy = windowed(by=None, topic_count=2, leader_wait=leader_wait), OTHER
        parts = [FIRST, OTHER]
    run, before = start(app, *parts), noted_losses()

    def write(part, second):
        run.write(part, row=(b"k", b"1", 1_700_000_000_000 + second * 1000, None, None))

    for second in range(24):
        write(healthy, second)
        if second < 2:
            write(FIRST, second)
        run.input.cut_off = {FIRST} if 2 <= second < 6 else set()
        run.input.leader_epochs[FIRST] = int(second >= 6)
        pass_time(run, 1)
    for second in range(2, 25):
        write(FIRST, second)
    write(healthy, 24)
    pass_time(run, 4)
    assert ([value for topic, value in run.sent if topic == "out"] == [b"2"] * 24) != is_lost
    assert set(noted_losses() - before) == ({"late"} if is_lost else set())


@pytest.mark.parametrize(
    ("line", "closes"), [(b"fine", True), (b"error", False)], ids=["filtered out", "old records"]
)
def test_windows_do_not_wait_for_a_busy_partition_that_sends_nothing(start, line, closes):
    app = fl.App("app", wait="3s")
    errors = app.topic("in", value=str).filter(lambda line: line == "error").by(len, name="keyed")
    errors.count(name="counts", window=fl.tumbling(100), emit="close").to("out")
    run = start(app, *[(topic, n) for topic in app.topology().source_topics() for n in (0, 1)])
    for second in range(8):
        assert second >= 3 or "out" not in dict(run.sent)
        run.write(FIRST, row=(None, b"error", 1_000 * second, None, None))
        run.write(SECOND, row=(None, line, 1_000 * second if closes else 1, None, None))
        pass_time(run, 1)
    assert ("out" in dict(run.sent)) == closes


def test_a_task_keeps_up_with_a_partition_that_gets_only_aborted_transactions(start):
    run = start(rekeying(), FIRST)
    for _ in range(9):
        abort = run.hide(FIRST)
        run.step(after_s=0.21)
        abort(is_aborted=True)
    assert run.task.progress.processed_s > run.now_s - 0.5


# Joins


def test_a_record_waits_a_moment_for_rows_that_were_written_with_it(start):
    run = start(joining(), FIRST, OTHER)
    run.step({FIRST: 1}, after_s=0.1)
    run.step({OTHER: 1}, after_s=0.04)
    for _ in range(2):
        run.step(after_s=0.06)
    assert run.sent == [("out", b"2")]


@pytest.mark.parametrize("is_loaded", [True, False], ids=["later", "at the first start"])
def test_a_record_waits_for_the_rows_that_a_transaction_hides(start, is_loaded):
    run = start(joining())
    run.assign(FIRST, OTHER)
    if is_loaded:
        run.step()
        run.step(after_s=0.2)
    commit = run.hide(OTHER)
    run.step({FIRST: 1}, after_s=0.1)
    for _ in range(3):
        run.step(after_s=1)
    assert (run.sent, run.unready_reason() is None) == ([], is_loaded)
    commit()
    run.step(after_s=0.1)
    assert run.sent == [("out", b"2")]


def test_a_record_waits_for_a_table_whose_leader_is_silent(start):
    run = start(joining(), FIRST, OTHER)
    run.step({OTHER: 1}, after_s=0.1)
    run.input.cut_off = {OTHER}
    for count in 1, 0, 0:
        run.step({FIRST: count}, after_s=0.2)
    assert run.sent == []
    run.input.cut_off = set()
    run.step(after_s=0.2)
    assert run.sent == [("out", b"2")]


@pytest.mark.parametrize("old_rows", [0, 1], ids=["no row", "an older row"])
def test_a_join_finds_a_row_that_is_written_before_the_cut_is_noticed(start, old_rows):
    run = start(joining(), FIRST, OTHER)
    run.step({OTHER: old_rows}, after_s=0.1)
    run.input.find_cut_off, run.input.ask_leaders = lambda *_: set(), Mock()
    run.step(after_s=0.1)
    run.input.ask_leaders.assert_not_called()
    run.input.cut_off = {OTHER}
    run.write(OTHER, row=(b"k", b"41", 5, None, None))
    for count in 1, 0, 0, 0:
        run.step({FIRST: count}, after_s=0.15)
        assert run.input.ask_leaders.call_args == call([FIRST, OTHER])
    assert (run.sent, str(run.task.progress.hindrances.waits_for())) == (
        [],
        "earlier records that may be on their way in other-0",
    )
    run.input.cut_off = set()
    run.step(after_s=0.1)
    assert (run.sent, run.task.progress.hindrances.waits_for()) == ([("out", b"42")], None)


@pytest.mark.parametrize("reason", ["leader", "transaction", "table_load"])
def test_a_task_says_what_it_waits_for(start, reason):
    run = start(joining())
    run.assign(FIRST, OTHER)
    if reason == "table_load":
        run.hide(OTHER)
    for _ in range(2):
        run.step(after_s=0.1)
    if reason == "leader":
        run.input.cut_off = {OTHER}
    else:
        run.hide(OTHER)
    run.step({FIRST: 1}, after_s=0.1)
    wait = run.task.progress.hindrances.waits_for()
    assert (wait.reason, wait.topic, wait.partition) == (reason, *OTHER)


def test_a_topic_that_was_not_fetched_yet_is_not_complete(start):
    run = start(joining())
    run.assign(FIRST, OTHER)
    run.input._reader.unassign(OTHER)
    run.step(after_s=1)
    assert [one.progress.complete_s for one in run.task.inputs.topics] == [-inf, run.now_s]


def test_a_backlog_does_not_wait_for_transactions_that_began_after_it_was_written(start):
    run = start(joining(), FIRST, OTHER)
    run.step({OTHER: 1}, after_s=0.1)
    run.worker.machine.fetch_limit = lambda _: 0
    run.step({FIRST: 3}, after_s=0.1)
    run.step(after_s=0.1)
    run.hide(OTHER)
    run.step(after_s=0.1)
    run.worker.machine.fetch_limit = lambda limit: limit
    run.step(after_s=0.1)
    run.step({FIRST: 1}, after_s=0.1)
    run.step(after_s=1)
    assert len(run.sent) == 3


def test_a_step_that_may_query_tables_waits_until_they_are_loaded(start, monkeypatch):
    monkeypatch.setattr(step_runner, "EARLY_ROWS", 1)
    app = fl.App("app")
    app.table("other", value=int).to("copy")

    @app.stream(app.topic("in", value=int), to="out")
    async def may_query(value: int) -> int:
        return await asyncio.sleep(0, value)

    run = start(app)
    run.write(OTHER)
    run.write(FIRST)
    run.assign(FIRST, OTHER)
    run.step(after_s=1)
    run.step(after_s=1) if not run.sent else None
    assert run.sent == [("copy", b"1")]
    run.assign(("other", 1))
    run.session.loop.step()  # without the restorer
    assert len(run.sent) == 1
    run.revoke(("other", 1))
    run.step(after_s=1)
    assert run.sent[1:] == [("out", b"1")]


# Rebuilds


def merging(**options):
    app = fl.App("app", **options)
    app.topic("in", value=int).merge(app.topic("other", value=int)).count(name="counts")
    return app


def test_in_a_rebuild_a_topic_waits_for_the_held_records_of_another(start):
    run = start(merging(version=2), FIRST, OTHER, versions=BUILDING)
    run.commit_for("app", FIRST, 1, TaskPosition())
    for other_offset, processed in (0, 0), (1, 2):
        run.commit_for("app", OTHER, other_offset, TaskPosition())
        for count in 1 - other_offset, 0, 0:
            run.step({FIRST: count, OTHER: count}, after_s=0.21)
        assert run.task.record_count == processed


def test_in_a_rebuild_a_partition_is_paused_while_too_many_records_are_held(start, monkeypatch):
    monkeypatch.setattr(intake, "MANY_MESSAGES", 6)
    run = start(counting(version=2), FIRST, versions=BUILDING)
    for count, live_offset, paused in (
        (6, 0, set()),
        (1, 0, {FIRST}),
        (0, 4, {FIRST}),
        (0, 5, set()),
    ):
        run.commit_for("app", FIRST, live_offset, TaskPosition())
        run.step({FIRST: count}, after_s=0.21)
        assert run.paused == paused


@pytest.mark.parametrize("is_below", [False, True])
def test_in_a_rebuild_a_task_finishes_when_nothing_is_hidden_below_its_limit(start, is_below):
    run = start(counting(), FIRST)
    if is_below:
        run.hide(FIRST, 3)
    run.versions = STOPPING
    run.session.context.guard.poll()
    run.hide(FIRST, 3)
    run.step(after_s=1)
    assert run.position(FIRST).finished == (0 if is_below else 7)


def test_in_a_rebuild_a_task_finishes_while_the_held_records_pause_its_partition(
    start, monkeypatch
):
    monkeypatch.setattr(intake, "MANY_MESSAGES", 2)
    run = start(counting(version=2), FIRST, versions=BUILDING)
    run.step({FIRST: 3}, after_s=1)
    assert run.paused == {FIRST}
    run.versions = BUILDING.then(step="handover")
    run.step(after_s=1)
    assert run.position(FIRST).finished == 7


def test_after_a_rebuild_records_wait_for_what_is_hidden_beyond_the_old_limit(start):
    run = start(joining(version=2), FIRST, OTHER, versions=BUILDING)
    run.commit_for("app", OTHER, 1, TaskPosition())
    run.step({OTHER: 1}, after_s=0.21)
    abort = run.hide(OTHER)
    for count in 1, 0, 0:
        run.step({FIRST: count}, after_s=0.21)
    VersionLog(run.session.context.admin, "app").append(run.versions.settled(live=2))
    for _ in range(8):  # The worker starts a session with all steps.
        run.step(after_s=0.2)
    assert run.worker.session.tasks.running
    assert run.sent == []
    abort(is_aborted=True)
    run.step(after_s=0.2)
    assert run.sent == [("out", b"2")]
