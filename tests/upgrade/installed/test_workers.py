"""Real workers and programs of a release meet those of the working tree."""

import json
import os
from contextlib import contextmanager
from pathlib import Path
from subprocess import PIPE

import pytest

from flowlog.client.cluster import Cluster
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic, create_topic
from flowlog.streams.transports.direct.transport import admin_of
from tests.e2e.running_worker import producing
from tests.process import Process
from tests.upgrade.releases import FOURTH, LAST, RELEASES, TREE, WAIT_S, broker, command, worker

PROGRAM = Path(__file__).with_name("till.py")
WAITS = "still has workers of an earlier release of flowlog, so this worker waits"
ONLY_TOPICS = "send", "execute", "subscribe"
SINCE_0_2_0 = [
    LAST,
    *(pytest.param(one, marks=pytest.mark.slow) for one in RELEASES[RELEASES.index(FOURTH) : -1]),
]


class Till:
    def __init__(self, bootstrap, folder):
        self.bootstrap, self.folder, self.env, self.sent = bootstrap, folder, dict(os.environ), 0
        self.admin = admin_of(cluster := Cluster(ClientSettings(bootstrap)))
        create_topic(cluster, NewTopic("sales", 2))

    def worker(self, release, name="one"):
        (self.folder / name).mkdir(exist_ok=True)
        (self.folder / name / "lines.log").write_text("a line\n")
        return worker(release, PROGRAM, self.bootstrap, self.folder / name, self.env)

    def sell(self):
        with producing(self.bootstrap) as producer:
            for key in "ada", "bob", "eve", "joe":
                producer.produce("sales", "5", key)
                self.sent += 1

    def sell_and_count(self, running):
        self.sell()
        running.wait_until(lambda: running.rows("counts"), {"5": self.sent})

    def stored(self):
        """The end of each topic that is not the brokers' own, and each group's commits."""
        topics = [name for name in self.admin.partition_counts() if not name.startswith("__")]
        commits = {group: self.admin.commits(group) for group in self.admin.group_names()}
        return self.admin.end_offsets(self.admin.partitions(topics)), commits

    def check_is_refused(self, release):
        before = self.stored()
        with self.worker(release) as old:
            assert old.process.wait(WAIT_S) != 0
        assert "NEWER_FORMAT" in old.log
        assert self.stored() == before

    @contextmanager
    def program(self, release):
        """A function that makes a call of `till.answer`, in one long-lived process."""
        words = [Path(command(release)).with_name("python"), PROGRAM, self.bootstrap]
        with Process(words, stdin=PIPE, stdout=PIPE, text=True) as process:

            def call(name):
                print(name, file=process.stdin, flush=True)
                return json.loads(process.stdout.readline())

            yield call


@pytest.fixture
def till(tmp_path):
    with broker(TREE, tmp_path / "data") as server:
        yield Till(server.bootstrap, tmp_path)


@pytest.mark.parametrize("release", SINCE_0_2_0)
def test_a_new_worker_waits_for_the_earlier_one_which_then_cannot_return(release, till):
    with till.worker(release) as old:
        till.sell_and_count(old)
        with till.worker(TREE, "two") as new:
            new.wait_until(lambda: WAITS in new.log)
            till.sell_and_count(old)
            old.stop()
            till.sell_and_count(new)
            new.stop()
    till.sell()
    till.check_is_refused(release)
    with till.worker(TREE) as new:
        till.sell_and_count(new)
        new.stop()
    till.admin.delete_group("till")  # Its offsets have expired.
    till.check_is_refused(release)


@pytest.mark.parametrize("release", SINCE_0_2_0)
def test_that_holds_for_an_app_with_only_connectors(release, till):
    till.env["TILL_HAS_ONLY_CONNECTORS"] = "1"
    with till.worker(release) as old:
        old.wait_until(lambda: any(map(till.admin.members, till.admin.group_names())))
        with till.worker(TREE, "two") as new:
            new.wait_until(lambda: WAITS in new.log)
            old.stop()
            new.wait_until(lambda: "till.versions" in till.admin.partition_counts())
            new.wait_until(lambda: any(map(till.admin.members, till.admin.group_names())))
            new.stop()
    till.check_is_refused(release)


def test_a_waiting_worker_stops_when_it_is_told_to(till):
    with till.worker(LAST) as old:
        till.sell_and_count(old)
        with till.worker(TREE, "two") as new:
            new.wait_until(lambda: WAITS in new.log)
            new.stop()
        till.sell_and_count(old)


def test_a_new_program_goes_on_and_an_earlier_one_does_so_or_is_told_to_upgrade(till):
    sent = paid = 0

    def refused_calls(call):
        """Make each call. Return those that fail, and check the results of the others."""
        nonlocal sent, paid
        sent += 2
        paid += 1
        expected = {"send": True, "execute": paid, "get_after": sent, "caught_up": None}
        expected |= {"get": sent, "scan": {"5": sent}, "changes": "5", "subscribe": 5}
        found = {name: call(name) for name in expected}
        refused = {name for name in found if found[name] != expected[name]}
        for name in refused:
            assert found[name].startswith("NEWER_FORMAT: "), (name, found[name])
            assert "run the release that wrote it, or a later one" in found[name]
        return refused

    with till.program(LAST) as old_call, till.program(TREE) as new_call:
        with till.worker(LAST) as old:
            old.wait_until(lambda: old.rows("counts"), {})
            assert refused_calls(old_call) == refused_calls(new_call) == set()
            old.stop()
        with till.worker(TREE) as new, till.program(LAST) as started_later:
            new.wait_until(lambda: new.rows("counts"), {"5": sent})
            assert refused_calls(old_call).isdisjoint({*ONLY_TOPICS, "get", "get_after", "scan"})
            assert refused_calls(started_later).isdisjoint(ONLY_TOPICS)
            assert refused_calls(new_call) == set()
