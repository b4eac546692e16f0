"""The cost of a view grows with its text, and what is too large is refused with its limit."""

import sys
from dataclasses import dataclass
from hashlib import sha256

import pytest

import flowlog as fl
from flowlog.streams.topology.topology import all_steps
from flowlog.views.expressions import SqlValueError, UnsupportedSqlError, texts

from .against_duckdb import Run

CASE = "case when n > {step} then n - 1 else n + 2 end"


@dataclass
class Item:
    n: int | None
    word: str = ""


def declared(sql, **options):
    app = fl.App("app", on_error=fl.dlq())
    app.table("t1", value=Item)
    return app, app.view("v", sql, **options)


def results(sql, item, **options):
    """The view's rows for one item, and the errors of its dead letters."""
    app, view = declared(sql, **options)
    with app.test() as t:
        t.send("t1", item, key="k")
        rows = [row for _, row in t.table(view).items()]
        return rows, [letter.error for letter in t.dead_letters()]


def chained(count, value=CASE, *, first="n", last="select n from {}"):
    steps = [f"w0 as (select {first} as n, word from t1 x)"]
    for step in range(count):
        query = f"select {value.format(step=step)} as n, word from w{step}"
        steps.append(f"w{step + 1} as ({query})")
    return f"with {', '.join(steps)} {last.format(f'w{count}')}"


def nested(count, form):
    value = "n"
    for step in range(count):
        value = form.format(value, step=step + 2)
    return f"select {value} as n from t1 x"


def united(count, sources=("t1",)):
    return " union all ".join(
        f"select n + {branch % 7} as n, word, _key as k from {sources[branch % len(sources)]} x"
        for branch in range(count)
    )


def listed(count, column="n", first="-1"):
    return f"select n from t1 where {column} in ({first}, {', '.join(map(str, range(count)))})"


QUERIES = {
    "9 branches": united(9),
    "21 branches of tables and streams": united(21, ("s1", "s1", "t1")),
    "50 branches of a stream": united(50, ("s1",)),
    "50 branches": f"select word, sum(n) as n from ({united(50)}) group by word",
    "12 steps": chained(12),
    "12 steps with the clock": chained(12, first="n + day(current_date)"),
    "nullif": nested(8, "nullif({}, {step})"),
}


@pytest.mark.parametrize("sql", QUERIES.values(), ids=QUERIES)
def test_a_large_query_gives_the_rows_of_duckdb(sql):
    run = Run(1, sql)
    run.run()
    assert run.row_count


def calls_for(sql):
    """The number of Python calls that it takes to declare a view and to pass a row through it."""
    count = 0

    def note(*_):
        nonlocal count
        count += 1

    tracer = sys.gettrace()
    sys.settrace(note)
    try:
        _, errors = results(sql, Item(1, "1"))
    finally:
        sys.settrace(tracer)
    assert not errors
    return count


WHERE = "select word from {} where n"
GROWING = {
    "case": chained,
    "groups": lambda count: chained(count, last="select n, sum(n) from {} where n > 0 group by n"),
    "constants": lambda count: chained(count, first="1"),
    "the clock": lambda count: chained(count, first="n + year(current_date)"),
    "or": lambda count: chained(
        count, "(n or word = 'a') and (n or word = '{step}')", first="n > 0", last=WHERE
    ),
    "nullif": lambda count: nested(count, "nullif({}, {step})"),
    "the subject of case": lambda count: nested(count, "case {} when 1 then 2 when 2 then 1 end"),
    "in": lambda count: listed(count * 80),
    "in with text": lambda count: listed(count * 50, "word"),
    "in with null": lambda count: listed(count * 20, first="null"),
}


@pytest.mark.parametrize("query_of", GROWING.values(), ids=GROWING)
def test_twice_the_text_takes_about_twice_the_work(query_of):
    results(query_of(1), Item(1, "1"))  # The first run imports modules.
    assert calls_for(query_of(12)) < 2.5 * calls_for(query_of(6))


def test_more_steps_compute_the_first_one_no_more_often():
    calls = []

    def noted(n: int) -> int:
        calls.append(n)
        return n

    counts = []
    for step_count in 4, 30:
        calls.clear()
        sql = chained(step_count, first="noted(n)")
        assert results(sql, Item(100), functions=[noted]) == ([{"n": 100 - step_count}], [])
        counts.append(len(calls))
    assert counts[0] == counts[1]


def test_a_repeated_part_fails_only_for_the_rows_that_reach_it():
    last = "select case when word <> 'none' then n + n end as n from {}"
    sql = chained(12, first="word::int", last=last)
    assert results(sql, Item(0, "100")) == ([{"n": 176}], [])
    assert results(sql, Item(0, "none")) == ([{"n": None}], [])
    rows, [error] = results(sql, Item(0, "x7"))
    assert not rows
    assert "x7" in error


def plan_of(sql):
    app, _ = declared(sql)
    return app.topology().describe()["views"][0]["plan"]


def test_the_plan_of_a_long_chain_is_short_and_shows_an_edit():
    sql = chained(30)
    assert len(plan_of(sql)) < 2 * len(sql)
    assert plan_of(sql) == plan_of(sql.replace("w7", "seventh"))
    assert plan_of(sql) != plan_of(sql.replace("n > 7 ", "n > 8 "))


RELEASED = {
    "8 steps": (chained(8), "d46cafe658d0"),
    "12 nullif": (nested(12, "nullif({}, {step})"), "29ec08b14a1b"),
    "8 branches": (united(8), "dc7114187ff0"),
    "a subquery as the subject of case": (
        "select case (select max(n) from t1) when n then 1 when 2 then 3 end as n from t1",
        "47adcf4b752b",
    ),
}


def digest_of(sql):
    app, _ = declared(sql, partitioned=True)
    names = sorted(step.name for step in all_steps(app.topology()))
    return sha256(repr((plan_of(sql), names)).encode()).hexdigest()[:12]


@pytest.mark.parametrize(("sql", "digest"), RELEASED.values(), ids=RELEASED)
def test_a_view_has_the_plan_and_the_steps_that_it_had_in_0_4_0(sql, digest):
    assert digest_of(sql) == digest


def test_the_branches_of_a_long_union_share_one_merge():
    app, _ = declared(united(50))
    assert max(len(step.parents) for step in all_steps(app.topology())) == 50


def test_deep_parentheses_are_refused_with_the_limit():
    assert results(nested(35, "({})"), Item(1)) == ([{"n": 1}], [])
    with pytest.raises(UnsupportedSqlError, match="about 35 levels of parentheses"):
        declared(nested(200, "({})"))


@pytest.mark.parametrize(
    "value",
    [
        "lpad(word, n::int * 2000, 'x')",
        "rpad(word, n::int * 2000, 'x')",
        "repeat(word, n * 2000)",
        "replace(repeat(word, n), word, repeat('x', n))",
        "array_to_string(string_split(repeat(word, n), ''), repeat('x', 2000))",
    ],
)
def test_a_huge_text_fails_its_row_with_the_limit(value):
    sql = f"select length({value}) > 2 as is_long from t1"
    assert results(sql, Item(2, "a")) == ([{"is_long": True}], [])
    rows, [error] = results(sql, Item(1_000_000, "a"))
    assert not rows
    assert "at most" in error


def test_regexp_replace_stops_at_the_limit(monkeypatch):
    monkeypatch.setattr(texts, "_GROWN_MAX", 4)
    replace = texts.replacer("a", "bb", "g")
    assert replace("aa") == "bbbb"
    with pytest.raises(SqlValueError, match="at most 4 letters"):
        replace("aaa")
