"""A single broker keeps what a group holds, and gives it up only when its disk runs short."""

from __future__ import annotations

import errno
from contextlib import AsyncExitStack
from functools import partial
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from kio.schema.errors import ErrorCode

from flowlog.acls import Operation, Resource
from flowlog.broker.admin.topics import OFFSETS_TOPIC
from flowlog.broker.config.broker_config import BrokerConfig
from flowlog.broker.maintenance import short_disks
from flowlog.broker.maintenance.housekeeping import Housekeeping
from flowlog.broker.maintenance.log_cleaner import LogCleaner
from flowlog.broker.maintenance.short_disks import ShortDisks
from flowlog.broker.server import BrokerServer
from flowlog.broker.storage.files.os_file_system import OsFiles
from flowlog.broker.storage.log_config import DAY_MS
from flowlog.errors import StorageError
from flowlog.records.builder import build_batch
from flowlog.records.record import Record
from tests.broker.gate.users import Guarded, User, allow
from tests.waiting import until

from .test_housekeeping import MovedClock

pytestmark = pytest.mark.anyio

TOPIC, BROKER, GROUP = 2, 4, 32
HELD = "consumer.topics.held"
BATCH = build_batch([Record(b"k", b"v" * 100, (), 1)])
SETTINGS = {
    "listeners": "127.0.0.1:0",
    "connections.max.idle.ms": "-1",
    "log.cleaner.backoff.ms": "86400000",
    "offsets.topic.num.partitions": "1",
    "transaction.state.log.num.partitions": "1",
    "offsets.retention.check.interval.ms": "20",
}
DISK_BYTES = 2**30
BOUND_BYTES = DISK_BYTES // 20


class SizedFiles(OsFiles):
    free = DISK_BYTES

    def free_bytes(self, path):
        return self.free

    def total_bytes(self, path):
        return DISK_BYTES


async def alter(client, kind, name, key, value):
    configs = [{"name": key, "config_operation": 0, "value": value}]
    resources = [{"resource_type": kind, "resource_name": name, "configs": configs}]
    response = await client.ask("incremental_alter_configs", resources=resources)
    return response.responses[0].error_code


class Site(AsyncExitStack):
    """A broker whose retention, cleaner and disk check run when the test says so."""

    async def start(self, folder, **settings):
        self.clock, self.files = MovedClock(), SizedFiles()
        config = BrokerConfig.from_properties({"log.dirs": str(folder), **SETTINGS, **settings})
        self.server = await self.enter_async_context(
            BrokerServer(config, clock=self.clock, files=self.files)
        )
        self.node = self.server.node
        self.client = await self.enter_async_context(await User.connect(self.server.bootstrap))
        return self

    def log(self, topic):
        return self.node.partitions.find(topic, 0).log

    async def fill(self, topic, **settings):
        """Create a topic with four records of one key, each in a sealed segment."""
        configs = [{"name": k.replace("_", "."), "value": v} for k, v in settings.items()]
        wanted = {"name": topic, "num_partitions": 1, "replication_factor": 1, "configs": configs}
        [row] = (await self.client.ask("create_topics", topics=[wanted])).topics
        assert not row.error_code
        partition = self.node.partitions.find(topic, 0)
        for _ in range(4):
            partition.append(BATCH, now_ms=self.clock.now_ms())
            await partition.wait_committed(partition.log.log_end_offset)
            partition.log.roll()

    async def hold(self, topics, group="app"):
        assert not await alter(self.client, GROUP, group, HELD, topics)

    async def commit(self, topic, offset, group="app"):
        await self.client.ask("find_coordinator", coordinator_keys=[group])
        topics = [{"name": topic, "partitions": [{"committed_offset": offset}]}]

        async def is_committed():
            response = await self.client.ask("offset_commit", 9, group_id=group, topics=topics)
            return not response.topics[0].partitions[0].error_code

        await until(is_committed)

    async def committed(self, topic, group):
        topics = [{"name": topic, "partition_indexes": [0]}]
        response = await self.client.ask("offset_fetch", 7, group_id=group, topics=topics)
        return response.topics[0].partitions[0].committed_offset

    async def delete_group(self):
        return (await self.client.ask("delete_groups", groups_names=["app"])).results[0].error_code

    def pass_days(self, count):
        self.clock.later_ms += count * DAY_MS

    async def start_after_retention(self, topic):
        await Housekeeping(self.node, set(), Mock(), self.clock)._apply_retention()
        return self.log(topic).log_start_offset

    async def offsets_after_compaction(self, topic):
        cleaner = LogCleaner(self.node, self.clock)
        await cleaner.clean_all()
        await cleaner._process.stop()
        return [one.base_offset for one in self.log(topic).reader.batches() if one.record_count]

    async def check_disk(self, missing_bytes):
        self.files.free = BOUND_BYTES - missing_bytes
        await ShortDisks(self.node, None).check()


@pytest.fixture
async def site(tmp_path, monkeypatch):
    monkeypatch.setattr(short_disks, "CHECK_S", 86_400)
    async with Site() as site:
        yield await site.start(tmp_path)


async def test_retention_stops_at_the_lowest_offset_of_the_groups_that_hold_a_topic(site):
    for topic in "orders", "other":
        await site.fill(topic)
        await site.commit(topic, 0, "holds nothing")
    await site.hold("orders, missing")
    await site.hold("orders", "second")
    await site.commit("orders", 3)
    site.pass_days(8)
    assert await site.start_after_retention("orders") == 0, "the second group has no offset"
    assert site.log("other").log_start_offset == 4
    await site.commit("orders", 2, "second")
    assert await site.start_after_retention("orders") == 2
    await site.hold("", "second")
    assert await site.start_after_retention("orders") == 3


async def test_a_log_that_has_lost_its_topics_name_is_held_all_the_same(site):
    await site.fill("orders")
    await site.hold("orders")
    await site.commit("orders", 2)
    site.log("orders").topic = str(site.log("orders").topic_id)  # As after a power cut.
    site.pass_days(8)
    assert await site.start_after_retention("orders") == 2
    partition = site.node.partitions.find("orders", 0)
    assert (await site.node.holds.look_up([partition])).for_compaction(partition) == 2


async def test_records_that_were_read_stay_for_their_retention(site):
    await site.fill("orders")
    await site.hold("orders")
    await site.commit("orders", 4)
    site.pass_days(6)
    assert await site.start_after_retention("orders") == 0


async def test_an_offset_in_an_open_transaction_does_not_count(site):
    await site.fill("orders")
    await site.hold("orders")
    await site.commit("orders", 1)
    for segment in site.log("orders").segments:  # A week would end the transaction.
        segment.modified_ms -= 8 * DAY_MS
    await site.client.ask("find_coordinator", key_type=1, coordinator_keys=["t"])
    producer = SimpleNamespace()

    async def has_id():
        asked = {"transactional_id": "t", "transaction_timeout_ms": 600_000}
        row = await site.client.ask("init_producer_id", 5, **asked)
        producer.fields = {"producer_id": row.producer_id, "producer_epoch": row.producer_epoch}
        return not row.error_code

    await until(has_id)
    named = {"transactional_id": "t", **producer.fields}
    topics = [{"name": "orders", "partitions": [{"committed_offset": 3}]}]
    response = await site.client.ask("txn_offset_commit", 5, group_id="app", topics=topics, **named)
    assert not response.topics[0].partitions[0].error_code
    assert await site.start_after_retention("orders") == 1
    assert not (await site.client.ask("end_txn", 5, committed=True, **named)).error_code

    async def has_expired():
        return await site.start_after_retention("orders") == 3

    await until(has_expired)


async def test_nothing_expires_while_the_coordinator_is_away(site):
    await site.fill("orders")
    await site.hold("orders")
    await site.commit("orders", 3)
    site.pass_days(8)
    site.server.services.groups.unload(0)
    assert await site.start_after_retention("orders") == 0
    await site.server.services.groups.load(0)
    assert await site.start_after_retention("orders") == 3


async def test_a_broker_with_old_metadata_applies_only_the_retention_that_was_set(site):
    await site.fill("orders")
    await site.fill("short", retention_ms="1000")
    site.pass_days(8)
    site.node.holds.has_current_metadata = lambda: False
    assert await site.start_after_retention("orders") == 0
    assert site.log("short").log_start_offset == 4


@pytest.mark.parametrize(
    ("kind", "name", "key", "value", "start"),
    [
        (TOPIC, "orders", "retention.ms", str(7 * DAY_MS), 4),
        (TOPIC, "orders", "retention.bytes", str(len(BATCH)), 3),
        (BROKER, "", "log.retention.ms", str(7 * DAY_MS), 4),
        (BROKER, "1", "log.retention.bytes", str(len(BATCH)), 3),
        (TOPIC, "orders", "retention.bytes", "1000000", 0),
        (TOPIC, "orders", "segment.ms", "1000000", 0),
    ],
)
async def test_a_retention_that_somebody_has_set_wins(site, kind, name, key, value, start):
    await site.fill("orders")
    await site.hold("orders")
    assert not await alter(site.client, kind, name, key, value)
    site.pass_days(8)
    assert await site.start_after_retention("orders") == start


async def test_a_retention_that_the_broker_was_started_with_wins(tmp_path):
    async with Site() as site:
        await site.start(tmp_path, **{"log.retention.hours": "168"})
        await site.fill("orders")
        await site.hold("orders")
        site.pass_days(8)
        assert await site.start_after_retention("orders") == 4


async def test_deleting_records_wins(site):
    await site.fill("orders")
    await site.hold("orders")
    topics = [{"name": "orders", "partitions": [{"offset": 2}]}]
    await site.client.ask("delete_records", topics=topics, timeout_ms=30_000)
    assert await site.start_after_retention("orders") == 2
    assert site.log("orders").segments[0].base_offset == 2


@pytest.mark.parametrize("has_offsets", [True, False])
async def test_a_deleted_group_holds_nothing(site, has_offsets):
    await site.fill("orders")
    await site.hold("orders")
    await site.commit("orders", 1, "app" if has_offsets else "other")
    site.pass_days(8)
    assert await site.delete_group() is ErrorCode.none
    assert await site.start_after_retention("orders") == 4
    assert site.node.configs.group_values("app")[HELD] == ""
    assert await site.delete_group() is ErrorCode.group_id_not_found


async def test_a_deletion_that_could_not_release_the_hold_is_tried_again(site, monkeypatch):
    await site.fill("orders")
    await site.hold("orders")
    await site.commit("orders", 1)
    with monkeypatch.context() as patched:
        patched.setattr(
            site.node.controller, "change", Mock(side_effect=StorageError(errno.ENOSPC, "full"))
        )
        assert await site.delete_group() is ErrorCode.coordinator_not_available
    assert await site.delete_group() is ErrorCode.none
    assert not site.node.holds.groups_by_topic


async def test_a_group_that_cannot_be_deleted_goes_on_holding(site):
    await site.fill("orders")
    await site.hold("orders")
    await site.commit("orders", 1)
    member = {"member_id": "m", "subscribed_topic_names": ["orders"], "topic_partitions": []}
    response = await site.client.ask(
        "consumer_group_heartbeat", group_id="app", rebalance_timeout_ms=60_000, **member
    )
    assert not response.error_code
    assert await site.delete_group() is ErrorCode.non_empty_group
    assert site.node.holds.groups_by_topic == {"orders": ["app"]}


async def test_the_offsets_of_a_group_expire_only_once_it_holds_nothing(site):
    async def has_expired(group):
        return await site.committed("orders", group) == -1

    for topic in "orders", "repartition":
        await site.fill(topic)
        await site.commit(topic, 1)
    await site.commit("orders", 1, "other")
    await site.hold("orders")
    site.pass_days(8)
    await until(partial(has_expired, "other"))
    assert [await site.committed(topic, "app") for topic in ("orders", "repartition")] == [1, 1]
    await site.hold("")
    await until(partial(has_expired, "app"))


async def test_the_brokers_own_topics_cannot_be_held(site):
    await site.hold(OFFSETS_TOPIC)
    assert not site.node.holds.may_be_held(OFFSETS_TOPIC)


async def test_a_user_holds_only_topics_that_it_may_read(tmp_path):
    async with Guarded() as world:
        server = await world.start(tmp_path)
        admin, alice = await world.connect(server), await world.connect(server, "alice")
        await admin.grant(
            allow("alice", Operation.ALTER_CONFIGS, Resource.GROUP, "app"),
            allow("alice", Operation.READ, Resource.TOPIC, "orders"),
        )
        refused = await alter(alice, GROUP, "app", HELD, "orders,secrets")
        assert refused is ErrorCode.topic_authorization_failed
        assert not server.node.holds.groups_by_topic
        assert not await alter(alice, GROUP, "app", HELD, "orders")
        await admin.revoke("alice")
        await admin.grant(allow("alice", Operation.ALTER_CONFIGS, Resource.GROUP, "app"))
        assert not await alter(alice, GROUP, "app", HELD, "orders"), "it is held already"


@pytest.mark.thorough
async def test_compaction_stops_at_the_committed_offset_until_the_longest_lag_has_passed(site):
    await site.fill("rates", cleanup_policy="compact", retention_ms="1000")
    await site.hold("rates")
    site.pass_days(8)
    assert await site.offsets_after_compaction("rates") == [0, 1, 2, 3]
    await site.commit("rates", 2)
    assert await site.offsets_after_compaction("rates") == [1, 2, 3]
    partition = site.node.partitions.find("rates", 0)
    partition.append(BATCH, now_ms=site.clock.now_ms())
    await partition.wait_committed(5)
    assert not await alter(site.client, TOPIC, "rates", "max.compaction.lag.ms", str(9 * DAY_MS))
    assert await site.offsets_after_compaction("rates") == [1, 2, 3, 4]
    site.pass_days(2)
    assert await site.offsets_after_compaction("rates") == [3, 4]
    site.pass_days(8)
    assert await site.offsets_after_compaction("rates") == [4], "the quiet segment is rolled"


@pytest.mark.thorough
async def test_a_cleaning_is_discarded_if_a_group_begins_to_hold_its_log(site, monkeypatch):
    await site.fill("rates", cleanup_policy="compact")
    cleaner = LogCleaner(site.node, site.clock)
    clean = cleaner._process.clean

    async def clean_and_hold(job):
        [group] = [group async for group in clean(job)]
        await site.hold("rates")
        yield group

    monkeypatch.setattr(cleaner._process, "clean", clean_and_hold)
    await cleaner.clean_all()
    assert len(list(site.log("rates").reader.batches())) == 4


async def test_a_short_disk_gives_up_the_oldest_records_and_no_more_than_it_lacks(site, caplog):
    for topic in "oldest", "older", "young":
        await site.fill(topic)
        await site.hold(topic, f"of {topic}")
        site.pass_days(4)

    async def starts(missing_bytes):
        await site.check_disk(missing_bytes)
        return [site.log(topic).log_start_offset for topic in ("oldest", "older", "young")]

    assert await starts(0) == [0, 0, 0]
    assert not caplog.text
    assert await starts(len(BATCH) + 1) == [2, 0, 0]
    assert site.node.holds.release_counts == {("of oldest", "oldest"): 1}
    assert "oldest-0 below offset 2 are deleted although group of oldest has not" in caplog.text
    assert await starts(3 * len(BATCH)) == [4, 1, 0]
    assert await starts(BOUND_BYTES // 2) == [4, 4, 0], "the young ones are within their retention"


async def test_a_short_disk_first_deletes_what_nobody_holds(site):
    await site.fill("orders")
    site.pass_days(1)
    await site.fill("other")
    await site.hold("orders")
    await site.commit("orders", 1)
    site.pass_days(8)
    await site.check_disk(5 * len(BATCH))
    assert [site.log(topic).log_start_offset for topic in ("orders", "other")] == [1, 4]
    assert not site.node.holds.release_counts


@pytest.mark.thorough
async def test_a_short_disk_has_a_held_log_compacted_unless_its_group_is_about_to_read_it(site):
    await site.fill("rates", cleanup_policy="compact")
    await site.hold("rates")
    await site.check_disk(1)
    assert await site.offsets_after_compaction("rates") == [0, 1, 2, 3]
    site.pass_days(1)
    await site.check_disk(0)
    assert await site.offsets_after_compaction("rates") == [0, 1, 2, 3]
    for _ in range(2):
        await site.check_disk(1)
    assert await site.offsets_after_compaction("rates") == [3]
    assert site.node.holds.release_counts == {("app", "rates"): 1}


@pytest.mark.thorough
async def test_a_tiered_topic_keeps_what_is_held_in_the_store(tmp_path, monkeypatch):
    monkeypatch.setattr(short_disks, "CHECK_S", 86_400)
    settings = {
        "remote.log.storage.url": str(tmp_path / "store"),
        "remote.log.manager.task.interval.ms": "20",
        "log.retention.check.interval.ms": "20",
    }
    async with Site() as site:
        await site.start(tmp_path / "data", **settings)
        await site.hold("orders")
        for topic in "orders", "other":
            await site.fill(topic, remote_storage_enable="true", local_retention_bytes="1")
        await site.commit("orders", 1)
        orders, other = site.log("orders"), site.log("other")
        await until(lambda: min(orders.local_start_offset, other.local_start_offset) >= 3)
        assert other.log_start_offset == 0, "its records are old, but were just written"
        site.pass_days(8)
        await until(lambda: orders.log_start_offset and other.log_start_offset == 4)
        await site.check_disk(BOUND_BYTES // 2)
        assert orders.log_start_offset == 1
        await site.commit("orders", 3)
        await until(lambda: orders.log_start_offset > 1)
        assert orders.log_start_offset == 3
