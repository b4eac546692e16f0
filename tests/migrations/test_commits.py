"""The commits of earlier releases are read in today's form, and keep their number."""

import json
import zlib
from base64 import b85encode

import pytest

from flowlog.streams.stored.positions import TaskPosition, decode_position
from flowlog.streams.stored.sink_positions import SinkCommit


def compressed(number, **fields):
    packed = b85encode(zlib.compress(json.dumps({"flowlog": number, **fields}).encode()))
    return json.dumps({"flowlog": number, "zip": packed.decode()})


def test_a_commit_without_a_number_shows_its_time_tables_and_owner():
    expected = TaskPosition(9, stores=("seen",), owner="host:1", has_ids_by_command=True, format=0)
    assert decode_position('{"t":9,"c":{"seen":4},"m":"","h":"host:1"}') == expected
    second = decode_position('{"t":9,"s":["seen"],"f":["str int none"],"h":"host:1","n":5}')
    assert (second.stores, second.commit_number, second.format) == (("seen",), 5, 0)


@pytest.mark.parametrize("metadata", ["{}", '{"worker":3}', "[1]", "7", "kafka-streams"])
def test_the_metadata_of_another_program_is_no_commit(metadata):
    assert decode_position(metadata) is None


@pytest.mark.parametrize(
    ("number", "stores", "exchanges"),
    [(6, ["ab-1", "ab-2"], ["x"]), (7, ["ab-1", "ab-2"], ["x"]), (8, ["0 ab-1", "1 2"], ["0 x"])],
)
def test_a_compressed_commit_has_its_names(number, stores, exchanges):
    position = decode_position(compressed(number, s=stores, ch=exchanges))
    assert (position.stores, position.exchanges) == (("ab-1", "ab-2"), ("x",))
    assert position.format == number


@pytest.mark.parametrize(
    ("fields", "has_ids_by_command"),
    [({"flowlog": 8}, True), ({"flowlog": 10}, True), ({"flowlog": 10, "ei": True}, False)],
)
def test_ids_go_by_the_command_unless_the_commit_says_otherwise(fields, has_ids_by_command):
    position = decode_position(json.dumps({"s": ["orders"], **fields}))
    assert position.has_ids_by_command == has_ids_by_command


@pytest.mark.parametrize(
    ("metadata", "expected"),
    [
        ("5topic id", SinkCommit(7, position=5)),
        ("ahead of topic id", SinkCommit(7, position=7, claimed=7)),
        ("topic id", SinkCommit(7)),
        (None, SinkCommit(7)),
    ],
)
def test_the_plain_commit_of_a_sink_has_its_position(metadata, expected):
    assert SinkCommit.decode(7, metadata, "id") == expected
