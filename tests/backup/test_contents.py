"""What a restored broker has."""

from __future__ import annotations

import json
from contextlib import closing
from pathlib import Path

import pytest
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition

from flowlog.backup.taking import take_backup
from flowlog.backup.target import Target
from flowlog.base.object_store.places import open_store
from flowlog.base.ports import free_port
from flowlog.broker.embedded import Broker
from flowlog.broker.storage.log_manager import LogManager
from flowlog.broker.transactions import markers
from flowlog.cli.main import main
from flowlog.client.errors import ClientError
from flowlog.client.settings import ClientSettings
from flowlog.records.batch import BATCH_LENGTH_MIN, HEADER, MAGIC
from flowlog.records.builder import seal
from tests.backup.site import FEW_SHARDS, Site, committed, numbered, read
from tests.e2e.clients.confluent import ConfluentClient
from tests.e2e.clients.sharing import Verdict, join_share_group, poll_shared
from tests.e2e.group_config import set_group_config


@pytest.mark.thorough
def test_records_offsets_and_settings_come_back(
    site: Site, capsys: pytest.CaptureFixture[str]
) -> None:
    site.run("topics", "create", "wide", "-p", "3", "-c", "retention.ms=-1")
    site.send("wide", numbered(0, 20), timestamp=1_234_567, headers=[("from", b"ada")])
    site.run("topics", "trim", "events", "--before", "4", "--execute")
    site.run("quotas", "set", "--user", "ada", "producer_byte_rate=1MB")
    site.run("cluster", "set", "log.retention.ms=999999999")
    with closing(Consumer({"bootstrap.servers": site.bootstrap, "group.id": "g"})) as consumer:
        consumer.commit(offsets=[TopicPartition("events", 0, 7, "seven")], asynchronous=False)
    place, data_dir = str(site.place), site.folder / "new"

    site.run("backup", place, "--verify")
    assert main(["restore", place, "--data-dir", str(data_dir), "--node-id", "5", "-q"]) == 0
    assert "--node-id 5 -X log.cleaner.backoff.ms=20" in capsys.readouterr().err

    def described(bootstrap: str) -> str:
        for words in ("topics config wide", "topics config events", "quotas list"):
            assert main([*words.split(), "-b", bootstrap, "-o", "csv"]) == 0
        return capsys.readouterr().out

    with Broker(data_dir=data_dir, properties={"node.id": "5"}) as broker:
        for topic in ("events", "wide"):
            assert read(broker.bootstrap, topic) == read(site.bootstrap, topic)
        assert read(broker.bootstrap, "events")[0].offset == 4
        assert committed(broker.bootstrap, "g", "events") == (7, "seven")
        assert described(broker.bootstrap) == (before := described(site.bootstrap))
        assert "999999999" in before
        assert "producer_byte_rate" in before
        again = Site(broker.bootstrap, site.folder / "again")
        again.send("events", numbered(10, 11))
        assert read(broker.bootstrap, "events")[-1].offset == 10
        keys = [[one.key for one in it.partitions] for it in (again.back_up(), site.back_up())]
        assert keys[0] == keys[1]


def test_an_open_transaction_is_aborted_and_its_producer_cannot_commit_a_part(
    tmp_path: Path,
) -> None:
    port = free_port()
    with Broker(port=port, properties=FEW_SHARDS) as broker:
        site = Site(broker.bootstrap, tmp_path)
        site.run("topics", "create", "events")
        producer = Producer({"bootstrap.servers": broker.bootstrap, "transactional.id": "t"})
        producer.init_transactions(30)
        for value in ("committed", "first half"):
            producer.begin_transaction()
            producer.produce("events", value)
            producer.flush(30)
            if value == "committed":
                producer.commit_transaction(30)
        site.back_up()
        producer.produce("events", "second half")
        producer.flush(30)

    with Broker(port=port, data_dir=site.restore()) as broker:
        with pytest.raises(KafkaException):
            producer.commit_transaction(30)
        site.send("events", [("key", "later")])
        assert [row.value for row in read(broker.bootstrap, "events")] == [b"committed", b"later"]


def test_a_producer_whose_abort_takes_long_loses_its_id_too(
    site: Site, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """The abort's higher epoch does not fence it: it may have reached that epoch since the cut."""

    def producer_id(bootstrap: str) -> int:
        capsys.readouterr()
        assert main(["txn", "list", "-b", bootstrap, "-o", "json"]) == 0
        [row] = json.loads(capsys.readouterr().out)
        return int(row["producer_id"])

    site.run("topics", "create", "flushed", "-c", "flush.messages=1")
    producer = Producer({"bootstrap.servers": site.bootstrap, "transactional.id": "t"})
    producer.init_transactions(30)
    producer.begin_transaction()
    producer.produce("flushed", "first half")
    assert producer.flush(30) == 0
    site.back_up()

    monkeypatch.setattr(markers, "WAIT_SECONDS", 0)
    with site.restored() as bootstrap:
        assert producer_id(bootstrap) != producer_id(site.bootstrap)


def test_a_log_with_billions_of_compacted_offsets_comes_back(tmp_path: Path) -> None:
    """A segment spans at most 2^31 offsets, and brokers skip the empty batches that end them."""
    with Broker(data_dir=tmp_path / "broker") as broker:
        site = Site(broker.bootstrap, tmp_path)
        site.run("topics", "create", "table", "-p", "2", "-c", "cleanup.policy=compact")
        site.send("table", [("old", "1")], partition=0)
        copies = site.back_up().partitions
    logs = LogManager.open([tmp_path / "broker"])
    for copy in copies:
        log = logs.get(*copy.key) or logs.create(copy.topic, *copy.key)
        for _ in range(3):
            at = log.log_end_offset + 2**30
            empty = bytearray(HEADER.pack(at, BATCH_LENGTH_MIN, 0, MAGIC, 0, 0, 0, *[-1] * 5, 0))
            seal(empty)
            log.append_as_follower(empty, now_ms=1)
            log.roll()
    logs.close()
    with Broker(data_dir=tmp_path / "broker") as broker:
        site.bootstrap = broker.bootstrap
        for partition in range(2):
            site.send("table", [("new", "1")], partition=partition)
        site.back_up()
        expected = read(broker.bootstrap, "table")

    assert [row.offset > 2**31 for row in expected] == [False, True, True]
    with site.restored() as bootstrap:
        assert read(bootstrap, "table") == expected


@pytest.mark.thorough
def test_a_share_group_gets_only_what_it_had_not_accepted(site: Site) -> None:
    set_group_config(site.bootstrap, "g", share_auto_offset_reset="earliest")
    client = ConfluentClient(site.bootstrap)
    with closing(join_share_group(client, site.bootstrap, "g", ["events"], explicit=True)) as one:
        for record in poll_shared(one, 10):
            one.acknowledge(record, Verdict.RELEASE if record.offset % 2 else Verdict.ACCEPT)
        one.commit()
    site.back_up()

    with site.restored() as bootstrap:
        client = ConfluentClient(bootstrap)
        with closing(join_share_group(client, bootstrap, "g", ["events"], explicit=False)) as one:
            assert {record.offset for record in poll_shared(one, 5)} == {1, 3, 5, 7, 9}


def test_users_and_acls_come_back_and_a_backup_needs_its_rights(tmp_path: Path) -> None:
    users = tmp_path / "users"
    users.touch(0o600)
    users.write_text(
        "".join(f"SCRAM-SHA-256=[name={name},password=of-{name}]\n" for name in ("admin", "ada"))
    )
    secured = {
        "listeners": "SASL_PLAINTEXT://127.0.0.1:0",
        "sasl.enabled.mechanisms": "SCRAM-SHA-256",
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users": "User:admin",
    }
    target = Target(open_store(str(tmp_path / "target")))

    def login(user: str) -> dict[str, str]:
        how = {"security.protocol": "sasl_plaintext", "sasl.mechanism": "SCRAM-SHA-256"}
        return {**how, "sasl.username": user, "sasl.password": f"of-{user}"}

    with Broker(properties={**secured, "sasl.scram.initial.users.file": str(users)}) as broker:
        site, ada = Site(broker.bootstrap, tmp_path), ClientSettings(broker.bootstrap, login("ada"))
        admin = [word for pair in login("admin").items() for word in ("-X", "=".join(pair))]
        site.run("topics", "create", "events", *admin)
        producer = Producer({"bootstrap.servers": broker.bootstrap, **login("admin")})
        producer.produce("events", "secret")
        assert producer.flush(30) == 0
        allow = ("acl", "add", "--user", "ada", *admin, "--operation")
        site.run(*allow, "Describe", "--cluster")
        with pytest.raises(ClientError, match="ClusterAction on the cluster"):
            take_backup(ada, target)
        site.run(*allow, "ClusterAction", "--cluster")
        with pytest.raises(ClientError, match="Read on topic"):
            take_backup(ada, target)
        site.run(*allow, "Read", "--topic", "*")
        take_backup(ada, target)

    assert all(path.stat().st_mode & 0o077 == 0 for path in (site.place, *site.place.rglob("*")))
    with Broker(data_dir=site.restore(), properties=secured) as broker:
        other = Target(open_store(str(tmp_path / "other")))
        taken = take_backup(ClientSettings(broker.bootstrap, login("ada")), other)
        assert [one.end_offset for one in taken.manifest.partitions] == [1]
