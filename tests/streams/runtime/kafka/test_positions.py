from __future__ import annotations

import logging

import pytest

from flowlog.streams.runtime.kafka.positions import TaskPosition, decode_position, encode_position


def test_a_position_survives_the_metadata_of_a_commit() -> None:
    position = TaskPosition(
        stream_time_ms=99,
        writers={"a-repartition": "AAEC"},
        stores=("counts",),
        owner="127.0.0.1:6066",
        producer="app-1",
    )
    assert decode_position(encode_position(position)) == position


def test_a_position_with_very_many_tables_still_fits_into_a_commit() -> None:
    stores = tuple(f"table-{number}" for number in range(200))
    metadata = encode_position(TaskPosition(stores=stores, forms=("str json tumbling(1m)",) * 200))
    assert len(metadata) < 4096
    assert decode_position(metadata) == TaskPosition(stores=stores)


def test_a_fresh_position_is_short() -> None:
    assert encode_position(TaskPosition()) == '{"flowlog":2}'


@pytest.mark.parametrize("metadata", [None, ""])
def test_no_metadata_is_no_position(metadata: str | None) -> None:
    assert decode_position(metadata) is None


def test_metadata_of_others_is_said_and_ignored(caplog: pytest.LogCaptureFixture) -> None:
    with caplog.at_level(logging.WARNING):
        assert decode_position("by-hand") is None
    assert "by-hand" in caplog.text
