"""Windows, joins by time and OVER give DuckDB's answer, however the records arrive."""

from collections import Counter
from dataclasses import dataclass
from datetime import datetime, timedelta
from itertools import cycle
from random import Random

import pytest

import flowlog as fl
from flowlog.errors import ConfigError
from flowlog.streams.api.table import Table
from flowlog.views.expressions import UnsupportedSqlError
from tests.streams.arrivals import WAYS, Sent, arranged, play

from .in_time import GRACE_MS, START_MS, assert_same, batch_answer, counted, moment, streamed_answer


@dataclass
class Event:
    id: int
    who: str | None
    n: int | None
    ms: int
    t: datetime


def new_app() -> fl.App:
    """The event time of a and b is a datetime, and that of c and d an integer."""
    app = fl.App("app")
    for name, ts in ("a", "t"), ("b", "t"), ("c", "ms"), ("d", "ms"):
        app.topic(name, value=Event, ts=ts)
    app.table("people", value=Event)
    return app


def event(ms: int, who: str | None = "x", n: int = 1, micros: int = 0) -> Event:
    at = START_MS + ms
    return Event(ms, who, n, at, moment(at) + timedelta(microseconds=micros))


def events(seed: int, *, has_micros: bool) -> list[Sent]:
    """Times often lie on the bounds. They repeat in a and c, but not in b and d, as ASOF picks any tie."""
    random, sent = Random(seed), []
    for name in "abcd":
        times = (random.choices if name in "ac" else random.sample)(range(0, 20_000, 500), k=24)
        for ms in times:
            who, n = random.choice(("x", "x", "y", "\\N", None)), random.choice((1, 2, 5, None))
            one = event(ms, who, n, random.choice((0, 300, 700)) * has_micros)
            one.id = len(sent)
            sent.append(Sent(name, random.choice("kl"), one, one.ms))
    return sent


SECOND = "interval 1 second"
BY_TIME = "partition by who order by t, id"
HOP = "time_bucket(interval 2 second, t) - hop * interval 2 second"
COUNTS = "select who, ms // 4000 * 4000 as start, count(*) as k from {} group by all"
NEAR = f"a.who = b.who and b.t between a.t - {SECOND} and a.t + 2 * {SECOND}"
IN_MS = "date_trunc('millisecond', {}.t)"

SESSIONS = """select who, {shown}, min(ms), max(ms), count(*) from (
    select *, count(*) filter (gap {test} 1000) over (partition by who order by ms) as visit
    from (select who, ms, ms - lag(ms) over (partition by who order by ms) as gap from c)
) group by who, visit"""

STREAMS = {
    "sessions": SESSIONS.format(shown="sum(ms)", test=">"),
    "sessions that end at the gap": SESSIONS.format(shown="sum(ms)", test=">="),
    "tumbling": """select who, time_bucket(interval 5 second, t) as start, start + interval 5 second as stop,
        count(*), sum(n), avg(n), max(n), count(distinct n) from a where id > 2 group by all""",
    "without a key": "select date_trunc('second', t) s, min(n) from a group by 1 having count(*) > 1",
    "by the record's key": "select _key, ms - ms % 3000 as s, sum(n) from c group by all",
    "buckets that do not fit 1970": "select time_bucket(interval 7 second, epoch_ms(ms)) s, count(*) from c group by 1",
    "months": "select who, date_trunc('month', t) s, count(*) from a group by all",
    "hopping": f"select who, {HOP} as start, sum(n) from a, range(3) hops(hop) where n > 1 group by all",
    "hopping in a subquery": """select start, count(*) from
        (select (ms // 1000 - i) * 1000 as start from c cross join range(6) r(i)) group by start""",
    "range before windows": "select i, date_trunc('second', t), count(*) from a, generate_series(1, 2) r(i) where i < n group by all",
    "windows of windows": f"select start, max(k), count(*) from ({COUNTS.format('c')}) group by start",
    "longer windows of windows": f"select start // 8000 * 8000 s, sum(k) from ({COUNTS.format('c')}) group by s",
    "joined windows": f"""select * from ({COUNTS.format("c")}) l
        full join ({COUNTS.format("d")}) r on l.who = r.who and l.start = r.start""",
    "windows joined with themselves": f"""with w as ({COUNTS.format("c")})
        select l.who, l.start, l.k - r.k from w l join w r on l.who = r.who and l.start = r.start + 4000""",
    "inner join": f"select a.id, b.id from a join b on {NEAR} and a.n <= b.n",
    "strict bounds": f"select a.id, b.id from a, b where a.n = b.n and a.t < b.t and b.t - a.t < 2 * {SECOND}",
    "join by key": "select c._key, d._key, c.id, d.id from c join d on c._key = d._key and d.ms between c.ms and c.ms + 500",
    "self join": "select l.id, r.id from c l join c r on l.n = r.n and r.ms > l.ms and r.ms < l.ms + 2000",
    "left join": f"select a.id, a.t, b.id from a left join b on {NEAR} and a.n > 1 and b.n < 5",
    "right join": "select c.id, d.id from c right join d on c.n = d.n and c.ms > d.ms - 2000 and c.ms < d.ms",
    "full join": f"""select a.id, b.id, one from a full join (select *, 1 as one from b) b
        on {NEAR} and b.n > 1""",
    "full join in milliseconds": f"""select a.id, b.id from a full join b on a.n = b.n
        and {IN_MS.format("b")} between {IN_MS.format("a")} and {IN_MS.format("a")} + {SECOND}""",
    "windows of a join": f"select date_trunc('second', a.t) s, count(b.id) from a left join b on {NEAR} group by s",
    "join of a join": """select c.id, d.id, e.id from c join d on c.who = d.who and d.ms - c.ms between 0 and 3000
        join c e on e.n = d.n and e.ms between c.ms - 1500 and c.ms""",
    "as of": "select a.id, b.id from a asof join b on a.who = b.who and a.t >= b.t where b.n > 1",
    "as of, left": """select c.id, r.id from c asof left join (select * from d where n > 1) r
        on r.ms <= c.ms and c.who = r.who""",
    "as of, by key": "select c.id, d.id from c asof join d on c._key = d._key and c.ms >= d.ms",
    "as of, without a key": "select c.id, d.id from c asof left join d on c.ms >= d.ms",
    "rows": f"""select id, sum(n) over ({BY_TIME} rows 2 preceding), min(n) over ({BY_TIME} rows 2 preceding),
        count(n) over ({BY_TIME} rows between unbounded preceding and current row) from a""",
    "range": """select id, avg(n) over (partition by who order by t range between interval 2 second preceding
        and current row), count(*) filter (n > 1) over (partition by n order by t) from a""",
    "range of peers": "select id, count(*) over (partition by _key order by ms range current row) from c",
    "lag": f"select id, lag(n) over ({BY_TIME}), lag(n + 1, 2, id) over ({BY_TIME}), row_number() over ({BY_TIME}) from a",
    "first of each": "select id from c qualify row_number() over (partition by who, n order by ms, id desc) = 1",
    "running total of windows": "select ms // 4000 * 4000 as s, sum(count(*)) over (order by s), max(sum(n)) over (order by s rows 1 preceding) from c group by s",
    "medians of windows": "select ms // 4000 * 4000 as s, who, median(n), sum(distinct n) from c group by s, rollup (who)",
    "median of rows": "select id, median(n) over w, string_agg(n order by n) over w from a window w as (partition by who order by t, id rows 2 preceding)",
    "shares of windows": f"select who, start, k / sum(k) over (partition by start) from ({COUNTS.format('c')})",
    "lag of windows": f"select who, start, k - lag(k) over (partition by who order by start) from ({COUNTS.format('c')})",
}  # fmt: skip
TABLES = {
    "top of windows": f"select * from ({COUNTS.format('c')}) qualify row_number() over (partition by start order by k desc, who) <= 2",
    "equal rows of windows": f"""select l.k, r.k from ({COUNTS.format("c")}) l
        left join ({COUNTS.format("d")}) r on l.k = r.k + 2""",
    "a total of a join": f"select count(*), sum(b.n) from a join b on {NEAR}",
    "totals of windows": f"select who, max(k) from ({COUNTS.format('c')}) group by who",
    "numbered sessions": SESSIONS.format(shown="visit", test=">"),
    "open windows": f"select who, {HOP} as start, sum(n) k from a, range(3) hops(hop) group by all having k > 2",
}  # fmt: skip
WHOLE_TIMES = {"left join", "full join", "windows of a join", "as of", "range"}
QUERIES = STREAMS | TABLES
QUICK = [name for name, sql in QUERIES.items() if sql.count("group by") + sql.count(" join ") < 3]


def check(name: str, way: str, seed: int) -> None:
    app, records = new_app(), events(seed, has_micros=name not in WHOLE_TIMES)
    emit = "update" if name == "open windows" else "close"
    view = app.view("v", QUERIES[name], grace=GRACE_MS, emit=emit)
    assert isinstance(view, Table) == (name in TABLES)
    wanted = batch_answer(QUERIES[name], records)
    assert_same(streamed_answer(app, view, records, way, seed), wanted)


@pytest.mark.thorough
@pytest.mark.parametrize(("name", "way"), list(zip(QUICK, cycle(WAYS))))
def test_a_view_in_time_equals_duckdb(name, way):
    check(name, way, seed=0)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(1, 7))
@pytest.mark.parametrize("name", QUERIES)
def test_a_view_in_time_equals_duckdb_for_more_seeds(name, seed):
    check(name, WAYS[seed % 3], seed)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "way", "seed"),
    [
        *((name, way, 0) for name, way in zip(STREAMS, cycle(WAYS)) if name != "months"),
        *(("join of a join", WAYS[seed % 3], seed) for seed in (*range(1, 7), 12)),
    ],
)
def test_failing_workers_give_the_same_rows(name, way, seed):
    """Later records close the windows, and may have results of their own."""
    app, records = new_app(), events(seed, has_micros=False)
    app.view("v", STREAMS[name], grace=GRACE_MS).to("results")
    last = [event(600_000 + at, n=2) for at in range(8)]
    closing = [Sent("abcd"[at % 4], "kl"[at // 4], x, x.ms) for at, x in enumerate(last)]
    read = {topic.name for topic in app.topology().external_topics}
    sent = [one for one in (*arranged(records, way, seed, GRACE_MS), *closing) if one.topic in read]
    results = play(app, sent, is_backlog=way == "backlog", partitions=2, seed=seed)
    found = counted(row.values() for _, row in results["topic results"])
    assert batch_answer(STREAMS[name], records) - found == Counter()
    assert found - batch_answer(STREAMS[name], records + closing) == Counter()


def test_hopping_windows_without_a_grace_are_a_plain_group():
    app, records, sql = new_app(), events(0, has_micros=True), STREAMS["hopping"]
    view = app.view("v", sql)
    assert isinstance(view, Table)
    assert_same(streamed_answer(app, view, records, "shuffled", 0), batch_answer(sql, records))


def test_a_view_keeps_the_event_time_of_the_view_that_it_reads():
    app, records = new_app(), events(0, has_micros=True)
    first, second = (
        "select t as seen from a where n > 1",
        "select date_trunc('second', seen) s, count(*) from u group by s",
    )
    app.view("u", first)
    found = streamed_answer(app, app.view("v", second, grace=GRACE_MS), records, "shuffled", 0)
    assert_same(found, batch_answer(f"with u as ({first}) {second}", records))


@pytest.mark.parametrize("name", ["tumbling", "inner join", "as of", "lag"])
def test_a_late_record_goes_to_the_late_topic_as_it_came(name):
    app = new_app()
    app.view("v", QUERIES[name], grace="1s", late="late").to("results")
    with app.test() as t:
        for ms in 60_000, 59_500, 1_000:
            t.send("a", event(ms))
        assert [one.value for one in t.read("late")] == [event(1_000)]


@pytest.mark.parametrize("name", ["tumbling", "sessions", "inner join", "as of", "lag", "range"])
def test_each_store_says_what_bounds_it(name):
    app = new_app()
    app.view("v", QUERIES[name], grace="1s")
    stores = [one for _, one in app.topology().stores() if one.in_view]
    assert all(one.in_view.bound and "grows" not in one.in_view.bound for one in stores)


@pytest.mark.parametrize("name", ["left join", "as of", "range"])
def test_microseconds_fail_a_record_where_they_would_change_the_answer(name):
    app = new_app()
    app.view("v", QUERIES[name], grace="1s").to("results")
    with pytest.raises(Exception, match="has microseconds"), app.test() as t:  # noqa: PT012
        t.send("a", event(0, micros=5))
        t.finish()


@pytest.mark.parametrize(
    ("sql", "grace", "reason"),
    [
        (STREAMS["rows"], None, "OVER needs a grace"),
        (STREAMS["as of"], None, "ASOF JOIN needs a grace"),
        (STREAMS["inner join"], None, "keep every record"),
        ("select a.id from a join b on a.n = b.n and a.t < b.t", 0, "nothing in it goes by"),
        (f"select a.id from a left join b on {NEAR} and a.n < b.n", 0, "an outer join of streams"),
        ("select c.id from c join d on c.n = d.n and d.ms between c.ms + 5 and c.ms", 0, "no times"),
        ("select a.id from a asof join people p on a.n = p.n and a.t >= p.t", 0, "two streams"),
        ("select a.id from a asof join b on a.n = b.n and a.ms >= b.ms", 0, "event times"),
        ("select a.id from a asof join b on a.n = b.n and a.t > b.t", 0, "cannot run"),
        ("select a.id from a asof join b on a.n = b.n and a.t <= b.t", 0, "cannot run"),
        ("select sum(n) over (order by ms) from a", 0, "OVER does not go by"),
        ("select sum(n) over (order by t desc) from a", 0, "OVER does not go by"),
        ("select sum(n) over (order by t) from people", 0, "nothing in it goes by"),
        ("select sum(n) over (order by t, id) from a", 0, "OVER does not go by"),
        ("select sum(n) over (order by t rows between 2 preceding and 1 preceding) from a", 0, "OVER does not go by"),
        ("select sum(n) over (order by t rows between current row and 1 following) from a", 0, "OVER does not go by"),
        ("select sum(n) over (order by t rows 2 preceding exclude current row) from a", 0, "cannot run"),
        ("select lead(n) over (order by t) from a", 0, "OVER does not go by"),
        ("select lag(n ignore nulls) over (order by t) from a", 0, "OVER does not go by"),
        ("select id from a where n in (select lag(b.n) over (order by b.t) from b where b.who = a.who)", 0, "subquery"),
    ],
)  # fmt: skip
def test_what_cannot_be_right_is_refused(sql, grace, reason):
    with pytest.raises(UnsupportedSqlError, match=reason) as refusal:
        new_app().view("v", sql, grace=grace)
    assert refusal.value.hint
    assert refusal.value.line or "nothing" in reason


UNUSED = f"from a where not exists (from b where {NEAR})"
LEFT_JOIN = f"select a.id from a left join b on {NEAR} where b.id is null"
LOCAL_DAYS = "select time_bucket(interval 1 day, t{}), count(*) from a group by 1"
BERLIN = LOCAL_DAYS.format(" at time zone 'Europe/Berlin'")
LATEST = "(select who, max(n) as n from d group by who)"
ENRICHED = (
    f"select ms // 4000 * 4000 as s, p.n, count(*) from c join {LATEST} p using (who) group by all"
)
SUMS = "(select 1 as k, ms // 4000 as s, sum(n) as n from c group by s)"
BY_WHO = "over (partition by who order by ms)"


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("sql", "grace", "hint", "followed", "new_grace", "is_equal"),
    [
        (f"select id {UNUSED}", None, "LEFT JOIN ... WHERE b.id IS NULL", LEFT_JOIN, GRACE_MS, True),
        (f"select a.id from a anti join b on {NEAR}", 0, "LEFT JOIN ... WHERE b.id IS NULL", LEFT_JOIN, GRACE_MS, True),
        (f"select id, t from a where exists (from b where {NEAR})", 0, "JOIN with SELECT DISTINCT",
         f"select distinct a.id, a.t from a join b on {NEAR}", GRACE_MS, True),
        (LOCAL_DAYS.format(", 'Europe/Berlin'"), 0, "leave out grace=", BERLIN, None, False),
        (BERLIN, 0, "leave them out", BERLIN, None, True),
        (ENRICHED, 0, "group into windows first",
         f"select start, p.n, sum(k) from ({COUNTS.format('c')}) join {LATEST} p using (who) group by all", GRACE_MS, True),
        ("select c.id, p.n from c join people p using (who)", None, "ASOF JOIN",
         "select c.ms // 4000 * 4000, d.n, count(*) from c asof join d on c.who = d.who and c.ms >= d.ms group by all", GRACE_MS, False),
        (f"select a.s, b.s from {SUMS} a join {SUMS} b on a.n < b.n", None, "1 as k",
         f"select a.s, b.s from {SUMS} a join {SUMS} b on a.k = b.k and a.n < b.n", None, True),
        ("select ms // 4000 as s, sum(sum(n)) over (order by s range 2 preceding) from c group by s", None, "b.day between",
         f"select a.s, sum(b.n) from {SUMS} a join {SUMS} b on a.k = b.k and b.s between a.s - 2 and a.s group by a.s", None, True),
        (f"select id, lag(n ignore nulls) {BY_WHO} from d", 0, "lag() of that",
         f"select id, lag(x) {BY_WHO} from (select *, arg_max(n, ms) {BY_WHO} as x from d)", GRACE_MS, True),
        ("select n, first(n) from c group by n", None, "min", "select n, min(n) from c group by n", None, True),
        ("select stddev(distinct n) from c", None, "SELECT DISTINCT", "select stddev(n) from (select distinct n from c)", None, True),
        ("select median(t - to_timestamp(1760000000)) from a", None, "epoch()", "select median(epoch(t - to_timestamp(1760000000))) from a", None, False),
    ],
)  # fmt: skip
def test_following_a_hint_gives_the_answer(sql, grace, hint, followed, new_grace, is_equal):
    """`is_equal`: the answer is also that of the refused query."""
    app, records = new_app(), events(0, has_micros=False)
    with pytest.raises(UnsupportedSqlError) as refusal:
        app.view("v", sql, grace=grace)
    assert hint in refusal.value.hint
    found = streamed_answer(app, app.view("v", followed, grace=new_grace), records, "backlog", 0)
    assert_same(found, batch_answer(sql if is_equal else followed, records))


def test_a_history_needs_an_as_of_join():
    with pytest.raises(ConfigError, match="history="):
        new_app().view("v", STREAMS["lag"], grace=0, history="1h")
