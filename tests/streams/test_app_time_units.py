"""Event times that are not in milliseconds since 1970."""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Any

import pytest

import flowlog as fl
from flowlog.errors import ConfigError
from flowlog.streams.errors import ProcessingError
from flowlog.streams.testing import START_MS as NOW
from tests.streams.sandbox import Sandbox

DAY = 86_400_000
UNITS = [("seconds", NOW // 1000), ("microseconds", NOW * 1000), ("nanoseconds", NOW * 10**6)]


@dataclass
class Event:
    at: int


def counting(value: Any = dict, ts_unit: Any = None, **options: Any) -> tuple[fl.App, Any]:
    app = fl.App("site", **options)
    events = app.topic("events", value=value, ts="at", ts_unit=ts_unit)
    return app, events.count(name="minutes", window=fl.tumbling("1m"))


@pytest.mark.parametrize("form", [int, float, str])
@pytest.mark.parametrize(("unit", "at"), [*UNITS, ("seconds", 1_357_016_400)])
def test_another_unit_is_an_error_that_names_it_and_a_fix_that_works(
    unit: str, at: int, form: Any
) -> None:
    app, _ = counting()
    with app.test() as t, pytest.raises(ProcessingError, match=f"looks like {unit}") as raised:
        t.send("events", {"at": form(at)}, key="k")
    [advised] = re.findall(r'ts_unit="(\w+)"', str(raised.value))
    app, minutes = counting(ts_unit=advised)
    with app.test() as t:
        t.send("events", {"at": form(at)}, key="k")
        assert t.windows(minutes, "k")[0].start in (NOW, at * 1000)


@pytest.mark.parametrize("form", [int, float, str])
@pytest.mark.parametrize(("unit", "at"), UNITS)
def test_a_step_is_told_a_conversion_that_works(unit: str, at: int, form: Any) -> None:
    app = fl.App("site")

    @app.stream(app.topic("events", value=dict))
    def timed(event: dict) -> fl.Rec[str, int]:
        return fl.rec(1, key="k", timestamp=event["at"])

    timed.count(name="minutes", window=fl.tumbling("1m"))
    with (
        app.test() as t,
        pytest.raises(ProcessingError, match=f"timed.*looks like {unit}") as raised,
    ):
        t.send("events", {"at": form(at)})
    assert eval(str(raised.value.__cause__).partition("as in ")[2], {"time": form(at)}) == NOW


def test_every_record_in_seconds_is_a_dead_letter_if_the_app_says_so() -> None:
    app, minutes = counting(Event, on_error=fl.dlq())
    with app.test(partitions=2) as t:
        for second in range(4):
            t.send("events", Event(NOW // 1000 + second), key="k")
        assert (len(t.read_raw("site-dlq")), t.windows(minutes, "k")) == (4, [])


@pytest.mark.parametrize(("unit", "at"), UNITS)
def test_a_timer_in_another_unit_is_refused(unit: str, at: int) -> None:
    app = fl.App("site")

    @app.stream(app.topic("events", value=int))
    def remind(at: int, ctx: fl.Ctx, state: fl.State[int]) -> None:
        ctx.timer("due", at=at)

    remind.on_timer("due")(lambda: None)
    with app.test() as t, pytest.raises(ProcessingError, match=f"looks like {unit} \\S+ convert"):
        t.send("events", at, key="k")


def test_a_float_field_is_refused_until_it_has_a_unit() -> None:
    @dataclass
    class Measured:
        at: float

    with pytest.raises(ConfigError) as raised:
        counting(Measured)
    assert 'ts_unit="s" for seconds' in raised.value.hint
    app, minutes = counting(Measured, ts_unit="s")
    with app.test() as t:
        t.send("events", Measured(NOW / 1000), key="k")
        assert t.windows(minutes, "k")[0].start == NOW


@pytest.mark.parametrize(
    "times",
    [[0, 1000, 60_000, 14 * DAY + 5, 30 * DAY + 5], [20 * DAY], [NOW - 9000 * DAY], [10**10]],
)
def test_small_numbers_and_old_data_are_milliseconds(
    times: list[int], caplog: pytest.LogCaptureFixture
) -> None:
    app, minutes = counting(Event)
    with app.test() as t:
        for at in times:
            t.send("events", Event(at), key="k")
            assert t.windows(minutes, "k")[-1].start == at - at % 60_000
            t.crash()
            t.restart()
    assert "far from" not in caplog.text


def test_seconds_in_a_running_stream_are_named_and_do_not_stop_it(
    caplog: pytest.LogCaptureFixture,
) -> None:
    app, _ = counting(Event)
    with app.test() as t:
        for at in (NOW, NOW // 1000, NOW // 1000):
            t.send("events", Event(at), key="k")
    assert caplog.text.count("looks like seconds") == 1
    assert "events-0@1 (key 'k')" in caplog.text


def test_a_worker_warns_of_a_time_that_does_not_count_from_1970(
    caplog: pytest.LogCaptureFixture,
) -> None:
    sandbox = Sandbox(counting(Event)[0].topology(), partitions=1, now_ms=NOW)
    sandbox.start()
    sandbox.write("events", (b"k", b'{"at":5000}', NOW, None, None))
    sandbox.run()
    sandbox.close()
    assert "1970-01-01T00:00:05Z, far from its timestamp 2026-01-01" in caplog.text
