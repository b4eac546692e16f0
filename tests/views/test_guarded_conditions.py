"""A condition fails only for the rows that the query keeps, wherever the planner has moved it."""

from collections import Counter
from dataclasses import dataclass

import duckdb
import pytest

import flowlog as fl
from flowlog.streams.errors import ProcessingError
from flowlog.views import declaring
from tests.views.shop import rows


@dataclass
class Fact:
    kind: str
    text: str
    ms: int = 1_800_000_000_000


@dataclass
class Kind:
    name: str
    ms: int = 1_800_000_000_000


FACTS = {"a": ("size", "7"), "b": ("size", "3"), "c": ("colour", "red"), "d": ("age", "9")}
KINDS = "size", "age"
NUMBER = "f.kind, cast(f.text as int) as n"
JOIN = "join kinds k on f.kind = k.name"
CHOSEN = {
    "a join": f"select {NUMBER} from facts f {JOIN}",
    "the right side": f"select {NUMBER} from kinds k join facts f on f.kind = k.name",
    "a second join": f"select {NUMBER} from facts f join facts g on f.kind = g.kind {JOIN}",
    "both sides": "select f.kind, cast(f.text || g.text as int) // 10 as n from facts f"
    f" join facts g on f._key = g._key {JOIN}",
    "exists": f"select {NUMBER} from facts f where kind in (select name from kinds)",
    "not exists": f"select {NUMBER} from facts f where not exists"
    " (select 1 from facts g where g._key = f._key and g.text = 'red')",
    "a left join": f"select {NUMBER} from facts f left {JOIN} where k.name is not null",
    "groups": f"select {NUMBER} from (select kind, text from facts group by all) f {JOIN}",
    "having": f"select {NUMBER} from facts f group by kind, text having max(kind) <> 'colour'",
    "a union": f"select {NUMBER} from (select kind, text from facts union all"
    f" select name, '8' from kinds) f {JOIN}",
}


def query(chosen, shown="kind", hint=""):
    return f"with chosen as {hint} ({chosen}) select {shown} from chosen where n > 5"


def made(sql, *, declare="table", on_error=None, **options):
    app = fl.App("app", **({"on_error": on_error} if on_error else {}))
    for name, value in ("facts", Fact), ("kinds", Kind):
        getattr(app, declare)(name, value=value, **({"ts": "ms"} if "grace" in options else {}))
    return app, app.view("large", sql, **options)


def fill(t):
    for key, fact in FACTS.items():
        t.send("facts", Fact(*fact), key=key)
    for name in KINDS:
        t.send("kinds", Kind(name), key=name)


def expected(chosen, shown):
    """DuckDB moves conditions too, so it gets the chosen rows as a table."""
    with duckdb.connect(config={"threads": 1}) as db:
        db.execute(
            "create table facts(_key text, kind text, text text); create table kinds(name text)"
        )
        db.executemany("insert into facts values (?, ?, ?)", [(k, *x) for k, x in FACTS.items()])
        db.executemany("insert into kinds values (?)", [(one,) for one in KINDS])
        db.execute(f"create table chosen as {chosen}")
        return Counter(db.execute(f"select {shown} from chosen where n > 5").fetchall())


@pytest.mark.parametrize(
    ("name", "shown"), [*((name, "kind") for name in CHOSEN), ("a join", "kind, n")]
)
def test_a_row_that_the_query_leaves_out_does_not_fail(name, shown):
    app, view = made(query(CHOSEN[name], shown))
    with app.test(partitions=1) as t:
        fill(t)
        assert Counter(rows(view)) == expected(CHOSEN[name], shown) != Counter()
        with pytest.raises(ProcessingError, match="x7"):
            t.send("facts", Fact("size", "x7"), key="e")


def test_a_row_fails_once_it_is_chosen_and_comes_back_when_it_is_corrected():
    app, view = made(query(CHOSEN["a join"]), on_error=fl.dlq())
    with app.test(partitions=1) as t:
        fill(t)
        t.crash()
        t.restart(wipe_state=True)
        assert t.dead_letters() == []
        t.send("kinds", Kind("colour"), key="colour")
        [letter] = t.dead_letters(step="large")
        assert "red" in letter.error
        assert rows(view) == [("age",), ("size",)]
        t.send("facts", Fact("colour", "6"), key="c")
        assert rows(view) == [("age",), ("colour",), ("size",)]


@pytest.mark.parametrize(
    ("bound", "options"),
    [("", {"keep_streams": True}), (" and k.ms between f.ms and f.ms + 9", {"grace": "1s"})],
)
def test_a_record_of_a_stream_fails_only_if_it_is_joined(bound, options):
    app, view = made(query(CHOSEN["a join"] + bound), declare="topic", on_error=fl.dlq(), **options)
    view.to("out")
    with app.test(partitions=1) as t:
        fill(t)
        assert t.dead_letters() == []
        t.send("kinds", Kind("colour"), key="colour")
        assert ["red" in one.error for one in t.dead_letters()] == [True]
        assert sorted(one.value["kind"] for one in t.read("out")) == ["age", "size"]


@pytest.mark.parametrize("name", ["a join", "a second join", "having", "a union"])
def test_the_stores_of_a_view_that_failed_rows_early_go_on(name):
    """Release 0.3.0 built the plan as it is, and so its join lacks the row that has failed."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(declaring, "with_late_failures", lambda plan: plan)
        old, _ = made(query(CHOSEN[name]), on_error=fl.dlq())
    with old.test(partitions=1) as t:
        fill(t)
        t.send("facts", Fact("age", "x"), key="d")
        app, view = made(query(CHOSEN[name]), on_error=fl.dlq())
        t.deploy(app)
        t.send("facts", Fact(*FACTS["d"]), key="d")
        assert Counter(rows(view)) == expected(CHOSEN[name], "kind")
