"""From bytes to columns, in each format. No broker is needed."""

import json
import random
import re
from datetime import UTC, date, datetime
from decimal import Decimal
from typing import Any

import msgspec
import pyarrow as pa
import pytest
from hypothesis import given
from hypothesis import strategies as st

from flowlog.errors import FlowlogError
from flowlog.frames import records
from flowlog.frames.fine_times import without_nanoseconds
from flowlog.frames.formats import Formats
from flowlog.frames.layout import MisfitError, is_json
from flowlog.frames.published import SourceTypes
from flowlog.frames.raw import RAW
from flowlog.frames.records import RecordColumns, TopicOptions
from flowlog.frames.value_arrays import value_array
from flowlog.io.reading.text_rows import line_text
from flowlog.registry.display import Decoder, json_encoder
from flowlog.registry.schemas import Resolved
from flowlog.schema.annotations import describe
from flowlog.schema.clock_times import in_utc
from flowlog.schema.declarations import for_columns
from flowlog.schema.value_reading import read_scalar
from flowlog.streams.serdes.published import PartType
from tests.schema.cases import FIELD_TYPES, Reading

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


def learned(raw, form="auto", declared=None):
    types = SourceTypes(value=PartType("json", for_columns(describe(declared))))
    columns = RecordColumns(
        "t", Formats(Decoder(find_schema)), TopicOptions(value=form), types, [raw]
    )
    columns.learn(raw, is_sample=True)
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


def test_a_stray_byte_among_keys_of_text_is_escaped():
    keys = [b"a", b"b", b"caf\xe9"]
    assert converted([b"1"] * 3, keys)["_key"].to_pylist() == ["a", "b", "caf\\xe9"]
    keys[2] = b"\0\0\0\xe9"
    assert converted([b"1"] * 3, keys)["_key"].to_pylist() == keys


@pytest.mark.parametrize("is_sampled", [True, False])
@pytest.mark.parametrize(
    ("form", "line", "name"),
    [
        ("auto", b"%s", "value"),
        ("text", b"%s", "value"),
        ("auto", b'{"a": "%s"}', "a"),
        ("json", b'{"a": "%s"}', "a"),
    ],
)
def test_a_byte_that_is_not_utf_8_is_escaped_as_by_tail(form, line, name, is_sampled):
    texts = ["thé".encode(), b"caf\xe9 \xff\xfe \xc3\xa9", b"tea"]
    raw = raw_of([line % text for text in texts])
    columns = learned(raw if is_sampled else raw[:1], form)
    batch = columns.convert(raw, columns.plan(None, True, "fail"))
    assert batch[name].to_pylist() == [line_text(text, "utf-8") for text in texts]


@pytest.mark.parametrize(("form", "bad"), [("auto", b"\0\0\0\xe9"), ("any", b"caf\xe9")])
def test_binary_values_and_those_of_exports_are_not_escaped(form, bad):
    columns = learned(raw := raw_of([b"a", bad, b"b"]), form)
    with pytest.raises(FlowlogError, match="value at offset 1 of t-0"):
        columns.convert(raw, columns.plan(None, True, "fail"))


@pytest.mark.parametrize(
    "bad",
    [
        b'{"a": \xff}',
        b'{"a": "\\\xff"}',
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

    rng, fast_count = random.Random(seed), 0
    sample = raw_of([b'{"text":"x","int":1,"double":0.5,"day":"2026-01-02","bool":true}'])
    fast = records.fast_columns

    def counted(*arguments):
        nonlocal fast_count
        fast_count += (arrays := fast(*arguments)) is not None
        return arrays

    monkeypatch.setattr(records, "fast_columns", counted)
    for _ in range(60):
        raw = raw_of([encoded(rng, 0.08) for _ in range(3)])
        names = rng.choice([None, rng.sample(list(CELLS), 2)])
        with monkeypatch.context() as slowly:
            slowly.setattr(records, "fast_columns", lambda *_, **__: None)
            expected = outcome(raw, names)
        assert outcome(raw, names) == expected, raw["value"].to_pylist()
    assert fast_count > 5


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
    named = re.findall(r"mixed types \((.*?)\)", " ".join(one.problem for one in columns.caveats()))
    assert " ".join(named).replace(",", "") == types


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


@pytest.mark.parametrize("more", ["", ', "l": [1, 2]'])
@pytest.mark.parametrize(
    "text", ["90071992547409.93", "0.12345678901234567", "9.007199254740993e3", "1e-400"]
)
def test_a_number_that_a_double_would_change_stays_as_written(text, more):
    def raw(*numbers):
        return raw_of([f'{{"x": {one}{more}}}'.encode() for one in numbers])

    doubles = raw(0.1 + 0.2, "0.10000000000000001", 1700000000.1234567)
    columns = learned(doubles)
    assert records.fast_columns(doubles["value"], "json", None, [columns.layout.columns["x"]], None)
    with pytest.raises(MisfitError):
        columns.convert(raw(text), columns.plan(["x"], False, "fail"))
    columns.learn(raw(text))
    assert Decimal(
        columns.convert(raw(text), columns.plan(["x"], False, "fail"))["x"][0].as_py()
    ) == Decimal(text)


@pytest.mark.parametrize(
    ("texts", "kind", "caveat"),
    [
        (["3/25/2026", "1/2/2026"], "date32[day]", ""),
        (["1/2/2026"], "string", "do not settle"),
        (["9/30/16"], "string", "century"),
        (["2026-01-02T03:04:05.123456789Z"], "timestamp[us, tz=UTC]", "nanoseconds"),
        (["2026-01-02 03:04", "2026-01-02 03:04Z"], "timestamp[us, tz=UTC]", "without a zone"),
    ],
)
def test_what_looks_like_times_is_converted_or_has_a_caveat(texts, kind, caveat):
    columns = learned(raw := raw_of([json.dumps({"x": one}).encode() for one in texts]))
    assert str(columns.convert(raw, columns.plan(None, True, "fail"))["x"].type) == kind
    assert [caveat in one.problem for one in columns.caveats()] == [True] * bool(caveat)


ODD = [
    *(None, True, 0, -7, 2**53 + 1, 2**63, 10**40, 0.5, 1e-7, 1e300, float("nan"), [], {}, [None], [[1, 2]]),
    *("", "7", "-0", "007", "9.500", "1.", "1E+3", "0E-50", "9" * 38, "0." + "1" * 38, "NaN", "true", "QQ==", "QQ"),
    *("2024-02-29", "2026-02-29", "0001-01-01", "20260102", "1/2/2026", "25/3/2026", "3/25/2026", "9/30/16"),
    *("2026-01-02T03:04:05", "2026-01-02 03:04:05.5-01:30", "2026-01-02T03:04:05.1234567Z"),
    *("10:00", "10:00:01.5", "10:00:01Z", "P1Y", "-PT0.5S", "P999999999D", "0" * 32, {"price": "1.125", "new": 1}),
]  # fmt: skip


@pytest.mark.thorough
@pytest.mark.parametrize("rounds", [4, pytest.param(400, marks=pytest.mark.slow)])
def test_any_values_get_a_column_under_any_declaration(rounds):
    """The finder, the fast ways and `read_scalar` must agree, or a scan would start again for ever."""
    rng = random.Random(rounds)
    for hint in [Any, Any, *(one.hint for one in FIELD_TYPES.values())] * rounds:
        at = rng.randrange(len(ODD))
        values = [rng.choice(ODD[at : at + rng.choice([1, 4, 50])]) for _ in range(3)]
        values = list(
            map(rng.choice([lambda x: x] * 3 + [lambda x: [x], lambda x: {"due": x}]), values)
        )
        batches = [raw_of([json.dumps({"x": one}).encode()]) for one in values]
        columns = learned(batches[0], "json", Reading[hint])
        for raw in batches * 3:
            columns.learn(raw)
        described, plan = columns.layout.columns["x"].type, columns.plan(["x"], True, "fail")
        for raw, value in zip(batches, values, strict=True):
            [cell] = columns.convert(raw, plan)["x"].to_pylist()
            assert str([cell]) == str(value_array(described, [value]).to_pylist()), (hint, values)
            if value is not None and described.column_kind not in ("json", "text") and cell == cell:
                expected = read_scalar(described, without_nanoseconds(value))
                if described.kind == "datetime":
                    cell, expected = in_utc(cell), in_utc(expected)
                assert cell == expected, (hint, values)


def test_googles_messages_are_their_values_at_any_depth():
    imports = "".join(
        f'import "google/protobuf/{one}.proto";' for one in ("wrappers", "timestamp", "duration")
    )
    SCHEMAS[4] = Resolved(
        f"""syntax = "proto3"; {imports} message Row {{ google.protobuf.Int64Value big_n = 1; Row next = 2;
        google.protobuf.Timestamp at = 3; google.protobuf.Duration took = 4; map<int32, uint64> m = 5; }}""",
        "PROTOBUF",
    )
    given = {
        "big_n": "7",
        "next": {"big_n": "8"},
        "at": "1970-01-01T00:00:00.000000001Z",
        "took": "3s",
        "m": {"1": "2"},
    }
    [row] = fields(converted([framed(4, given)]))
    assert row | {"next": row["next"]["big_n"]} == given | {
        "big_n": 7,
        "next": 8,
        "m": [(1, 2)],
        "at": datetime(1970, 1, 1, tzinfo=UTC),
    }
