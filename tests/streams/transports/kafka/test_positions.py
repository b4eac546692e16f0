from __future__ import annotations

import logging

import pytest

from flowlog.streams.stored.positions import TaskPosition, decode_position, encode_position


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


def test_a_fresh_position_is_short() -> None:
    assert encode_position(TaskPosition()) == '{"flowlog":11,"af":12}'


@pytest.mark.parametrize("metadata", [None, ""])
def test_no_metadata_is_no_position(metadata: str | None) -> None:
    assert decode_position(metadata) is None


def test_metadata_of_others_is_said_and_ignored(caplog: pytest.LogCaptureFixture) -> None:
    with caplog.at_level(logging.WARNING):
        assert decode_position("by-hand") is None
    assert "by-hand" in caplog.text
