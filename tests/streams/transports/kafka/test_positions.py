from __future__ import annotations

import logging

import pytest

from flowlog.streams.stored.positions import TaskPosition, decode_position, encode_position
from flowlog.streams.topology.identity.definition import Definition, StoreDefinition


def test_a_position_survives_the_metadata_of_a_commit() -> None:
    position = TaskPosition(
        stream_time_ms=99,
        writers={"a-repartition": "AAEC"},
        stores=("counts",),
        definition="1f.2e",
        owner="127.0.0.1:6066",
        producer="app-1",
    )
    assert decode_position(encode_position(position)) == position


def test_the_definition_in_a_commit_of_the_second_release_is_read() -> None:
    position = decode_position(
        '{"t":9,"s":["a","b"],"f":["str json none",""],"c":{"a":["stream input"]},'
        '"k":{"a":"12:1f","b":"12:2e"},"y":["0a1b2c3dAbCdEfGh"]}'
    )
    stores = {
        "a": StoreDefinition("str json none", ("stream input",), "12:1f"),
        "b": StoreDefinition(code="12:2e"),
    }
    definition = Definition(stores, {"0a1b2c3d": "AbCdEfGh"})
    assert position == TaskPosition(9, stores=("a", "b"), definition=definition)


def test_a_fresh_position_is_short() -> None:
    assert encode_position(TaskPosition()) == '{"flowlog":2}'


@pytest.mark.parametrize("metadata", [None, ""])
def test_no_metadata_is_no_position(metadata: str | None) -> None:
    assert decode_position(metadata) is None


def test_metadata_of_others_is_said_and_ignored(caplog: pytest.LogCaptureFixture) -> None:
    with caplog.at_level(logging.WARNING):
        assert decode_position("by-hand") is None
    assert "by-hand" in caplog.text
