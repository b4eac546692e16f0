"""Typed times, durations and sizes have one meaning, or are refused."""

import time
from datetime import datetime

import pytest
from hypothesis import given
from hypothesis import strategies as st

from flowlog.base.text_values import likely_unit, parse_duration, parse_size, parse_time
from flowlog.errors import ConfigError

NOON_MS = 1_795_348_800_000  # 2026-11-22T12:00Z


@pytest.fixture
def berlin():
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
        time.tzset()
        yield
    time.tzset()


def refusal(parse, text, **options):
    with pytest.raises(ConfigError) as caught:
        parse(text, **options)
    return f"{caught.value}; {caught.value.hint}"


@pytest.mark.usefixtures("berlin")
def test_the_spellings_of_one_moment_agree():
    for text in (
        "2026-11-22T12:00Z",
        "2026-11-22t12:00z",
        "2026-11-22 12:00:00 UTC",
        "2026-11-22T13:00",
        "2026-11-22_13",
        "2026-11-22 07:00:00,000 -0500",
        "20261122T120000Z",
        "2026-W47-7T12:00+00:00",
        " 1795348800000 ",
        "now",
    ):
        assert parse_time(text, now_ms=NOON_MS) == NOON_MS, text
    for text in ("2026-11-22", "20261122", "-13h"):
        assert parse_time(text, now_ms=NOON_MS) == NOON_MS - 13 * 3_600_000, text


@pytest.mark.usefixtures("berlin")
@pytest.mark.parametrize(
    ("text", "advice"),
    [
        ("20261201000000", "write the date as 2026-12-01T00:00:00"),
        ("1795348800", "add 000 to seconds"),
        ("17953488000000", "13 digits"),
        ("1795348800000000", "13 digits"),
        ("2026-12-27+01:00", "2026-12-27T00:00+01:00 or 2026-12-27T01:00"),
        ("2026-12-27-05:00", "2026-12-27T00:00-05:00"),
        ("2026-10-25T02:30", "twice, because the clocks change; add the zone: 2026-10-25T00:30"),
        ("2026-03-29T02:30", "does not exist"),
        ("2026-11-22T12.5", "not a time"),
        ("2026-11-22T12:30.5", "not a time"),
        ("2026-11-22112:00", "not a time"),
        ("01/02/2026", "not a time"),
        ("2026-02-30", "not a time"),
        ("2026", "not a time"),
        ("-1M", "m is minutes"),
        ("-5", "add a unit"),
    ],
)
def test_an_ambiguous_time_is_refused(text, advice):
    assert advice in refusal(parse_time, text, now_ms=NOON_MS)


@given(st.datetimes(datetime(1970, 1, 1), datetime(2099, 1, 1)), st.sampled_from([10, 12, 14]))
def test_a_date_without_dashes_is_never_read_as_a_count(moment, length):
    assert "may be a date" in refusal(parse_time, f"{moment:%Y%m%d%H%M%S}"[:length], now_ms=0)


def test_durations_and_sizes_are_exact():
    durations = {"1h 30m": 5_400_000, "1.500s": 1500, "0.250h": 900_000, "1.125h": 4_050_000}
    assert {text: parse_duration(text) for text in durations} == durations
    assert parse_duration(f"{2**63 - 1}ms") == 2**63 - 1
    sizes = {"950": 950, "1.2kB": 1200, "50 mb": 50 * 10**6, "50M": 50 * 10**6, "1MiB": 2**20}
    assert {text: parse_size(text) for text in sizes} == sizes


@pytest.mark.parametrize(
    ("parse", "text", "advice"),
    [
        (parse_duration, "1.000ms", "write 1000ms or 1ms"),
        (parse_duration, "1.500d", "write 1500d or 1.5d"),
        (parse_duration, "1,5h", "not a duration"),
        (parse_duration, "0.4ms", "rounded to zero"),
        (parse_size, "1.000", "write 1000 or 1"),
        (parse_size, "1.024", "write 1024"),
        (parse_size, "10.000kB", "write 10000kB or 10kB"),
        (parse_size, "1,000", "not a size"),
        (parse_size, "100Mb", "bits or bytes"),
        (parse_size, "-1", "not a size"),
    ],
)
def test_an_ambiguous_amount_is_refused(parse, text, advice):
    assert advice in refusal(parse, text)


def test_the_unit_of_a_timestamp_follows_from_its_size():
    counts = [0, 60_000, NOON_MS // 1000, NOON_MS, NOON_MS * 1000, NOON_MS * 10**6]
    assert [likely_unit(count) for count in counts] == ["ms", "ms", "s", "ms", "us", "ns"]
