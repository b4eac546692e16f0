"""What a commit checks before it writes, what it does afterwards, and what a rollback forgets."""

from unittest.mock import Mock

import pytest

import flowlog as fl
from flowlog.client.errors import ClientError
from flowlog.client.offsets import Partition
from flowlog.streams.control.watches.app_topics import TRIM_S
from flowlog.streams.errors import StateError, TopologyError
from flowlog.streams.losses import noted_losses
from flowlog.streams.partitioner import partition_of
from flowlog.streams.ports import (
    OFFSET_UNKNOWN,
    CommitRefusedError,
    Committed,
    MetadataTooLargeError,
)
from flowlog.streams.runtime import committer, step_runner
from flowlog.streams.runtime.commit_check import CommitsLostError
from flowlog.streams.runtime.watchdog import BatchEndedError
from flowlog.streams.stored.positions import TaskPosition
from flowlog.streams.topology.topology import TaskId
from tests.streams.runtime.small_apps import FIRST, SECOND, counting, rekeying, summing
from tests.streams.runtime.stepped_worker import refusal
from tests.streams.runtime.test_async_steps import Bench, after_state, after_table
from tests.streams.spying import spy

ONE, TWO = TaskId(0, 0), TaskId(0, 1)
MODES = pytest.mark.parametrize("processing", ["exactly_once", "at_least_once"])


def changelog_end(run, partition=0):
    return run.cluster.log("app-seen-changelog", partition).end_offset


def noted_end(run, task=ONE):
    return run.tasks[task].stores["seen"].position().changelog_offset


@MODES
def test_no_offset_is_committed_for_an_input_that_has_grown(start, processing):
    run = start(counting(processing=processing), FIRST, SECOND)
    run.step({FIRST: 1})
    run.tasks[TWO].progress.needs_commit = True
    run.session.context.admin.add_partitions("in", 3)
    before = len(run.cluster.read("app-seen-changelog"))
    with pytest.raises(TopologyError, match="partition count"):
        run.session.committer.commit()
    assert run.committed == {FIRST: 0, SECOND: 0}
    assert len(run.cluster.read("app-seen-changelog")) == before


@MODES
@pytest.mark.parametrize("count", [0, 1])
def test_the_partitions_are_counted_once_and_only_after_new_input(start, processing, count):
    run = start(counting(processing=processing), FIRST)
    run.step({FIRST: count})
    run.task.progress.needs_commit = True
    check = spy(run.session.context.topics, "check_before_commit")
    assert run.session.committer.commit() is True
    assert (check.call_count, run.commit_count()) == (count, 1)


def start_aggregate(start, app):
    """A worker with the first of the aggregate's two tasks, and the aggregate's topics."""
    [topics] = app.topology().aggregate_topics()
    run = start(app, *((topic, 0) for topic in topics))
    run.step(after_s=1)
    run.commit_count()
    return run, topics


def command_for(partition_by_count):
    """A command whose key has these partitions at these counts."""
    keys = (b"%d" % number for number in range(100))
    wanted = partition_by_count.items()
    key = next(key for key in keys if all(partition_of(key, count) == at for count, at in wanted))
    return key, b'{"type":"Add","amount":1}', 5, None, None


def test_an_aggregate_does_not_count_partitions_for_its_own_keys(start):
    run, topics = start_aggregate(start, summing()[0])
    check = spy(run.session.context.topics, "check_before_commit")
    run.write((topics.commands, 0), row=command_for({2: 0}))
    run.step()
    run.step(after_s=1)
    assert run.committed[topics.commands, 0] == 1
    assert run.committed[topics.events, 0] > 0
    assert check.call_count == 0


def test_events_and_outcomes_stay_with_their_state_when_the_topics_have_grown(start):
    run, topics = start_aggregate(start, summing()[0])
    for topic in topics:
        run.session.context.admin.add_partitions(topic, 4)
    run.write((topics.commands, 0), row=command_for({2: 0, 4: 2}))
    run.step()
    for topic in topics.events, topics.outcomes:
        assert [message.partition() for message in run.cluster.read(topic)] == [0]


@pytest.mark.parametrize("reason", ["a forwarded command", "a table of the commands"])
def test_an_aggregate_commits_nothing_that_depends_on_a_grown_topic(start, reason):
    app, sums = summing()
    if has_table := reason == "a table of the commands":
        sums.commands.count(name="asked")
    run, topics = start_aggregate(start, app)
    run.session.context.admin.add_partitions(topics.commands, 3)
    run.write((topics.commands, 0), row=command_for({2: 0 if has_table else 1, 3: 0}))
    with pytest.raises(TopologyError, match="partition count"):
        run.step(after_s=0.2)
    assert run.commit_count() == 0


def test_a_worker_without_changes_neither_checks_nor_commits(start):
    run = start(counting(), FIRST)
    check = spy(run.session.context.matches, "check_commit")
    assert run.session.committer.commit() is True
    assert (check.call_count, run.commit_count()) == (0, 0)


@pytest.mark.parametrize("refuser", ["matches", "guard"])
def test_a_commit_that_may_not_happen_sends_no_rows(start, refuser):
    run = start(counting(), FIRST)
    run.step({FIRST: 1})
    getattr(run.session.context, refuser).check_commit = Mock(side_effect=refusal())
    before = changelog_end(run)
    with pytest.raises(CommitRefusedError):
        run.session.committer.commit()
    assert (changelog_end(run), run.committed) == (before, {FIRST: 0})


@pytest.mark.parametrize("released", [[], [ONE]])
def test_the_matching_topics_are_looked_up_only_when_a_task_leaves(start, released):
    run = start(counting(), FIRST)
    run.step({FIRST: 1})
    refresh = spy(run.session.context.matches, "refresh")
    run.session.committer.commit(released=released)
    assert refresh.call_count == len(released)


@pytest.mark.parametrize(
    ("owner", "check"), [("matches", "check_commit"), ("topics", "maybe_check")]
)
def test_a_commit_that_waits_for_a_broker_notices_a_deleted_topic(start, owner, check):
    def commit(offsets, member, give_up):
        setattr(getattr(run.session.context, owner), check, Mock(side_effect=refusal()))
        return not give_up()

    run = start(counting(), FIRST)
    run.step({FIRST: 1})
    run.output.commit = commit
    with pytest.raises(CommitRefusedError):
        run.session.committer.commit()


def test_a_stopping_worker_waits_its_whole_time_for_the_broker(start):
    def commit(offsets, member, give_up):
        run.now_s += committer.STOP_WAIT_S
        return not give_up()

    run = start(counting(), FIRST)
    run.step({FIRST: 1})
    run.output.commit = commit
    run.stop.set()
    assert run.session.committer.commit()


def test_a_commit_without_an_answer_ends_the_tasks_and_their_transaction(start):
    run = start(counting(), FIRST)
    run.step({FIRST: 1})
    run.output.commit = lambda *_: False
    forget = spy(run.session.context.guard, "forget")
    assert run.session.committer.commit() is False
    assert (run.tasks, set(forget.call_args_list[0].args[0])) == ({}, {FIRST})
    assert run.cluster.log("app-seen-changelog", 0).stable_offset == changelog_end(run)


def test_metadata_that_is_too_large_is_reported_with_the_largest_size(start):
    def commit(offsets, member, give_up):
        sizes.extend(len(one.metadata) for one in offsets)
        raise MetadataTooLargeError("too large")

    run, sizes = start(counting(), FIRST, SECOND), []
    run.step({FIRST: 100, SECOND: 1})
    run.output.commit = commit
    with pytest.raises(StateError) as caught:
        run.session.committer.commit()
    assert min(sizes) < max(sizes)
    assert caught.value.code == "METADATA_TOO_LARGE"
    assert f"needs {max(sizes)} bytes" in str(caught.value)


def test_a_commit_is_reported_with_its_start_and_its_duration(start):
    def take_time(point):
        run.now_s += 2 * (point == "offsets")

    run = start(counting(), FIRST)
    run.step({FIRST: 1})
    started_s, run.worker.machine.at = run.now_s, take_time
    on_commit = spy(run.session.committer, "on_commit")
    note = spy(run.session.tasks.counters, "note_commit")
    run.session.committer.commit()
    on_commit.assert_called_once_with(started_s)
    note.assert_called_once_with(pytest.approx(2))
    assert run.session.committer.last_commit_s == run.now_s


def test_a_task_learns_of_each_commit_once_and_writes_watermarks_only_if_it_stays(start):
    run = start(rekeying(), FIRST, SECOND)
    run.step({FIRST: 1, SECOND: 1})
    progress = [run.tasks[one].progress for one in (ONE, TWO)]
    notes, starts = (
        [spy(one, name) for one in progress] for name in ("begin_commit", "start_watermarks")
    )
    run.session.committer.commit(released=[ONE])
    assert [one.call_count for one in notes + starts] == [1, 1, 0, 1]


def test_a_released_task_names_no_worker_and_the_others_do(start):
    run = start(counting(), FIRST, SECOND)
    run.session.committer.address = "here:1"
    run.step({SECOND: 1})
    run.session.committer.commit(released=[ONE])
    left, kept = run.position(FIRST), run.position(SECOND)
    assert (left.producer, left.member) == ("", "")
    assert (kept.producer, kept.member) == (run.output.transactional_id, run.input.member_id())
    assert (kept.owner, kept.offset, kept.at_ms) == ("here:1", 1, run.cluster.clock.now_ms())


def test_only_a_released_task_notes_its_changelog_end_between_two_flushes(start):
    run = start(counting(), FIRST, SECOND)
    run.step({FIRST: 1, SECOND: 1})
    run.session.committer.commit(released=[ONE])
    assert noted_end(run) == changelog_end(run)
    assert noted_end(run, TWO) < changelog_end(run, 1)


def test_an_ordinary_commit_asks_the_cluster_for_no_offsets(start):
    run = start(counting(), FIRST)
    run.step({FIRST: 1})
    asked = spy(run.session.context.admin, "end_offsets")
    run.session.committer.commit()
    asked.assert_not_called()


def test_a_task_without_state_leaves_without_a_look_at_the_commits(start):
    run = start(rekeying(), FIRST)
    asked = spy(run.input, "committed")
    run.session.committer.commit(released=[ONE])
    asked.assert_not_called()


def test_a_changelog_end_that_is_unknown_fails_no_commit(start, caplog):
    run = start(counting(), FIRST)
    run.step({FIRST: 1})
    run.session.context.admin.end_offsets = Mock(side_effect=ClientError("away", code="TIMED_OUT"))
    assert run.session.committer.commit(released=[ONE])
    assert "a restart will restore more" in caplog.text


def test_stores_are_flushed_once_in_each_interval(start):
    run = start(counting(), FIRST)
    flush, counts = spy(run.task.stores["seen"], "flush"), []
    for now_s in 2_000, 2_000 + committer.STORE_FLUSH_S - 0.5, 2_000 + committer.STORE_FLUSH_S:
        run.now_s, run.task.progress.needs_commit = now_s, True
        run.input.keep_alive()
        run.session.committer.commit()
        counts.append(flush.call_count)
    assert counts == [1, 1, 2]


def test_a_commit_offers_its_offsets_for_the_trimming_of_repartition_topics(start):
    part = "app-keyed-repartition", 0
    run = start(rekeying(), part)
    trim = spy(run.session.context.topics, "maybe_trim")
    run.tasks[TaskId(1, 0)].progress.needs_commit = True
    run.session.committer.commit()
    assert [(one.topic, one.partition) for one in trim.call_args.args[0]] == [part]


def test_an_idle_worker_trims_what_it_has_committed_earlier(start):
    part = "app-keyed-repartition", 0
    run = start(rekeying(), part)
    context = run.session.context
    trim = spy(context.admin, "delete_records")
    context.topics.maybe_trim([Committed(*part, 7, "")])
    run.now_s += TRIM_S
    run.input.keep_alive()
    run.step()
    trim.assert_called_once_with({Partition(*part): 7})


def test_a_task_is_announced_once(start):
    run = start(counting(), FIRST)
    run.step({FIRST: 1})
    run.step()
    assert run.commit_count() == 0


def test_a_rollback_is_counted_and_drops_the_results_that_were_sent_early(start, monkeypatch):
    monkeypatch.setattr(step_runner, "EARLY_ROWS", 1)
    app = fl.App("app")
    app.topic("in", value=int).to("out")
    run = start(app, FIRST)
    run.step({FIRST: 2})
    forget = spy(run.session.context.guard, "forget")
    resume = spy(run.input, "resume")
    run.session.committer.roll_back()
    assert (run.session.tasks.counters.rollbacks, resume.called) == (1, True)
    assert set(forget.call_args.args[0]) == {FIRST}
    for _ in range(2):
        run.step(after_s=1)
    assert len(run.cluster.read("out")) == 2


def test_a_rollback_tells_the_new_tasks_when_they_have_started(start, monkeypatch):
    run = start(counting(), FIRST)
    monkeypatch.setattr(type(run.task.progress), "note_start", note := Mock())
    run.now_s += 3
    run.session.committer.roll_back()
    note.assert_called_once_with(run.now_s)


def test_a_rollback_ends_the_tasks_if_other_topics_match_now(start):
    run = start(counting(), FIRST)
    run.session.context.matches.refresh = lambda: True
    run.session.committer.roll_back()
    assert run.tasks == {}


def test_the_commit_after_a_rollback_notices_that_the_cluster_has_lost_commits(start):
    run = start(counting(), FIRST)
    run.session.committer.roll_back()
    run.commit_for("app", FIRST, 0, TaskPosition(commit_number=1))
    before = noted_losses()
    with pytest.raises(CommitsLostError):
        run.step(after_s=1)
    assert noted_losses() - before == {"commits": 1}


# Async steps


def waiting(monkeypatch, shape, seconds):
    """The first task waits for a call: in a batch behind state, or in a flush behind a table."""
    bench = Bench(monkeypatch, shape, may_store=False)
    bench.send(seconds)
    bench.run(0.5)
    assert bench.task.state.is_waiting
    bench.commit_count()
    return bench


@pytest.mark.parametrize("shape", [after_state, after_table])
def test_a_commit_leaves_a_waiting_task_alone(monkeypatch, shape):
    bench = waiting(monkeypatch, shape, 5)
    started_s, flush = bench.now_s, spy(bench.task, "flush")
    assert bench.session.committer.commit() is True
    assert (bench.commit_count(), flush.call_count, bench.now_s) == (0, 0, started_s)
    assert bench.task.state.owes_commit


@pytest.mark.parametrize("shape", [after_state, after_table])
def test_another_task_leaves_without_waiting_for_the_calls_of_one_that_stays(monkeypatch, shape):
    bench = waiting(monkeypatch, shape, 5)
    started_s, flush = bench.now_s, spy(bench.task, "flush")
    assert bench.session.committer.commit(released=[TWO])
    assert (bench.commit_count(), flush.call_count, bench.now_s) == (1, 0, started_s)


@pytest.mark.parametrize("shape", [after_state, after_table])
def test_a_leaving_task_commits_as_soon_as_its_call_has_ended(monkeypatch, shape):
    bench = waiting(monkeypatch, shape, 5)
    started_s, note = bench.now_s, spy(bench.task.progress, "begin_commit")
    assert bench.session.committer.commit(released=[ONE])
    assert (bench.results(), bench.committed[FIRST]) == ([5], 1)
    assert bench.now_s - started_s < 6
    assert note.call_count == (shape is after_state), "a flush that goes on is no new commit"


@pytest.mark.parametrize("shape", [after_state, after_table])
def test_a_leaving_task_whose_call_does_not_end_is_reported(monkeypatch, shape):
    bench = waiting(monkeypatch, shape, 100)
    with pytest.raises(BatchEndedError, match="take too long"):
        bench.session.committer.commit(released=[ONE])
    assert (bench.commit_count(), bench.committed[FIRST]) == (0, 0)


def test_a_flush_that_begins_to_wait_is_no_failed_commit(monkeypatch):
    bench = Bench(monkeypatch, after_table)
    bench.task.progress.needs_commit = True
    bench.session.committer.commit()
    bench.send(5)
    bench.step()
    started_s, _ = bench.now_s, bench.commit_count()
    assert bench.session.committer.commit() is True
    assert (bench.commit_count(), bench.now_s, bench.task.state.is_waiting) == (0, started_s, True)


def test_the_store_of_a_waiting_task_is_not_flushed(monkeypatch):
    bench = waiting(monkeypatch, after_state, 100)
    flushes = [spy(bench.tasks[one].stores["counted"], "flush") for one in (ONE, TWO)]
    bench.tasks[TWO].progress.needs_commit = True
    bench.step(after_s=committer.STORE_FLUSH_S)
    assert [one.call_count for one in flushes] == [0, 1]


def test_a_leaving_task_is_not_flushed_in_the_middle_of_a_batch(monkeypatch):
    bench = waiting(monkeypatch, after_state, 100)
    flush = spy(bench.task, "flush")
    with pytest.raises(BatchEndedError):
        bench.session.committer.commit(released=[ONE])
    flush.assert_not_called()


def test_a_flush_goes_on_once_its_call_has_ended_and_a_leaving_task_names_no_worker(monkeypatch):
    bench = waiting(monkeypatch, after_table, 1)
    bench.run(2)
    assert (bench.results(), bench.task.state.owes_commit) == ([1], False)
    bench.send(2)
    bench.run(0.5)
    bench.session.committer.commit(released=[ONE])
    assert (bench.results(), bench.position(FIRST).member) == ([1, 2], "")


def test_the_time_of_a_commit_includes_its_look_at_the_topics(start):
    run = start(counting(), FIRST)
    started_s, on_commit = run.now_s, spy(run.session.committer, "on_commit")
    run.session.context.matches.refresh = lambda: run.cluster.clock.advance(2)
    run.session.committer.commit(released=[ONE])
    on_commit.assert_called_once_with(started_s)


def test_a_stopping_worker_counts_the_time_that_its_checks_take(start):
    def commit(offsets, member, give_up):
        run.session.context.topics.maybe_check = lambda: run.cluster.clock.advance(99)
        return not give_up()

    run = start(counting(), FIRST)
    run.step({FIRST: 1})
    run.output.commit = commit
    run.stop.set()
    assert run.session.committer.commit() is False


def test_a_commit_whose_topic_is_gone_waits_for_no_other_check(start):
    def commit(offsets, member, give_up):
        run.session.context.matches.check_commit = Mock(side_effect=refusal())
        return not give_up()

    run = start(counting(), FIRST)
    run.step({FIRST: 1})
    run.output.commit, check = commit, spy(run.session.context.topics, "maybe_check")
    with pytest.raises(CommitRefusedError):
        run.session.committer.commit()
    check.assert_not_called()


def test_no_step_is_flushed_once_the_cluster_has_lost_commits(start):
    run = start(counting(), FIRST)
    run.step({FIRST: 1})
    run.input.last_error_s, flush = run.now_s, spy(run.task, "flush")
    run.commit_for("app", FIRST, 0, TaskPosition(commit_number=1))
    with pytest.raises(CommitsLostError):
        run.session.committer.commit()
    flush.assert_not_called()


def test_a_commit_tells_the_steps_whether_to_release_what_they_hold_back(start, monkeypatch):
    run = start(counting(), FIRST)
    monkeypatch.setattr(type(run.session.context.guard), "releases_updates", True)
    told = spy(run.task.pipeline, "set_releases_updates")
    run.session.committer.commit(released=[ONE])
    told.assert_called_once_with(True)


def test_a_rollback_reads_a_topic_without_a_commit_from_its_start(start):
    run = start(counting(), FIRST)
    run.task.committed_offsets.clear()
    seek = spy(run.input, "read_again")
    run.session.committer.roll_back()
    seek.assert_called_once_with({FIRST: OFFSET_UNKNOWN})
