"""One device with a wrong clock does not move time for the others."""

from __future__ import annotations

import asyncio
import time
from dataclasses import dataclass
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

import flowlog as fl
from flowlog.streams.progress.horizon import Horizon, TimeRules
from flowlog.streams.progress.watermarks import read_watermark
from flowlog.streams.testing import START_MS as NOW
from tests.streams.sandbox import Sandbox

pytestmark = pytest.mark.thorough

HOUR = 3_600_000
DAY = 24 * HOUR
YEAR = 365 * DAY
DEVICES = [f"device-{number}" for number in range(10)]
WAYS = ["ts", "timestamp", "ts by", "timestamp by", "rec by", "async by", "ts by by"]


@dataclass
class Reading:
    device: str
    at: int


class Plant:
    """Readings counted in a table with a ttl and in windows. `way`: how their times get there."""

    def __init__(self, way: str = "ts", *, window: Any = None, late: Any = None, **options: Any):
        self.way = way
        self.app = app = fl.App("plant", **options)
        self.topic = app.topic("readings", value=Reading, ts="at" if "ts" in way else None)
        readings: Any = self.topic

        def timed(reading: Reading) -> Any:
            return fl.rec(reading, timestamp=reading.at)

        async def timed_later(reading: Reading) -> Any:
            return timed(reading)

        if "rec" in way or "async" in way:
            step = app.stream(readings)(timed if "rec" in way else timed_later)
            step._node.value_serde = self.topic.value_serde
            readings = step
        for number in range(way.count("by")):
            readings = readings.by(lambda reading: reading.device, name=f"by-{number}")
            readings.count(name=f"all-{number}")

        @app.table(readings, ttl="7d")
        def totals(count: int, reading: Reading) -> int:
            return count + 1

        self.totals = totals
        self.hours = readings.count(name="hours", window=window or fl.tumbling("1h"), late=late)

    def send(self, t: Any, device: str, at: int, **options: Any) -> None:
        timestamp = at if "timestamp" in self.way else None
        t.send(self.topic, Reading(device, at), key=device, timestamp=timestamp, **options)

    def report(self, t: Any, at: int, **options: Any) -> None:
        for device in DEVICES:
            self.send(t, device, at, **options)

    def counts(self, t: Any) -> tuple[int, int]:
        totals = sum(t.table(self.totals).get(device) or 0 for device in DEVICES)
        return totals, sum(w.value for device in DEVICES for w in t.windows(self.hours, device))


def set_aside_count(t: Any) -> int:
    return sum(task.pipeline.counts.total("set_aside") for task in t._worker.running().values())


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("partitions", [1, 3])
@pytest.mark.parametrize("restarts", [False, True])
def test_a_device_that_is_a_year_ahead_is_set_aside_and_named(
    way: str, partitions: int, restarts: bool, caplog: pytest.LogCaptureFixture
) -> None:
    plant = Plant(way)
    with plant.app.test(partitions=partitions) as t:
        plant.report(t, NOW)
        for number in range(3):
            if restarts:
                t.crash()
                t.restart(wipe_state=True)
            plant.send(t, "wrong", NOW + YEAR + number)
        plant.report(t, NOW + 1)
        assert plant.counts(t) == (20, 20)
        assert t.table(plant.totals).get("wrong") is None
        assert set_aside_count(t) == (1 if restarts else 3)
    assert caplog.text.count("set aside readings-") == 3
    assert "(key 'wrong'): its time 2027-01-01T00:00:00Z is more than" in caplog.text


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("start", [NOW, NOW + 2 * YEAR])
def test_a_wrong_device_with_a_partition_of_its_own_is_set_aside(way: str, start: int) -> None:
    plant, partition = Plant(way), 0 if "by" in way else None
    with plant.app.test(partitions=2) as t:
        plant.report(t, start, partition=partition)
        for number in range(3):
            plant.send(t, "wrong", start + YEAR + number, partition=1)
        plant.report(t, start + 1, partition=partition)
        assert (plant.counts(t), set_aside_count(t)) == ((20, 20), 3)


@pytest.mark.parametrize("way", ["ts by", "timestamp by", "rec by"])
@pytest.mark.parametrize("partition", [0, 1])
def test_the_second_record_in_the_future_moves_time_also_after_a_restart(
    way: str, partition: int
) -> None:
    plant = Plant(way)
    with plant.app.test(partitions=2) as t:
        plant.send(t, "a", NOW + YEAR, partition=0)
        t.crash()
        t.restart(wipe_state=True)
        plant.send(t, "a", NOW + YEAR + HOUR, partition=partition)
        assert [window.closed for window in t.windows(plant.hours, "a")] == [True, False]


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("partitions", [1, 3])
@pytest.mark.parametrize("start", [NOW, NOW + 2 * YEAR])
def test_a_wrong_first_record_does_not_move_time(way: str, partitions: int, start: int) -> None:
    plant = Plant(way)
    with plant.app.test(partitions=partitions) as t:
        for number in range(2):
            plant.send(t, "wrong", start + YEAR + number)
            plant.report(t, start + number)
        assert plant.counts(t) == (20, 20)


@pytest.mark.parametrize("way", ["ts", "timestamp", "ts by"])
def test_on_a_backlog_the_records_that_wait_expose_a_wrong_start(way: str) -> None:
    plant = Plant(way)
    with plant.app.test(partitions=2) as t:
        with t.backlog():
            for number in range(3):
                plant.send(t, "wrong", NOW + YEAR + number, partition=0)
            plant.report(t, NOW)
        assert (plant.counts(t), set_aside_count(t)) == ((10, 10), 3)


@pytest.mark.parametrize("way", WAYS)
def test_without_a_future_start_the_first_records_are_set_aside_too(way: str) -> None:
    plant = Plant(way, future_start=False)
    with plant.app.test() as t:
        for number in range(3):
            plant.send(t, "wrong", NOW + YEAR + number)
        plant.report(t, NOW)
        assert (plant.counts(t), set_aside_count(t)) == ((10, 10), 3)


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("partitions", [1, 3])
def test_data_that_is_all_in_the_future_works(way: str, partitions: int) -> None:
    plant, start = Plant(way, max_ahead="1h"), NOW + 10 * YEAR
    with plant.app.test(partitions=partitions) as t:
        for at in (start, start + 2 * HOUR):
            plant.report(t, at)
            t.crash()
            t.restart()
        assert [w.closed for w in t.windows(plant.hours, DEVICES[0])] == [True, False]
        plant.report(t, start + 8 * DAY)
        assert (plant.counts(t)[0], set_aside_count(t)) == (10, 0)
        plant.send(t, "wrong", start + YEAR)
        assert (plant.counts(t)[0], set_aside_count(t)) == (10, 1)


@pytest.mark.parametrize("way", WAYS)
def test_old_data_may_jump_a_year(way: str) -> None:
    plant = Plant(way, max_ahead="1h")
    with plant.app.test() as t:
        plant.report(t, NOW - 3 * YEAR)
        plant.report(t, NOW - 2 * YEAR)
        assert (plant.counts(t)[0], set_aside_count(t)) == (10, 0)


def test_an_old_record_that_is_far_ahead_of_its_timestamp_is_named(
    caplog: pytest.LogCaptureFixture,
) -> None:
    plant, then = Plant(), NOW - 3 * YEAR
    with plant.app.test() as t:
        t.send(plant.topic, Reading("a", then), key="a", timestamp=then)
        t.send(plant.topic, Reading("b", then + YEAR), key="b", timestamp=then)
    assert "readings-0@1 (key 'b') has the time 2024-01-02T00:00:00Z, but was" in caplog.text


@pytest.mark.parametrize(("ahead", "count"), [(2 * HOUR, 0), (2 * HOUR + 1, 1)])
def test_the_bound_is_an_option(ahead: int, count: int) -> None:
    plant = Plant(max_ahead="2h")
    with plant.app.test() as t:
        plant.send(t, "a", NOW)
        plant.send(t, "b", NOW + ahead)
        assert set_aside_count(t) == count


def test_the_default_bound_is_a_day_outside_of_tests() -> None:
    sandbox = Sandbox(Plant("timestamp").app.topology(), partitions=1, now_ms=NOW)
    sandbox.start()
    for at in (NOW, NOW + DAY + 1, NOW + DAY):
        sandbox.write("readings", (b"k", b'{"device":"k","at":0}', at, None, None))
    sandbox.run()
    [task] = sandbox.running().values()
    assert (task.pipeline.counts.total("set_aside"), task.stream_time_ms) == (1, NOW + DAY)
    sandbox.close()


@pytest.mark.parametrize(
    "window", [fl.hopping("1h", every="30m"), fl.sliding("1h"), fl.session("1h")], ids=repr
)
def test_no_kind_of_window_is_closed(window: Any) -> None:
    plant = Plant(window=window)
    with plant.app.test() as t:
        plant.send(t, "a", NOW)
        before = t.windows(plant.hours, "a")
        plant.send(t, "wrong", NOW + YEAR)
        assert t.windows(plant.hours, "a") == before != []
        assert t.windows(plant.hours, "wrong") == []


@pytest.mark.parametrize("way", ["ts", "timestamp", "ts by", "rec by"])
def test_the_record_goes_to_the_late_topic(way: str) -> None:
    plant = Plant(way, late="late")
    with plant.app.test() as t:
        plant.send(t, "a", NOW)
        plant.send(t, "wrong", NOW + YEAR)
        [kept] = t.read("late")
    assert (kept.value, kept.timestamp) == (Reading("wrong", NOW + YEAR), NOW)
    assert kept.headers == [("flowlog.event_time", b"%d" % (NOW + YEAR))]


@pytest.mark.parametrize("way", WAYS)
def test_the_record_becomes_one_dead_letter(way: str) -> None:
    plant = Plant(way, on_error=fl.dlq())
    with plant.app.test() as t:
        plant.send(t, "a", NOW)
        plant.send(t, "wrong", NOW + YEAR)
        [letter] = t.read_raw("plant-dlq")
    assert letter.key == b"wrong"
    assert dict(letter.headers)["__streams.errors.exception"] == b"TimeAheadError"


def test_steps_that_do_not_depend_on_time_get_the_record_and_may_correct_it() -> None:
    app = fl.App("plant")
    readings = app.topic("readings", value=Reading, ts="at")
    readings.to("copy")
    totals = readings.count(name="totals")

    @app.stream(readings)
    def corrected(reading: Reading) -> fl.Rec[str, Reading]:
        return fl.rec(reading, key="all", timestamp=min(reading.at, NOW + 1))

    hours = corrected.count(name="hours", window=fl.tumbling("1h"))
    with app.test() as t:
        for at in (NOW, NOW + YEAR, NOW):
            t.send(readings, Reading("a", at), key="a")
        assert (len(t.read("copy")), t.table(totals)["a"], set_aside_count(t)) == (3, 3, 0)
        assert [window.value for window in t.windows(hours, "all")] == [3]


def test_timers_do_not_fire() -> None:
    app = fl.App("plant")
    readings = app.topic("readings", value=Reading, ts="at")

    @app.stream(readings, to="silent")
    def watch(reading: Reading, ctx: fl.Ctx, state: fl.State[int]) -> str | None:
        ctx.timer("silent", after="1h")
        return None

    @watch.on_timer("silent")
    def silent(ctx: fl.Ctx) -> str | None:
        return str(ctx.key)

    with app.test() as t:
        t.send(readings, Reading("a", NOW), key="a")
        t.send(readings, Reading("wrong", NOW + YEAR), key="wrong")
        assert t.read("silent") == []
        t.send(readings, Reading("b", NOW + 2 * HOUR), key="b")
        assert [record.value for record in t.read("silent")] == ["a"]


@pytest.mark.parametrize("is_rekeyed", [False, True])
def test_a_join_on_a_backlog_stays_in_order(is_rekeyed: bool) -> None:
    app = fl.App("plant")
    left, right = (app.topic(name, value=Reading, ts="at") for name in ("left", "right"))

    @app.join(left.repartition(name="again") if is_rekeyed else left, right, within="1m", to="out")
    def pair(one: Reading, other: Reading) -> int:
        return one.at

    times = [NOW - hours * HOUR for hours in range(20, 0, -1)]
    with app.test(partitions=2) as t:
        with t.backlog():
            for at in times:
                for topic in (left, right):
                    t.send(topic, Reading("k", at), key="k")
                if at == times[2]:
                    t.send(left, Reading("k", NOW + YEAR), key="k")
        assert [record.value for record in t.read("out")] == times


def test_watermarks_do_not_carry_a_wrong_time() -> None:
    plant = Plant("ts by")
    with plant.app.test(partitions=2) as t:
        with t.backlog():
            for at in (NOW, NOW + YEAR, NOW + 1):
                plant.send(t, "a", at, partition=0)
            sandbox = Sandbox.of(t)
            writer = next(iter(sandbox.running().values()))
            for _ in range(2):
                sandbox.process(writer, limit=1)
                sandbox.commit()
        watermarks = [one for one in t.read_raw("plant-by-0-repartition") if one.key is None]
    assert max(read_watermark(watermark.value or b"")[1] for watermark in watermarks) == NOW + 1
    assert max(watermark.timestamp for watermark in watermarks) == NOW + 1


def test_the_row_of_a_table_is_kept_but_does_not_move_time() -> None:
    app = fl.App("plant")
    states = app.table("states", value=str)

    @app.stream(states)
    def changes(state: str) -> str:
        return state

    hours = changes.count(name="hours", window=fl.tumbling("1h"))
    with app.test() as t:
        for key, at in (("a", NOW), ("wrong", NOW + YEAR), ("a", NOW + 1)):
            t.send(states, "on", key=key, timestamp=at)
        assert t.table(states)["wrong"] == "on"
        assert [window.value for window in t.windows(hours, "a")] == [2]


def test_idle_close_does_not_jump_to_a_wrong_first_record() -> None:
    app = fl.App("plant", max_ahead="1d")
    readings = app.topic("readings", value=Reading, ts="at")
    hours = readings.count(name="hours", window=fl.tumbling("1h"), idle_close="1m")
    with app.test() as t:
        t.send(readings, Reading("wrong", NOW + YEAR), key="wrong")
        t.advance("2m")
        t.send(readings, Reading("a", NOW), key="a")
        t.advance("2m")
        t.send(readings, Reading("a", NOW + HOUR), key="a")
        assert [window.value for window in t.windows(hours, "a")] == [1, 1]


def test_a_test_may_use_the_real_date() -> None:
    plant, now = Plant(), time.time_ns() // 1_000_000 + YEAR
    with plant.app.test() as t:
        plant.report(t, now)
        plant.send(t, "wrong", now + YEAR)
        plant.report(t, now)
        assert plant.counts(t) == (20, 20)


@given(st.lists(st.tuples(st.booleans(), st.integers(0, NOW))))
def test_time_is_the_latest_of_the_right_clocks(records: list[tuple[bool, int]]) -> None:
    horizon, stream_ms = Horizon(TimeRules()), 0
    for is_wrong, at in records:
        moved = horizon.judge(at + (NOW + DAY + 1) * is_wrong, stream_ms=stream_ms, wall_ms=NOW)
        assert (moved is None) == is_wrong
        stream_ms = max(stream_ms, moved or 0)
    assert stream_ms == max((at for is_wrong, at in records if not is_wrong), default=0)


@pytest.mark.parametrize("kind", ["plain", "async", "state"])
def test_a_step_before_a_window_passes_a_wrong_time_on_to_its_other_readers(kind):
    def plain(n: int) -> int:
        return n

    async def waits(n: int) -> int:
        return await asyncio.sleep(0, n)

    def with_state(n: int, state: fl.State[int]) -> int:
        return n

    app = fl.App("app")
    step = app.stream(app.topic("in", value=int), to="out")(
        {"plain": plain, "async": waits, "state": with_state}[kind]
    )
    hourly = step.count(name="hourly", window=fl.tumbling("1h"), late="late")
    with app.test() as t:
        for n, ahead_ms in enumerate([0, 5 * 365 * 86_400_000, 1]):
            t.send("in", n, key="k", timestamp=t.now_ms + ahead_ms)
        assert [[r.value for r in t.read(topic)] for topic in ("out", "late")] == [[0, 1, 2], [1]]
        assert [window.value for window in t.windows(hourly, "k")] == [2]
