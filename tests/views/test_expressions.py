"""Declared types, canonical text, refusals, the app's functions, and rows as bytes."""

from __future__ import annotations

import enum
import random
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal
from math import inf, nan
from typing import Annotated, Any, NotRequired, TypedDict

import duckdb
import msgspec
import pydantic
import pytest

from flowlog.streams.column_functions import column_function
from flowlog.views.expressions import (
    ClassInput,
    Column,
    SortKey,
    SqlType,
    SqlValueError,
    TupleInput,
    UnsupportedSqlError,
    columns_of,
    compile_filter,
    compile_key,
    compile_order,
    compile_row,
    compile_value,
    plan_aggregates,
    python_type,
    row_serde,
)
from tests.views.expression_cases import COLUMNS, bound, load, random_rows


class Colour(enum.Enum):
    RED = "red"


@dataclass
class Address:
    city: str
    zip: int | None = None


class Order(msgspec.Struct, rename="camel"):
    order_id: int
    total: Decimal
    at: datetime
    colour: Colour = Colour.RED
    to: Address | None = None
    tags: frozenset[str] = frozenset()
    note: str | msgspec.UnsetType = msgspec.UNSET
    extra: dict[str, Any] = {}


class Price(pydantic.BaseModel):
    amount: Annotated[Decimal, pydantic.Field(max_digits=8, decimal_places=2)]
    at: pydantic.NaiveDatetime


class Bid(msgspec.Struct, tag="bid"):
    id: int
    price: float


class Person(msgspec.Struct, tag="person"):
    id: int


NOON = datetime(2025, 1, 1, 12)
ORDER = Order(
    7, Decimal("1.50"), NOON, to=Address("Bonn"), tags=frozenset("cab"), extra={"x": (inf,)}
)


def described(declared: Any) -> str:
    return ", ".join(
        f"{c.name} {c.type.text()}{'?' * c.type.nullable}" for c in columns_of(declared)
    )


def evaluate(sql: str, row: Any, declared: Any = None, **functions: Any) -> Any:
    source = ClassInput(declared or type(row))
    return compile_value(bound(sql, source.columns, functions), source)(row)


def test_columns_have_their_stored_names_and_declared_types() -> None:
    assert described(Order) == (
        "orderId bigint, total decimal, at timestamptz, colour varchar,"
        " to struct(city varchar, zip bigint)?, tags varchar[], note varchar?, extra json?"
    )
    assert described(Price) == "amount decimal(8, 2), at timestamp"
    assert described(Bid | Person) == "type varchar, id bigint, price double?"
    assert described(float | None) == "value double?"


def test_a_class_is_read_as_sql_values() -> None:
    source = ClassInput(Order)
    row = compile_row(source.columns, source)(ORDER)
    assert row == (
        *(7, Decimal("1.5"), NOON.replace(tzinfo=UTC), "red", {"city": "Bonn", "zip": None}),
        *(["a", "b", "c"], None, {"x": [inf]}),
    )
    assert row == tuple(one.read(ORDER) for one in columns_of(Order))
    serde = row_serde([one.type for one in source.columns])
    assert serde.decode(serde.encode(row)) == row
    assert evaluate('"to".city', ORDER) == "Bonn"
    assert evaluate('"to".city', Order(1, Decimal(1), NOON)) is None
    assert evaluate("amount::varchar", Price(amount=Decimal("1.5"), at=NOON)) == "1.50"
    assert evaluate("concat(type, id, price)", Person(3), Bid | Person) == "person3"
    assert evaluate("concat(type, id, price)", Bid(3, 0.5), Bid | Person) == "bid30.5"
    assert evaluate("value + 1", 2) == 3


def test_a_key_that_a_dict_may_lack_is_null() -> None:
    declared = TypedDict("declared", {"a b": int, "c": NotRequired[str]})
    assert evaluate('concat("a b", c)', {"a b": 1}, declared) == "1"


def test_python_types_lead_back_to_the_same_columns() -> None:
    kept = [one for one in COLUMNS if one.type.kind not in ("integer", "hugeint", "float")]
    assert [columns_of(list[python_type(one.type)])[0].type.item for one in kept] == [
        one.type for one in kept
    ]


def test_times_with_and_without_a_zone_compare_in_utc() -> None:
    berlin = datetime(2025, 1, 1, 13, tzinfo=timezone(timedelta(hours=1)))
    for moment in NOON, berlin:
        assert evaluate("value = '2025-01-01 12:00' and hour(value) = 12", moment) is True


def test_a_decimal_without_a_scale_keeps_its_digits() -> None:
    third = Decimal(1) / 3
    assert evaluate("value * 3 + 1000000", third) == Decimal("1000000." + "9" * 28)
    assert str(evaluate("round(value, 2)", third)) == "0.33"
    with pytest.raises(SqlValueError, match="NaN is out of range for decimal"):
        evaluate("value > 0", Decimal("nan"))
    with pytest.raises(UnsupportedSqlError, match="no fixed text"):
        evaluate("value::varchar", third)


@pytest.mark.parametrize(
    ("sql", "text"),
    [
        ("L1+ /* c */ ((2*-P1))", "l1 + (2 * (-p1))"),
        ("f1 BETWEEN -1 AND 2.50 AND NOT b1", "(f1 >= (-1)) and (f1 <= 2.50) and (not b1)"),
        ("s1 NOT IN ('it''s', 'b') or s2 is not null", "(not (s1 in ('it''s', 'b'))) or (not (s2 is null))"),
        ("IF(b1, 1e3, NULL)", "case when b1 then 1000.0e0 else null end"),
        ("EXTRACT(YEARS FROM d1) != Year(t1)", "year(d1) <> year(t1)"),
        ("DATE '2024-01-01' + INTERVAL '90' MINUTE", "cast('2024-01-01' as date) + interval '90 minutes'"),
        ("datetrunc('MINS', t1 - interval 1 year)", "date_trunc('minute', t1 - interval '12 months')"),
        ("TRY_CAST(SUBSTR(s1, 2) AS NUMERIC(5,1))", "try_cast(substring(s1, 2) as decimal(5, 1))"),
        ("r1['NAME'] ILIKE a1[1] || '%' ESCAPE '!'", "r1.Name ilike (a1[1] || '%') escape '!'"),
        ("z1 AT TIME ZONE 'UTC'", "timezone('UTC', z1)"),
        ("COUNT(DISTINCT l1) / COUNT()", "count(distinct l1) / count(*)"),
        ("SUM(l1) FILTER (WHERE b1)", "sum(case when b1 then l1 end)"),
    ],
)  # fmt: skip
def test_the_text_in_stored_plans_does_not_change(sql: str, text: str) -> None:
    assert bound(sql).text() == text
    assert bound(text) == bound(sql)
    assert hash(bound(text)) == hash(bound(sql))


def test_substitution_replaces_whole_expressions_and_follows_null() -> None:
    expr, key = bound("(l1 % 10) * 2 + n1"), Column("key", SqlType("bigint", nullable=True), "g")
    new = expr.substitute({bound("L1%10"): key})
    assert new.text() == "(g.key * 2) + n1"
    assert [one.name for one in new.columns()] == ["key", "n1"]
    assert new.type.nullable
    assert not expr.type.nullable


@pytest.mark.parametrize(
    ("sql", "reason"),
    [
        ("1 +\n  soundex(s1)", "line 2, column 3: views"),
        ("l1 + nope", "line 1, column 6: there is no column nope"),
        ("o.nope", "line 1, column 1: there is no column o.nope"),
        ("l1 < random()", "line 1, column 6: RANDOM.. changes from call to call"),
        ("random()", "changes from call to call"),
        ("uuid()", "changes from call to call"),
        ("s1 + 1", r"no \+ for \(varchar, integer\)"),
        ("s1 = l1", "no common type"),
        ("l1 and b1", "must be a boolean"),
        ("a1 = a2", "cannot compare"),
        ("r1.y", "has no field y"),
        ("a1[1:2:2]", "cannot run"),
        ("printf('%x', l1)", "cannot show a bigint as %x"),
        ("format('{} {}', l1)", "one value for each"),
        ("l1 in (select 1)", "this form"),
        ("l1 between symmetric 2 and 1", "this form"),
        ("f1::bit", "no type"),
        ("d1 > '2024-02-30'", "cannot cast '2024-02-30'"),
        ("t1 + interval '1 month 2 days'", "cannot read the interval"),
        ("date_trunc('decade', t1)", "lack the unit"),
        ("time_bucket(interval 0 days, t1)", "must be positive"),
        ("time_bucket(interval 1 day, t1, t2)", "third argument"),
        ("strftime(t1, '%c')", "lack the format %c"),
        ("t1 at time zone 'Mars'", "not a time zone"),
        ("regexp_matches(s1, s2)", "must be a constant"),
        ("regexp_matches(s1, '(')", "not a regular expression"),
        ("skewness(l1)", "no aggregate skewness"),
        ("first(l1)", "needs an order"),
        ("day(v1)", "no day for"),
        ("extract(day from age(t1, t2))", "no function age"),
        ("stddev(distinct l1)", r"no stddev_samp\(distinct"),
        ("median(t1)", "no median for"),
        ("quantile_cont(l1, -0.5)", "from 0 to 1"),
        ("quantile_cont(l1)", "no quantile_cont for"),
        ("percentile_cont(0.5) within group (order by l1 desc)", "ascending"),
        ("string_agg(distinct s1, ',' order by l1)", "by the value"),
        ("any_value(l1 order by l2)", "cannot run"),
        ("strptime(s1, '%j')", "cannot read the format %j"),
        ("s1 -> 'a'", "no values of type JSON"),
        ("s1 ->> '$.a[*]'", "cannot read the path"),
        ("s1 ->> s2", "cannot read the path"),
        ("sum(l1 order by l2)", "cannot run"),
        ("max(l1, 2)", "this form"),
    ],
)
def test_what_views_lack_is_refused_with_a_place_and_a_way_out(sql: str, reason: str) -> None:
    with pytest.raises(UnsupportedSqlError, match=reason) as caught:
        bound(sql)
    assert caught.value.line > 0
    assert caught.value.hint


def test_try_cast_fails_for_a_time_that_only_duckdb_reads() -> None:
    assert evaluate("try_cast(value as timestamptz)", "soon") is None
    with pytest.raises(SqlValueError, match="views read times like"):
        evaluate("try_cast(value as timestamptz)", "2025-01-01 12:00:00 Europe/Berlin")


def test_a_dict_has_the_fields_of_its_json() -> None:
    order = Order(1, Decimal(1), NOON, extra={"a": {"b": [1.5, "x", None]}})
    assert evaluate("(extra -> 'a' ->> '$.b[0]')::double", order) == 1.5
    assert evaluate("extra ->> 'a'", order) == '{"b":[1.5,"x",null]}'
    assert evaluate("extra ->> 'c'", order) is None


def test_a_median_of_decimals_without_a_scale_keeps_its_digits() -> None:
    source = ClassInput(Decimal)
    plan = plan_aggregates([median := bound("median(value)", source.columns)], source)
    ready = plan.agg.for_values(Decimal)
    state = ready.update(ready.update(ready.init(), Decimal("0.1")), Decimal("0.25"))
    assert compile_value(plan.results[median], plan.output)(ready.result(state)) == Decimal("0.175")


def test_only_the_rows_that_reach_a_failing_branch_fail() -> None:
    sql = "case when value > 0 then 1 // 0 else 5 end"
    assert evaluate(sql, 0) == 5
    with pytest.raises(SqlValueError, match="1 is divided by zero"):
        evaluate(sql, 1)


def test_long_conditions_compile() -> None:
    assert evaluate(" or ".join(f"value = {n}" for n in range(500)), 499) is True


def test_constants_and_names_are_not_pasted_into_the_source() -> None:
    odd = "{0}'\"\\\n"
    source = ClassInput(str)
    joined = bound("value || '" + odd.replace("'", "''") + "'", source.columns)
    assert compile_row([joined], source, into=dict, names=[odd])("a") == {odd: "a" + odd}


def test_a_missing_side_of_an_outer_join_is_null() -> None:
    inputs = [
        TupleInput([Column("n", SqlType("bigint"))]),
        ClassInput(Address, "a", may_be_none=True),
    ]
    columns = [*inputs[0].columns, *inputs[1].columns]
    exprs, where = (
        [bound(one, columns) for one in ("upper(city)", "n + zip")],
        bound("n > 0", columns),
    )
    row = compile_row(exprs, inputs, into=Address, names=["city", "zip"], where=where, as_pair=True)
    assert row(((1,), Address("Bonn", 2))) == Address("BONN", 3)
    assert row(((1,), None)) == Address(None, None)
    assert row(((0,), None)) is None
    assert not compile_filter(bound("city <> 'x'", columns), inputs)((1,), None)


def place(colour: Colour, to: Address, suffix: str | None = None) -> Address | None:
    return Address(f"{colour.name} {to.city}{suffix or ''}")


def halve(number: float) -> int:
    return number / 2 if number % 2 else int(number) // 2


def test_python_functions_take_and_give_their_declared_types() -> None:
    assert evaluate('PLACE(colour, "to", note).city', ORDER, place=place) == "RED Bonn"
    assert evaluate("place(colour, null)", ORDER, place=place) is None
    assert evaluate("halve(value) + 1", 4, halve=halve) == 3
    with pytest.raises(SqlValueError, match=r"halve returned 1\.5, and declares int"):
        evaluate("halve(value)", 3, halve=halve)
    with pytest.raises(SqlValueError, match="place does not take 'blue'"):
        evaluate("place('blue', \"to\")", ORDER, place=place)


@pytest.mark.parametrize(
    ("sql", "reason"),
    [
        ("halve(s1)", "halve takes double, and s1 is varchar"),
        ("halve(1, 2)", "cannot call halve"),
        ("bare(1)", "does not declare its types"),
        ("lower(s1)", "lower is a function of SQL"),
    ],
)
def test_a_python_function_that_does_not_fit_is_refused(sql: str, reason: str) -> None:
    with pytest.raises(UnsupportedSqlError, match=reason):
        bound(sql, functions={"halve": halve, "bare": lambda x: x, "lower": halve})


def test_an_expression_runs_on_columns_unless_it_calls_the_app() -> None:
    source = ClassInput(Order)

    def on_columns(sql: str) -> Any:
        expr = bound(sql, source.columns, {"halve": halve})
        return column_function(compile_value(expr, source), Order)

    function = on_columns('orderId % 4 * total + hour("at")')
    assert function.fields == ("at", "order_id", "total")
    columns = {"order_id": [7, -7], "total": [Decimal("1.5")] * 2, "at": [NOON] * 2}
    assert function.call(columns, 2) == [Decimal("16.5"), Decimal("7.5")]
    assert on_columns("halve(orderId)") is None


def test_rows_of_all_types_are_read_back_exactly() -> None:
    serde = row_serde([one.type for one in COLUMNS])
    for row in random_rows(random.Random(0), 30):
        assert repr(serde.decode(serde.encode(row))) == repr(row)
    times = row_serde([SqlType("timestamptz"), SqlType("interval"), SqlType("bigint")])
    for moment in datetime.min, datetime.max, datetime(2500, 1, 1, 0, 0, 0, 1):
        row = (moment.replace(tzinfo=UTC), NOON - moment, None)
        assert times.decode(times.encode(row)) == row


def test_stored_rows_keep_their_bytes() -> None:
    serde = row_serde([SqlType(kind) for kind in ("bigint", "varchar", "decimal", "timestamptz")])
    assert serde.name == "sql row(bigint, varchar, decimal, timestamptz)"
    row = (7, None, Decimal("1.5"), datetime(1970, 1, 1, 0, 0, 1, tzinfo=UTC))
    assert serde.encode(row) == b"\x94\x07\xc0\xa31.5\xd6\xff\0\0\0\1"


@pytest.mark.parametrize(
    ("declared", "equal", "other"),
    [
        (Decimal, [Decimal("100"), Decimal("100.00"), Decimal("1E+2")], Decimal(10)),
        (Decimal, [Decimal("-0.0"), Decimal(0)], Decimal("0.1")),
        (float, [0.0, -0.0, 0], 1e-300),
        (float, [nan, -nan], inf),
        (list[float], [[0.0], [-0.0]], []),
        (
            datetime,
            [NOON, NOON.replace(hour=13, tzinfo=timezone(timedelta(hours=1)))],
            datetime.min,
        ),
    ],
)
def test_equal_keys_have_equal_bytes(declared: Any, equal: list[Any], other: Any) -> None:
    source = ClassInput(declared)
    key, serde = compile_key(source.columns, source), row_serde([source.columns[0].type])
    [encoded] = {serde.encode(key(one)) for one in equal}
    assert encoded != serde.encode(key(other))


def test_the_sides_of_an_equality_have_equal_keys() -> None:
    for sql in (
        "2 = 2.00",
        "2.5 = 2.50",
        "2.5 = 2.5e0",
        "date '2025-01-01' = timestamptz '2025-01-01 01:00+01'",
    ):
        sides = bound(sql).args
        assert len({row_serde([one.type]) for one in sides}) == 1
        assert len({row_serde([one.type]).encode(compile_key([one], [])()) for one in sides}) == 1


def test_sort_bytes_give_the_order_of_duckdb() -> None:
    rng, connection = random.Random(0), duckdb.connect(config={"threads": 1})
    load(connection, rows := random_rows(rng, 30))
    ordered = [one for one in COLUMNS if one.type.is_ordered]
    for first in ordered * 2:
        terms = first, rng.choice(ordered)
        keys = [SortKey(one, rng.random() < 0.5, rng.random() < 0.5) for one in terms]
        order = compile_order(keys, TupleInput(COLUMNS))
        sql = f"select id from edges order by {', '.join(one.text() for one in keys)}, id"
        ours = sorted(range(len(rows)), key=lambda at: order(rows[at]))
        assert ours == [at for (at,) in connection.execute(sql).fetchall()], sql


def test_a_halfway_double_is_rounded_as_in_duckdb() -> None:
    """For the views that have stored it as 29.42, see `test_rounding.py`."""
    assert evaluate("round(value, 2)", 29.415) == 29.41
