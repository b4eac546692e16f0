"""The description of a type: from annotations, from other schemas, and as stored JSON."""

import json
import subprocess
import sys
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from typing import Annotated, Literal
from uuid import UUID, uuid4

import msgspec
import pyarrow.parquet as pq
import pydantic
import pytest

import flowlog as fl
from flowlog.errors import ConfigError, FlowlogError
from flowlog.registry.schemas import Resolved
from flowlog.registry.types import parse
from flowlog.schema.annotations import describe
from flowlog.schema.arrow import arrow_type, type_of_arrow
from flowlog.schema.avro import avro_schema
from flowlog.schema.json_schema import json_schema
from flowlog.schema.sql import postgres_type, type_of_postgres
from flowlog.schema.stored import type_from_json, type_to_json
from flowlog.schema.value_reading import read_scalar
from flowlog.streams.serdes.resolve import serde_for
from tests.io.lake import batch_of, run_of
from tests.registry.serving import generated
from tests.schema.cases import CLASSES, FIELD_TYPES, Reading
from tests.schema.ways import WAYS_OUT, Trip


class Order(pydantic.BaseModel):
    total: Decimal = pydantic.Field(Decimal("0.50"), alias="Total", max_digits=9, decimal_places=2)
    at: pydantic.NaiveDatetime | None
    state: Literal["open", "done"] | int = "open"
    ref: UUID = pydantic.Field(default_factory=uuid4)
    parts: "dict[int, Order]" = {}


STORED_ORDER = json.loads("""{"version": 1, "type": {"kind": "record", "name": "Order", "fields": [
  {"name": "total", "type": {"kind": "decimal", "precision": 9, "scale": 2}, "alias": "Total",
   "other_names": ["total"], "is_required": false, "default": "\\"0.50\\""},
  {"name": "at", "type": {"kind": "datetime", "is_optional": true, "has_zone": false}},
  {"name": "state", "is_required": false, "default": "\\"open\\"", "type": {"kind": "union",
   "items": [{"kind": "text", "symbols": ["open", "done"]}, {"kind": "int"}]}},
  {"name": "ref", "type": {"kind": "uuid"}, "is_required": false, "computes_default": true},
  {"name": "parts", "is_required": false, "default": "{}",
   "type": {"kind": "map", "items": [{"kind": "int"}, {"kind": "reference", "name": "Order"}]}}]}}""")


def test_the_stored_form_does_not_change():
    assert type_to_json(describe(Order)) == STORED_ORDER
    assert type_from_json(STORED_ORDER) == describe(Order)


def test_a_newer_or_damaged_stored_form_is_refused():
    with pytest.raises(FlowlogError, match="format 2"):
        type_from_json(STORED_ORDER | {"version": 2})
    for plain in 5, {"kind": "money"}, {"kind": "map"}:
        with pytest.raises(ValueError, match="stored type"):
            type_from_json({"version": 1, "type": plain})
    assert type_from_json({"version": 1, "type": {"kind": "int", "cls": 1, "new": 2}}).cls is None


@pytest.mark.parametrize("spelling", ["utf8", "base64", "hex"])
def test_pydantics_own_spellings_are_read_without_the_class(spelling):
    class Row(pydantic.BaseModel, ser_json_bytes=spelling, val_json_bytes=spelling):
        raw: bytes | None = b"???"
        span: timedelta = timedelta(-800, 1, 2)

    stored = json.loads(serde_for(Row).encode(Row()))
    assert {f.name: read_scalar(f.type, stored[f.name]) for f in describe(Row).fields} == dict(
        Row()
    )


def kinds(described):
    return [one.kind for one in described.walk()]


def parsed(schema, form="AVRO"):
    return parse(Resolved(json.dumps(schema), form)).data_type()


@pytest.mark.parametrize("name", sorted(FIELD_TYPES.keys() - {"number", "set", "tuple"}))
def test_each_format_gives_back_the_kinds_that_it_was_given(name):
    described = type_from_json(type_to_json(describe(Reading[FIELD_TYPES[name].hint])))
    own = described.fields[1].type
    assert kinds(type_of_arrow(arrow_type(described))) == kinds(described)
    if own.kind not in ("datetime", "time"):  # JSON Schema's formats need a zone.
        assert kinds(
            parsed(json_schema(describe(Reading[FIELD_TYPES[name].hint])), "JSON")
        ) == kinds(described)
    if name != "duration":
        assert kinds(parsed(avro_schema(described, "Row"))) == kinds(described)
    spelled = postgres_type(own).lower() + " without time zone" * (name == "time")
    assert type_of_postgres(spelled).kind == own.column_kind


@dataclass
class Tree:
    price: Decimal
    at: Annotated[datetime, msgspec.Meta(tz=False)]
    children: "list[Tree]" = field(default_factory=list)


def test_a_format_adds_what_its_schema_declares():
    app, schema = fl.App("shop"), avro_schema(describe(Tree), "Tree", 2)
    for name, form in {"a": fl.avro(Tree, scale=2), "b": fl.avro(dict, schema=schema)}.items():
        price, at, children = app.topic(name, value=form).value_serde.data_type().fields
        assert (price.type.scale, at.type.has_zone) == (2, False)
        assert (kinds(children.type), children.default) == (["list", "reference"], "[]")
    given = fl.json_schema(dict, schema=json_schema(describe(Tree))).data_type()
    assert kinds(given)[:4] == ["record", "decimal", "text", "list"]


def test_a_protobuf_message_has_a_column_for_each_field(tmp_path):
    text = """syntax = "proto3"; package typed; import "google/protobuf/timestamp.proto";
        message Row { uint64 big = 1; optional string note = 2; map<string, int32> tags = 3;
        google.protobuf.Timestamp at = 4; Row next = 5; enum E { A = 0; } repeated E all = 6; }"""
    [module] = generated(tmp_path, typed_row=text)
    assert parse(Resolved(text, "PROTOBUF")).data_type() == fl.protobuf(module.Row).data_type()
    row = module.Row(big=2**64 - 1, tags={"a": 1}, at={"seconds": 0}, next={"note": "x"}, all=[0])
    with fl.io.parquet(tmp_path / "out", key=()).open(run_of(module.Row)) as writer:
        writer.write(batch_of(None, [(None, row)]))
    assert list(pq.read_table(tmp_path / "out").to_pylist()[0].values()) == [
        *(2**64 - 1, None, [("a", 1)], datetime(1970, 1, 1, tzinfo=UTC), '{"note":"x"}', ["A"])
    ]


def test_the_mean_of_decimals_has_a_scale_that_frames_and_sinks_hold(tmp_path):
    app = fl.App("shop")
    sales = app.topic("sales", value=Reading[Decimal])
    results = fl.agg(total=fl.sum("x"), mean=fl.mean("x"), cents=fl.mean("x", scale=2))
    table = app.table(sales, agg=results, name="means")
    expected = {"total": 4, "mean": Decimal("1." + "3" * 18), "cents": Decimal("1.33")}
    with app.test() as t, app.connect() as client:
        for price in "1.00", "1.00", "2.00":
            t.send(sales, Reading(1, Decimal(price)), key="k")
        assert client.to_polars(table).select(*expected).to_dicts() == [expected]
        t.send(sales, Reading(1, Decimal("1e-30")), key="tiny")
        assert (t.table(table)["k"], t.table(table)["tiny"]["mean"]) == (expected, Decimal("1e-30"))
    serde = table._as_node().value_serde
    types = [(one.type.kind, one.type.scale) for one in serde.data_type().fields]
    assert types == [("decimal", None), ("decimal", None), ("decimal", 2)]
    with fl.io.parquet(tmp_path, key=()).open(run_of(serde.row_type)) as writer:
        writer.write(batch_of(None, [(None, expected)]))
    assert pq.read_table(tmp_path).to_pylist() == [expected]
    with pytest.raises(ConfigError, match="scale= is for decimals"):
        app.table(sales, agg=fl.agg(mean=fl.mean("id", scale=2)), name="ids")


def test_the_model_needs_no_extra():
    names = "annotations, avro, inference, json_schema, sql, stored"
    extras = {"pyarrow", "fastavro", "pydantic", "sqlalchemy"}
    program = (
        f"import sys; from flowlog.schema import {names}; assert not {extras} & {{*sys.modules}}"
    )
    subprocess.run([sys.executable, "-c", program], check=True)


def test_records_that_all_refer_to_each_other_have_a_bounded_description():
    names = [f"R{n}" for n in range(16)]
    body = "".join(f"{one} f{at} = {at};" for at, one in enumerate(names, 1))
    proto = 'syntax = "proto3";' + "".join(f"message {one} {{{body}}}" for one in names)
    fields = {"properties": {one: {"$ref": f"#/$defs/{one}"} for one in names}}
    avro = {"type": "record", "name": "R", "fields": []}
    for n in range(40):
        twice = [{"name": "a", "type": avro}, {"name": "b", "type": avro["name"]}]
        avro = {"type": "record", "name": f"R{n}", "fields": twice}
    for described in (
        parse(Resolved(proto, "PROTOBUF")).data_type(),
        parsed(fields | {"$defs": dict.fromkeys(names, fields)}, "JSON"),
        parsed(avro),
    ):
        assert 500 < len(kinds(described)) < 20_000


def test_sqlite_sorts_decimals_that_declare_at_most_15_digits(tmp_path):
    hint = Annotated[Decimal, pydantic.Field(max_digits=15, decimal_places=2)]
    values = list(map(Decimal, ["-0.01", "9.50", "101.00", "9999999999999.99"]))
    trip = Trip(CLASSES["pydantic"](hint), FIELD_TYPES["decimal"], values, tmp_path)
    assert [Decimal(str(x)) for _, x in WAYS_OUT["sqlite"](trip, trip.rows)] == values
