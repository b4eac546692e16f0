"""`fl.calendar` and `fl.custom_windows`, against a model that knows only local dates."""

from __future__ import annotations

import json
from collections.abc import Callable
from datetime import datetime
from typing import Any
from zoneinfo import ZoneInfo

import cloudpickle
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import flowlog as fl
from flowlog.errors import ConfigError
from flowlog.streams.errors import ProcessingError, StateError
from flowlog.streams.topology.describe import describe
from flowlog.streams.topology.identity.state_forms import form_change, state_form
from flowlog.streams.windows.kinds import WindowKind

HOUR = 3_600_000
DAY = 24 * HOUR


def at(text: str) -> int:
    return round(datetime.fromisoformat(text).timestamp() * 1000)


CLOCK_CHANGES = [
    ("Europe/Berlin", at("2026-03-29T01:00Z")),
    ("Europe/Berlin", at("2027-10-31T01:00Z")),
    ("America/Sao_Paulo", at("2017-10-15T03:00Z")),  # no midnight
    ("America/Havana", at("2025-11-02T05:00Z")),  # two midnights
    ("Australia/Lord_Howe", at("2026-04-04T15:00Z")),  # half an hour
    ("Pacific/Apia", at("2011-12-30T10:00Z")),  # a day is left out
]
LABELS = {"day": "%F", "week": "%G-%V", "month": "%Y-%m", "year": "%Y"}


def label(unit: str, tz: str, timestamp_ms: int) -> str:
    return datetime.fromtimestamp(timestamp_ms // 1000, ZoneInfo(tz)).strftime(LABELS[unit])


def slow_bounds(unit: str, tz: str, timestamp_ms: int) -> tuple[int, int]:
    """Search in both directions for where the local date's label changes."""
    own = label(unit, tz, timestamp_ms)
    first = last = timestamp_ms
    for step in (2**n for n in reversed(range(36))):
        first -= step * (label(unit, tz, first - step) == own)
        last += step * (label(unit, tz, last + step) == own)
    return first, last + 1


@pytest.mark.parametrize("unit", LABELS)
def test_a_calendar_window_is_all_times_with_the_same_local_date(unit: Any) -> None:
    for tz, change_ms in CLOCK_CHANGES:
        window = fl.calendar(unit, tz=tz)
        for time_ms in change_ms - DAY, change_ms - 1, change_ms, change_ms + 63 * DAY:
            assert window.checked_bounds(time_ms) == slow_bounds(unit, tz, time_ms)


def test_an_hour_that_comes_again_after_midnight_belongs_to_the_new_day() -> None:
    midnight_ms = at("2010-11-07T02:30Z")  # A minute later, clocks went back to 23:01.
    start_ms, _ = fl.calendar("day", tz="America/St_Johns").checked_bounds(midnight_ms + HOUR // 2)
    assert start_ms == midnight_ms


class Sums:
    def __init__(self, window: WindowKind, on_error: Any = "stop", **options: Any) -> None:
        self.app = fl.App("app", on_error=on_error)
        self.numbers = self.app.topic("numbers", value=int)

        @self.app.table(self.numbers, window=window, **options)
        def sums(seen: list[int], number: int) -> list[int]:
            return [*seen, 100 // number]

        self.table: fl.WindowedTable[str, list[int]] = sums
        self.out = self.app.topic("out", key=fl.Windowed[str], value=list[int])
        sums.to(self.out)


STEPS = st.tuples(st.sampled_from("ab"), st.integers(-10, 30))


@pytest.mark.thorough
@settings(max_examples=30)
@given(
    st.sampled_from(CLOCK_CHANGES),
    st.sampled_from(["day", "day", "week", "month"]),
    st.sampled_from(["update", "close", fl.changes(), fl.every("3h")]),
    st.sampled_from([0, 2 * HOUR]),
    st.lists(STEPS, min_size=6, max_size=14),
)
def test_calendar_windows_equal_the_model(
    change: tuple[str, int], unit: Any, emit: Any, grace_ms: int, steps: list[Any]
) -> None:
    tz, time_ms = change[0], change[1] - 30 * HOUR
    sums = Sums(fl.calendar(unit, tz=tz, grace=grace_ms, retention="90d"), emit=emit, late="late")
    expected: dict[fl.Windowed[str], list[int]] = {}
    stream_time_ms, late_count, out = -1, 0, []
    with sums.app.test() as t:
        for number, (key, half_hours) in enumerate(steps, 1):
            time_ms += half_hours * HOUR // 2
            stream_time_ms = max(stream_time_ms, time_ms)
            start_ms, end_ms = slow_bounds(unit, tz, time_ms)
            if end_ms + grace_ms <= stream_time_ms:
                late_count += 1
            else:
                expected.setdefault(fl.Windowed(key, start_ms, end_ms), []).append(100 // number)
            t.send(sums.numbers, number, key=key, timestamp=time_ms)
            out += t.read(sums.out)
            closed = {w for w in expected if (w.end or 0) + grace_ms <= stream_time_ms}
            if emit == "close":
                assert len(out) == len(closed)
            latest = {record.key: record.value for record in out}
            is_held = emit not in ("update", fl.changes())
            assert all(latest[w] == expected[w] for w in (closed if is_held else expected))
        assert len(t.read_raw("late")) == late_count
        assert {
            fl.Windowed(key, w.start, w.end): (w.value, w.closed)
            for key in "ab"
            for w in t.windows(sums.table, key)
        } == {w: (value, w in closed) for w, value in expected.items()}


def short_and_long(timestamp_ms: int) -> tuple[int, int]:
    """[0, 10), [10, 100), [100, 110), and so on."""
    start_ms = timestamp_ms - timestamp_ms % 100
    is_short = timestamp_ms < start_ms + 10
    return (start_ms, start_ms + 10) if is_short else (start_ms + 10, start_ms + 100)


UNEVEN = fl.custom_windows(short_and_long, longest=90)


def test_a_query_finds_only_windows_that_overlap_its_times() -> None:
    sums = Sums(UNEVEN)
    with sums.app.test() as t:
        for time_ms in 5, 50, 105:
            t.send(sums.numbers, 1, key="k", timestamp=time_ms)
        assert [w.start for w in t.windows(sums.table, "k", since=10)] == [10, 100]
        assert [w.start for w in t.windows(sums.table, "k", since=9, until=100)] == [0, 10]


def test_an_idle_stream_closes_a_short_window_and_not_the_next() -> None:
    sums = Sums(UNEVEN, emit="close", idle_close="1m")
    with sums.app.test() as t:
        for time_ms in 5, 10:
            t.send(sums.numbers, 1, key="k", timestamp=time_ms)
            t.advance("1m")
        assert [(out.key.start, out.key.end) for out in t.read(sums.out)] == [(0, 10), (10, 100)]


def test_expired_windows_leave_nothing_in_the_changelog() -> None:
    sums = Sums(fl.custom_windows(short_and_long, longest=90, retention=100))
    with sums.app.test() as t:
        for time_ms in 5, 50, 1000, 1001:
            t.send(sums.numbers, 1, key="k", timestamp=time_ms)
        rows = {record.key: record.value for record in t.read_raw("app-sums-changelog")}
        assert sum(value is not None for value in rows.values()) == 3  # window, end, offsets


def test_days_add_up_to_months_behind_a_repartition_on_a_backlog() -> None:
    app = fl.App("app")
    sales = app.topic("sales", value=str)
    days = sales.by(lambda shop: shop, name="by-shop").count(
        name="days", window=fl.calendar("day", tz="Europe/Berlin"), emit="close"
    )
    months = app.table(
        days,
        by=lambda _: "all",
        name="months",
        window=fl.calendar("month", tz="Europe/Berlin"),
        emit="close",
        agg=fl.agg(days=fl.count(), sales=fl.sum(lambda count: count)),
    )
    out = app.topic("out", key=fl.Windowed[str], value=dict[str, int])
    months.to(out)
    first_ms, end_ms = at("2026-10-01T00:00+02:00"), at("2026-11-01T00:00+01:00")
    with app.test(partitions=3) as t:
        with t.backlog():
            for number, time_ms in enumerate(range(first_ms, end_ms + 5 * DAY, HOUR)):
                t.send(sales, "ab"[number % 2], timestamp=time_ms, partition=number % 3)
        assert [(record.key, record.value) for record in t.read(out)] == [
            (fl.Windowed("all", first_ms, end_ms), {"days": 62, "sales": 31 * 24 + 1})
        ]


def test_the_first_day_of_1970_is_cut_off_at_its_start() -> None:
    sums = Sums(fl.calendar("day", tz="Europe/Berlin"))
    with sums.app.test() as t:
        for time_ms in 0, 1:
            t.send(sums.numbers, 100, key="k", timestamp=time_ms)
        assert [(w.start, w.end, w.value) for w in t.windows(sums.table, "k")] == [
            (0, 23 * HOUR, [1, 1])
        ]


@pytest.mark.parametrize(
    ("bounds", "said"),
    [
        (lambda ms: (0, 10 // (ms == 1 or ms % 9 == 0)), "ZeroDivisionError"),
        (lambda ms: None, "None, not two ints"),
        (lambda ms: (0.0, 10.0), "not two ints"),
        (lambda ms: (0, 5), "does not contain it"),
        (lambda ms: (0, 11), "longer than longest='10ms'"),
        (lambda ms: (0, 8 if ms == 5 else 10), r"that of 0 is \[0, 10\)"),
        (lambda ms: (ms, ms + 10), "only one"),
        (lambda ms: (5, 6) if ms == 5 else (0, 10), "overlap"),
    ],
)
def test_a_function_that_contradicts_itself_fails_the_record(
    bounds: Callable[[int], Any], said: str
) -> None:
    sums = Sums(fl.custom_windows(bounds, longest=10))
    with sums.app.test() as t, pytest.raises(ProcessingError, match=said), t.backlog():  # noqa: PT012  # The backlog raises at its end.
        t.send(sums.numbers, 1, key="k", timestamp=1)
        t.send(sums.numbers, 1, key="k", timestamp=5)


def test_a_window_whose_first_record_is_skipped_takes_the_next() -> None:
    sums = Sums(UNEVEN, on_error="skip", emit="close")
    with sums.app.test() as t:
        t.send(sums.numbers, 0, key="k", timestamp=1)
        t.send(sums.numbers, 50, key="k", timestamp=2)
        t.crash()
        t.restart(wipe_state=True)
        t.send(sums.numbers, 1, key="k", timestamp=10)
        assert [record.value for record in t.read(sums.out)] == [[2]]


@pytest.mark.parametrize("wipe_state", [False, True])
def test_a_task_does_not_start_if_a_stored_window_has_changed(wipe_state: bool) -> None:
    size_ms = 10
    window = fl.custom_windows(
        lambda ms: (ms - ms % size_ms, ms - ms % size_ms + size_ms), longest=10
    )
    sums = Sums(window)
    with sums.app.test() as t:
        t.send(sums.numbers, 1, key="k", timestamp=9)
        t.crash()
        size_ms = 5
        with pytest.raises(StateError, match=r"\[0, 10\) is stored, and is now \[0, 5\)"):
            t.restart(wipe_state=wipe_state)


def test_the_start_check_tells_time_zones_apart() -> None:
    before, now = (
        state_form(Sums(fl.calendar("day", tz=tz)).table._as_node()) for tz in ("UTC", "Asia/Tokyo")
    )
    assert form_change(before, now) == (
        "windows changed from calendar(day,UTC) to calendar(day,Asia/Tokyo)"
    )


def test_calendar_windows_can_be_described_and_sent_to_workers() -> None:
    window = fl.calendar("day", tz="UTC")
    assert cloudpickle.loads(cloudpickle.dumps(window)) == window
    assert "calendar(day,UTC)" in json.dumps(describe(Sums(window).app.topology()))


def test_windows_of_different_functions_are_not_joined() -> None:
    app = fl.App("app")
    left, right = (
        app.topic(name, value=int).count(name=f"{name}s", window=window, emit="close")
        for name, window in [("a", UNEVEN), ("b", fl.custom_windows(lambda _: (0, 9), longest=90))]
    )
    with pytest.raises(ConfigError, match="one to one"):
        app.join(left, right, within=90)


@pytest.mark.parametrize(
    "make",
    [
        lambda: fl.calendar("days", tz="UTC"),  # type: ignore[arg-type]  # the mistake
        lambda: fl.calendar("day", tz="Berlin"),
        lambda: fl.calendar("month", tz="UTC", retention="30d"),
        lambda: fl.custom_windows(short_and_long, longest=0),
        lambda: fl.custom_windows("1d", longest="1d"),  # type: ignore[arg-type]  # the mistake
    ],
)
def test_windows_that_make_no_sense_are_refused(make: Any) -> None:
    with pytest.raises(ConfigError):
        make()


@pytest.mark.parametrize("shop_count", [1, 20])
@pytest.mark.parametrize("has_by", [False, True])
def test_open_days_are_written_after_a_repartition(has_by, shop_count):
    app = fl.App("shops")
    sales = app.topic("sales", key=str, value=str)
    day = fl.calendar("day", tz="UTC")

    @app.table(sales, window=day, emit="close", **{"by": lambda shop: shop} if has_by else {})
    def days(seen: list[str], shop: str) -> list[str]:
        return [*seen, shop]

    days.to("days")
    shops = [f"shop {number}" for number in range(shop_count)]
    with app.test(partitions=2) as t:
        for shop in shops:
            t.send(sales, shop, key=shop)
        t.deploy(app, partitions=4)
        t.advance("2d")
        for number in range(16):
            t.send(sales, f"later {number}", key=f"later {number}")
        assert sorted(one.value for one in t.read("days")) == [[shop] for shop in sorted(shops)]


def test_an_open_window_whose_end_an_earlier_release_has_moved_away_still_closes():
    sums = Sums(UNEVEN, emit="close")
    with sums.app.test() as t:
        t.send(sums.numbers, 1, key="k", timestamp=50)
        t.crash()
        [end] = [one.key for one in t.read_raw("app-sums-changelog") if one.value == b"100"]
        t.send_raw("app-sums-changelog", None, key=end)
        t.restart(wipe_state=True)
        t.send(sums.numbers, 1, key="other", timestamp=100)
        assert [(one.key.start, one.value) for one in t.read(sums.out)] == [(10, [100])]
