"""A worker's consumer, without a broker."""

from __future__ import annotations

import logging
import threading
from contextlib import closing
from typing import Any
from unittest.mock import Mock

import pytest

import flowlog as fl
from flowlog.client.cluster import Cluster
from flowlog.client.settings import ClientSettings
from flowlog.errors import ConfigError
from flowlog.streams.ports import GroupTerms
from flowlog.streams.transports.kafka.group_reader import GroupReader


def reader(**properties: str) -> GroupReader:
    settings = ClientSettings(bootstrap="127.0.0.1:1", properties=properties)
    protocol: Any = Mock(librdkafka=lambda settings, own: settings.librdkafka(own))
    return GroupReader(
        Cluster(settings), protocol, GroupTerms.of(fl.App("app").topology()), threading.Event()
    )


def test_settings_that_the_consumer_refuses_are_named() -> None:
    with pytest.raises(ConfigError, match=r"create consumer.*max\.poll\.interval\.ms"):
        reader(**{"max.poll.interval.ms": "1000", "session.timeout.ms": "6000"})


def test_the_first_offset_that_was_out_of_range_is_reported_once() -> None:
    with closing(reader()) as own:
        for offset in 7, 20:
            text = f"in [0]: offset reset (at offset {offset}, broker 1): out of range"
            own._log.log(logging.WARNING, text)
        assert [own.poll(0).skipped, own.poll(0).skipped] == [{("in", 0): 7}, {}]
