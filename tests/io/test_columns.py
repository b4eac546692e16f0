"""Columns from types, and tuples from rows."""

import enum
from dataclasses import dataclass
from datetime import UTC, date, datetime
from decimal import Decimal
from typing import Annotated, Any, Literal, NamedTuple, NewType, NotRequired, TypedDict
from uuid import UUID

import msgspec
import pydantic
import pytest

import flowlog as fl
from flowlog.io.writing.arrow import schema_of, table_of
from flowlog.io.writing.columns import layout_of
from flowlog.io.writing.target_rules import MARKED, UNMARKED
from flowlog.streams.records import timestamp_ms_of
from tests.schema.cases import in_tokyo

NOON = datetime(2026, 1, 1, 12, tzinfo=UTC)


class Colour(enum.Enum):
    RED = "red"


@dataclass
class Sale:
    id: int
    price: Decimal
    weight: float
    note: str | None


class SaleStruct(msgspec.Struct, rename="upper"):
    id: int
    note: str | msgspec.UnsetType = msgspec.UNSET


class SaleModel(pydantic.BaseModel):
    id: int = pydantic.Field(alias="ID")
    note: str | None = None


class SaleDict(TypedDict):
    id: int
    note: NotRequired[str]


class SaleTuple(NamedTuple):
    id: int
    note: str | None = None


def layout(key_type, value_type, *, is_table=True, has_sessions=False, **options):
    run = fl.io.SinkRun(
        id="a",
        topic="t",
        partitions=[0],
        key_type=key_type,
        value_type=value_type,
        is_table=is_table,
        has_sessions=has_sessions,
    )
    return layout_of(run, **options)


def row(key, value):
    return fl.io.SinkRow(key, value, 1_000, 0, ())


def described(made):
    return [f"{one.name} {one.kind}{'?' * one.is_nullable}" for one in made.columns]


@pytest.mark.parametrize(
    "value",
    [SaleStruct(1), SaleModel(ID=1), SaleTuple(1), {"id": 1}],
    ids=lambda v: type(v).__name__,
)
def test_a_class_gives_a_column_for_each_field(value):
    made = layout(str, SaleDict if type(value) is dict else type(value))
    assert described(made) == ["key text", "id int", "note text?"]
    assert made.tuple_of(row("a", value)) == ("a", 1, None)
    assert made.tuple_of(row("a", None)) == ("a", None, None)


@pytest.mark.parametrize(
    ("declared", "value", "kind", "stored"),
    [
        (bool, True, "bool", True),
        (bytes, b"\0", "bytes", b"\0"),
        (date, NOON.date(), "date", NOON.date()),
        (datetime, NOON, "datetime", NOON),
        (pydantic.AwareDatetime, NOON, "datetime", NOON),
        (UUID, UUID(int=1), "uuid", UUID(int=1)),
        (Colour, Colour.RED, "text", "red"),
        (Literal["a", "b"], "a", "text", "a"),
        (Annotated[NewType("Id", int), "x"], 1, "int", 1),
        (list[SaleModel], [SaleModel(ID=1)], "json", '[{"ID":1,"note":null}]'),
        (int | str, "a", "json", '"a"'),
        (Any, {"a": 1}, "json?", '{"a":1}'),
    ],
)
def test_any_other_value_is_one_column(declared, value, kind, stored):
    made = layout(int, declared)
    assert described(made) == ["key int", f"value {kind}"]
    _, cell = made.tuple_of(row(1, value))
    assert repr(made.columns[1].json_writer()(cell) if "json" in kind else cell) == repr(stored)


@pytest.mark.parametrize("has_sessions", [False, True])
def test_only_the_end_of_a_session_is_part_of_the_key(has_sessions):
    made = layout(fl.Windowed[tuple[str, int]], int, has_sessions=has_sessions)
    names = [one.name for one in made.columns]
    assert names == ["key_0", "key_1", "window_start", "window_end", "value"]
    assert made.key_count == 3 + has_sessions
    at_ms = int(NOON.timestamp() * 1000)
    assert made.tuple_of(row(fl.Windowed(("a", 1), at_ms, at_ms), 5)) == ("a", 1, NOON, NOON, 5)


def test_a_named_key_shares_the_column_of_its_field_and_must_agree():
    made = layout(int, SaleTuple, key="id")
    assert described(made) == ["id int", "note text?"]
    assert made.tuple_of(row(1, SaleTuple(1, "a"))) == (1, "a")
    with pytest.raises(fl.io.BadRowError, match="id differs"):
        made.tuple_of(row(2, SaleTuple(1)))
    with pytest.raises(fl.io.BadRowError, match="needs a key"):
        made.tuple_of(row(None, SaleTuple(1)))


def test_a_stream_may_lack_keys_and_have_times():
    made = layout(int, SaleTuple, is_table=False, key="id", timestamp="at")
    assert described(made) == ["id int?", "note text?", "at datetime?"]
    assert made.tuple_of(row(None, SaleTuple(1))) == (1, None, datetime.fromtimestamp(1, UTC))
    assert described(layout(str, int, is_table=False, key=())) == ["value int?"]


@pytest.mark.parametrize(
    ("value_type", "options", "problem"),
    [
        (TypedDict("T", {"Key": str}), {}, "two columns would be named 'Key'"),
        (Sale, {"timestamp": "note"}, "two columns would be named 'note'"),
        (Sale, {"key": "id"}, "'id' is text in the key, but int in the value"),
        (Sale, {"key": ("a", "b")}, "names 2 columns"),
        (Sale, {"key": ()}, "need their key"),
    ],
)
def test_names_that_do_not_fit_are_refused(value_type, options, problem):
    with pytest.raises(fl.io.ConnectorError, match=problem):
        layout(str, value_type, **options)


def test_the_results_of_an_aggregation_have_typed_columns():
    app = fl.App("shop")
    results = fl.agg(
        n=fl.count(), total=fl.sum("price"), mean=fl.mean("id"), heaviest=fl.max("weight")
    )
    table = app.table(app.topic("sales", value=Sale), agg=results, name="totals")
    made = layout(str, table._as_node().value_serde.row_type)
    assert described(made)[1:] == ["n int", "total decimal", "mean float?", "heaviest float?"]


def test_a_standard_deviation_is_a_column_of_floats():
    app = fl.App("shop")
    results = fl.agg(ids=fl.stddev("id"), prices=fl.stddev("price"))
    table = app.table(app.topic("sales", value=Sale), agg=results, name="spreads")
    made = layout(str, table._as_node().value_serde.row_type)
    assert described(made)[1:] == ["ids float?", "prices float?"]


@in_tokyo()
def test_a_time_without_a_zone_keeps_its_clock_reading_except_in_an_unmarked_target():
    columns = layout(int, datetime).columns

    def stored(value, rules=UNMARKED):
        return table_of(columns, schema_of(columns, {}), [(1, value)], rules)[1][0].as_py()

    local = datetime(2026, 1, 1, 21)
    assert stored(local, MARKED) == local.replace(tzinfo=UTC)
    assert stored(local) == NOON
    assert timestamp_ms_of(local) == timestamp_ms_of(NOON)
    assert stored(datetime(9999, 12, 31, 21)) == datetime(9999, 12, 31, 12, tzinfo=UTC)
    with pytest.raises(fl.io.BadRowError):
        stored(datetime.min)
