"""`Admin.writers`, by which `flowlog dev` tells an app's results from the records of others."""

from contextlib import closing
from uuid import uuid4

import pytest

from flowlog.client.cluster import Cluster
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic
from flowlog.streams.control.creating import wait_for_ids
from flowlog.streams.transports.direct.sender import open_sender
from flowlog.streams.transports.direct.transport import admin_of

pytestmark = pytest.mark.e2e


@pytest.mark.thorough
def test_each_writer_is_found_also_beyond_the_first_fetch(flowlog_broker):
    settings, topic = ClientSettings(bootstrap=flowlog_broker.bootstrap), f"t{uuid4().hex}"
    admin, expected = admin_of(Cluster(settings)), set()
    admin.create_topic(NewTopic(topic, 2, -1, {}))
    wait_for_ids(admin, [topic])
    assert admin.writers(topic) == admin.writers("absent") == set()
    rows = [(None, uuid4().bytes * 40_000, 0, None, None)] * 2
    for app, fixed_id in ("shop", ""), ("shop", ""), ("shop-2", ""), (topic, topic), ("", ""):
        sender = open_sender(
            settings, app, is_transactional=bool(app), is_stopping=bool, fixed_id=fixed_id
        )
        with closing(sender):
            assert not sender.send(topic, rows, 1)
            assert sender.commit([], None, bool)
        expected.add(app)
        assert admin.writers(topic) == expected
