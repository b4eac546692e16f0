"""What keeps a trickle cheap: polls that linger, rare passes, and watermarks that tasks share."""

from unittest.mock import Mock

import pytest

from flowlog.streams.ports import BATCH_RECORDS
from flowlog.streams.progress.timing import TIMING
from flowlog.streams.progress.watermarks import watermark_in
from flowlog.streams.runtime import pacing
from tests.streams.runtime.small_apps import FIRST, OTHER, SECOND, counting, joining, rekeying


def linger_s(run, counts=None):
    """How long the next pass lets its input arrive; None if it takes it as it comes."""
    run.input.linger = linger = Mock(wraps=type(run.input).linger.__get__(run.input))
    run.step(counts)
    return linger.call_args.args[0] if linger.called else None


def test_a_trickle_arrives_until_shortly_before_the_next_commit(start):
    run = start(counting(), FIRST)
    run.step({FIRST: 1}, after_s=1)
    assert run.commit_count() == 1, "after a pause, a record is committed at once"
    assert linger_s(run, {FIRST: 1}) == pytest.approx(0.1 * (1 - pacing.EARLY_SHARE))


def test_a_join_looks_at_its_topics_more_often(start):
    run = start(joining(), FIRST, OTHER)
    run.step({OTHER: 1}, after_s=1)
    run.step(after_s=0.1)
    assert linger_s(run) == TIMING.arrival_s / 2


def test_results_that_are_visible_before_their_commit_are_not_delayed(start):
    run = start(counting(processing="at_least_once"), FIRST)
    run.step({FIRST: 1}, after_s=1)
    assert linger_s(run) is None


def test_a_backlog_and_slow_steps_do_not_wait(start):
    run = start(counting(), FIRST)
    run.step({FIRST: 1}, after_s=1)
    run.step({FIRST: BATCH_RECORDS})
    assert linger_s(run) is None
    run.step(after_s=0.2)
    assert (run.committed[FIRST], linger_s(run)) == (1 + BATCH_RECORDS, None)
    run.session.loop._steps.busy_s += 0.05
    run.step({FIRST: 1}, after_s=2)
    assert linger_s(run) is None
    run.step({FIRST: 1}, after_s=2)
    assert linger_s(run)


def test_a_worker_without_input_looks_at_its_tasks_less_often(start):
    run = start(counting(), FIRST)
    waits_s = []
    for after_s, count in (2, 0), (1, 0), (TIMING.busy_s, 0), (0, 1), (1, 0), (1, 0):
        run.step({FIRST: count}, after_s=after_s)
        waits_s.append(run.worker.machine.poll_wait_s)
    assert (waits_s[2], waits_s[-1]) == (pacing.QUIET_POLL_S, pacing.IDLE_POLL_S)


def test_the_watermarks_that_report_a_silence_are_no_input(start):
    run = start(rekeying(wait="10s"), FIRST, SECOND)
    writer = run.task
    run.assign((*writer.progress.watermarks.sent, 0))
    run.step({FIRST: 1}, after_s=1)
    for _ in range(round(TIMING.busy_s) + 7):
        run.step(after_s=1)
    assert writer.progress.watermarks.is_idle
    assert run.worker.machine.poll_wait_s == pacing.QUIET_POLL_S


def writers_of_new_watermarks(run):
    """Of those that the next record in each partition brings about."""
    [topic] = run.task.progress.watermarks.sent
    log = run.cluster.log(topic, 0)
    before = log.end_offset
    for _ in range(2):
        row = b"k", b"1", int(run.now_s * 1000), None, None
        run.write(FIRST, row=row)
        run.write(SECOND, row=row)
        run.step(after_s=0.11)
    return {watermark_in(one).writers for one in log.read(before)[0] if one.key() is None}


def test_tasks_share_their_watermarks(start):
    run = start(rekeying(), FIRST, SECOND)
    assert writers_of_new_watermarks(run) == {0b11}
