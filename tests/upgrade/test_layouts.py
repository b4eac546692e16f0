"""Joins, sessions and hopping windows go from 2c315a43 to the new layouts, and back."""

import runpy
from pathlib import Path

from flowlog.streams.runtime.format_gate import OLD_LAYOUTS

from flowlog.client.cluster import Cluster
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic, create_topic
from flowlog.streams.transports.direct.transport import admin_of
from tests.e2e.running_worker import producing, read_committed
from tests.upgrade.releases import (
    FOURTH,
    TREE,
    WAIT_S,
    broker,
    earlier_release,
    flowlog,
    python,
    worker,
)

pytestmark = earlier_release

PROGRAM = Path(__file__).parent / "stored" / "visits.py"
INPUTS, OUTPUTS = ("clicks", "views"), ("pairs-out", "sessions-out", "hops-out")
START_MS = 1_780_000_000_000
KEYS = "abcd"


class Visits:
    def __init__(self, bootstrap):
        self.bootstrap, self.sent = bootstrap, []
        self.admin = admin_of(cluster := Cluster(ClientSettings(bootstrap)))
        for name in (*INPUTS, *OUTPUTS):
            create_topic(cluster, NewTopic(name, 2, -1, {"retention.ms": "-1"}))

    def send(self, running, seconds):
        """Each key's clicks go on with its session. Only some keys have views."""
        with producing(self.bootstrap) as producer:
            for second in seconds:
                for topic, keys in ("clicks", KEYS), ("views", KEYS[1:] if second < 500 else KEYS):
                    for key in keys:
                        self.sent.append((topic, second, key, ms := START_MS + 1_000 * second))
                        producer.produce(topic, str(second), key, timestamp=ms)
        running.wait_until(self.has_read_inputs)

    def has_read_inputs(self):
        offsets = {part: one.offset for part, one in self.admin.positions("visits").items()}
        ends = self.admin.end_offsets(self.admin.partitions(INPUTS))
        return all(offsets.get((x.topic, x.number), 0) == end for x, end in ends.items())

    def formats(self):
        return {one.format for one in self.admin.positions("visits").values()}

    def owners(self):
        return {one.owner for one in self.admin.positions("visits").values()}

    def results(self):
        found = (read_committed(self.bootstrap, name) for name in OUTPUTS)
        return [sorted((one.key(), one.value()) for one in records) for records in found]

    def expected(self):
        with runpy.run_path(str(PROGRAM))["app"].test(partitions=2) as t:
            for topic, value, key, time_ms in self.sent:
                t.send(topic, value, key=key, timestamp=time_ms)
            return [sorted((x.key, x.value) for x in t.read_raw(name)) for name in OUTPUTS]


def windows(running):
    return [running.get(f"tables/{name}")["entries"] for name in ("sessions", "hops")]


def test_a_rolling_upgrade_and_the_way_back_give_the_same_results(tmp_path):
    with broker(TREE, tmp_path / "data") as server:
        visits = Visits(server.bootstrap)

        def start(release, folder, **env):
            return worker(release, PROGRAM, server.bootstrap, tmp_path / folder, env)

        with start(FOURTH, "first") as old:
            visits.send(old, [0, 2])
            with start(TREE, "second") as new:
                new.wait_until(visits.owners, {old.http, new.http})
                visits.send(new, [4, 6])
                assert visits.formats() == {2}
                old.stop()
                new.wait_until(visits.owners, {new.http})
                visits.send(new, [7])
                new.wait_until(lambda: "flowlog app finish-upgrade visits" in new.log)
                new.stop()
        with start(FOURTH, "first") as old:
            visits.send(old, [8])
            old.stop()
        with start(TREE, "second") as new:
            new.wait_until(visits.owners, {new.http})
            assert visits.formats() == {2}
            flowlog(TREE, "app", "finish-upgrade", "visits", "-b", server.bootstrap)
            new.wait_until(visits.formats, {5})
            for second in 9, 20, 22, 24:
                visits.send(new, [second])
            with_new_layouts = windows(new)
            new.stop()
        with start(FOURTH, "first") as old:
            assert old.process.wait(WAIT_S) != 0
            assert "NEWER_FORMAT" in old.log
        assert python(FOURTH, PROGRAM, server.bootstrap).split() == ["ROW_UNREADABLE"] * 2
        with start(TREE, "first", **{OLD_LAYOUTS: "1"}) as new:
            new.wait_until(visits.formats, {2})
            new.stop()
        with start(FOURTH, "third") as old:
            old.wait_until(visits.owners, {old.http})
            assert windows(old) == with_new_layouts
            visits.send(old, [26, 1_000])
            old.wait_until(visits.results, visits.expected())
