"""A worker's first start on brokers that take long to set up its new topics."""

from unittest.mock import Mock

import pytest

from flowlog.client.errors import ClientError, topic_not_found
from flowlog.streams.runtime.worker import Worker
from flowlog.streams.transports.memory.cluster import MemoryCluster
from flowlog.streams.transports.memory.transport import MemoryTransport
from tests.streams.runtime.small_apps import counting


def start_on_busy_brokers(state_dir, *, busy_minutes):
    worker = Worker(counting(), bootstrap="127.0.0.1:1", state_dir=state_dir)
    worker._transport = MemoryTransport(MemoryCluster())
    worker._fall_back = Mock(return_value=False)
    clock = worker._transport.clock
    ready_s = clock.monotonic_s() + 60 * busy_minutes

    def run_session(stop):
        clock.advance(30)
        if clock.monotonic_s() < ready_s:
            raise topic_not_found("app-seen-changelog", ())
        worker.has_started = True

    worker._run_session = run_session
    worker._keep_running(Mock(is_set=lambda: worker.has_started))
    return worker


def test_a_worker_waits_for_its_new_topics_and_says_so(tmp_path, caplog):
    assert start_on_busy_brokers(tmp_path, busy_minutes=5).has_started
    assert "waiting for the brokers to set up its topics" in caplog.text
    assert "app-seen-changelog" in caplog.text


def test_a_topic_that_never_appears_is_not_blamed_on_its_spelling(tmp_path):
    with pytest.raises(ClientError) as caught:
        start_on_busy_brokers(tmp_path, busy_minutes=60)
    assert "brokers" in caught.value.hint
