"""Expressions have DuckDB's types, values and errors, over rows of edge values."""

from __future__ import annotations

import random
import re
from array import array
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from math import isclose
from typing import Any
from uuid import UUID

import duckdb
import pytest
import sqlglot

from flowlog.views.expressions import (
    Call,
    Expr,
    SqlValueError,
    TupleInput,
    UnsupportedSqlError,
    compile_filter,
    compile_value,
    functions,
    numbers,
    operators,
    syntax,
)
from flowlog.views.expressions.errors import SqlLimitError
from tests.views.expression_cases import COLUMNS, bound, load, random_expressions, random_rows

ROW = TupleInput(COLUMNS)
PARSERS: dict[str, Any] = {
    "boolean": "true".__eq__,
    "double": float,
    "float": lambda text: array("f", [float(text)])[0],
    "decimal": Decimal,
    "varchar": str,
    "uuid": UUID,
    "date": date.fromisoformat,
    "time": time.fromisoformat,
    **dict.fromkeys(("timestamp", "timestamptz"), datetime.fromisoformat),
    "interval": lambda text: timedelta(microseconds=int(text)),
    "blob": bytes.fromhex,
}
AS_TEXT = {"interval": "epoch_us({})::varchar", "blob": "hex({})"}


def connect() -> Any:
    connection = duckdb.connect(config={"threads": 1})
    connection.execute("set TimeZone = 'UTC'; pragma disable_optimizer")
    return connection


def answers(connection: Any, cases: list[tuple[str, Expr]]) -> list[tuple[Any, ...]]:
    """For each case, its type and then for each row a list with its text, or None if it failed."""
    texts = [AS_TEXT.get(expr.type.kind, "({})::varchar").format(sql) for sql, expr in cases]
    try:
        values = ", ".join(f"try([{one}])" for one in texts)
        rows = connection.execute(f"select {values} from edges order by id").fetchall()
        types = connection.sql(f"select {', '.join(sql for sql, _ in cases)} from edges").types
    except duckdb.Error as error:
        if len(cases) == 1:
            return [(str(error),)]
        half = len(cases) // 2
        return answers(connection, cases[:half]) + answers(connection, cases[half:])
    return list(zip((str(one).lower() for one in types), *rows, strict=True))


def outcome(function: Any, row: tuple[Any, ...]) -> Any:
    try:
        return function(row)
    except SqlValueError as error:
        return error


def is_same(expr: Expr, ours: Any, theirs: list[str | None] | None) -> bool:
    if isinstance(ours, SqlValueError):
        return theirs is None or isinstance(ours, SqlLimitError)
    if theirs is None or theirs[0] is None or ours is None:
        return theirs == [ours] and expr.type.nullable
    parsed = PARSERS.get(expr.type.kind, int)(theirs[0])
    if type(ours) is float:
        return isclose(ours, parsed, rel_tol=1e-14) or repr(ours) == repr(parsed)
    return type(ours) is type(parsed) and unsigned(ours) == unsigned(parsed)


def unsigned(value: Any) -> str:
    """The sign of a NaN depends on the processor."""
    return re.sub("-+nan", "nan", str(value))


def reads_the_text_of_a_nan(expr: Expr, row: tuple[Any, ...]) -> bool:
    """A function that cuts or rewrites such a text carries the sign to where `unsigned` misses it."""
    parts = [one for one in expr.walk() if isinstance(one, Call)][1:]
    printed = [arg for one in parts if one.type.kind == "varchar" for arg in one.args]
    computed = [outcome(compile_value(one, ROW), row) for one in printed if isinstance(one, Call)]
    return any(value != value for value in computed)


def has_failing_part(expr: Expr, row: tuple[Any, ...]) -> bool:
    """SQL does not say whether an argument is computed if the result is known without it."""
    parts = [one for one in expr.walk() if isinstance(one, Call)][1:]
    return any(isinstance(outcome(compile_value(one, ROW), row), SqlValueError) for one in parts)


def lacks_a_common_decimal(expr: Expr, ours: Any) -> bool:
    """DuckDB may fail to cast wide decimals to one type. Views compare them exactly, or see a NULL first."""
    kinds = [one.type for one in expr.walk()]
    compares = any(one.kind == "boolean" for one in kinds)
    return any(one.precision == 38 for one in kinds) and (compares or ours is None)


def differences(sql: str, expr: Expr, rows: list[Any], answer: tuple[Any, ...]) -> str | None:
    their_type, *theirs = answer
    their_type = their_type.replace(" with time zone", "tz").replace(",", ", ")
    # DuckDB's type can differ for what it knows to be NULL.
    if their_type != expr.type.text() and theirs != [[None]] * len(rows):
        return f"{sql}: {expr.type.text()}, and not {their_type}"
    function, holds = compile_value(expr, ROW), compile_filter(expr, ROW)
    for row, their in zip(rows, theirs, strict=True):
        ours = outcome(function, row)
        if their is None and lacks_a_common_decimal(expr, ours):
            continue
        has_failed = their is None or isinstance(ours, SqlValueError)
        is_undefined = has_failing_part if has_failed else reads_the_text_of_a_nan
        if not is_same(expr, ours, their) and not is_undefined(expr, row):
            read = {one.name: row[COLUMNS.index(one)] for one in expr.columns()}
            return f"{sql}: {ours!r}, and not {their}, for {read}"
        if expr.type.kind == "boolean" and not has_failed:
            assert bool(outcome(holds, row)) == bool(ours) or has_failing_part(expr, row), sql
    return None


def compare(seed: int, nested: int) -> list[tuple[str, Expr]]:
    rng, connection = random.Random(seed), connect()
    load(connection, rows := random_rows(rng, 30))
    cases, found, texts = [], [], random_expressions(rng, nested)
    for at, sql in enumerate(texts):
        try:
            cases.append((sql, bound(sql)))
        except UnsupportedSqlError as error:
            if at < len(texts) - nested and "of intervals" not in error.reason:
                found.append(f"{sql}: {error}")
    assert len(cases) > len(texts) - nested / 4 - 1
    for start in range(0, len(cases), 50):
        batch = cases[start : start + 50]
        for (sql, expr), answer in zip(batch, answers(connection, batch), strict=True):
            found.append(differences(sql, expr, rows, answer))
    assert not any(found), "\n".join(filter(None, found))
    return cases


def test_a_float_has_duckdbs_text() -> None:
    rng = random.Random(0)
    values = array("f", [0.0, -0.0, *(10 ** rng.uniform(-12, 20) for _ in range(3000))])
    query = "select unnest(string_split(?, ' '))::double::float::varchar"
    theirs = connect().execute(query, [" ".join(map(repr, values))]).fetchall()
    assert [(numbers.single_as_text(value),) for value in values] == theirs


@pytest.mark.thorough
def test_every_allowed_function_gives_what_duckdb_gives() -> None:
    cases = compare(seed=0, nested=600)
    names = {one.name for _, expr in cases for one in expr.walk() if isinstance(one, Call)}
    assert {*functions.FORMS, *operators.RULES} - names == {"nullif"}  # It becomes a CASE.
    trees = [sqlglot.parse_one(sql, read="duckdb") for sql, _ in cases]
    nodes = {type(node).__name__ for tree in trees for node in tree.walk()}
    assert syntax._CALLS.keys() - nodes == set()


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(1, 21))
def test_more_random_expressions_give_what_duckdb_gives(seed: int) -> None:
    compare(seed, nested=1000)
