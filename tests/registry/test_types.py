"""Parsing and compatibility for each type of schema."""

import json
from base64 import b64encode

import jsonschema
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from flowlog.registry.errors import InvalidSchemaError
from flowlog.registry.schemas import Resolved
from flowlog.registry.types import parse
from flowlog.registry.types.json_schema_changes import Part, problems
from flowlog.registry.types.protobuf import indexes_of, read_indexes
from tests.registry.serving import Gate, serving
from tests.streams.test_topic_formats import CENTS, MILLIS, record


def why(kind, reader, writer):
    first, second = (
        parse(Resolved(one if kind == "PROTOBUF" else json.dumps(one), kind))
        for one in (reader, writer)
    )
    return "; ".join(first.cannot_read(second))


def test_avro_refuses_a_change_of_scale_or_time_unit():
    def order(kind):
        return {"type": "record", "name": "O", "fields": [{"name": "a", "type": ["null", kind]}]}

    cents = {"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2}
    millis, micros = (
        {"type": "long", "logicalType": f"timestamp-{u}"} for u in ("millis", "micros")
    )
    assert "scale 2" in why("AVRO", order(cents | {"scale": 3}), order(cents))
    assert "timestamp-millis" in why("AVRO", order(micros), order(millis))
    assert not why("AVRO", order(millis), order("long"))


def test_avro_compares_the_logical_types_of_the_fields_that_it_would_resolve():
    micros = MILLIS | {"logicalType": "timestamp-micros"}
    renamed = (
        record(b={"type": micros, "aliases": ["a"]}),
        record("N", a=micros) | {"aliases": ["Row"]},
    )
    for reader in renamed:
        assert "timestamp-millis" in why("AVRO", reader, record(a=MILLIS))
    namesakes = record(x=record("a.Item", at=MILLIS), y=record("b.Item", at=micros))
    assert not why("AVRO", namesakes, namesakes)
    assert not why("AVRO", record(a=[MILLIS, CENTS]), record(a=[MILLIS]))


def test_json_is_encoded_as_avro_with_defaults_and_within_32_bits():
    text = json.dumps(record(a="int", b={"type": CENTS, "default": "\xff"}))
    schema = parse(Resolved(text))
    encode = schema.json_encoder(None)
    assert schema.to_json(encode(b'{"a": 1}')) == b'{"a":1,"b":"-0.01"}'
    with pytest.raises(ValueError, match="out of range for int"):
        encode(b'{"a": 3000000000, "b": 1}')


def closed(required=(), **properties):
    own = {"type": "object", "properties": properties, "required": list(required)}
    return own | {"additionalProperties": False}


INT, TEXT, NUMBER = ({"type": name} for name in ("integer", "string", "number"))
TREE = {"$ref": "#/$defs/n", "$defs": {"n": closed(next={"$ref": "#/$defs/n"}, a=INT)}}
WIDER_TREE = {"$ref": "#/$defs/n", "$defs": {"n": closed(next={"$ref": "#/$defs/n"}, a=NUMBER)}}


@pytest.mark.parametrize(
    ("reader", "writer", "reason"),
    [
        (closed(a=INT, b=TEXT), closed(a=INT), ""),
        (closed(["b"], a=INT, b=TEXT), closed(a=INT), "$.b is required"),
        (closed(a=INT), closed(a=INT, b=TEXT), "$.b is not allowed"),
        ({"properties": {"a": INT}}, {"type": "object"}, "additionalProperties"),
        ({"anyOf": [INT, {"type": "null"}]}, INT, ""),
        ({"oneOf": [INT, TEXT]}, {"oneOf": [TEXT]}, ""),
        ({"enum": ["a", "b"]}, {"enum": ["a", "c"]}, '"c"'),
        (WIDER_TREE, TREE, ""),
        (TREE, WIDER_TREE, "$.a may be number"),
        ({"not": INT}, {"not": NUMBER}, "cannot be judged"),
        ({"$ref": "#"}, INT, "cannot be judged"),
    ],
)
def test_json_schema_changes(reader, writer, reason):
    found = why("JSON", reader, writer)
    assert reason in found
    assert bool(found) == bool(reason)


VALUES = [None, True, 0, 1, 2, 1.5, "", "a", "ab", [], [1], [1, 1], ["a", 1], {}]
VALUES += [{name: value} for name in "ab" for value in (1, "a", None)] + [{"a": 1, "b": "a"}]
TYPES = st.sampled_from(["null", "integer", "number", "string", "array", "object"])
KEYWORDS = {
    "type": TYPES | st.lists(TYPES, min_size=1, max_size=2, unique=True),
    "enum": st.sampled_from([[1], [1, "a"], [None, 2]]),
    "required": st.sampled_from([["a"], ["b"]]),
    "uniqueItems": st.just(True),
    **dict.fromkeys(["minimum", "exclusiveMaximum", "maxLength", "minItems"], st.integers(0, 2)),
}


def schemas(keywords):
    pairs = st.one_of([st.tuples(st.just(name), value) for name, value in keywords.items()])
    return st.lists(pairs, max_size=2).map(dict)


LEAF = schemas(KEYWORDS) | st.booleans()
SCHEMAS = schemas(
    KEYWORDS
    | dict.fromkeys(["items", "additionalProperties", "not"], LEAF)
    | dict.fromkeys(["anyOf", "oneOf", "allOf"], st.lists(LEAF, min_size=1, max_size=2))
    | dict.fromkeys(
        ["properties", "patternProperties"], st.dictionaries(st.sampled_from("ab"), LEAF)
    )
)


@pytest.mark.thorough
@settings(deadline=None)
@given(SCHEMAS, SCHEMAS, SCHEMAS)
def test_a_json_schema_that_is_called_compatible_accepts_what_the_writer_does(both, read, written):
    reader, writer = both | read, both | written
    if not any(problems(Part(reader, None), Part(writer, None))):
        takes, gives = (jsonschema.Draft7Validator(one).is_valid for one in (reader, writer))
        assert [value for value in VALUES if gives(value) and not takes(value)] == []


def test_a_ref_leads_only_to_a_registered_reference(tmp_path):
    (file := tmp_path / "id.json").write_text("{}")
    with serving(wrap=(gate := Gate())) as own:
        for target in f"{own.url}/subjects", file.as_uri(), "id.json":
            text = json.dumps({"properties": {"id": {"$ref": target}}})
            with pytest.raises(InvalidSchemaError, match="fetches no URL or file"):
                parse(Resolved(text, "JSON"))
            with pytest.raises(ValueError, match="not of type 'integer'"):
                parse(Resolved(text, "JSON", {target: json.dumps(INT)})).checked(b'{"id": "x"}')
    assert gate.logins == []


def proto(body):
    return f'syntax = "proto3"; message M {{ {body} }}'


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("reader", "writer", "reason"),
    [
        (proto("int64 b = 1; string c = 2;"), proto("int32 a = 1; bool d = 3;"), ""),
        (proto("string a = 1;"), proto("int32 a = 1;"), "written as int32 and read as string"),
        (proto("int32 a = 1;"), proto("repeated int32 a = 1;"), "repeated"),
        (proto(""), proto("message N {}"), "lacks the message M.N"),
        (
            proto("oneof o { int32 a = 1; int32 b = 2; }"),
            proto("int32 a = 1; int32 b = 2;"),
            "oneof",
        ),
        (proto("optional int32 a = 1;"), proto("int32 a = 1; optional int32 b = 2;"), ""),
        (proto("map<string, string> a = 1;"), proto("map<string, int32> a = 1;"), "int32"),
        ('syntax = "proto2"; message M { required int32 a = 1; }', proto(""), "required"),
    ],
)
def test_protobuf_changes(reader, writer, reason):
    found = why("PROTOBUF", reader, writer)
    assert reason in found
    assert bool(found) == bool(reason)


@pytest.mark.thorough
@pytest.mark.parametrize("label", ["", "optional"])
def test_a_map_is_read_as_confluents_java_serializer_spells_it(label):
    entry = f"option map_entry = true; {label} string key = 1; {label} int32 value = 2;"
    body = f"repeated .M.TagsEntry tags = 1; message TagsEntry {{ {entry} }}"
    java, usual = (
        parse(Resolved(proto(one), "PROTOBUF")) for one in (body, "map<string, int32> tags = 1;")
    )
    assert java.identity == usual.identity
    assert java.to_json(usual.json_encoder(None)(b'{"tags": {"a": 1}}')) == b'{"tags":{"a":1}}'


EVERYTHING = """
syntax = "proto3";
package shop.v1;
import "google/protobuf/descriptor.proto";
import "google/protobuf/timestamp.proto";
import "google/type/money.proto";
import "marks.proto";
option java_package = "com.example";
message First {}
message Order {
  reserved 20 to 29; reserved "old";
  message Line { enum Kind { NONE = 0; GIFT = 1 [deprecated = true]; } Kind kind = 1; }
  map<string, Line> lines = 1;
  message Later {}
  oneof paid { google.type.Money cash = 2; string card_name = 3 [(secret) = true]; }
  optional google.protobuf.Timestamp at = 4 [json_name = "when"];
  repeated sint64 counts = 5;
}
service Shop { rpc Buy(Order) returns (stream First); }
"""
MARKS = """syntax = "proto3"; import "google/protobuf/descriptor.proto";
extend google.protobuf.FieldOptions { bool secret = 50000; }"""


@pytest.mark.thorough
def test_a_descriptor_is_stored_as_text_that_means_the_same():
    original = parse(Resolved(EVERYTHING, "PROTOBUF", {"marks.proto": MARKS}))
    sent = parse(Resolved(original.serialized(), "PROTOBUF", {"marks.proto": MARKS}))
    assert sent.identity == original.identity
    assert "map<string, .shop.v1.Order.Line> lines = 1" in sent.stored_text()
    later = original.message_at([1, 2])
    assert (later.name, indexes_of(later)) == ("Later", b"\4\2\4")
    assert read_indexes(b"x\4\2\4rest", 1) == ((1, 2), 4)
    assert read_indexes(indexes_of(original.message_at([0])), 0) == ((0,), 1)


@pytest.mark.parametrize(
    "text", ["message {", 'import "../x.proto";', b64encode(b"\x1a\1x").decode()]
)
def test_a_bad_proto_file_is_refused(text):
    with pytest.raises(InvalidSchemaError):
        parse(Resolved(text, "PROTOBUF"))
