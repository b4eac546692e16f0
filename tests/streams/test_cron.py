"""`@app.cron`."""

import random
from collections.abc import Iterator
from datetime import datetime

import pytest

import flowlog as fl
from flowlog.errors import ConfigError
from flowlog.streams.control.planning.rebuild_plan import refuse
from flowlog.streams.control.resources.inventory import Inventory
from flowlog.streams.errors import StateError, TopologyError
from flowlog.streams.operators.steps.cron_schedule import CronSchedule
from flowlog.streams.stored.versions import Versions
from flowlog.streams.testing import START_MS
from flowlog.streams.transports.memory.admin import MemoryAdmin

HOUR_MS = 3_600_000
BUILDING, STOPPING, HANDOVER = (
    Versions(1, next=2, step=step) for step in ("building", "stopping", "handover")
)


def switched(last_hour):
    return Versions(2, live=2, last_ticks={"hourly-cron": START_MS + last_hour * HOUR_MS})


def hour_of(ctx):
    return (ctx.timestamp - START_MS) // HOUR_MS


def plain(ctx: fl.Ctx) -> int:
    return hour_of(ctx)


async def waiting(ctx: fl.Ctx) -> int:
    return hour_of(ctx)


def generator(ctx: fl.Ctx) -> Iterator[int]:
    yield hour_of(ctx)


def hourly_app(function=plain, **options):
    app = fl.App("clock", **options)
    return app, app.cron("0 * * * *", to="out", name="hourly")(function)


def values(t, topic="out"):
    return [record.value for record in t.read(topic)]


@pytest.mark.parametrize("function", [plain, waiting, generator])
def test_each_tick_runs_once_whatever_the_partition_count(function):
    app, _ = hourly_app(function)
    with app.test(partitions=3) as t:
        t.advance("59m")
        assert values(t) == []
        t.advance("1m")
        (record,) = t.read("out")
        assert (record.key, record.value, record.timestamp) == ("hourly", 1, t.now_ms)
        t.restart(wipe_state=True)
        t.advance("150m")
        assert values(t) == [2, 3]


def test_the_function_needs_no_parameter_and_stays_callable():
    app = fl.App("clock")

    @app.cron("*/10 * * * * *", to="out")
    def often(word="tick") -> fl.Rec[int, str]:
        return fl.rec(word, key=7)

    assert often("tock").value == "tock"
    with app.test() as t:
        t.advance("25s")
        assert [(one.key, one.value) for one in t.read("out")] == [(7, "tick")] * 2


def test_of_the_ticks_that_were_missed_the_latest_runs(caplog):
    app, _ = hourly_app()
    with app.test() as t:
        t.crash()
        t.advance("330m")
        t.restart(wipe_state=True)
        assert values(t) == [5]
        t.advance("30m")
        assert values(t) == [6]
    assert caplog.text.count("behind, so it runs only its latest tick") == 1


@pytest.mark.parametrize("at", ["now", "flushed", "committed"])
def test_a_crash_around_the_commit_writes_the_result_once(at):
    app, _ = hourly_app()
    with app.test() as t:
        with t.one_commit():
            t.advance("1h")
            t.crash(at=at)
        t.restart()
        t.advance("1h")
        assert values(t) == [1, 2]


def test_a_failed_tick_follows_the_error_policy():
    app = fl.App("clock")

    @app.cron("0 * * * *", to="out", on_error=fl.dlq())
    def hourly(ctx: fl.Ctx) -> int:
        return 6 // (hour_of(ctx) - 2)

    with app.test() as t:
        t.advance("3h")
        assert values(t) == [-6, 6]
        assert len(t.read_raw("clock-dlq")) == 1


@pytest.mark.parametrize("function", [plain, waiting])
@pytest.mark.parametrize("is_rekeyed", [False, True])
def test_ticks_close_the_windows_behind_them(function, is_rekeyed):
    app, hourly = hourly_app(function)
    source = hourly.by(lambda _: "all", name="all", key=str) if is_rekeyed else hourly
    source.count(name="counts", window=fl.tumbling("2h"), emit="close").to("counted")
    with app.test() as t:
        t.advance("5h")
        assert values(t, "counted") == [1, 2]


def test_a_changed_schedule_begins_when_it_is_deployed():
    app, hourly = hourly_app()
    with app.test() as t:
        t.advance("100m")
        hourly._as_node().parents[0].cron = CronSchedule("30 * * * *", "UTC")
        t.restart()
        assert values(t) == [1]
        t.advance("50m")
        assert values(t) == [2]


def ms(text):
    return int(datetime.fromisoformat(text).timestamp()) * 1000


@pytest.mark.parametrize(
    ("expression", "after", "ticks"),
    [
        ("30 2 * * *", "2026-03-29T00:00+01", ["2026-03-29T03:00+02", "2026-03-30T02:30+02"]),
        ("30 2 * * *", "2026-10-25T00:00+02", ["2026-10-25T02:30+02", "2026-10-26T02:30+01"]),
        ("30 2 * * *", "2026-10-25T02:15+01", ["2026-10-26T02:30+01"]),
        ("0 * * * *", "2026-10-25T01:30+02", ["2026-10-25T02:00+02", "2026-10-25T02:00+01"]),
    ],
)
def test_daylight_saving_changes(expression, after, ticks):
    schedule, at_ms = CronSchedule(expression, "Europe/Berlin"), ms(after)
    assert [at_ms := schedule.next_after(at_ms) for _ in ticks] == [*map(ms, ticks)]


@pytest.mark.parametrize("expression", ["30 2 * * *", "*/20 * * * *", "15,45 1-3 * * *"])
def test_the_latest_tick_is_the_one_that_stepping_finds(expression):
    schedule, pick = CronSchedule(expression, "Europe/Berlin"), random.Random(0)
    for day in "2026-03-28T00:00Z", "2026-10-24T00:00Z":
        ticks = [schedule.next_after(ms(day))]
        while ticks[-1] < ms(day) + 30 * HOUR_MS:
            ticks.append(schedule.next_after(ticks[-1]))
        for until_ms in (ms(day) + pick.randrange(22 * HOUR_MS, 28 * HOUR_MS) for _ in range(20)):
            expected = max(tick for tick in ticks if tick <= until_ms)
            assert schedule.latest(ticks[0], until_ms=until_ms) == expected


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({"expression": "0 25 * * *"}, "bad hour"),
        ({"expression": "hourly"}, "not a cron expression"),
        ({"expression": "0 0 30 2 *"}, "bad day"),
        ({"expression": "0 0 */30 2 MON#5"}, "matches no date"),
        ({"expression": plain}, "needs an expression"),
        ({"expression": "0 * * * *", "tz": "Berlin"}, "time zone"),
    ],
)
def test_a_wrong_schedule_is_refused(arguments, message):
    with pytest.raises(ConfigError, match=message):
        fl.App("clock").cron(**arguments)


def test_a_wrong_function_is_refused():
    app, _ = hourly_app()

    def with_value(now: datetime) -> int:
        return 1

    def without_result() -> int:
        pass

    with pytest.raises(ConfigError, match="no value to pass"):
        app.cron("0 * * * *")(with_value)
    with pytest.raises(ConfigError, match="returns nothing"):
        app.cron("0 * * * *")(without_result)
    app.cron("0 * * * *", name="hourly")(plain)
    with pytest.raises(TopologyError, match="two steps"):
        app.topology()


def test_a_cron_may_have_state_or_no_result():
    app, calls = fl.App("clock"), []

    @app.cron("0 * * * *")
    def hourly(state: fl.State[int]) -> None:
        state.value = (state.value or 0) + 1
        calls.append(state.value)

    with app.test() as t:
        t.advance("2h")
    assert calls == [1, 2]


@pytest.mark.parametrize("is_rekeyed", [False, True])
def test_a_rebuild_is_refused_only_if_state_depends_on_earlier_ticks(is_rekeyed):
    app, hourly = hourly_app(version=2)
    refuse(hourly_app(version=2)[0].topology())
    (hourly.by(str, name="by-hour") if is_rekeyed else hourly).count(name="counts")
    with pytest.raises(StateError, match=r"hourly-cron .* is a cron that feeds state"):
        refuse(app.topology())


@pytest.mark.thorough
@pytest.mark.parametrize("function", [plain, waiting])
def test_the_results_survive_faults(function):
    fl.testing.check(hourly_app(function)[0], lambda t: t.advance("4h"), runs=3)


def test_check_runs_the_cron():
    app, calls = fl.App("clock"), []

    @app.cron("0 * * * *", to="out")
    def hourly() -> int:
        calls.append(1)
        return len(calls)

    with pytest.raises(AssertionError, match="calls"):
        fl.testing.check(app, lambda t: t.advance("4h"))


def test_a_reset_and_a_rebuild_know_its_topic():
    app, _ = hourly_app()
    with app.test() as t:
        positions = MemoryAdmin(t._worker.cluster, None).positions("clock")
    assert Inventory("clock", positions, {}, (), ()).cron_topics == {"clock-hourly-cron"}


@pytest.mark.parametrize(
    ("version", "story"),
    [
        (1, [(BUILDING, [1]), (STOPPING, []), (BUILDING, [2, 3])]),
        (2, [(BUILDING, []), (HANDOVER, []), (switched(last_hour=1), [2, 3])]),
        (2, [(BUILDING, []), (HANDOVER, []), (switched(last_hour=2), [3])]),
    ],
)
def test_each_tick_runs_in_one_version_only(version, story):
    """Each state of the version log lasts an hour."""
    calls = []

    def note(ctx: fl.Ctx) -> int:
        calls.append(hour_of(ctx))
        return 0

    with hourly_app(note, version=version)[0].test() as t:
        for versions, hours in story:
            t._worker.session.context.guard._log.versions = versions
            t.advance("1m")
            t.advance("59m")
            assert calls == hours
            calls.clear()
