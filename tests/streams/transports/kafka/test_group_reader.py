"""A worker's consumer, without a broker."""

from __future__ import annotations

import logging
import threading
from contextlib import closing
from typing import Any
from unittest.mock import Mock, patch

import pytest
from confluent_kafka import TopicPartition

import flowlog as fl
from flowlog.client.cluster import Cluster
from flowlog.client.errors import ClientError
from flowlog.client.settings import ClientSettings
from flowlog.errors import ConfigError
from flowlog.streams.losses import noted_losses
from flowlog.streams.ports import GroupTerms
from flowlog.streams.transports.kafka.group_reader import GroupReader
from flowlog.streams.transports.shared import group_input


def reader(**properties: str) -> GroupReader:
    settings = ClientSettings(bootstrap="127.0.0.1:1", properties=properties)
    protocol: Any = Mock(librdkafka=lambda settings, own: settings.librdkafka(own))
    return GroupReader(
        Cluster(settings), protocol, GroupTerms.of(fl.App("app").topology()), threading.Event()
    )


def test_settings_that_the_consumer_refuses_are_named() -> None:
    with pytest.raises(ConfigError, match=r"create consumer.*max\.poll\.interval\.ms"):
        reader(**{"max.poll.interval.ms": "1000", "session.timeout.ms": "6000"})


@pytest.mark.parametrize("start", [8, 20], ids=["a marker", "records"])
@pytest.mark.parametrize(("committed", "is_reported"), [(7, True), (None, True), (8, False)])
def test_deleted_records_are_reported_unless_another_worker_has_processed_them(
    committed: int | None, is_reported: bool, start: int, caplog: pytest.LogCaptureFixture
) -> None:
    answer = (
        ClientError("no", code="TIMED_OUT")
        if committed is None
        else [TopicPartition("in", 0, committed)]
    )
    before = noted_losses()["input"]
    with (
        closing(reader()) as own,
        patch.object(own, "committed", side_effect=[answer]),
        patch.object(group_input, "start_offsets", return_value={"in": start}),
    ):
        own._log.log(logging.WARNING, "in [0]: offset reset (at offset 7, broker 1): out of range")
        own.poll(0)
    assert ("in-0 no longer has offset 7" in caplog.text) == is_reported
    assert noted_losses()["input"] - before == (is_reported and start == 20)
