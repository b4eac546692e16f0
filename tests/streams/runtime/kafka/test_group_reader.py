"""A worker's consumer, without a broker."""

from __future__ import annotations

import threading
from typing import Any
from unittest.mock import Mock

import pytest

from flowlog.client.errors import ClientError
from flowlog.client.settings import ClientSettings
from flowlog.streams.runtime.kafka.group_reader import GroupReader


def reader(**properties: str) -> GroupReader:
    settings = ClientSettings(bootstrap="127.0.0.1:1", properties=properties)
    protocol: Any = Mock(librdkafka=lambda settings, own: settings.librdkafka(own))
    return GroupReader(
        settings,
        protocol,
        "app",
        [],
        tables=(),
        before_assigned=Mock(),
        on_assigned=Mock(),
        on_revoked=Mock(),
        on_lost=Mock(),
        on_no_offsets=Mock(),
        stop=threading.Event(),
    )


def test_settings_that_the_consumer_refuses_are_named() -> None:
    with pytest.raises(ClientError, match=r"worker's consumer.*max\.poll\.interval\.ms"):
        reader(**{"max.poll.interval.ms": "1000", "session.timeout.ms": "6000"})
