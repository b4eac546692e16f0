"""Readers of joint watermarks never get ahead of the writers, and catch up with them."""

import random
from functools import partial

import pytest

from flowlog.streams.progress.joint_watermarks import SPREAD_MS, JointWatermarks, Report
from flowlog.streams.progress.watermarks import BUSY, FILTERING, IDLE, pack_watermark
from flowlog.streams.progress.writers import Writers
from flowlog.streams.transports.memory.log import Message

COUNT = 12


class Readers:
    """Of single watermarks, and of joint ones."""

    def __init__(self):
        self.single, self.joint = Writers(COUNT), Writers(COUNT)
        self.last = {}
        self.understated = set()
        self.row_count = 0

    def _note_understated(self, number, topic):
        self.understated.add(number)

    def commit(self, watermarks):
        joint = JointWatermarks()
        self.last |= watermarks
        self.understated -= watermarks.keys()
        for number, (state, time_ms, processed_ms) in watermarks.items():
            row = None, pack_watermark(number, time_ms, state), processed_ms, None, None
            self.single.note(Message("t", 0, 0, row))
            note = partial(self._note_understated, number)
            joint.add("t", state, Report(processed_ms, time_ms, number, note))
        for _, row in joint.rows():
            self.row_count += 1
            self.joint.note(Message("t", 0, 0, row))


def summary(writers):
    return (
        writers.limit_ms,
        writers.processed_ms(~writers.passed),
        writers.latest_ms,
        writers.passed,
        writers.has_busy,
    )


@pytest.mark.parametrize("seed", range(20))
def test_joint_watermarks_say_at_most_what_single_ones_do_and_the_same_once_repeated(seed):
    draw, readers, times = random.Random(seed), Readers(), [0] * COUNT
    for _ in range(40):
        watermarks = {}
        for number in draw.sample(range(COUNT), draw.randint(1, COUNT)):
            times[number] += draw.choice([0, 1, 50, 900, SPREAD_MS])
            state = draw.choice([BUSY, BUSY, BUSY, BUSY, IDLE, IDLE, FILTERING])
            lag_ms = draw.randrange(100) if state == BUSY else 0
            watermarks[number] = state, times[number], max(0, times[number] - lag_ms)
        readers.commit(watermarks)
        single, joint = readers.single, readers.joint
        assert joint.processed_ms(-1) <= single.processed_ms(-1)
        assert joint.limit_ms <= single.limit_ms
        assert summary(joint)[2:] == summary(single)[2:]
        if draw.random() < 0.3:
            for _ in range(COUNT):
                readers.commit({number: readers.last[number] for number in readers.understated})
            assert not readers.understated
            assert summary(joint) == summary(single)


def test_writers_that_keep_up_share_one_watermark_and_one_row():
    readers = Readers()
    for now_ms in range(0, 5_000, 100):
        readers.commit({n: (BUSY, now_ms + n, now_ms + n) for n in range(COUNT)})
    assert (readers.row_count, len(readers.joint.rows)) == (50, 1)


def test_a_writer_that_is_far_ahead_has_its_own_watermark():
    readers = Readers()
    readers.commit({n: (BUSY, ms, ms) for n, ms in enumerate([0, SPREAD_MS, SPREAD_MS + 1])})
    assert (readers.row_count, readers.understated) == (2, {1})


def test_a_commit_keeps_the_rows_of_joint_watermarks():
    readers, restored = Readers(), Writers(COUNT)
    readers.commit({n: (IDLE if n % 3 else BUSY, 108, 108) for n in range(COUNT - 1)})
    restored.restore_times(readers.joint.pack_times(100), 100)
    assert restored.pack_times(100) == readers.single.pack_times(100)
    assert restored.slowest() == COUNT - 1
