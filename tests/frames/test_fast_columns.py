"""Whatever the fast way reads, the plain way reads the same, for random schemas and damaged values."""

import json
from dataclasses import field, make_dataclass
from datetime import date, datetime
from decimal import Decimal
from functools import cache, partial
from random import Random
from typing import Any
from unittest.mock import patch
from uuid import UUID

import pytest

from flowlog.frames.formats import Formats
from flowlog.frames.published import SourceTypes
from flowlog.frames.records import RecordColumns, TopicOptions
from flowlog.records import native
from flowlog.registry.display import Decoder, json_encoder
from flowlog.registry.schemas import Resolved
from flowlog.registry.types import parse
from tests.frames.test_columns import framed, learned, raw_of
from tests.records.fuzz_values import JSON_CELLS, damaged

pytestmark = pytest.mark.skipif(native.codec is None, reason=native.why_missing)
ROUNDS = pytest.mark.parametrize("rounds", [1, pytest.param(25, marks=pytest.mark.slow)])


@pytest.fixture(autouse=True)
def compile_each_schema_once(monkeypatch):
    parsed = cache(lambda text, form: parse(Resolved(text, form)))
    monkeypatch.setattr("flowlog.registry.display.parse", lambda one: parsed(one.text, one.type))


def agrees(columns, values, names):
    """Whether the fast way has read the batch."""
    raw, plan = raw_of([b"before", *values])[1:], columns.plan(names, names is None, "fail")
    if columns._fast_values(raw, plan) is None:
        return False
    fast, keys = columns.convert(raw, plan), columns.map_keys()
    fast.validate(full=True)
    with patch.object(columns, "_fast_values", lambda *_: None):
        assert repr(fast.to_pylist()) == repr(columns.convert(raw, plan).to_pylist()), values
    assert columns.map_keys() == keys
    return True


def check_schemas(random, schemas, make_value, *, is_fast, messages=(None, None)):
    """Each schema has the field `n`; the first also has `x`."""
    encoders = [json_encoder(at, one, messages[at]) for at, one in enumerate(schemas)]
    values = [encoders[0](json.dumps({"x": make_value(), "n": n}).encode()) for n in range(4)]
    values[2:2] = encoders[1](b'{"n": 9}'), None
    formats = Formats(Decoder(schemas.__getitem__))
    columns = RecordColumns("t", formats, TopicOptions(), SourceTypes(), [raw_of(values)])
    columns.learn(raw_of(values), is_sample=True)
    for names in None, ["n"]:
        assert agrees(columns, values, names) or not is_fast, values
        for _ in range(5):
            body = random.choice(values[:2])[5:]
            agrees(columns, [values[0], bytes(5) + damaged(body, random)], names)
        agrees(columns, [values[0], values[0] + values[1][7:]], names)


def logical(base, name, /, **more):
    return {"type": base, "logicalType": name, **more}


TIMES = ["0001-01-01T00:00:00", "1969-12-31T23:59:59.999", "9999-12-31T23:59:59"]
TEXTS = ["", "x", "é€😀 and more than eight"]
AVRO_TYPES = [
    ("boolean", [True, False]),
    ("int", [0, -(2**31)]),
    ("long", [1, 2**63 - 1, -(2**63)]),
    ("float", [0.1, "NaN"]),
    ("double", [0.1, -0.0, "Infinity"]),
    ("string", TEXTS),
    ("string", ["2026-01-02"]),
    ("bytes", ["", "/w=="]),
    ({"type": "fixed", "name": "F", "size": 2}, ["//8="]),
    ({"type": "enum", "name": "E", "symbols": ["A", "B"]}, ["A", "B"]),
    (logical("bytes", "decimal", precision=4, scale=2), ["0", "-99.99", "1.28"]),
    (logical("fixed", "decimal", name="D", size=16, precision=38), ["-1", "9" * 38]),
    (logical("string", "uuid"), [str(UUID(int=2**127 + 10))]),
    (logical("int", "date"), [one[:10] for one in TIMES]),
    (logical("int", "time-millis"), [one[11:] for one in TIMES]),
    (logical("long", "time-micros"), [one[11:] for one in TIMES]),
    (logical("long", "timestamp-millis"), [one + "Z" for one in TIMES]),
    (logical("long", "timestamp-micros"), [one + "Z" for one in TIMES]),
    (logical("long", "local-timestamp-micros"), TIMES),
    (logical("long", "unknown"), [7]),
]
SLOW_AVRO_TYPES = [(["long", "string"], [1, "x"]), (["null", "Row"], [None]), ("null", [None])]


def avro_around(random, schema, make, name):
    record = {"type": "record", "name": name, "fields": [{"name": "a", "type": schema}]}
    choices = [
        (schema, make),
        (record, lambda: {"a": make()}),
        ({"type": "array", "items": schema}, lambda: [make() for _ in range(random.randrange(3))]),
        (
            {"type": "map", "values": schema},
            lambda: {k: make() for k in "e0"[random.randrange(3) :]},
        ),
    ]
    if not isinstance(schema, list) and schema != "null":
        choices.append((random.sample(["null", schema], 2), lambda: random.choice([None, make()])))
    return random.choice(choices)


def avro_row(**types):
    fields = [{"name": name, "type": one} for name, one in types.items()]
    return Resolved(json.dumps({"type": "record", "name": "Row", "fields": fields}), "AVRO")


@ROUNDS
def test_avro(rounds):
    random = Random(rounds)
    for case in (AVRO_TYPES + SLOW_AVRO_TYPES) * rounds:
        schema, make = case[0], partial(random.choice, case[1])
        for name in "Inner", "Outer":
            schema, make = avro_around(random, schema, make, name)
        schemas = [avro_row(x=schema, n="long"), avro_row(n="int")]
        check_schemas(random, schemas, make, is_fast=case in AVRO_TYPES)


PROTOBUF_TYPES = [
    *((f"{one}{bits}", [0, -1, 2 ** (bits - 1) - 1]) for one in ("int", "sint", "sfixed") for bits in (32, 64)),
    *((f"{one}{bits}", [0, 2**bits - 1]) for one in ("uint", "fixed") for bits in (32, 64)),
    *((one, [0, 0.1, "NaN"]) for one in ("float", "double")),
    ("bool", [True, False]),
    ("string", TEXTS),
    ("bytes", ["", "/w=="]),
    ("Kind", ["A", "B"]),
    ("Inner", [{}, {"a": 1, "c": ["x", ""]}, {"b": "x"}]),
    ("google.protobuf.Timestamp", [one + "Z" for one in TIMES]),
    ("google.protobuf.Int32Value", [0, -7]),
]  # fmt: skip
SLOW_PROTOBUF_TYPES = [
    ("Row", [{"n": 1}]),
    ("google.protobuf.Duration", ["3s"]),
    ("google.protobuf.Timestamp", ["1970-01-01T00:00:00.000000001Z"]),
]
PROTO = """syntax = "proto%d"; import "google/protobuf/timestamp.proto";
import "google/protobuf/wrappers.proto"; import "google/protobuf/duration.proto";
message Row { optional int64 n = 20; }
message Inner { oneof one { int32 a = 1; string b = 2; } repeated string c = 3; }
enum Kind { A = 0; B = -2; } %s"""


def protobuf_field(random, name, cells, syntax):
    some = [random.choices(cells, k=size) for size in (0, 1, 3)]
    choices = [
        (name if syntax == 3 else f"required {name}", cells),
        (f"optional {name}", [*cells, None]),
        (f"repeated {name}", some),
        (f"map<string, {name}>", [dict(zip(TEXTS, one, strict=False)) for one in some]),
        (f"map<sint32, {name}>", [dict(enumerate(one, -1)) for one in some]),
    ]
    return random.choice(choices)


@ROUNDS
@pytest.mark.parametrize("syntax", [2, 3])
def test_protobuf(rounds, syntax):
    random, cases = Random(rounds + syntax), PROTOBUF_TYPES + SLOW_PROTOBUF_TYPES
    for _ in range(rounds):
        fields = [protobuf_field(random, *case, syntax) for case in cases]
        messages = [
            f"message M{at} {{ optional int64 n = 20; {declared} x = 1; }}"
            for at, (declared, _) in enumerate(fields)
        ]
        schemas = [Resolved(PROTO % (syntax, "".join(messages)), "PROTOBUF")] * 2
        for at, (_, values) in enumerate(fields):
            make, is_fast = partial(random.choice, values), at < len(PROTOBUF_TYPES)
            check_schemas(random, schemas, make, is_fast=is_fast, messages=(f"M{at}", "Row"))


@ROUNDS
def test_json(rounds):
    random, fast_count = Random(rounds), 0
    inner = make_dataclass("Inner", [("a", int, field(default=3))])
    hints = [Any, Any, Any, bool, int, float, str, bytes, Decimal, date, datetime, UUID]
    values = [b'{"n":1}', *(f'{{"x": {one},"n":1}}'.encode() for one in JSON_CELLS)]
    for hint in [*hints, list[int], dict[str, int], inner] * rounds:
        own = random.choice([(hint,), (hint, field(default=5))])
        sample = raw_of([random.choice(values) if hint is Any else b'{"x":null,"n":1}'])
        columns = learned(sample, "json", make_dataclass("Row", [("n", int), ("x", *own)]))
        for value in values:
            fast_count += agrees(columns, [None, value], random.choice([None, ["x"]]))
            agrees(columns, [damaged(value, random)], random.choice([None, ["n"]]))
    assert fast_count > 40 * rounds


def test_doubles_are_rounded_as_python_rounds_them():
    random = Random(0)
    digits = (random.randrange(10 ** random.randint(1, 21)) for _ in range(2000))
    values = [b'{"x":%d.%de%d}' % (*divmod(one, 1000), random.randint(-30, 30)) for one in digits]
    assert agrees(
        learned(raw_of([b"{}"]), "json", make_dataclass("Row", [("x", float)])), values, ["x"]
    )


def test_a_batch_may_have_schemas_of_several_formats():
    values = [
        framed(1, {"id": 1, "day": "2026-01-02", "note": "x"}),
        framed(3, {"id": 2}),
        framed(2, {"id": 3}),
    ] * 2
    assert agrees(learned(raw_of(values)), values, None)
    assert not agrees(learned(raw_of(values[:1])), values, None)


def test_without_the_native_codec_the_plain_way_is_taken(monkeypatch):
    monkeypatch.setattr(native, "codec", None)
    columns = learned(raw := raw_of([b'{"a":1}']))
    assert columns.convert(raw, columns.plan(["a"], False, "fail")).to_pylist() == [{"a": 1}]


@pytest.mark.parametrize("cell", [b'"\xff"', b"NaN", b"1e-400"])
def test_an_odd_value_in_an_unused_field_does_not_fail_a_scan(cell):
    declared = make_dataclass("Row", [("n", int), ("x", str, field(default="x"))])
    columns = learned(raw := raw_of([b'{"n":1,"x":%s}' % cell]), "json", declared)
    assert columns.convert(raw, columns.plan(["n"], False, "fail")).to_pylist() == [{"n": 1}]
