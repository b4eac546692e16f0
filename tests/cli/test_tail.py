"""What `flowlog consume` lets its group commit when it stops at a count."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from flowlog.cli.data.consume_loops import Tail
from flowlog.client.offsets import Partition
from flowlog.client.records import ReceivedRecord

PARTITION = Partition("t", 0)


def record(offset: int) -> ReceivedRecord:
    return ReceivedRecord("t", 0, offset, 1, None, b"value")


@pytest.mark.parametrize(
    ("following", "next_offset"),
    [
        pytest.param([], 1, id="nothing"),
        pytest.param([PARTITION], 4, id="a transaction marker and the end"),
        pytest.param([record(2), record(3), PARTITION], 2, id="a marker and more records"),
    ],
)
def test_markers_after_the_last_record_are_passed_and_records_are_not(
    following: list[object], next_offset: int
) -> None:
    reader, show = Mock(reached_ends={PARTITION: 4}), Mock()
    reader.poll.return_value = [record(0), *following]
    reader.log.take_skipped.return_value = {}
    Tail(1, lambda _: True, show).read_in_group(reader, Mock(), None)
    show.record.assert_called_once_with(record(0))
    reader.store.assert_called_once_with({PARTITION: next_offset})
