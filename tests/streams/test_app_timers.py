"""Timers of steps with state."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

import flowlog as fl
from flowlog.errors import FlowlogError


class Alarms:
    """A record's value says in how many ms its key's timer fires; -1 cancels, 7 fails."""

    def __init__(self) -> None:
        self.app = app = fl.App("shop", on_error="skip")
        self.delays = app.topic("delays", value=int)
        self.out = app.topic("out", value=int)

        @app.stream(self.delays, to=self.out)
        def alarm(delay: int, ctx: fl.Ctx, set_at: fl.State[int]) -> int | None:
            set_at.value = ctx.timestamp
            if delay < 0:
                ctx.cancel_timer("ring")
            else:
                ctx.timer("ring", after=delay)
            assert delay != 7
            return None

        @alarm.on_timer("ring")
        def ring(set_at: fl.State[int]) -> int | None:
            return set_at.value

        self.alarm = alarm


RECORDS = st.lists(st.tuples(st.sampled_from("abc"), st.integers(-1, 7), st.integers(0, 6)))


@pytest.mark.thorough
@given(st.lists(RECORDS))
def test_each_timer_fires_once_in_order(commits: list[Any]) -> None:
    alarms = Alarms()
    timers: dict[str, tuple[int, str, int]] = {}
    wanted = []
    now = 0

    def fire() -> None:
        due = sorted(timer for timer in timers.values() if timer[0] <= now)
        wanted.extend(timers.pop(key) for _, key, _ in due)

    with alarms.app.test() as t:
        for records in commits:
            with t.one_commit():
                for key, delay, step in records:
                    at = max(0, now + step - 2)
                    now = max(now, at)
                    t.send(alarms.delays, delay, key=key, timestamp=at)
                    fire()
                    if delay < 0:
                        timers.pop(key, None)
                    elif delay != 7:
                        timers[key] = at + delay, key, at
                    fire()
        assert [(r.timestamp, r.key, r.value) for r in t.read(alarms.out)] == wanted


# processor/internals/StreamTaskTest#shouldPunctuateOnceStreamTimeAfterGap
def test_a_periodic_timer_fires_once_per_gap() -> None:
    app = fl.App("shop")
    records, out = app.topic("records", value=str), app.topic("out", value=str)

    @app.stream(records.filter(lambda value: value == "20"), to=out)
    def start(value: str, ctx: fl.Ctx, state: fl.State[int]) -> str | None:
        ctx.timer("tick", at=0, every="10ms")
        return None

    @start.on_timer("tick")
    def tick(ctx: fl.Ctx) -> str:
        return f"{ctx.key}@{ctx.timestamp}"

    fired = []
    with app.test() as t:
        for at in 20, 25, 142, 145, 155, 159, 160, 161:
            t.send(records, str(at), key="k", timestamp=at)
            fired += [(at, record.value) for record in t.read(out)]
            t.crash()
            t.restart(wipe_state=True)
    assert fired == [(20, "k@20"), (142, "k@140"), (155, "k@150"), (160, "k@160")]


def test_results_of_timers_are_not_late_when_time_jumps() -> None:
    alarms = Alarms()
    counts = alarms.alarm.count(name="counts", window=fl.tumbling("1s"))
    with alarms.app.test() as t:
        t.send(alarms.delays, 5, key="a", timestamp=0)
        t.send(alarms.delays, 5, key="b", timestamp=60_000)
        assert [(window.start, window.value) for window in t.windows(counts, "a")] == [(0, 1)]


@pytest.mark.parametrize(
    ("name", "options", "said"),
    [
        ("other", {"after": 1}, "no function handles"),
        ("again", {}, "either at= or after="),
        ("again", {"at": 10**18}, "not a timestamp in ms"),
        ("again", {"after": 0}, "must be later"),
    ],
)
def test_a_timer_that_cannot_work_fails_its_step(name: str, options: Any, said: str) -> None:
    app = fl.App("shop")
    records = app.topic("records", value=str)

    @app.stream(records)
    def step(value: str, ctx: fl.Ctx, state: fl.State[int]) -> None:
        again(ctx)

    @step.on_timer("again")
    def again(ctx: fl.Ctx) -> None:
        ctx.timer(name, **options)

    with app.test() as t, pytest.raises(FlowlogError, match=said):
        t.send(records, "", key="k")


def other_state(state: fl.State[str]) -> None: ...
def takes_value(value: int) -> None: ...
async def waits() -> None: ...
def other_result() -> str:
    return ""


@pytest.mark.parametrize(
    ("name", "handler", "said"),
    [
        ("new", other_state, "of another type"),
        ("new", other_result, "differ in type"),
        ("new", takes_value, "nothing can fill"),
        ("new", waits, "cannot be async"),
        ("ring", lambda: None, "two functions"),
    ],
)
def test_a_handler_that_does_not_fit_is_refused(name: str, handler: Any, said: str) -> None:
    with pytest.raises(FlowlogError, match=said):
        Alarms().alarm.on_timer(name)(handler)


def test_a_step_without_state_has_no_timers() -> None:
    with pytest.raises(FlowlogError, match="has no state"):
        fl.App("shop").stream("numbers")(takes_value).on_timer("due")(other_result)


def test_a_record_that_is_older_than_a_fired_timer_is_reported(
    caplog: pytest.LogCaptureFixture,
) -> None:
    app = fl.App("app")
    beats = app.topic("beats", value=int)

    @app.stream(beats)
    def watch(beat: int, ctx: fl.Ctx, last: fl.State[int]) -> None:
        ctx.timer("silent", after="30ms")

    @watch.on_timer("silent")
    def silent(last: fl.State[int]) -> None: ...

    with app.test() as t:
        for timestamp in (1, 40, 20):
            assert not caplog.text
            t.send(beats, 1, key="a", timestamp=timestamp)
    assert "after a later timer" in caplog.text


def watching(*, is_rekeyed: bool) -> fl.App:
    """Counts, by minute, the keys that were silent for 5 ms of the wall clock."""
    app = fl.App("app")
    pings = app.topic("pings", value=str)

    @app.stream(pings.by(str.lower, name="by-name") if is_rekeyed else pings, to="out")
    def watch(_: str, ctx: fl.Ctx, count: fl.State[int]) -> int | None:
        count.value = (count.value or 0) + 1
        ctx.timer("silent", after=5)
        return None

    @watch.on_timer("silent", wall_clock=True)
    def silent(count: fl.State[int]) -> int | None:
        return count.value

    watch.count(name="alarms", window=fl.tumbling("1m")).to("alarms")
    return app


@pytest.mark.thorough
@given(
    st.booleans(),
    st.lists(st.tuples(st.sampled_from("abc"), st.integers(0, 6)), max_size=8),
)
def test_wall_clock_timers_fire_once_and_leave_event_time_alone(
    is_rekeyed: bool, steps: list[Any]
) -> None:
    due: dict[str, int] = {}
    wanted = []
    with watching(is_rekeyed=is_rekeyed).test(partitions=2) as t:
        for number, (key, wait_ms) in enumerate(steps):
            t.send("pings", key, key=key, timestamp=number)
            due[key] = t.now_ms + 5
            t.advance(wait_ms)
            for name in [name for name, at_ms in due.items() if at_ms <= t.now_ms]:
                wanted.append((name, [step[0] for step in steps[: number + 1]].count(name)))
                del due[name]
        assert sorted((one.key, one.value) for one in t.read("out")) == sorted(wanted)
        assert [one.key.start for one in t.read("alarms")][:1] == [0][: len(wanted)]


@pytest.mark.parametrize("is_rekeyed", [False, True])
def test_a_backlog_is_read_before_wall_clock_timers_fire(is_rekeyed: bool) -> None:
    with watching(is_rekeyed=is_rekeyed).test(partitions=2) as t:
        for key in "ab":
            t.send("pings", key, key=key)
        t.crash()
        t.advance("1h")
        t.send("pings", "a", key="a")
        t.restart()
        assert [record.key for record in t.read("out")] == ["b"]


def test_a_step_may_have_timers_of_both_clocks() -> None:
    app = fl.App("app")

    @app.stream("ticks", to="out")
    def start(_: int, ctx: fl.Ctx, _state: fl.State[int]) -> str | None:
        if ctx.timestamp == 0:
            ctx.timer("wall", after=10, every=10)
            ctx.timer("stream", after=10)
        return None

    start.on_timer("wall", wall_clock=True)(lambda: "wall")

    @start.on_timer("stream")
    def stream(ctx: fl.Ctx) -> str:
        ctx.cancel_timer("wall")
        return "stream"

    with app.test() as t:
        t.send("ticks", 1, key="k", timestamp=0)
        t.send("ticks", 1, key="other", timestamp=3)
        for wait_ms in 9, 1, 35:
            t.advance(wait_ms)
        t.send("ticks", 1, key="k", timestamp=10)
        t.advance(100)
        found = [(record.value, record.timestamp) for record in t.read("out")]
        assert found == [("wall", 3), ("wall", 3), ("stream", 10)]
