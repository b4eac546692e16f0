"""An app of 591d001a with async steps goes on without a reset, with or without a topic for its calls."""

from contextlib import closing
from pathlib import Path

import pytest

from flowlog.acls import Operation, Resource
from flowlog.client.acls import AclAdmin
from flowlog.client.cluster import Cluster
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic, create_topic
from flowlog.streams.formats import CALLS_FORMAT
from flowlog.streams.transports.direct.transport import admin_of
from tests.broker.gate.users import GUARDED, allow, deny
from tests.e2e.running_worker import producing, read_committed
from tests.upgrade.releases import QUICK, SIXTH, TREE, WAIT_S, broker, flowlog, worker

PROGRAM = Path(__file__).parent / "stored" / "quotes.py"
CALLS = "quotes-flowlog-calls-changelog"
SETTINGS = QUICK | {
    "authorizer.class.name": GUARDED["authorizer.class.name"],
    "allow.everyone.if.no.acl.found": "true",
}


class Quotes:
    def __init__(self, bootstrap, folder):
        self.bootstrap, self.away = bootstrap, folder / "away"
        self._folder = folder
        self._admin = admin_of(cluster := Cluster(ClientSettings(bootstrap)))
        for name in "amounts", "offers":
            create_topic(cluster, NewTopic(name, 1))

    def start(self, release):
        return worker(release, PROGRAM, self.bootstrap, self._folder, {})

    def send(self, amount):
        with producing(self.bootstrap) as producer:
            producer.produce("amounts", str(amount), "ada")

    def offers(self):
        return [int(record.value()) for record in read_committed(self.bootstrap, "offers")]

    def position(self):
        return self._admin.positions("quotes")["amounts", 0]

    def has_calls_topic(self):
        return CALLS in self._admin.partition_counts()

    def forbid_new_topics(self):
        acls = []
        for resource in (Resource.CLUSTER, "kafka-cluster"), (Resource.TOPIC, "*"):
            acls.append(allow("ANONYMOUS", Operation.ALL, *resource))
            acls.append(deny("ANONYMOUS", Operation.CREATE, *resource))
        with closing(AclAdmin(ClientSettings(self.bootstrap))) as admin:
            admin.add(acls)


@pytest.fixture
def quotes(tmp_path):
    """The app after the release has made one offer."""
    with broker(TREE, tmp_path / "data", SETTINGS) as server:
        quotes = Quotes(server.bootstrap, tmp_path / "worker")
        with quotes.start(SIXTH) as old:
            quotes.send(1)
            old.wait_until(quotes.offers, [2])
            old.stop()
        yield quotes


def test_records_are_stored_only_once_the_release_cannot_return(quotes):
    with quotes.start(TREE) as new:
        quotes.send(2)
        new.wait_until(quotes.offers, [2, 6])
        quotes.away.touch()
        quotes.send(3)
        new.wait_until(lambda: any(calls["waiting"] for calls in new.get("activity")["calls"]))
        assert quotes.position().offset <= 2
        quotes.away.unlink()
        new.wait_until(quotes.offers, [2, 6, 12])
        new.stop()
    assert read_committed(quotes.bootstrap, CALLS) == []
    with quotes.start(SIXTH) as old:
        quotes.send(4)
        old.wait_until(quotes.offers, [2, 6, 12, 20])
        old.stop()
    with quotes.start(TREE) as new:
        quotes.send(5)
        new.wait_until(quotes.offers, [2, 6, 12, 20, 30])
        flowlog(TREE, "app", "finish-upgrade", "quotes", "-b", quotes.bootstrap)
        new.wait_until(lambda: quotes.position().format, CALLS_FORMAT)
        quotes.away.touch()
        quotes.send(6)
        new.wait_until(lambda: quotes.position().offset, 6)
    with quotes.start(SIXTH) as old:
        assert old.process.wait(WAIT_S) != 0
        assert "NEWER_FORMAT" in old.log
    quotes.away.unlink()
    with quotes.start(TREE) as new:
        new.wait_until(quotes.offers, [2, 6, 12, 20, 30, 42])


def test_it_goes_on_where_workers_may_not_create_topics(quotes):
    quotes.forbid_new_topics()
    with quotes.start(TREE) as new:
        quotes.send(2)
        new.wait_until(quotes.offers, [2, 6])
        assert f"flowlog topics create {CALLS}" in new.log
        new.stop()
    assert not quotes.has_calls_topic()
