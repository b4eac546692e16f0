"""A restore warns of what retention will delete."""

from __future__ import annotations

from contextlib import closing

import pytest
from confluent_kafka import Consumer, TopicPartition
from msgspec.structs import replace

from flowlog.backup.manifest import Manifest
from flowlog.backup.restoring import restore
from flowlog.base.clock import SystemClock
from flowlog.broker.embedded import Broker
from flowlog.cli.main import main
from tests.backup.site import Site, numbered, read
from tests.waiting import wait_until

DAY_MS = 86_400_000


def notices_of(site: Site, manifest: Manifest, folder: str) -> str:
    notices: list[str] = []
    restore(site.target, manifest, site.folder / folder, notice=notices.append)
    return "\n".join(notices)


def send_old(site: Site, topic: str, *options: str) -> None:
    site.run("topics", "create", topic, "-p", "1", *options)
    site.send(topic, numbered(0, 3), timestamp=SystemClock().now_ms() - 10 * DAY_MS)


def test_the_topics_that_retention_will_shorten_are_named(
    site: Site, capsys: pytest.CaptureFixture[str]
) -> None:
    send_old(site, "old")
    send_old(site, "kept", "-c", "retention.ms=-1")
    send_old(site, "compacted", "-c", "cleanup.policy=compact")
    site.back_up()
    data_dir = site.folder / "new"

    assert main(["restore", str(site.place), "--data-dir", str(data_dir)]) == 0

    said = capsys.readouterr().err
    assert "will delete records of old. To keep them" in said
    assert "-X log.retention.check.interval.ms=86400000" in said
    with Broker(data_dir=data_dir, properties={"log.retention.check.interval.ms": "20"}) as broker:
        wait_until(lambda: not read(broker.bootstrap, "old"), what="deleted")
        assert all(read(broker.bootstrap, topic) for topic in ("events", "kept", "compacted"))


def test_the_retention_of_the_old_cluster_counts(site: Site) -> None:
    send_old(site, "old")
    settings = {"log.retention.hours": "720", "log.of.another.release": "1"}
    assert not notices_of(site, replace(site.back_up(), broker_settings=settings), "started")
    site.run("cluster", "set", "log.retention.ms=-1")
    assert not notices_of(site, site.back_up(), "set")


def test_group_offsets_are_named_if_the_backup_is_older_than_their_retention(site: Site) -> None:
    with closing(Consumer({"bootstrap.servers": site.bootstrap, "group.id": "g"})) as consumer:
        consumer.commit(offsets=[TopicPartition("events", 0, 7)], asynchronous=False)
    manifest = site.back_up()
    assert not notices_of(site, manifest, "fresh")
    old = replace(manifest, time_ms=manifest.time_ms - 8 * DAY_MS)
    assert "will delete the offsets of groups without members" in notices_of(site, old, "old")
