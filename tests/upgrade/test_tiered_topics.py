"""A broker reads the segments that a release has uploaded, and adds its own to the same store."""

import pytest

from flowlog.client.cluster import Cluster
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic, create_topic
from tests.broker.tiering.operating import QUICK, TIERED, objects, problems, wait_offloaded
from tests.e2e.running_worker import producing, read_committed
from tests.upgrade.releases import FOURTH, TREE, broker, since, variants


@pytest.mark.parametrize("end", variants("kill", "stop"))
@pytest.mark.parametrize("release", since(FOURTH))
def test_remote_records_are_read_and_uploads_go_on(release, end, tmp_path):
    store, sent = tmp_path / "remote", []

    def node(release):
        return broker(release, tmp_path / "data", QUICK, arguments=["--remote-storage", str(store)])

    def fill(server):
        """Each record needs a segment of its own. Only the last two may stay on the broker's disk."""
        with producing(server.bootstrap) as producer:
            for _ in range(6):
                sent.append(b"%600d" % len(sent))
                producer.produce("events", sent[-1])
                producer.flush()
        wait_offloaded(server.bootstrap, len(sent) - 2)

    def values(server):
        return [(one.offset(), one.value()) for one in read_committed(server.bootstrap, "events")]

    with node(release) as old:
        create_topic(Cluster(ClientSettings(old.bootstrap)), NewTopic("events", 1, -1, TIERED))
        fill(old)
        # The fifth segment's upload may be unfinished, and the next broker then deletes its objects.
        uploaded = {one for one in objects(store) if int(one.name[:20]) < 4}
        assert len(uploaded) == 4
        getattr(old, end)()
    with node(TREE) as new:
        assert values(new) == list(enumerate(sent))
        fill(new)
        assert values(new) == list(enumerate(sent))
        assert objects(store) > uploaded
        assert not problems(new.bootstrap)
