"""`round` of floats is DuckDB's, except in the views that have state of a release up to 0.4.0."""

from contextlib import ExitStack, contextmanager
from math import inf, nextafter
from random import Random
from unittest.mock import patch

import pytest

from flowlog.streams.control.logs.app_logs import read_definitions
from flowlog.streams.control.startup import view_rounding
from flowlog.streams.topology.graph.names import definition_topic
from flowlog.views.expressions import Column, SqlType, TupleInput, compile_value
from tests.views.against_duckdb import database
from tests.views.expression_cases import bound
from tests.views.shop import Order, rows, shop

HALF = "round(total / 100 * 0.5, 2)"
BY_HALF = f"select {HALF} as half, count(*) as n from orders group by all"
ORDER = Order("ada", 5883)
EXACT, EARLIER = 29.41, 29.42


@pytest.mark.parametrize("kind", ["double", "float"])
def test_values_near_a_half_are_rounded_as_in_duckdb(kind):
    random = Random(0)
    cases = [(cents / 100 * 0.5, 2) for cents in range(-500, 500)]
    for digits in range(-8, 27):
        for length in [*range(18)] * 2:
            half = float(f"{random.randint(-(10**length), 10**length)}5e{-digits - 1}")
            cases += [(x, digits) for x in (nextafter(half, -inf), half, nextafter(half, inf))]
    columns = [Column("x", SqlType(kind)), Column("digits", SqlType("integer"))]
    compute = compile_value(bound("round(x, digits)", columns), TupleInput(columns))
    query = f"""select x, digits, round(x, digits) from (select
        unnest(string_split(?, ' '))::{kind} as x, unnest(string_split(?, ' '))::int as digits)"""
    texts = [" ".join(map(repr, column)) for column in zip(*cases, strict=True)]
    for x, digits, expected in database().execute(query, texts).fetchall():
        assert repr(compute((x, digits))) == repr(expected), (x, digits)


def made(sql=BY_HALF, *, version=1):
    app = shop(version=version)
    app.view("countries", "select distinct country from customers")
    view = app.view("halves", sql)
    view.to("out")
    return app, view


@contextmanager
def stored_by_earlier_release(sql=BY_HALF):
    """`tests/upgrade` does the same with the release itself."""
    with ExitStack() as stack:
        with patch.object(view_rounding, "_is_exact", return_value=False):
            t = stack.enter_context(made(sql)[0].test())
            t.send("orders", ORDER, key="first")
        yield t


def assert_rounds_to(t, view, half):
    """The stored order must leave its group, and a new one must join it."""
    t.send("orders", ORDER, key="second")
    assert rows(view) == [(half, 2)]
    t.send("orders", None, key="first")
    t.send("orders", None, key="second")
    assert rows(view) == []


@pytest.mark.parametrize(
    "half",
    [
        HALF,
        "total * 0 + round(29.415::double, 2)",
        "if(total * 0 + 29.41e0 in (1, round(29.415::double, 2)), 29.41e0, 29.42e0)",
    ],
)
def test_a_new_view_rounds_exactly_and_a_stored_one_as_before(half, caplog):
    sql = BY_HALF.replace(HALF, half)
    app, view = made(sql)
    with made(sql)[0].test() as t:
        t.send("orders", ORDER, key="first")
        t.deploy(app)
        assert_rounds_to(t, view, EXACT)
    assert not caplog.text
    with stored_by_earlier_release(sql) as t:
        definitions = read_definitions(t._worker.admin, "shop")
        t.deploy(app)
        assert_rounds_to(t, view, EARLIER)
        assert read_definitions(t._worker.admin, "shop") == definitions
    assert "flowlog app rebuild APP --table halves" in caplog.text


def test_a_view_that_is_added_beside_a_stored_one_rounds_exactly():
    with stored_by_earlier_release() as t:
        app, view = made()
        added = app.view("added", BY_HALF, backfill=True)
        t.deploy(app)
        assert rows(added) == [(EXACT, 1)]
        assert_rounds_to(t, view, EARLIER)


@pytest.mark.parametrize(("rebuilt", "half"), [("halves", EXACT), ("countries", EARLIER)])
def test_a_rebuild_changes_the_rounding_unless_it_copies_the_view(rebuilt, half):
    with stored_by_earlier_release() as t:
        t.deploy(made(version=2)[0], tables=[rebuilt])
        app, view = made(version=2)
        t.deploy(app)
        assert_rounds_to(t, view, half)


@pytest.mark.parametrize(
    ("before", "after"),
    [
        pytest.param("round({}, 2)", "round({}, 2)", id="another rounding"),
        pytest.param("{}", "{} * 0 + 29.41", id="another query"),
    ],
)
def test_a_rebuild_corrects_the_output_of_a_group_whose_state_is_the_same(before, after):
    def query(shown):
        return f"select customer, {shown.format('sum(total / 100 * 0.5)')} as half from orders group by all"

    with stored_by_earlier_release(query(before)) as t:
        t.deploy(made(query(after), version=2)[0], tables=["halves"])
        assert t.read("out")[-1].value["half"] == EXACT


@pytest.mark.parametrize("half", [EXACT, EARLIER])
def test_the_commits_tell_the_rounding_if_the_definition_log_is_lost(half):
    with made()[0].test() if half == EXACT else stored_by_earlier_release() as t:
        t.send("orders", ORDER, key="first")
        t.crash()
        t._worker.admin.delete_topic(definition_topic("shop"))
        t.restart()
        app, view = made()
        t.deploy(app)
        assert_rounds_to(t, view, half)
