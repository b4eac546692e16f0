"""Buffers are limited by bytes, whatever the sizes of their records."""

import random

import pytest

import flowlog as fl
from flowlog.streams.progress import inputs
from flowlog.streams.progress.sizes import Sizes
from flowlog.streams.progress.watermarks import BUSY, pack_watermark, signature
from flowlog.streams.stored.positions import TaskPosition
from flowlog.streams.stored.versions import Versions
from flowlog.streams.transports.memory.log import Message
from tests.streams.runtime.small_apps import FIRST, OTHER

LIMIT = inputs.MANY_BYTES
LARGE = b"x" * (1 << 19)
PATTERNS = {
    "all large": lambda at, _: True,
    "the last of each batch is small": lambda at, _: at % 100 < 99 and at % 4 == 0,
    "one in five": lambda at, _: at % 5 == 0,
    "a few, at random": lambda _, pick: pick.random() < 0.02,
    "small ones first": lambda at, _: at >= 3_000,
}


def row(is_large, time_ms=5):
    return b"k", LARGE if is_large else b"x", time_ms, None, None


def joined(*, is_rekeyed=False, **options):
    app = fl.App("app", **options)
    records = app.topic("in", value=bytes)
    if is_rekeyed:
        records = records.by(repr, name="keyed")

    @app.join(records, app.table("other", value=bytes), to="out")
    def size_of(record: bytes, _row: bytes) -> int:
        return len(record)

    return app


@pytest.mark.parametrize("pattern", PATTERNS)
def test_a_partition_is_paused_at_about_the_limit_and_resumed_when_it_is_processed(start, pattern):
    run, pick, sizes = start(joined()), random.Random(1), []
    commit_row = run.hide(OTHER)
    run.assign(FIRST, OTHER)
    run.step(after_s=0.1)
    while not run.paused:
        assert sum(sizes) < 2 * LIMIT
        for _ in range(100):
            sizes.append(len((one := row(PATTERNS[pattern](len(sizes), pick)))[1]))
            run.write(FIRST, row=one)
        run.step(after_s=0.1)
    assert sum(sizes) > LIMIT / 2
    commit_row()
    for _ in range(4):
        run.step(after_s=0.1)
    assert (len(run.sent), run.paused) == (len(sizes), set())


def test_a_join_goes_on_when_a_backlog_of_large_rows_pauses_its_table(start):
    run = start(joined(), FIRST, OTHER)
    run.step(after_s=0.1)
    run.worker.machine.fetch_limit = lambda _: 50
    run.write(OTHER, row=row(True, 1))
    run.write(OTHER, 400, row(True, 9))
    run.write(FIRST, row=row(False, 5))
    for _ in range(20):
        run.step(after_s=0.1)
        assert run.task.inputs.waiting("other") * len(LARGE) < 1.5 * LIMIT
    assert (len(run.sent), run.task.record_count) == (1, 402)


def test_large_records_do_not_pile_up_behind_a_slow_writer(start, caplog):
    part = ("app-keyed-repartition", 0)
    run = start(joined(is_rekeyed=True), part, OTHER)
    run.write(part, row=(None, pack_watermark(1, 1, BUSY), 1, None, None))
    [task] = run.tasks.values()
    value, most = LARGE + signature(0), 4 * LIMIT // len(LARGE)
    for _ in range(most // 100 + 1):
        assert not caplog.text
        run.write(part, 100, (b"k", value, 5, None, None))
        for _ in range(2):
            run.step(after_s=0.21)
    assert 0.9 * most < task.inputs.waiting(part[0]) < 1.1 * most
    assert "may process some out of order" in caplog.text


def test_a_rebuild_holds_large_records_only_up_to_the_limit(start):
    versions = Versions(number=6, next=2, step="building", followed=("in", "other"))
    run = start(joined(version=2), FIRST, OTHER, versions=versions)
    for live_offset, count, paused in (0, 100, set()), (0, 60, {FIRST}), (140, 0, set()):
        run.commit_for("app", FIRST, live_offset, TaskPosition())
        run.commit_for("app", OTHER, 0, TaskPosition())
        run.write(FIRST, count, row(True))
        for _ in range(3):
            run.step(after_s=0.21)
        assert run.paused == paused


@pytest.mark.parametrize("period", [2, 62, 992])
def test_sizes_in_a_regular_pattern_are_estimated_within_a_factor_of_two(period):
    rows = [row(at % period == 0) for at in range(992)]
    sizes, batch = Sizes(), [Message("in", 0, 0, one) for one in rows]
    for number in range(2_000):
        batch[0] = Message("in", 0, number * len(rows), rows[0])
        sizes.add(batch)
    assert 0.5 < sizes.total_bytes / (2_000 * sum(len(one[1]) for one in rows)) < 2
    sizes.drop_before(None)
    assert sizes.total_bytes == 0
