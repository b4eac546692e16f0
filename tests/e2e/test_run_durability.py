"""The broker of a run waits for the disk if its data is kept, so that a power cut tears no commit."""

import pytest

from flowlog.client.cluster import Cluster
from flowlog.client.topics import NewTopic
from flowlog.running.data_folder import open_for_run
from flowlog.streams.transports.direct.transport import admin_of

pytestmark = pytest.mark.e2e


@pytest.mark.parametrize("is_kept", [True, False])
def test_only_a_kept_data_folder_syncs_each_write(tmp_path, is_kept):
    with open_for_run(tmp_path / "data" if is_kept else None) as opened:
        admin = admin_of(Cluster(opened.settings))
        admin.create_topic(NewTopic("numbers", 1, 1, {}))
        assert (admin.topic_settings("numbers")["flush.messages"] == "1") == is_kept
