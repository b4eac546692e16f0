"""Views that read the clock equal DuckDB's answer for a constant in its place."""

import json
import re
import sqlite3
from collections import Counter
from contextlib import closing
from dataclasses import astuple, dataclass
from datetime import UTC, date, datetime, timedelta
from functools import cache
from random import Random

import duckdb
import pytest

import flowlog as fl
from flowlog.base.clock import SystemClock
from flowlog.streams.losses import noted_losses
from flowlog.streams.operators.changing_rows.clock_rows import ClockRows
from flowlog.streams.operators.changing_rows.sorted_rows import read_entry
from flowlog.streams.operators.operator import Operator
from flowlog.streams.runtime.jobs import scheduler
from flowlog.streams.runtime.memory.lockstep import LockstepWorker
from flowlog.streams.testing import START_MS
from flowlog.views.expressions import UnsupportedSqlError

from .shop import rows
from .test_view_erasure import holders

START = datetime.fromtimestamp(START_MS / 1000, UTC)
HOUR, DAY = timedelta(hours=1), timedelta(days=1)


@dataclass
class Sale:
    who: str
    n: int
    t: datetime | None
    day: date


def sale(who, n, after):
    return Sale(who, n, START + after, (START + after).date())


def made(sql, *, version=1, **options):
    app = fl.App("shop", version=version)
    app.table("a", key=str, value=Sale), app.table("b", key=str, value=Sale)
    app.topic("s", key=str, value=Sale)
    return app, app.view("v", sql, **options) if sql else None


def stored(t):
    tasks = t._worker.running().values()
    stores = (store for x in tasks for name, store in x.stores.items() if "clock" in name)
    return [read_entry(one) for store in stores for _, one in store.scan(b"r", b"s")]


def stored_later(t):
    """A row that has left is kept for up to two hours."""
    t.advance("1h"), t.advance("1h")
    return stored(t)


def set_clock(t, after):
    """It may go back."""
    t._worker.advance(START_MS + after // timedelta(milliseconds=1) - t.now_ms)
    t.commit()


RECENT = "t > now() - interval 2 days"
SUMS = f"select who, sum(n) as total from s where {RECENT} group by all"
QUERIES = [
    SUMS,
    f"select who, n from s where {RECENT} and t <= current_timestamp",
    "select count(*) as c, sum(n) as total from s where day = today()",
    f"select _key, n, current_date - day as age from a where not ({RECENT}) or n = 1",
    f"select who, count(*) filter (where {RECENT}) as c, max(n) as m from a group by all",
    "select who from s group by who having max(t) < now() - interval 5 hours",
    f"select a.n, b.n as m from a left join b on a.who = b.who and a.{RECENT} and b.t < now()",
    "select a.n, b.n as m from a join b using (who) where greatest(a.t, b.t) > now()",
    f"select s.n, a.n as m from s join a using (who) where s.{RECENT}",
    "select a.n, b.n as m from a full join b on a.who = b.who and a.day - b.n::int < current_date",
    f"select n from a where not exists (from s where s.who = a.who and s.{RECENT})",
    "select a.n from a join b on a.n = current_date - b.day",
    "select current_date as d, count(*) as c from a where n > 3 group by all",
    "select case when t > now() then 'soon' else 'past' end as k, sum(n) as c from a group by 1",
    "select abs(current_date - day) as far from a order by abs(current_date - day) limit 2",
    "select count(*) filter (where age < interval 1 day) as c from (select now() - t as age from a)",
    "select n, t < now() as is_past from (from a union all from b)",
    f"select n from (from s union all from a) where {RECENT}",
    f"with r as (select who, count(*) as c from s where {RECENT} group by all)"
    " select who from r where c = (select max(c) from r)",
    "select n, count(*) over (partition by t < now()) as c from a",
    "select who, day >= current_date as k, count(*) as c from a group by rollup (1, 2)",
    "select n, v.k from a join (values ('new', 1), ('old', 3)) v(k, d) on day > today() - v.d",
    "select n from a join (values (current_date), (current_date - 1)) v(d) on day = v.d",
    "select median(current_date - day) as m, count(distinct t < now()) as c from a",
    "select string_agg(who, '' order by t < now(), who) as names from a",
    "select n, (select count(*) from b where b.who = a.who and b.t < now()) as c from a",
    "select date_diff('hour', t, now()) as h from a where date_diff('week', t, now()) = 0",
    "select n from a where current_date - 1 in (select day from b)",
    "select n from a where day > (select max(day) from b where t < now())",
    "select who, max(day) - current_date as d from s group by who",
    "select who from a where t < now() except select who from b where day = current_date",
    "select s.n, x.n as m from s join (from s) x using (who) where s.day - x.n::int < current_date",
    f"select who, rank() over (order by sum(n) desc) as place from s where {RECENT} group by who",
    f"select n, sum(n) over (order by n) as so_far from a where {RECENT}",
    f"select n, rank() over (order by n) as place from a qualify {RECENT}",
    f"select _key, sum(n) filter (where {RECENT}) over (order by _key) as total from a",
    "select _key, lag(current_date - day) over (order by t < now(), _key) as age from a",
]


@cache
def database():
    connection = duckdb.connect(config={"threads": 1})
    connection.execute("set TimeZone = 'UTC'")
    return connection


def answer(sql, tables, now):
    types = "null::varchar who, null::bigint n, null::timestamptz t, null::date as day, '' _key"
    named = []
    for name, held in tables.items():
        values = (
            f"('{who}', {n}, try_cast('{t}' as timestamptz), date '{day}', '{key}')"
            for who, n, t, day, key in held.values()
        )
        more = f" union all from (values {', '.join(values)})" * bool(held)
        named.append(f"{name} as (select {types} where false{more})")
    sql = re.sub(r"now\(\)|current_timestamp", f"timestamptz '{now}'", sql)
    sql = re.sub(r"today\(\)|current_date", f"date '{now.date()}'", sql)
    return Counter(database().execute(f"with {', '.join(named)} from ({sql})").fetchall())


def check(sql, seed, *, is_clock_wrong=False):
    random, tables = Random(seed), {name: {} for name in re.findall(r"\b[abs]\b", sql)}
    app, view = made(sql, keep_streams="(from s) x" in sql)
    now, answers = START, []
    with app.test(partitions=random.choice((1, 3))) as t:
        for number in range(8):
            with t.one_commit():
                for _ in range(random.choice((0, 3, 8)) if number else 12):
                    name, key = random.choice(list(tables)), random.choice("klmnop")
                    after = now - START + random.randrange(-12, 8) * 5 * HOUR
                    row = sale(random.choice("xyz"), random.randrange(5), after)
                    row.t = row.t if random.random() < 0.9 else None
                    if name == "s":
                        for key in random.choice(("k", "kk", [None])):
                            t.send(name, row, key=key)
                            tables[name][len(tables[name])] = *astuple(row), key
                    elif random.random() < 0.2:
                        t.send(name, None, key=key)
                        tables[name].pop(key, None)
                    else:
                        t.send(name, row, key=key)
                        tables[name][key] = *astuple(row), key
                step = random.choice((timedelta(seconds=1), 5 * HOUR, 10 * HOUR, DAY))
                now += step
                if is_clock_wrong:
                    set_clock(t, now - START + random.choice((2 * HOUR, 3 * DAY, 900 * DAY)))
                set_clock(t, now - START) if is_clock_wrong else t.advance(step)
                if random.random() < 0.5:
                    t.crash(at=random.choice(("now", "flushed", "committed")))
                    t.restart(wipe_state=random.random() < 0.5)
            answers.append(answer(sql, tables, now))
            assert Counter(rows(view)) == answers[-1], now
    assert any(one != answers[0] for one in answers)


@pytest.mark.parametrize("sql", [*QUERIES[:7], *QUERIES[-2:]], ids=range(9))
def test_a_view_equals_duckdb_as_time_passes_under_changes_and_crashes(sql):
    check(sql, seed=1)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [2, 4])
@pytest.mark.parametrize("sql", QUERIES, ids=range(len(QUERIES)))
def test_a_view_equals_duckdb_for_more_queries_and_seeds(sql, seed):
    check(sql, seed)


@pytest.mark.parametrize("number", [0, 3, 5, 12])
def test_rows_come_back_once_a_clock_that_was_ahead_is_right_again(number):
    losses = noted_losses()
    check(QUERIES[number], seed=1, is_clock_wrong=True)
    assert noted_losses() == losses


@pytest.mark.parametrize("source", "as")
def test_a_record_that_arrives_while_the_clock_is_ahead_comes_back_on_another_worker(source):
    app, view = made(f"select n from {source} where {RECENT}")
    with app.test() as t:
        t.send(source, sale("x", 1, -HOUR), key="k")
        set_clock(t, 400 * DAY)
        t.advance("59m")
        t.send(source, sale("x", 2, -HOUR), key="l")
        assert rows(view) == []
        t.crash()
        t._worker.advance(START_MS - t.now_ms)
        t.restart(wipe_state=True)
        assert rows(view) == [(1,), (2,)]
        t.advance("47h")
        assert (rows(view), stored_later(t)) == ([], [])


def test_a_wrong_reading_is_not_trusted_at_the_next_jump():
    app, view = made(SUMS)
    with app.test() as t:
        set_clock(t, DAY)
        t.send("s", sale("x", 1, -23 * HOUR), key="k")
        set_clock(t, 0 * DAY)
        set_clock(t, 9 * DAY)
        t.send("s", sale("x", 2, -30 * HOUR), key="k")
        set_clock(t, 0 * DAY)
        assert rows(view) == [("x", 3)]


def test_a_small_step_back_brings_no_row_back():
    app, view = made(f"select n from a where {RECENT}")
    view.to("out")
    with app.test() as t:
        t.send("a", sale("x", 1, -DAY), key="k")
        t.advance("1d")
        assert [one.value for one in t.read("out")] == [{"n": 1}, None]
        set_clock(t, DAY - timedelta(seconds=60))
        t.restart(wipe_state=True)
        t.send("a", sale("x", 2, -DAY), key="k")
        assert t.read("out") == []


@pytest.mark.parametrize(("ahead", "is_lost"), [(HOUR, False), (9 * DAY, True)])
def test_rows_that_a_clock_has_dropped_by_being_ahead_for_hours_are_a_loss(ahead, is_lost, caplog):
    app, view = made(SUMS)
    losses = noted_losses()
    with app.test() as t:
        t.send("s", sale("x", 1, -45.5 * HOUR), key="k")
        for hours in range(3):
            set_clock(t, ahead + hours * HOUR)
        assert (rows(view), noted_losses()) == ([], losses)
        set_clock(t, 2 * HOUR)
        assert rows(view) == ([] if is_lost else [("x", 1)])
        assert noted_losses() - losses == ({"clock": 1} if is_lost else {})
        assert ("v-clock-1 may lack rows" in caplog.text) == is_lost


def test_a_tick_visits_only_the_rows_that_change_and_an_idle_app_writes_nothing(monkeypatch):
    app, view = made(SUMS)
    visits, judged = [], ClockRows._judged
    monkeypatch.setattr(ClockRows, "_judged", lambda *x: visits.append(x) or judged(*x))
    with app.test(partitions=2) as t:
        with t.backlog():
            for hours in range(100):
                t.send("s", sale("x", 1, -hours * HOUR), key=str(hours))
        assert (rows(view), len(stored(t))) == ([("x", 48)], 48 + 1)  # One has just left.
        visits.clear()
        written = t._worker.cluster.change_count
        t.advance("3599s")
        assert (visits, t._worker.cluster.change_count) == ([], written)
        t.advance("1s")
        assert (rows(view), len(visits)) == ([("x", 47)], 1)
        t.finish()
        assert rows(view) == [("x", 47)]
        t.advance("2d")
        assert (rows(view), stored_later(t)) == ([], [])


def test_rows_that_leave_together_do_so_in_steps_and_once_through_kills(monkeypatch):
    monkeypatch.setattr(Operator, "step_rows", 3)
    monkeypatch.setattr(scheduler, "WORK_S", 0)
    app, view = made("select n from a where day = current_date")
    view.to("out")
    with app.test() as t:
        for n in range(10):
            t.send("a", sale("x", n, HOUR), key=str(n))
        t.read("out")
        t._worker.advance(DAY // timedelta(milliseconds=1))
        for left in 7, 4, 1:
            t._worker.work(1)
            t._worker.crash(at="flushed")
            t._worker.start()
            t._worker.work(1)
            t._worker.commit()
            assert sum(one.note[1] is not None for one in stored(t)) == left
        t.restart(wipe_state=True)
        assert sorted((x.key, x.value) for x in t.read("out")) == [
            (str(n), None) for n in range(10)
        ]


@pytest.mark.parametrize(
    ("sql", "key"),
    [(SUMS, "ada"), (f"select who, n from s where {RECENT}", "of ada"), (QUERIES[8], "ada")],
)
def test_an_erasure_finds_the_records_of_a_stream(sql, key):
    app, view = made(sql)
    with app.test(partitions=2) as t:
        for who, n in ("ada", 1), ("bob", 2):
            t.send("s", sale(who, n, HOUR), key=f"of {who}")
            t.send("a", sale(who, n, HOUR), key=who)
        t.forget("ada")
        t.forget(key)
        assert ([row[1] for row in rows(view)], holders(t)) == ([2], set())
        app, view = made(sql, version=2)
        t.deploy(app)
        assert ([row[1] for row in rows(view)], holders(t)) == ([2], set())
        t.advance("3d")
        assert (rows(view), stored_later(t)) == ([], [])


@pytest.mark.parametrize("options", [{"version": 2}, {"backfill": True}], ids=str)
def test_a_view_is_added_by_a_rebuild_or_a_backfill(options):
    with made("")[0].test(partitions=2) as t:
        for n in range(4):
            t.send("a", sale("x", n, n * DAY), key=str(n))
        t.advance("1d")
        app, view = made(
            "select n from a where day between current_date and today() + 1", **options
        )
        t.deploy(app)
        assert rows(view) == [(1,), (2,)]
        t.advance("1d")
        assert rows(view) == [(2,), (3,)]


@pytest.mark.parametrize("ahead_ms", [0, -50_000, 50_000])
def test_a_step_gets_each_change_once_through_the_switch_of_a_rebuild(ahead_ms, monkeypatch):
    """`ahead_ms`: by how much the clock of the new version differs."""

    def with_step(version):
        app = made("", version=version)[0]
        view = app.view("v", "select n from a where now() between t and t + interval 90 seconds")

        @app.stream(view, to="out")
        def changes(row: dict | None) -> str:
            return "leaves" if row is None else "enters"

        return app

    def run_later(worker):
        own_ms = ahead_ms if worker.code.app != "shop" else 0
        worker._clock.wall_ms += 2_000 + own_ms
        try:
            run(worker)
        finally:
            worker._clock.wall_ms -= own_ms

    run = LockstepWorker.run_beside_command
    monkeypatch.setattr(LockstepWorker, "run_beside_command", run_later)
    monkeypatch.setattr(Operator, "step_rows", 1)
    monkeypatch.setattr(scheduler, "WORK_S", 0)
    with with_step(1).test(partitions=2) as t:
        with t.backlog():
            for n in range(40):
                t.send("a", sale("x", n, timedelta(seconds=3 * n - 60)), key=str(n))
        t.deploy(with_step(2))
        assert 10_000 < t.now_ms - START_MS < 40_000, "rows change before and after the switch"
        for _ in range(5):
            t.advance("30s")
        found = sorted(((int(x.key), x.value) for x in t.read("out")), key=lambda one: one[0])
        assert found == [(n, change) for n in range(40) for change in ("enters", "leaves")]


def test_a_backfill_reads_the_records_of_a_stream_that_are_still_recent():
    earlier = made("select count(*) as c from s")[0]
    with earlier.test(partitions=2) as t:
        for n in range(4):
            t.send("s", sale("x", 10**n, -n * DAY + HOUR), key=str(n))
        app = made("select count(*) as c from s")[0]
        view = app.view("sums", SUMS, backfill=True)
        t.deploy(app)
        assert rows(view) == [("x", 111)]
        t.advance("1d")
        assert rows(view) == [("x", 11)]


def test_a_row_that_the_clock_makes_fail_is_a_dead_letter():
    sql = "select (current_date - day + n)::tinyint as x from a"
    app, view = made(sql, on_error=fl.dlq())
    with app.test() as t:
        t.send("a", sale("x", 127, HOUR), key="k")
        assert rows(view) == [(127,)]
        t.advance("1d")
        assert (rows(view), len(t.dead_letters(step="v"))) == ([], 1)
        t.send("a", sale("x", 1, HOUR), key="k")
        assert rows(view) == [(2,)]


@pytest.mark.parametrize(
    ("sql", "reason", "hint", "change"),
    [
        (
            "select now() - t as age from a",
            "column 8: with now",
            "date_trunc('minute', now())",
            None,
        ),
        ("select n from a where now()::varchar > who", "each second", "current_date", None),
        ("select n from a order by now() - t limit 1", "each second", "current_date", None),
        (
            "select a.n from a left join b on a.n = b.n and greatest(a.t, b.t) > now()",
            "each second",
            "date_trunc('minute', now())",
            None,
        ),
        (
            "select n from s where t < now()",
            "every record of s",
            "t > now() - interval 30 days",
            ("where", "where {} and"),
        ),
        (
            "select count(*) filter (where day = today()) as c from s",
            "every record of s",
            "t > now() - interval 30 days",
            ("from s", "from s where {}"),
        ),
    ],
)
def test_a_refusal_has_a_hint_that_works(sql, reason, hint, change):
    with pytest.raises(UnsupportedSqlError, match=reason) as refused:
        made(sql)
    assert hint in refused.value.hint
    old, new = change or ("now()", "{}")
    app, view = made(sql.replace(old, new.format(hint)))
    with app.test() as t:
        for name in "abs":
            t.send(name, sale("1", 1, -HOUR), key="k")
        assert len(rows(view)) == 1


def test_the_clock_is_read_around_what_goes_by_event_time():
    app = fl.App("shop")
    app.topic("s", value=Sale, ts="t")
    running = "sum({}) over (order by t rows unbounded preceding) as total"
    with_clock = f"select {running.format('current_date - day')} from s"
    with pytest.raises(UnsupportedSqlError, match="nothing in it goes by event time") as refused:
        app.view("v", with_clock, grace="0s")
    assert "leave them out" in refused.value.hint
    sql = f"select total from (select t, {running.format('n')} from s) where {RECENT}"
    view = app.view("v", sql, grace="0s")
    with app.test() as t:
        for n in 1, 2:
            t.send("s", sale("x", n, n * HOUR))
        t.finish()
        t.advance("49h")
        assert rows(view) == [(3,)]


@pytest.mark.slow
def test_each_run_gives_the_answer_of_its_moment(tmp_path, monkeypatch):
    now, real_ms = datetime.now(UTC), SystemClock.now_ms
    lines = (
        {"who": "x", "n": n, "t": str(now - n * DAY + HOUR), "day": "2026-01-01"} for n in range(4)
    )
    (path := tmp_path / "s.jsonl").write_text("".join(json.dumps(x) + "\n" for x in lines))

    def run():
        app = fl.App("shop")
        app.source("s", fl.io.files(path, value=Sale, settle="0s"))
        app.view("v", SUMS).to(fl.io.sql(f"sqlite:///{tmp_path}/out.db", table="v"))
        app.run_once(data_dir=tmp_path / "data")
        with closing(sqlite3.connect(tmp_path / "out.db")) as database:
            return database.execute("select total from v").fetchall()

    assert run() == [(3,)]
    monkeypatch.setattr(SystemClock, "now_ms", lambda self: real_ms(self) + 7_200_000)
    assert run() == [(1,)]
