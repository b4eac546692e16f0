"""From bytes to columns, in each format. No broker is needed."""

import json
import random
from datetime import UTC, date, datetime
from decimal import Decimal

import msgspec
import pyarrow as pa
import pytest
from hypothesis import given
from hypothesis import strategies as st

from flowlog.errors import FlowlogError
from flowlog.frames import json_columns, records
from flowlog.frames.formats import Formats
from flowlog.frames.layout import is_json
from flowlog.frames.raw import RAW
from flowlog.frames.records import MisfitError, RecordColumns
from flowlog.registry.display import Decoder, json_encoder
from flowlog.registry.schemas import Resolved

AVRO = {
    "type": "record",
    "name": "Sale",
    "fields": [
        {"name": "id", "type": "long"},
        {"name": "day", "type": {"type": "int", "logicalType": "date"}},
        {"name": "note", "type": ["null", "string"]},
    ],
}
PROTO = """syntax = "proto3";
message Sale { int64 id = 1; enum Kind { A = 0; B = 1; } Kind kind = 2; repeated string tags = 3; }"""
SCHEMAS = {
    1: Resolved(json.dumps(AVRO), "AVRO"),
    2: Resolved(PROTO, "PROTOBUF"),
    3: Resolved('{"type": "object"}', "JSON"),
}


def find_schema(schema_id):
    if schema_id not in SCHEMAS:
        raise ValueError(f"no schema {schema_id}")
    return SCHEMAS[schema_id]


def framed(schema_id, value):
    return json_encoder(schema_id, SCHEMAS[schema_id])(json.dumps(value).encode())


def raw_of(values, keys=None):
    count = len(values)
    columns = [[0] * count, range(count), [1] * count, keys or [None] * count, values, [[]] * count]
    return pa.record_batch(columns, schema=RAW)


def learned(raw, form="auto"):
    formats = Formats(Decoder(find_schema))
    if form == "auto":
        form = formats.detect(raw["value"].drop_null().to_pylist())
    columns = RecordColumns("t", formats, "auto", form)
    columns.learn(raw)
    return columns


def converted(values, keys=None):
    columns = learned(raw := raw_of(values, keys))
    return columns.convert(raw, columns.plan(None, True, "fail"))


def fields(batch):
    return batch.select([name for name in batch.schema.names if name[0] != "_"]).to_pylist()


@pytest.mark.parametrize(
    ("data", "row"),
    [
        (b'{"a": {"b": [1, 2]}}', {"a": {"b": [1, 2]}}),
        (b'{"at": "2026-01-02T03:04:05+01:00"}', {"at": datetime(2026, 1, 2, 2, 4, 5, tzinfo=UTC)}),
        (b'{"n": 0.12345678901234567890123}', {"n": Decimal("0.12345678901234567890123")}),
        (b'{"n": 18446744073709551616}', {"n": 2**64}),
        (b'{"a": 1, "A": 2, "_key": 3}', {"a": 1, "value.A": 2, "value._key": 3}),
        (b"7", {"value": 7}),
        (b"GET /", {"value": "GET /"}),
        (b"\xff\xfe", {"value": b"\xff\xfe"}),
        (msgspec.msgpack.encode({"a": b"\xff"}), {"a": b"\xff"}),
    ],
)
def test_the_format_and_the_types_are_found(data, row):
    assert fields(converted([data, data])) == [row, row]


def test_records_that_name_a_schema_are_decoded_with_it():
    avro = framed(1, {"id": 2**60, "day": "2026-01-02", "note": None})
    assert fields(converted([avro])) == [{"id": 2**60, "day": date(2026, 1, 2), "note": None}]
    proto = framed(2, {"id": str(2**60), "kind": "B", "tags": ["x"]})
    assert fields(converted([proto])) == [{"id": 2**60, "kind": "B", "tags": ["x"]}]
    assert fields(converted([framed(3, {"a": 1}), b'{"a": 2}'])) == [{"a": 1}, {"a": 2}]


def test_an_event_of_debezium_is_its_row():
    def event(op, after):
        return json.dumps({"op": op, "before": None, "after": after, "source": {}}).encode()

    batch = converted([event("c", {"id": 7}), event("d", None)], [b'{"id": 7}'] * 2)
    assert batch.select(["id", "_key", "_deleted"]).to_pydict() == {
        "id": [7, None],
        "_key": ["7", "7"],
        "_deleted": [False, True],
    }


def test_keys_that_are_not_text_are_bytes():
    assert converted([b"1", b"2"], [b"a", b"\xff"])["_key"].to_pylist() == [b"a", b"\xff"]


@pytest.mark.parametrize(
    "bad",
    [
        b'{"a": "\xff"}',
        b'{"a": "\\udc00"}',
        b'{"a": "x"}{"a": "y"}',
        b"",
        b'{"a": "x",}',
        b"\0\0\0\0\7{}",
    ],
)
def test_the_fast_way_lets_no_bad_value_pass(bad):
    columns = learned(raw_of([b'{"a": "x"}']))
    with pytest.raises(FlowlogError, match="value at offset 1 of t-0"):
        columns.convert(raw_of([b'{"a": "x"}', bad]), columns.plan(["a"], False, "fail"))


CELLS = {
    "text": ['"x"', '""', '"null"', '"é:}"', '"a,b"', '"\\""', '"\\u0041"', '"\t"'],
    "int": ["0", "-12", "9223372036854775807", "9223372036854775808", "01", "+1", "1.0"],
    "double": ["0.5", "-1.25", "7", "1e3", "9007199254740993", "0.123456789012345678", "1.", "NaN"],
    "day": ['"2026-01-02"', '"2026-02-03"', '"2026-02-30"', '"20260102"'],
    "bool": ["true", "false", "True", "1"],
}


@pytest.mark.parametrize("seed", range(2))
def test_the_fast_ways_agree_with_the_slow_one(seed, monkeypatch):
    def encoded(rng, odd_share):
        cells = {
            name: rng.choice(
                [*texts, "[1]", "{}"] if rng.random() < odd_share else [*texts[:2], "null"]
            )
            for name, texts in CELLS.items()
        }
        fields = [f'"{name}":{" " * (seed % 2)}{cell}' for name, cell in cells.items()]
        if rng.random() < odd_share:
            fields = rng.choice(
                [fields[1:], fields[::-1], [*fields, '"new":1'], [*fields, '"int":5']]
            )
        text = "{" + ("," + " " * (seed % 2)).join(fields) + "}"
        return (
            rng.choice([f"{text}\n{text}", text[:-1]]) if rng.random() < odd_share else text
        ).encode()

    def outcome(raw, names):
        columns = learned(sample, "json")
        try:
            return str(columns.convert(raw, columns.plan(names, names is None, "fail")).to_pylist())
        except (FlowlogError, MisfitError) as error:
            return type(error)

    rng, split_count = random.Random(seed), 0
    sample = raw_of([b'{"text":"x","int":1,"double":0.5,"day":"2026-01-02","bool":true}'])
    split = json_columns._split

    def counted(*arguments):
        nonlocal split_count
        split_count += (arrays := split(*arguments)) is not None
        return arrays

    monkeypatch.setattr(json_columns, "_split", counted)
    for _ in range(60):
        raw = raw_of([encoded(rng, 0.08) for _ in range(3)])
        names = rng.choice([None, rng.sample(list(CELLS), 2)])
        with monkeypatch.context() as slowly:
            slowly.setattr(records, "parse_objects", lambda *_, **__: None)
            expected = outcome(raw, names)
        assert outcome(raw, names) == expected, raw["value"].to_pylist()
    assert split_count > 5


SCALARS = [
    st.booleans(),
    st.integers(-5, 5),
    st.integers(-(2**65), 2**65),
    st.floats(allow_nan=False, allow_infinity=False),
    st.text(max_size=3),
    st.dates().map(str),
]
VALUES = st.recursive(
    st.one_of(st.none(), *SCALARS),
    lambda inner: st.lists(inner, max_size=2) | st.dictionaries(st.sampled_from("abA"), inner),
    max_leaves=4,
)
COLUMNS = st.sampled_from([*SCALARS, VALUES]).flatmap(
    lambda one: st.lists(one, min_size=1, max_size=4)
)


def is_same(cell, value):
    if isinstance(cell, dict):
        return set(value) <= set(cell) and all(is_same(cell[n], value.get(n)) for n in cell)
    if isinstance(cell, list):
        return len(cell) == len(value) and all(map(is_same, cell, value))
    if isinstance(cell, date):
        return str(cell) == value
    if isinstance(cell, Decimal):
        return cell == Decimal(str(value))
    if isinstance(cell, str) and cell != value:  # Text or JSON, for values of several types
        return json.loads(cell) == value
    return cell == value and isinstance(cell, bool) == isinstance(value, bool)


@pytest.mark.parametrize(
    ("values", "cells", "types"),
    [
        ([7, "7", 0.5, True, None, '"'], ["7", "7", "0.5", "true", None, '"'], "boolean number text"),
        ([{"a": [1]}, {"a": ["1"]}], [{"a": ["1"]}] * 2, "number text"),
        (["7", [7]], ['"7"', "[7]"], "list text"),
        ([1, 0.5], [1, 0.5], ""),
        (["2026-01-02", "x"], ["2026-01-02", "x"], ""),
    ],
)  # fmt: skip
def test_scalars_of_several_types_are_plain_text(values, cells, types):
    columns = learned(raw := raw_of([json.dumps({"x": one}).encode() for one in values]))
    assert columns.convert(raw, columns.plan(None, True, "fail"))["x"].to_pylist() == cells
    assert [name for one in columns.mixed() for name in one.types] == types.split()


@given(COLUMNS, COLUMNS)
def test_a_value_is_kept_exactly_or_does_not_fit(sampled, others):
    def encoded(values):
        return raw_of([json.dumps({"x": one}).encode() for one in values])

    columns = learned(encoded(sampled), "json")
    for _ in range(3):
        try:
            batch = columns.convert(encoded(sampled + others), columns.plan(None, True, "fail"))
            break
        except MisfitError:
            columns.learn(encoded(sampled + others))
    cells = batch["x"].to_pylist()
    if is_json(batch.schema.field("x")):
        assert [one and json.loads(one) for one in cells] == sampled + others
    else:
        assert is_same(cells, sampled + others)
