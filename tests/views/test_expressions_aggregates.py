"""Aggregates give DuckDB's answers in an app, on a stream and on rows that change."""

from __future__ import annotations

import random
from datetime import timedelta
from decimal import Decimal
from math import isclose
from typing import Any

import duckdb
import msgspec
import pytest

import flowlog as fl
from flowlog.views.expressions import (
    ClassInput,
    TupleInput,
    compile_row,
    plan_aggregates,
    python_type,
    row_serde,
)
from tests.views.expression_cases import COLUMNS, bound, load, random_rows

Row = msgspec.defstruct("Row", [(one.name, python_type(one.type)) for one in COLUMNS])
SMALL = "case when abs(f2) < 1e20 then f2 end"
CALLS = [
    *("count(*)", "count(a2)", "count(s2)", "count(*) filter (where b2)", "sum(b2)", "mean(n1)"),
    *(f"{name}({x})" for name in ("sum", "avg") for x in ("n1", "l2", "h2", "p1", "q2", SMALL)),
    *("sum(f1) filter (where abs(f1) <> 1e308)", "sum(p1 * (1 - n2)) filter (where b1)"),
    *(f"{name}({x}2)" for name in ("min", "max") for x in "blhfgpqsdtzcvuy"),
    *(f"count(distinct {x}2)" for x in "blhfgpqsdtzcvuy"),
    *(
        "sum(p2::real)",
        "avg(n1::real)",
        "min(f1)",
        "max(f1)",
        "max(distinct n1)",
        "count(distinct n1) filter (where b2)",
    ),
    *(f"{name}(b{n})" for name in ("bool_and", "bool_or", "count_if") for n in (1, 2)),
    *(
        f"{name}({x})"
        for name in ("stddev", "stddev_samp", "stddev_pop", "variance", "var_pop")
        for x in ("n2", "p1", SMALL)
    ),
    *("arg_min(n2 * 2, n2)", "arg_max(f2::varchar, abs(f2)::varchar || f2)", "max_by(z2, z2)"),
    *(
        f"{name}(distinct {x})"
        for name in ("sum", "avg")
        for x in ("n2", "l1", "h2", "p2", "q1", SMALL)
    ),
    *(
        "sum(distinct b2)",
        "sum(distinct n1) filter (where b2)",
        "any_value(case when b2 then 7 end)",
    ),
    *(f"median({x})" for x in ("n1", "l2", "h2", "f2", "g2", "p1", "p2", "q2", "s2", "b2", "u2")),
    *(
        f"quantile_cont({x}, {level})"
        for x in ("n2", "p2", "q1", SMALL)
        for level in (0, 0.3, 0.95, 1)
    ),
    *(f"quantile_disc({x}2, {level})" for x in "nfpsz" for level in (0, 0.1, "7e-1", 1)),
    *("quantile(n1, 0.5)", "percentile_cont(0.25) within group (order by n2) filter (where b2)"),
    *("string_agg(s2, '{}' order by n2 desc, s2)", "string_agg(n1 order by f2 nulls first, n1)"),
    *(
        "string_agg(distinct s1, '' order by s1 desc) filter (where b2)",
        "string_agg(distinct n2, ',' order by n2)",
    ),
    *(
        f"{name}({x} order by b2 desc, n2 nulls first, {x}){only}"
        for name in ("first", "last", "list")
        for x, only in (("s2", ""), ("p1", ""), ("z2", " filter (where b2)"))
    ),
    *(
        f"{name}({pair})"
        for name in ("corr", "covar_pop", "covar_samp", "regr_slope")
        for pair in ("n1, n2", "p2 % 10, n1 / 4")
    ),
    *(
        "array_agg(distinct n2 order by n2 desc)",
        "count(distinct (n2, f2))",
        "count(distinct (b2, s2)) filter (where b2)",
        "mode(case when b2 then 7 end)",
        "avg(t1 - t2)",
        "avg(z1 - z2)",
    ),
]


def expected(rows: list[tuple[Any, ...]], calls: list[Any], grouped: bool) -> dict[bool, list[Any]]:
    connection = duckdb.connect(config={"threads": 1})
    connection.execute("set TimeZone = 'UTC'")
    load(connection, rows)
    key, group = ("b1", "group by b1") if grouped else ("true", "")
    found = connection.sql(f"select {key}, {', '.join(CALLS)} from edges {group}")
    types = [str(one).lower().replace(" with time zone", "tz") for one in found.types[1:]]
    assert types == [one.type.text().replace(" ", "") for one in calls]
    columns = [one.to_pylist() for one in found.to_arrow_table().columns]
    return {key: values for key, *values in zip(*columns, strict=True)}


def assert_same(ours: tuple[Any, ...], theirs: list[Any], calls: list[Any]) -> None:
    for call, one, their in zip(calls, ours, theirs, strict=True):
        assert one is not None or call.type.nullable, call.text()
        if call.type.is_floating and None not in (one, their):
            assert type(one) is float
            # DuckDB's sums lose the small values beside 1e16.
            slack = 20 if "f" in {column.name[0] for column in call.columns()} else 0
            slack *= call.name in ("sum", "avg")
            assert isclose(one, their, abs_tol=slack + 1e-9) or repr(one) == repr(their), (
                call.text()
            )
        elif call.type.kind == "interval" and their is not None:
            assert one == timedelta(their.days, microseconds=their.nanoseconds // 1000), call.text()
        else:
            assert one == their or str(one) == their, call.text()


@pytest.mark.thorough
@pytest.mark.parametrize("changes", [False, True], ids=["stream", "changing rows"])
@pytest.mark.parametrize(
    ("seed", "size"),
    [(0, 3), (1, 24), *(pytest.param(n, n, marks=pytest.mark.slow) for n in range(2, 30))],
)
def test_aggregates_equal_those_of_duckdb(seed: int, size: int, changes: bool) -> None:
    rng, calls = random.Random(seed), [bound(one) for one in CALLS]
    plan = plan_aggregates(calls, ClassInput(Row))
    finish = compile_row([plan.results[one] for one in calls], plan.output)
    app = fl.App("totals")
    source = (app.table if changes else app.topic)("rows", value=Row)
    options = {"drop_empty": True} if changes else {}
    totals = app.table(source, by=lambda row: row.b1, agg=plan.agg, name="totals", **options)
    rows = random_rows(rng, size)
    with app.test() as t:
        for at, row in enumerate(random_rows(rng, size + 3) if changes else ()):
            t.send(source, Row(*row), key=str(at))
        for at, row in enumerate(rows):
            t.send(source, Row(*row), key=str(at))
        for at in range(size, size + 3) if changes else ():
            t.send(source, None, key=str(at))
        found = {key: finish(one) for key, one in t.table(totals).items()}
    wanted = expected(rows, calls, grouped=True)
    assert found.keys() == wanted.keys()
    for key, ours in found.items():
        assert_same(ours, wanted[key], calls)


def test_aggregates_of_no_rows_equal_those_of_duckdb() -> None:
    calls = [bound(one, may_be_empty=True) for one in CALLS]
    plan = plan_aggregates(calls, TupleInput(COLUMNS))
    finish = compile_row([plan.results[one] for one in calls], plan.output)
    ready = plan.agg.for_values(row_serde([one.type for one in COLUMNS]).type, subtracts=True)
    for result in plan.empty, ready.result(ready.init()):
        assert_same(finish(result), expected([], calls, grouped=False)[True], calls)


def test_columns_without_null_need_no_helper_and_are_read_by_name() -> None:
    plan = plan_aggregates(
        map(bound, ["sum(l1)", "avg(l1)", "count(l1)", "max(l1)"]), ClassInput(Row)
    )
    assert plan.text == "sum(l1), count(*), max(l1)"
    assert plan.agg.for_values(Row).in_groups is not None


def test_a_decimal_that_is_taken_back_leaves_nothing_in_a_sum() -> None:
    source = ClassInput(Decimal)
    total = bound("sum(value)", source.columns)
    plan = plan_aggregates([total], source)
    ready = plan.agg.for_values(Decimal, subtracts=True)
    third, large = Decimal(1) / 3, Decimal(10) ** 20
    state = ready.update(ready.update(ready.init(), third), large)
    state = ready.state_serde.decode(ready.state_serde.encode(ready.undo("t")(state, large)))
    assert compile_row([plan.results[total]], plan.output)(ready.result(state)) == (third,)
