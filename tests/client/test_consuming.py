"""What a reader makes of librdkafka's events."""

from __future__ import annotations

from contextlib import closing
from operator import attrgetter
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest
from confluent_kafka import KafkaError

from flowlog.client.errors import ClientError
from flowlog.client.fallback.partition_reader import KafkaPartitionReader
from flowlog.client.reading import consuming
from flowlog.client.reading.consuming import GroupConsumer
from flowlog.client.settings import ClientSettings


def too_large(offset: int) -> Any:
    """librdkafka's event where it gets batches without a record many times in a row."""
    error = KafkaError(KafkaError.MSG_SIZE_TOO_LARGE, f"Message at offset {offset} might be large")
    return SimpleNamespace(
        error=lambda: error, topic=lambda: "t", partition=lambda: 0, offset=lambda: offset
    )


def test_batches_without_records_do_not_end_reading_and_a_record_too_large_does(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    events = [[too_large(5), too_large(9)], [too_large(12)], [too_large(12)]]
    consumer = SimpleNamespace(consume=lambda *_: events.pop(0))
    monkeypatch.setattr(consuming, "_consumer", lambda *_, **__: consumer)
    reader = GroupConsumer(None, group="g", committed_only=False)  # type: ignore[arg-type]

    assert list(reader.poll(1)) == []
    assert list(reader.poll(1)) == []
    with pytest.raises(ClientError) as caught:
        list(reader.poll(1))
    assert caught.value.code == "RECORD_TOO_LARGE"
    assert "receive.message.max.bytes" in caught.value.hint, "nothing is wrong with the topic"


def test_a_partition_reader_passes_empty_batches_and_delivers_what_precedes_an_error(monkeypatch):
    record = SimpleNamespace(error=lambda: None, topic="t", partition=0)
    consumer = Mock()
    consumer.consume.side_effect = [[too_large(5), record], [record, too_large(5), record]]
    monkeypatch.setattr("confluent_kafka.Consumer", lambda _: consumer)
    fields = SimpleNamespace(topic=attrgetter("topic"), partition=attrgetter("partition"))
    monkeypatch.setattr("confluent_kafka.Message", fields)
    with closing(KafkaPartitionReader(ClientSettings(), is_strict=True)) as reader:
        for _ in range(2):
            assert reader.poll(1, limit=9).batches == {("t", 0): [record]}
        with pytest.raises(ClientError, match="might be large"):
            reader.poll(1, limit=9)
