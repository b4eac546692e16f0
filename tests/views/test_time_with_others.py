"""Views that go by time with odd records, `idle_close`, `forget`, rebuilds, dead letters and `late=`."""

import json
import time
from dataclasses import asdict, replace
from datetime import datetime
from typing import TypedDict

import pytest

import flowlog as fl
from flowlog.streams.control.commands.forget.forget_plan import plan_forget
from flowlog.streams.queries.texts import key_from_text

from .in_time import START_MS, moment
from .test_time import NEAR, SECOND, Event, event
from .test_view_erasure import holders

WINDOWS = "select who, date_trunc('second', t) s, sum(n) k from a group by all"
QUERIES = {
    "windows": WINDOWS,
    "left join": f"select a.who, b.n from a left join b on {NEAR} and b.n > 1",
    "as of": "select a.who, b.n from a asof join b on a.who = b.who and a.t >= b.t",
    "over": "select who, lag(n) over (partition by who order by t) as l from a",
}


def made(sql, *, version=1, value=Event, ts="t", **options):
    app = fl.App("app", version=version, on_error=fl.dlq())
    for name in "ab":
        app.topic(name, value=value, ts=ts)
    view = app.view("v", sql, **({"grace": "5s"} | options))
    view.to("out")
    return app, view


def send(t, sql, one, key="k"):
    for topic in "ba" if " b " in sql else "a":
        t.send(topic, one, key=key)


def firsts(t):
    return sorted(next(iter(one.value.values())) for one in t.read("out"))


class Entries(TypedDict):
    who: str
    n: int
    t: datetime


@pytest.fixture
def in_zone():
    with pytest.MonkeyPatch.context() as patch:
        yield lambda zone: (patch.setenv("TZ", zone), time.tzset())
    time.tzset()


@pytest.mark.parametrize(("zone", "fails"), [("UTC", False), ("IST-5:30", True)])
@pytest.mark.parametrize(("value", "count"), [(Event, 1), (Entries, 1), (Event, 64)])
def test_a_time_that_a_view_has_read_as_utc_fails_in_other_zones(
    in_zone, zone, value, count, fails
):
    in_zone(zone)
    app = fl.App("app", on_error=fl.dlq())
    app.topic("a", value=value, ts="t")
    app.view("plain", "select who, t from a")
    sql = "select who, date_trunc('second', t) s, count(*) k from plain group by all"
    app.view("v", sql, grace="5s").to("out")
    naive = replace(event(0), t=moment(START_MS).replace(tzinfo=None))
    with app.test() as t:
        for one, times in (naive, count), (event(0), 1):
            with t.backlog():
                for _ in range(times):
                    t.send("a", one if value is Event else asdict(one), key="k")
        t.finish()
        assert ["TZ=UTC" in one.error for one in t.dead_letters()] == [True] * count * fails
        assert [(x.value["s"], x.value["k"]) for x in t.read("out")] == [
            (moment(START_MS), 1 if fails else count + 1)
        ]


HOPS = "select _key, (ms // 1000 - i) * 1000 as s, count(*) k from a, range(3) r(i) group by all"
SHIFTED = (
    "select _key, time_bucket(interval 7 second, epoch_ms(ms)) s, count(*) k from a group by all"
)


@pytest.mark.parametrize(
    ("sql", "first_ms", "count"), [(HOPS, 2_000, 1), (HOPS, 2_000, 64), (SHIFTED, 3_000, 1)]
)
def test_a_record_fails_if_one_of_its_windows_starts_before_1970(sql, first_ms, count):
    app, _ = made(sql, ts="ms")
    with app.test() as t:
        with t.backlog():
            for ms in first_ms - 1, *[first_ms] * count:
                t.send("a", replace(event(0), ms=ms), key="k")
        t.finish()
        [letter] = t.dead_letters(step="v")
        assert "before 1970" in letter.error
        assert {one.value["k"] for one in t.read("out")} == {count}


@pytest.mark.parametrize(
    ("sql", "grace", "count"),
    [
        ("select _key, count(*) k from a group by all", None, 1),
        ("select _key, count(*) k from a group by all", None, 64),
        ("select _key, date_trunc('second', t) s, count(*) k from a group by all", 0, 1),
        ("select _key, count(*) over (partition by _key order by t) k from a", 0, 1),
    ],
)
def test_a_record_without_a_key_fails_where_its_key_is_the_group(sql, grace, count):
    app, _ = made(sql, grace=grace)
    with app.test() as t:
        with t.backlog():
            for key in None, *["k"] * count:
                t.send("a", event(0), key=key)
        t.finish()
        [letter] = t.dead_letters(step="v")
        assert "has no key" in letter.error
        assert t.read("out")[-1].value["k"] == count


def test_the_advice_for_records_without_a_key_works():
    for sql, keys in (
        ("select _key, count(*) k from a where _key is not null group by all", ["k"]),
        ("select coalesce(_key, '') c, count(*) k from a group by all", ["", "k"]),
    ):
        with made(sql, grace=None)[0].test() as t:
            for key in None, "k":
                t.send("a", event(0), key=key)
            assert (firsts(t), t.dead_letters()) == (keys, [])


def test_a_third_stream_does_not_overtake_the_pairs_of_the_other_two():
    sql = """select a.id from a join b on a.who = b.who and b.t between a.t and a.t
        join a c on c.n = a.n and c.t between a.t and a.t"""
    with made(sql, grace=0)[0].test() as t:
        send(t, sql, event(0))
        with t.one_commit():
            for ms in 1_000, 60_000:
                send(t, sql, event(ms))
        assert firsts(t) == [0, 1_000, 60_000]


@pytest.mark.parametrize("sql", QUERIES.values(), ids=QUERIES)
def test_idle_close_gives_the_rows_that_wait(sql):
    with made(sql, idle_close="10s")[0].test() as t:
        send(t, sql, event(0, "ada"))
        assert firsts(t) == []
        t.advance("1m")
        assert firsts(t) == ["ada"]


def test_open_windows_go_after_their_retention():
    app, view = made(WINDOWS, emit="update", retention="1m")
    with app.test() as t:
        for ms, who in (0, "ada"), (50_000, "bob"), (90_000, "cy"), (91_000, "cy"):
            t.send("a", event(ms, who))
        assert sorted(row["who"] for _, row in t.table(view).items()) == ["bob", "cy", "cy"]
        assert not holders(t)


@pytest.mark.parametrize("sql", QUERIES.values(), ids=QUERIES)
def test_a_forgotten_key_is_in_no_store_and_a_rebuild_does_not_bring_it_back(sql):
    with made(sql)[0].test() as t:
        for who in "ada", "bob":
            send(t, sql, event(0, who))
        assert holders(t)
        t.forget("ada")
        assert not holders(t)
        t.deploy(made(sql, version=2)[0])
        assert not holders(t)
        t.finish()
        assert firsts(t) == ["bob"]


@pytest.mark.parametrize(
    "join",
    [
        f"join b on {NEAR} and a.n = b.n",
        f"left join b on {NEAR} and a.n > 1",
        f"full join b on {NEAR}",
        "asof join b on a.who = b.who and a.n = b.n and a.t >= b.t",
    ],
)
def test_the_plan_does_not_call_erased_what_a_join_by_time_has_under_packed_keys(join):
    app, _ = made(f"select a.who, count(*) k from a {join} group by all")
    plan = plan_forget(app.topology(), "ada", lambda x: key_from_text(x.state_key_serde, "ada"))
    assert {one.action for one in plan.steps if "join" in one.name} == {"keep"}


@pytest.mark.parametrize(
    ("on", "options"), [(NEAR, {}), ("a.who = b.who", {"grace": None, "keep_streams": True})]
)
def test_the_letter_of_an_aggregate_of_a_join_can_be_read_and_replayed(on, options):
    broken = {7}

    def checked(n: int) -> int:
        if n in broken:
            raise ValueError(n)
        return n

    sql = f"select a.who, sum(checked(coalesce(b.n, 0))) k from a join b on {on} group by all"
    with made(sql, functions=[checked], **options)[0].test() as t:
        send(t, sql, event(0, "ada", 7))
        for is_broken in True, False:
            [letter] = t.dead_letters(step="v")
            assert json.loads(letter.value) == {"who": "ada", "n": 7}
            if not is_broken:
                broken.clear()
            t.replay(letter)
        assert [one.value for one in t.read("out")] == [{"who": "ada", "k": 7}]


@pytest.mark.parametrize(
    "sql",
    [
        "select _key, who, date_trunc('second', t) s, sum(n) k from a group by all",
        f"""select a.who, a.m from (select who, t, n + 0 as m from a) a
            join b on a.who = b.who and b.t between a.t and a.t + {SECOND}""",
    ],
    ids=["windows", "join"],
)
def test_a_late_row_that_the_view_has_computed_can_be_read(sql):
    with made(sql, late="late")[0].test() as t:
        for ms in 60_000, 0:
            send(t, sql, event(ms, "ada", 7))
        late = [one.value for one in t.read("late")]
        assert [(row["who"], 7 in row.values()) for row in late] == [("ada", True)] * (
            1 + (" b " in sql)
        )


@pytest.mark.parametrize(
    "rows",
    [
        "select who, t, n + 1 as m from a union all select who, t, n from b",
        "select who, t, m from (select who, t, n as m from a union all select who, t, n from b)",
    ],
    ids=["union", "within a subquery"],
)
def test_a_late_row_has_the_names_of_the_query(rows):
    sql = f"select who, date_trunc('second', t) s, sum(m) k from ({rows}) group by all"
    with made(sql, late="late")[0].test() as t:
        for ms in 60_000, 120_000, 0:
            send(t, " b ", event(ms, "ada", 7))
        assert {tuple(sorted(one.value)) for one in t.read("late")} == {("m", "t", "who")}
