"""b95a1ce7 has an app's definition in its commits, and later releases in a log. They share a group."""

import json
import time
from pathlib import Path

import pytest

from flowlog.client.cluster import Cluster
from flowlog.client.committed import committed_entries
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic, create_topic
from tests.e2e.running_worker import producing, read_committed
from tests.upgrade.releases import (
    SECOND,
    THIRD,
    TREE,
    WAIT_S,
    broker,
    earlier_release,
    since,
    worker,
)

PROGRAM = Path(__file__).parent / "stored" / "clicks.py"


class Clicks:
    def __init__(self, bootstrap, folder):
        self.bootstrap, self.folder, self.count = bootstrap, folder, 0
        self.cluster = Cluster(ClientSettings(bootstrap=bootstrap))
        self.time_ms = time.time_ns() // 1_000_000
        create_topic(self.cluster, NewTopic("counted", 1, -1, {}))

    def worker(self, release, place="one", window="1d", version="2"):
        env = {"CLICKS_WINDOW": window, "CLICKS_VERSION": version}
        return worker(release, PROGRAM, self.bootstrap, self.folder / place, env)

    def refusal(self, **change):
        with self.worker(TREE, "refused", **change) as running:
            assert running.process.wait(WAIT_S) != 0
            return running.log

    def count_in_new_topic(self, running):
        self.count += 1
        topic = f"clicks-{self.count}"
        create_topic(self.cluster, NewTopic(topic, 1, -1, {}))
        with producing(self.bootstrap) as producer:
            producer.produce(topic, "1", "page", timestamp=self.time_ms)
        running.wait_until(self.results, list(range(1, self.count + 1)))

    def results(self):
        return [int(message.value()) for message in read_committed(self.bootstrap, "counted")]

    def commit_fields(self):
        entries = committed_entries(self.cluster, "clicks.v2")
        return {name for entry in entries for name in json.loads(entry.metadata)} & {"f", "df"}


@pytest.mark.parametrize("release", since(THIRD))
def test_the_logs_of_definitions_versions_and_matches_are_read(release, tmp_path):
    with broker(TREE, tmp_path / "data") as server:
        clicks = Clicks(server.bootstrap, tmp_path)
        with clicks.worker(release) as old:
            clicks.count_in_new_topic(old)
            old.stop()
        assert clicks.commit_fields() == {"df"}
        assert "windows changed from tumbling(1d)" in clicks.refusal(window="1h")
        assert "version 2 of clicks has taken over" in clicks.refusal(version="1")
        with clicks.worker(TREE) as new:
            clicks.count_in_new_topic(new)


@earlier_release
def test_both_releases_go_on_from_each_others_commits_and_a_changed_app_is_refused(tmp_path):
    with broker(TREE, tmp_path / "data") as server:
        clicks = Clicks(server.bootstrap, tmp_path)
        with clicks.worker(SECOND) as old:
            clicks.count_in_new_topic(old)
            old.stop()
        assert clicks.commit_fields() == {"f"}
        assert "windows changed from tumbling(1d)" in clicks.refusal(window="1h")
        assert "version 2 of clicks has taken over" in clicks.refusal(version="1")

        with clicks.worker(TREE) as new:
            clicks.count_in_new_topic(new)
            new.wait_until(clicks.commit_fields, {"df"})
            assert "windows changed from tumbling(1d)" in clicks.refusal(window="1h")
            with clicks.worker(SECOND, "two") as old:
                old.wait_until(lambda: "to be restored" in old.log)
                clicks.count_in_new_topic(new)
                new.stop()
                clicks.count_in_new_topic(old)
                old.stop()
        assert "flowlog app reset" not in old.log + new.log
        assert "flowlog app rebuild" not in new.log
        assert "matches clicks-1, clicks-2, clicks-3, clicks-4\n" in old.log
