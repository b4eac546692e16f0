"""`date_part` has each of DuckDB's parts, under each of its names."""

from datetime import UTC, datetime, timedelta
from random import Random

import pytest

from flowlog.views.expressions import Column, SqlType, TupleInput, compile_row
from tests.views.against_duckdb import database
from tests.views.expression_cases import bound
from tests.views.shop import fill, rows, shop

LONG_PARTS = """
    millennium millenniums millennia millenium mil mils century centuries cent c decade decades dec
    decs year years yr yrs y quarter quarters month months mon mons day days d dayofmonth"""
CALENDAR_PARTS = """
    era isoyear yearweek week weeks w weekofyear doy dayofyear dow dayofweek weekday isodow julian jd"""
CLOCK_PARTS = """
    hour hours hr hrs h minute minutes min mins m second seconds sec secs s millisecond milliseconds
    ms msec msecs msecond mseconds microsecond microseconds us usec usecs usecond useconds epoch"""
ZONE_PARTS = """
    timezone timezone_hour timezone_minute"""
PARTS_OF = {
    "t": LONG_PARTS + CALENDAR_PARTS + CLOCK_PARTS + ZONE_PARTS,
    "t::timestamptz": LONG_PARTS + CALENDAR_PARTS + CLOCK_PARTS + ZONE_PARTS,
    "t::date": LONG_PARTS + CALENDAR_PARTS + CLOCK_PARTS,
    "t::time": CLOCK_PARTS + ZONE_PARTS,
    "t - timestamp '2000-06-01 12:30:30.5'": LONG_PARTS + CLOCK_PARTS,
    "t::timestamptz - timestamptz '2000-06-01 12:30:30.5'": LONG_PARTS + CLOCK_PARTS,
}
COLUMNS = [Column("t", SqlType("timestamp", nullable=True))]


def moments():
    random = Random(0)
    edges = [datetime(year, 1, 1) for year in (1, 100, 101, 1000, 1001, 2000, 2001, 9999)]
    offsets = [timedelta(microseconds=random.randrange(2**52)) for _ in range(40)]
    return [None, *edges, *(datetime(1900, 1, 1) + offset for offset in offsets)]


@pytest.mark.parametrize("spelling", ["date_part('{}', {})", "extract({} from {})"])
@pytest.mark.parametrize("value", PARTS_OF)
def test_each_part_has_duckdbs_value(value, spelling):
    calls = [spelling.format(part, value) for part in PARTS_OF[value].split()]
    compute = compile_row([bound(sql, COLUMNS) for sql in calls], TupleInput(COLUMNS))
    query = f"select t, {', '.join(calls)} from unnest(?) as moments(t)"
    for moment, *expected in database().execute(query, [moments()]).fetchall():
        for sql, ours, theirs in zip(calls, compute((moment,)), expected, strict=True):
            assert repr(ours) == repr(theirs), (sql, moment)


def test_an_app_keeps_its_own_function_with_the_name_of_a_part():
    def century(moment: datetime) -> str:
        return f"{moment.astimezone(UTC).year // 100}xx"

    app = shop()
    sql = "select distinct century(o.at) as own, date_part('century', o.at) as part from orders o"
    view = app.view("centuries", sql, functions=[century])
    with app.test() as t:
        fill(t)
        assert rows(view) == [("20xx", 21)]
