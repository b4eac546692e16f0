"""`ts=` reads ISO 8601 text, and numbers in the unit that `ts_unit=` names, on every path."""

import json
import sqlite3
import sys
import time
from contextlib import closing
from dataclasses import dataclass, make_dataclass
from datetime import UTC, datetime
from decimal import Decimal
from math import inf, nan, nextafter
from typing import TypedDict

import msgspec
import pyarrow as pa
import pytest
from hypothesis import given
from hypothesis import strategies as st

import flowlog as fl
from flowlog.errors import ConfigError
from flowlog.records.native import codec
from flowlog.streams import records
from flowlog.streams.errors import ProcessingError, TopologyError
from flowlog.streams.runtime.steps import batch_ways
from flowlog.streams.testing import START_MS
from flowlog.streams.topology.graph.time_readers import timestamp_reader
from flowlog.streams.topology.identity.checksums import is_other_origin, time_origins
from flowlog.streams.topology.identity.step_digests import StepDigests

NOON_MS = 1_767_614_400_000
"""2026-01-05T12:00:00Z"""


def iso(time_ms):
    return f"{datetime.fromtimestamp(time_ms // 1000, UTC):%FT%T}.{time_ms % 1000:03}999999Z"


FORMS = [
    pytest.param(str, None, iso, id="text"),
    pytest.param(float, "s", lambda ms: ms / 1000, id="seconds"),
    pytest.param(int, "ms", lambda ms: ms, id="milliseconds"),
    pytest.param(int, "us", lambda ms: ms * 1000 + 999, id="microseconds"),
    pytest.param(str, "ns", lambda ms: f"{ms}999999", id="nanoseconds in quotes"),
]
each_form = pytest.mark.parametrize(("kind", "unit", "written"), FORMS)
TIMES = [START_MS + 1_001 * number for number in range(200)]
PER_MINUTE = [60, 60, 60, 20]


def read(value, unit=None):
    return timestamp_reader("at", dict, unit)({"at": value})


def line_class(kind):
    return make_dataclass("Line", [("host", str), ("at", kind)])


def send_lines(t, written, topic="lines", times=TIMES):
    with t.backlog():
        for time_ms in times:
            t.send_raw(topic, json.dumps({"host": "a", "at": written(time_ms)}).encode(), key=b"a")


@pytest.mark.parametrize(
    ("text", "after_noon_ms"),
    [
        ("2026-01-05T12:00:00Z", 0),
        ("2026-01-05t12:00:00.5z", 500),
        ("2026-01-05T12:00:00.999999999Z", 999),
        ("2026-01-05T13:00:00.123456+01:00", 123),
        ("2026-01-05T06:30:00,123-0530", 123),
        ("2026-01-05 14:00:01 +02", 1000),
        ("2026-01-05T12:01Z", 60_000),
        ("20260105T120001Z", 1000),
    ],
)
@pytest.mark.parametrize("unit", [None, "s"])
def test_iso_text_is_read_and_cut_to_the_millisecond(text, after_noon_ms, unit):
    assert read(text, unit) == NOON_MS + after_noon_ms


@given(st.integers(10**12, 4 * 10**12), st.integers(0, 999_999))
def test_numbers_are_exact_to_the_millisecond(time_ms, more_ns):
    seconds = f"{time_ms // 1000}.{time_ms % 1000:03}"
    exact, time_ns = f"{seconds}{more_ns:06}", time_ms * 10**6 + more_ns
    assert {
        *(read(one, "s") for one in (float(seconds), exact, Decimal(exact))),
        *(read(one, "ms") for one in (time_ms, time_ms + 0.75, str(time_ms))),
        *(read(one, "us") for one in (time_ns // 1000, float(time_ns // 1000))),
        *(read(one, "ns") for one in (time_ns, str(time_ns), float(time_ms * 10**6))),
    } == {time_ms}


def test_a_float_that_arithmetic_has_left_just_below_a_window_counts_in_it():
    assert read(nextafter(NOON_MS / 1000, 0), "s") == NOON_MS


@pytest.mark.parametrize("text", ["20260105", "1767010112345", "20260105.12", "20260105e10", "0"])
def test_digits_without_a_unit_are_never_a_date(text):
    with pytest.raises(ValueError, match=r"a number without a unit.*ts_unit="):
        read(text)


@pytest.mark.parametrize("unit", [None, "s"])
@pytest.mark.parametrize(
    "value",
    [
        *("", "now", "Jan  5 12:00:00", "2026-01-05+02:00", "2026-01-05T12.5", "20260105-12"),
        *("2026-02-30T12:00Z", "2026-01-05T12:00+01:99", "1_767_614_400", "nan", "1e999"),
        *(None, nan, inf, [1], {"seconds": 1}),
    ],
)
def test_what_is_no_time_is_an_error_that_shows_it(value, unit):
    with pytest.raises((TypeError, ValueError), match="is not a") as raised:
        read(value, unit)
    assert repr(value) in str(raised.value)


def test_a_bool_has_no_unit():
    with pytest.raises(TypeError, match="True, which is not"):
        read(True, "s")


@pytest.mark.parametrize("unit", [None, "s"])
def test_a_missing_field_is_named_beside_those_that_exist(unit):
    app = fl.App("logs")
    app.topic("lines", value=dict, ts="@timestamp", ts_unit=unit).to("out")
    with app.test() as t, pytest.raises(ProcessingError, match=r"no field '@timestamp'.*'time'"):
        t.send("lines", {"time": 1})


PER_SECOND = {"s": 1, "ms": 10**3, "us": 10**6, "ns": 10**9}


@pytest.mark.parametrize(
    ("named", "sent"), [(one, other) for one in PER_SECOND for other in PER_SECOND if one != other]
)
def test_a_wrong_unit_is_an_error_that_names_the_right_one(named, sent):
    with pytest.raises(ValueError, match=f'not fit ts_unit="{named}".*pass ts_unit="{sent}"'):
        read(NOON_MS // 1000 * PER_SECOND[sent], named)


def test_small_numbers_are_read_in_their_unit():
    assert [read(number, "s") for number in (0, 1.5, "60")] == [0, 1500, 60_000]


@pytest.fixture
def in_tokyo(monkeypatch):
    with monkeypatch.context() as patch:
        patch.setenv("TZ", "JST-9")
        time.tzset()
        yield
    time.tzset()


@pytest.mark.usefixtures("in_tokyo")
def test_text_without_a_zone_is_local_time_with_one_warning_whose_cure_works(caplog):
    records._warn_of_local_time.cache_clear()
    assert read("2026-01-05T21:00:00") == read("2026-01-05 21:00", "s") == NOON_MS
    [warning] = caplog.messages
    cure = eval(warning.partition("as in ts=")[2].partition(". An app")[0])
    assert timestamp_reader(cure, dict)({"at": "2026-01-05T12:00:00"}) == NOON_MS


@pytest.mark.parametrize(
    ("options", "problem"),
    [
        ({"ts": "at", "ts_unit": "seconds"}, "not a unit"),
        ({"ts": "at", "ts_unit": ["s"]}, "not a unit"),
        ({"ts_unit": "s"}, "needs ts="),
        ({"ts": "at", "ts_unit": "s", "value": line_class(datetime)}, "has no unit"),
    ],
)
def test_a_unit_that_cannot_apply_is_refused(options, problem):
    with pytest.raises(ConfigError, match=problem):
        fl.App("logs").topic("lines", **{"value": dict} | options)


def test_a_table_sends_its_unit_to_the_topic():
    with pytest.raises(ConfigError) as raised:
        fl.App("logs").table("lines", value=dict, ts="at", ts_unit="s")
    assert "app.topic('lines', value=..., ts=..., ts_unit='s')" in raised.value.hint


VALUE_TYPES = {
    "dict": lambda _: dict,
    "TypedDict": lambda kind: TypedDict("Line", {"host": str, "at": kind}),
    "dataclass": line_class,
    "Struct": lambda kind: msgspec.defstruct("Line", [("host", str), ("at", kind)]),
}


@each_form
@pytest.mark.parametrize("value_type", VALUE_TYPES)
def test_each_type_of_value_gives_the_same_times(kind, unit, written, value_type):
    app = fl.App("logs")
    app.topic("lines", value=VALUE_TYPES[value_type](kind), ts="at", ts_unit=unit).to("out")
    with app.test() as t:
        send_lines(t, written, times=TIMES[:3])
        assert [record.timestamp for record in t.read("out")] == TIMES[:3]


@each_form
def test_a_pattern_reads_them(kind, unit, written):
    app = fl.App("logs")
    app.topics_matching("lines-.*", value=dict, ts=lambda line: line["at"], ts_unit=unit).to("out")
    with app.test() as t:
        t.send("lines-eu", {"at": written(TIMES[1])})
        assert [record.timestamp for record in t.read("out")] == [TIMES[1]]


@pytest.mark.skipif(codec is None, reason="needs the native codec")
@each_form
@pytest.mark.parametrize("ts", ["at", lambda line: line.at], ids=["field", "function"])
def test_batches_of_columns_read_them(kind, unit, written, ts, monkeypatch):
    taken, take = [], batch_ways.ColumnWay._take
    monkeypatch.setattr(
        batch_ways.ColumnWay, "_take", lambda *given: taken.append(take(*given)) or taken[-1]
    )
    app = fl.App("logs")
    lines = app.topic("lines", value=line_class(kind), ts=ts, ts_unit=unit)
    minutes = lines.count(name="minutes", window=fl.tumbling("1m"))
    with app.test() as t:
        send_lines(t, written)
        assert [window.value for window in t.windows(minutes, "a")] == PER_MINUTE
    assert set(taken) == {True}


@each_form
@pytest.mark.parametrize("is_optional", [False, True])
def test_frames_read_them(kind, unit, written, is_optional):
    app, line = fl.App("logs"), line_class(kind | None if is_optional else kind)

    @app.stream(
        app.topic("lines", value=line, ts="at", ts_unit=unit), to=app.topic("out", value=line)
    )
    def same(frame: pa.Table) -> pa.Table:
        return frame

    with app.test() as t:
        send_lines(t, written)
        assert [record.timestamp for record in t.read("out")] == TIMES


@each_form
def test_a_backfill_reads_them(kind, unit, written):
    def logs():
        app = fl.App("logs")
        lines = app.topic("lines", value=line_class(kind), ts="at", ts_unit=unit)
        lines.count(name="total")
        return app, lines

    with logs()[0].test() as t:
        send_lines(t, written)
        app, lines = logs()
        minutes = lines.count(name="minutes", window=fl.tumbling("1m"), backfill=True)
        t.deploy(app)
        assert [window.value for window in t.windows(minutes, "a")] == PER_MINUTE


@pytest.mark.thorough
@pytest.mark.parametrize(("kind", "unit", "written"), [FORMS[1], FORMS[0]])
def test_files_in_any_order_are_counted_by_them(kind, unit, written, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name, times in ("a", TIMES[100:]), ("b", TIMES[:100]):
        rows = "".join(f"a,{written(time_ms)}\n" for time_ms in times)
        (tmp_path / f"{name}.csv").write_text(f"host,at\n{rows}")
    app, files = fl.App("logs"), fl.io.files("*.csv", value=line_class(kind), key="host")
    lines = app.source("lines", files, ts="at", ts_unit=unit)
    minutes = lines.count(name="minutes", window=fl.tumbling("1m"), emit="close")
    minutes.to(fl.io.sql("sqlite:///out.db", table="minutes"))
    app.run_once()
    with closing(sqlite3.connect("out.db")) as database:
        rows = database.execute("select value from minutes order by window_start").fetchall()
    assert [count for (count,) in rows] == PER_MINUTE


def counted(ts="at", unit=None):
    app = fl.App("logs")
    app.topic("lines", value=dict, ts=ts, ts_unit=unit).count(name="n", window=fl.tumbling("1m"))
    return app.topology()


def origin(*options):
    [(_, store)] = counted(*options).stores()
    return time_origins(store)["lines"]


def test_only_another_unit_changes_the_stored_description_of_the_time():
    assert (origin(), origin("at", "ms"), origin("at", "s")) == (
        "any:at",
        "any:at",
        "any:at in unit s",
    )


def test_another_unit_is_noticed_also_after_an_upgrade_of_python():
    def at(line):
        return line["at"]

    earlier = origin(at, "s").replace(f"{sys.version_info.minor}:", "1:", 1)
    assert not is_other_origin(earlier, origin(at, "s"))
    assert is_other_origin(earlier, origin(at, "ns"))


@pytest.mark.parametrize("ts", ["at", lambda line: line["at"]])
def test_another_unit_is_an_edit_for_flowlog_dev(ts):
    first, same, other = (StepDigests(counted(ts, unit)).parts for unit in ("s", "s", "ns"))
    assert first == same != other


BY_MINUTE = "select time_bucket(interval 1 minute, {}) as minute, count(*) as n from {} group by 1"


@dataclass
class Dated:
    at: int
    time: datetime


def counts_of_view(app, sql, written):
    app.view("minutes", sql, grace="0s").to("out")
    with app.test() as t:
        send_lines(t, written)
        return [json.loads(record.value)["n"] for record in t.read_raw("out")]


def test_a_view_never_takes_another_unit_for_milliseconds_and_its_hint_works():
    app = fl.App("logs")
    lines = app.topic("lines", value=line_class(int), ts="at", ts_unit="us")
    with pytest.raises(TopologyError) as raised:
        app.view("wrong", BY_MINUTE.format('epoch_ms("at")', "lines"), grace="0s")
    assert "read a step whose results have that time as a datetime" in raised.value.hint

    @app.stream(lines)
    def dated(line, ctx: fl.Ctx) -> Dated:
        return Dated(line.at, datetime.fromtimestamp(ctx.timestamp / 1000, UTC))

    sql = BY_MINUTE.format("time", "dated")
    assert counts_of_view(app, sql, lambda ms: ms * 1000) == PER_MINUTE[:-1]


def test_a_view_asks_for_text_as_a_datetime_and_that_works():
    app, sql = fl.App("logs"), BY_MINUTE.format('"at"::timestamptz', "lines")
    app.topic("lines", value=line_class(str), ts="at")
    with pytest.raises(TopologyError) as raised:
        app.view("wrong", sql, grace="0s")
    assert "declare it as a datetime" in raised.value.hint
    app = fl.App("logs")
    app.topic("lines", value=line_class(datetime), ts="at")
    assert counts_of_view(app, BY_MINUTE.format('"at"', "lines"), iso) == PER_MINUTE[:-1]


def test_a_view_goes_by_an_int_that_is_said_to_be_milliseconds():
    app = fl.App("logs")
    app.topic("lines", value=line_class(int), ts="at", ts_unit="ms")
    assert counts_of_view(app, BY_MINUTE.format('epoch_ms("at")', "lines"), int) == PER_MINUTE[:-1]
