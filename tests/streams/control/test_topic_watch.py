"""Watching an app's topics."""

from unittest.mock import Mock

from flowlog.client.topics import TopicIdentity
from flowlog.streams.control.creating import wait_for_ids
from flowlog.streams.transports.memory.admin import MemoryAdmin
from flowlog.streams.transports.memory.cluster import MemoryCluster


def test_a_broker_that_does_not_know_a_new_topic_yet_is_asked_again():
    admin = MemoryAdmin(MemoryCluster())
    admin.describe_topics = Mock(side_effect=[{}, {"lines": TopicIdentity("id", 1)}])
    assert wait_for_ids(admin, ["lines"]) == {"lines": "id"}
