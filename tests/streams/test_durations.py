from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime, timedelta

import pytest

import flowlog as fl
from flowlog.errors import ConfigError
from flowlog.streams import durations
from flowlog.streams.durations import to_ms, to_text


@pytest.mark.parametrize(
    ("duration", "expected_ms"),
    [
        ("250ms", 250),
        ("30s", 30_000),
        ("1m", 60_000),
        ("1.5h", 5_400_000),
        ("1h30m", 5_400_000),
        ("7d", 604_800_000),
        (90, 90),
        (timedelta(minutes=2), 120_000),
    ],
)
def test_a_duration_is_milliseconds(duration: str | int | timedelta, expected_ms: int) -> None:
    assert to_ms(duration) == expected_ms


@pytest.mark.parametrize("text", ["250ms", "90s", "5m", "36h", "3d", "2w"])
def test_a_duration_is_said_as_people_write_it(text: str) -> None:
    assert to_text(to_ms(text)) == text


@pytest.mark.parametrize("duration", ["", "1", "1 parsec", "m", "1m x", -1, timedelta(-1)])
def test_what_is_no_duration_is_refused(duration: str | int | timedelta) -> None:
    with pytest.raises(ConfigError):
        to_ms(duration)


@pytest.fixture
def warned(caplog, monkeypatch):
    """A function that gives the warnings about durations so far."""
    monkeypatch.setattr(durations, "_WARNED", set())
    return lambda: [text for text in caplog.messages if "milliseconds. Write" in text]


@pytest.mark.parametrize("number", [1, 5, 60, 300, 3600, 86_400])
def test_a_number_that_seems_to_mean_seconds_is_milliseconds_with_one_warning(number, warned):
    assert {fl.tumbling(number).size_ms for _ in range(2)} == {number}
    (warning,) = warned()
    assert warning.startswith(f"{__file__}:")
    assert warning.endswith(f'Write "{number}s" for seconds, or "{number}ms" to keep it')


@pytest.mark.parametrize(
    "duration", [100, 250, 1500, 60_000, 86_400_000, "60ms", timedelta(0, 0.06)]
)
def test_a_usual_number_of_milliseconds_or_a_unit_gets_no_warning(duration, warned):
    fl.tumbling(duration, grace=0)
    assert not warned()


def test_the_bounds_of_a_join_are_warned_of(warned):
    app = fl.App("shop")
    left, right = app.topic("left", value=int), app.topic("right", value=int)

    @app.join(left, right, within=(-60, 0))
    def both(first: int, second: int) -> int:
        return first + second

    assert 'Write "-60s"' in warned()[0]


def test_a_timer_is_warned_of_only_if_its_number_is_not_computed(warned):
    app = fl.App("shop")

    @app.stream(app.topic("in", value=int))
    def remind(left_ms: int, ctx: fl.Ctx, state: fl.State[int]) -> None:
        ctx.timer("due", after=left_ms)
        ctx.timer("due", after=30)

    @remind.on_timer("due")
    def due() -> None: ...

    with app.test() as test:
        test.send("in", 7, key="a")
        test.send("in", 60, key="a")
    (warning,) = warned()
    assert "the duration 30 " in warning


@pytest.mark.thorough
@pytest.mark.parametrize(
    "sql",
    [
        "select time_bucket(interval '60 ms', at) as start, count(*) as n from ticks group by all",
        "select count(*) over (order by at range interval '60 ms' preceding) as n from ticks",
    ],
)
def test_the_milliseconds_that_a_view_computes_get_no_warning(sql, warned):
    app = fl.App("shop")
    app.topic("ticks", value=Tick, ts="at")
    app.view("counts", sql.replace(" at", ' "at"'), grace="5ms")
    app.topology()
    assert not warned()


@dataclass
class Tick:
    at: datetime
