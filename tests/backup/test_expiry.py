"""A restore keeps old records, and warns of the offsets that will expire."""

from __future__ import annotations

from contextlib import closing

from confluent_kafka import Consumer, TopicPartition
from msgspec.structs import replace

from flowlog.backup.manifest import Manifest
from flowlog.backup.restoring import restore
from flowlog.base.clock import SystemClock
from flowlog.broker.embedded import Broker
from tests.backup.site import Site, numbered, read
from tests.waiting import wait_until

DAY_MS = 86_400_000


def notices_of(site: Site, manifest: Manifest, folder: str) -> str:
    notices: list[str] = []
    restore(site.target, manifest, site.folder / folder, notice=notices.append)
    return "\n".join(notices)


def test_the_retention_of_restored_records_counts_from_the_restore(site: Site) -> None:
    for topic, options in {"old": (), "short": ("-c", "retention.ms=1")}.items():
        site.run("topics", "create", topic, "-p", "1", *options)
        site.send(topic, numbered(0, 3), timestamp=SystemClock().now_ms() - 10 * DAY_MS)
    assert not notices_of(site, site.back_up(), "new")
    properties = {"log.retention.check.interval.ms": "20"}
    with Broker(data_dir=site.folder / "new", properties=properties) as broker:
        wait_until(lambda: not read(broker.bootstrap, "short"), what="deleted")
        assert len(read(broker.bootstrap, "old")) == 3


def test_group_offsets_are_named_if_the_backup_is_older_than_their_retention(site: Site) -> None:
    with closing(Consumer({"bootstrap.servers": site.bootstrap, "group.id": "g"})) as consumer:
        consumer.commit(offsets=[TopicPartition("events", 0, 7)], asynchronous=False)
    manifest = site.back_up()
    assert not notices_of(site, manifest, "fresh")
    old = replace(manifest, time_ms=manifest.time_ms - 8 * DAY_MS)
    assert "will delete the offsets of groups without members" in notices_of(site, old, "old")
    settings = {"offsets.retention.minutes": "43200", "log.of.another.release": "1"}
    assert not notices_of(site, replace(old, broker_settings=settings), "longer")
