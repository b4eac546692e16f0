"""The search for a row's next change misses none, and seldom finds one that is none."""

from datetime import UTC, datetime, timedelta
from random import Random

import pytest

from flowlog.views.clock.changes import RowChanges
from flowlog.views.clock.trends import check_pace, final_truth
from flowlog.views.expressions import Column, SqlType, UnsupportedSqlError, bind
from flowlog.views.reading.syntax import parse

COLUMNS = {
    "t": Column("t", SqlType("timestamptz", nullable=True)),
    "word": Column("word", SqlType("varchar", nullable=True)),
}
BERLIN = "at time zone 'Europe/Berlin'"
ENDING = [
    "t > now() - interval 90 minutes",
    "t >= now() - interval 1 month",
    "t::date >= current_date - interval 1 month",
    "not now() - t >= interval 1 day",
    "t between now() - interval 1 hour and now()",
    "t::date in (current_date, current_date - 2)",
    "date_diff('hour', t, now()) in (1, 5)",
    "epoch(t) * 1000 > epoch(now()) * 1000 - 5000",
    "(epoch(now()) - epoch(t)) / 3600 < 2",
    "extract(day from now() - t) < 2",
    "date_part('julian', now()) - date_part('julian', t) < 0.5",
    "date_trunc('week', t) = date_trunc('week', now())",
    "year(t) = year(now()) and month(t) = month(now())",
    f"t {BERLIN} > now() {BERLIN}",
    f"(t {BERLIN})::date = (now() {BERLIN})::date",
    f"t >= date_trunc('day', now() {BERLIN}) {BERLIN}",
    f"t > localtimestamp {BERLIN}",
]
LASTING = [
    "t <= now()",
    "t::date <> current_date",
    "strftime(t, '%m-%d') = strftime(now(), '%m-%d')",
    "strftime('%W', now()) = '13' or yearweek(t) = yearweek(now())",
    "abs(current_date - t::date) = 1",
    "coalesce(t, now()) >= now()",
    "t is not distinct from date_trunc('hour', now())",
    "epoch(now()) * -1 < -epoch(t)",
]
HOURLY = [
    "hour(t) = hour(now())",
    "case when word = '1' then t else now() end < now() - interval 1 hour",
    "(word <> 'x' and word::int > hour(now())) or t < now()",
]
"""Ranges say nothing about these beyond an hour."""
JUMPS = [
    datetime(2026, 3, 29, 1, tzinfo=UTC),  # Summer time begins, and February has no such day.
    datetime(2026, 3, 31, tzinfo=UTC),
    datetime(2026, 10, 25, 1, tzinfo=UTC),
    datetime(2027, 1, 1, tzinfo=UTC),
]
STEP_MS = 1_800_000


def bound(sql):
    def resolve(node):
        return COLUMNS[node.name] if node.key == "column" else None

    return bind(parse(f"select {sql}").expressions[0], resolve, {})


@pytest.mark.parametrize("sql", ENDING + LASTING + HOURLY)
def test_a_row_stays_the_same_until_it_is_due(sql):
    condition, random = bound(sql), Random(sql)
    check_pace(condition)
    assert (final_truth(condition) is False) == (sql in ENDING)
    changes, change_count = RowChanges(list(COLUMNS.values()), condition, []), 0
    for jump in JUMPS:
        times = [jump + timedelta(minutes=x) for x in (-70, -20, 0, 20, 100)]
        for time in None, *times, datetime(2026, 2, 28, 12, tzinfo=UTC):
            row = time, random.choice(("1", "x", None))
            now_ms = int(jump.timestamp() * 1000) - 100 * STEP_MS
            end_ms, visits, own_count = now_ms + 200 * STEP_MS, 0, 0
            while now_ms < end_ms:
                shown, due_ms = changes.shown(row, now_ms), changes.next_ms(row, now_ms)
                last_ms = (due_ms or end_ms * 2) - 1
                for at_ms in *range(now_ms, min(last_ms, end_ms), STEP_MS), last_ms:
                    assert changes.shown(row, at_ms) == shown, (row, now_ms, at_ms)
                now_ms, visits = last_ms + 1, visits + 1
                own_count += changes.shown(row, now_ms) != shown
            assert visits <= own_count + (101 if sql in HOURLY else 6), row
            change_count += own_count
            if sql in ENDING:
                assert changes.next_ms(row, end_ms + 800 * 48 * STEP_MS) is None
    assert change_count


@pytest.mark.parametrize(
    ("part", "next_year"),
    [
        ("century", 2101),
        ("millennium", 3001),
        ("era", None),
        ("timezone", None),
        ("timezone_hour", None),
        ("timezone_minute", None),
    ],
)
def test_a_slow_part_of_now_is_due_only_when_it_changes(part, next_year):
    sql = f"date_part('{part}', now())"
    check_pace(bound(sql))
    changes = RowChanges(list(COLUMNS.values()), None, [bound(sql)])
    due_ms = changes.next_ms((None, None), int(JUMPS[0].timestamp() * 1000))
    truth = final_truth(bound(f"{sql} < year(t)"))
    if next_year is None:
        assert (due_ms, truth) == (None, None)
    else:
        assert (due_ms, truth) == (datetime(next_year, 1, 1, tzinfo=UTC).timestamp() * 1000, False)


@pytest.mark.parametrize("value", ["julian({})", "hour({} - t)", "epoch({}::timestamp::time)"])
def test_a_part_that_may_change_each_second_needs_a_coarser_clock(value):
    with pytest.raises(UnsupportedSqlError, match="each second"):
        check_pace(bound(value.format("now()")))
    check_pace(bound(value.format("date_trunc('minute', now())")))
