"""What the metadata says becomes partitions that this broker leads, also where their logs are gone."""

from __future__ import annotations

from typing import Any
from unittest.mock import Mock
from uuid import UUID

import anyio
import pytest
import trio.testing
from kio.schema.errors import ErrorCode

from flowlog.base.clock import SystemClock
from flowlog.broker.controller.image import MetadataImage, ResourceType
from flowlog.broker.controller.metadata_log import TOPIC, TOPIC_ID
from flowlog.broker.controller.records import (
    ClearElrRecord,
    ConfigRecord,
    MetadataRecord,
    PartitionChangeRecord,
    PartitionRecord,
    RemoveTopicRecord,
    TopicRecord,
)
from flowlog.broker.replication.log_config import log_config
from flowlog.broker.replication.partitions import Partitions, reconcile_logs
from flowlog.broker.storage.files.names import directory_name
from flowlog.broker.storage.group_commit import GroupCommit
from flowlog.broker.storage.log_config import LogConfig
from flowlog.broker.storage.log_manager import LogManager
from flowlog.errors import KafkaError
from flowlog.records.builder import build_batch
from flowlog.records.record import Record
from tests.fakes.files import MemoryFiles

from .world import run_at_once

CLICKS = UUID(int=700)
ME, OTHER = 1, 2
BATCH = build_batch([Record(None, b"v", (), 1)])


class Broker:
    """Its topic `clicks` has one partition."""

    def __init__(self, *replicas: int, isr: tuple[int, ...] = (), **options: Any) -> None:
        self._options = options
        self.files, self.clock = MemoryFiles(), SystemClock()
        self.image = MetadataImage()
        self.image.apply(TopicRecord("clicks", CLICKS))
        self.image.apply(
            PartitionRecord(
                partition_id=0,
                topic_id=CLICKS,
                replicas=replicas,
                isr=isr or replicas,
                leader=replicas[0],
                leader_epoch=5,
            )
        )
        self.config = LogConfig()
        self.open()
        metadata = self.directories.create(TOPIC, TOPIC_ID, 0, LogConfig())
        metadata.append_as_leader(BATCH, leader_epoch=0, now_ms=1)

    def open(self) -> None:
        self.directories = LogManager.open(
            ("/data",), node_id=ME, files=self.files, clock=self.clock
        )
        self.partitions = Partitions(
            self.image,
            self.directories,
            GroupCommit(),
            lambda _: self.config,
            node_id=ME,
            clock=self.clock,
            **self._options,
        )
        reconcile_logs(self.image, self.directories)
        self.partitions.open_all()

    def apply(self, record: MetadataRecord) -> None:
        run_at_once(self.partitions.on_metadata(self.image.apply(record)))

    def restart(self) -> None:
        self.directories.close()
        self.open()

    @property
    def has_log(self) -> bool:
        return self.directories.has(CLICKS, 0)

    def write(self) -> None:
        log = self.partitions.replica_log("clicks", 0)
        assert log is not None
        log.append_as_leader(BATCH, leader_epoch=5, now_ms=1)

    def damage_log(self) -> None:
        """Its second record is not what it was."""
        self.directories.close(clean=False)
        file = self.files.open(f"/data/{directory_name(CLICKS, 0)}/{0:020}.log")
        file.pwrite(b"damage", 2 * len(BATCH) - 6)
        file.close()
        self.open()

    def lose_log(self) -> None:
        """Its folder is not there at the next start."""
        self.directories.close()
        self.files.remove(f"/data/{directory_name(CLICKS, 0)}")
        self.open()

    def errors(self) -> set[ErrorCode]:
        """What clients hear that name the topic, or its id."""
        with pytest.raises(KafkaError) as by_name:
            self.partitions.find("clicks", 0)
        with pytest.raises(KafkaError) as by_id:
            self.partitions.find_by_id(CLICKS, 0)
        return {by_name.value.error_code, by_id.value.error_code}


def test_a_partition_whose_log_is_gone_is_offline_until_its_topic_is_deleted() -> None:
    """It must not begin anew: readers know its offsets, and the folder may come back."""
    broker = Broker(ME)
    broker.write()
    broker.lose_log()
    assert broker.errors() == {ErrorCode.kafka_storage_error}
    (changed,) = broker.image.apply(PartitionChangeRecord(0, CLICKS, leader=ME))
    run_at_once(broker.partitions.on_metadata([changed]))
    assert broker.errors() == {ErrorCode.kafka_storage_error}
    run_at_once(broker.partitions.on_metadata(broker.image.apply(RemoveTopicRecord(CLICKS))))
    assert broker.directories.lost() == []


def test_a_copy_whose_log_is_gone_is_made_anew_if_another_broker_has_the_records() -> None:
    follower = Broker(OTHER, ME)
    follower.write()
    follower.lose_log()
    assert follower.errors() == {ErrorCode.not_leader_or_follower}
    assert follower.partitions.followed[CLICKS, 0].log.log_end_offset == 0
    last_in_sync = Broker(ME, OTHER, isr=(ME,))
    last_in_sync.write()
    last_in_sync.lose_log()
    assert last_in_sync.errors() == {ErrorCode.kafka_storage_error}


def test_of_a_damaged_copy_the_good_beginning_is_kept_where_others_have_the_rest() -> None:
    """An only copy keeps what is behind the damage, too: nobody else has it."""
    for replicas, end_offset in (((OTHER, ME), 1), ((ME,), 3)):
        broker = Broker(*replicas)
        for _ in range(3):
            broker.write()
        broker.damage_log()
        log = broker.partitions.replica_log("clicks", 0)
        assert log is not None
        assert log.log_end_offset == end_offset


def test_a_damaged_replica_is_not_truncated_while_it_could_be_elected(
    caplog: pytest.LogCaptureFixture,
) -> None:
    broker = Broker(ME, OTHER, isr=(ME,))
    for _ in range(3):
        broker.write()
    broker.damage_log()
    log = broker.partitions.find("clicks", 0).log
    assert log.log_end_offset == 3
    assert "only in-sync replica of clicks-0" in caplog.text
    for isr, elr, end_offset in (((ME, OTHER), (), 3), ((OTHER,), (ME,), 3), ((OTHER,), (), 1)):
        broker.apply(
            PartitionChangeRecord(0, CLICKS, leader=OTHER, isr=isr, eligible_leader_replicas=elr)
        )
        assert log.log_end_offset == end_offset
    assert broker.partitions.followed[CLICKS, 0].high_watermark == 1


@pytest.mark.parametrize("is_lost", [False, True])
def test_what_a_crash_has_left_of_a_deleted_topic_goes_with_the_next_start(is_lost: bool) -> None:
    """The metadata say that it is deleted, and nothing was done yet."""
    broker = Broker(ME)
    broker.write()
    broker.image.apply(RemoveTopicRecord(CLICKS))
    if is_lost:
        broker.lose_log()
    else:
        broker.restart()
    assert not broker.has_log
    assert broker.directories.lost() == []
    assert broker.directories.strays() == {}


def test_a_log_whose_topic_nobody_knows_is_kept_until_somebody_does() -> None:
    broker = Broker(ME)
    broker.write()
    image, broker.image = broker.image, MetadataImage()
    broker.restart()
    assert not broker.has_log
    assert broker.directories.strays()
    broker.image = image
    broker.restart()
    assert broker.partitions.find("clicks", 0).high_watermark == 1


def test_a_leader_that_has_written_nothing_knows_where_earlier_epochs_ended() -> None:
    """A follower that led one, and wrote nothing either, asks before it copies anything."""
    assert Broker(ME, OTHER).partitions.find("clicks", 0).end_offset_for(4) == (4, 0)


@pytest.mark.parametrize("leader", [ME, OTHER])
def test_settings_count_for_a_log_as_soon_as_they_are_changed(leader: int) -> None:
    broker = Broker(leader, ME + OTHER - leader)
    broker.config = LogConfig(retention_ms=5)
    changed = ConfigRecord(ResourceType.TOPIC, "clicks", "retention.ms", "5")
    run_at_once(broker.partitions.on_metadata([changed]))
    log = broker.partitions.replica_log("clicks", 0)
    assert log is not None
    assert log.config == broker.config


def test_a_topic_s_settings_are_those_of_its_log() -> None:
    values = {"retention.ms": 5, "cleanup.policy": ("compact", "delete"), "min.insync.replicas": 2}
    policy = frozenset({"compact", "delete"})
    assert log_config(values) == LogConfig(retention_ms=5, cleanup_policy=policy)


def test_nothing_is_committed_while_a_replica_outside_the_isr_may_be_elected() -> None:
    """The minimum was 2 when it left, and is 1 now."""
    broker = Broker(ME, OTHER)
    broker.apply(PartitionChangeRecord(0, CLICKS, isr=(ME,), eligible_leader_replicas=(OTHER,)))
    partition = broker.partitions.find("clicks", 0)
    partition.append(BATCH, now_ms=1)
    assert not partition.is_committed(1)
    broker.apply(ClearElrRecord(""))
    assert partition.is_committed(1)


def test_a_partition_with_one_replica_takes_writes_while_it_moves() -> None:
    broker = Broker(ME, min_isr=lambda _: 2)
    broker.apply(PartitionChangeRecord(0, CLICKS, replicas=(OTHER, ME), adding_replicas=(OTHER,)))
    assert not broker.partitions.find("clicks", 0).lacks_replicas


def test_a_setting_of_all_brokers_reaches_topics_that_this_one_only_follows() -> None:
    broker = Broker(OTHER, ME)
    broker.config = LogConfig(retention_ms=-1)
    broker.apply(ConfigRecord(ResourceType.BROKER, "", "log.retention.ms", "-1"))
    assert broker.partitions.followed[CLICKS, 0].log.config.retention_ms == -1


@pytest.mark.anyio
@pytest.mark.parametrize(
    "anyio_backend", [("trio", {"clock": trio.testing.MockClock(autojump_threshold=0)})]
)
async def test_a_write_stops_waiting_for_followers_when_its_topic_is_deleted() -> None:
    """A transaction marker waits without a timeout, so its transaction would never end."""
    broker = Broker(ME, OTHER)
    partition = broker.partitions.find("clicks", 0)
    partition.append(BATCH, now_ms=1)
    broker.apply(RemoveTopicRecord(CLICKS))
    with anyio.fail_after(60), pytest.raises(KafkaError):
        await partition.wait_committed(1)


@pytest.mark.parametrize(
    ("record", "is_woken"),
    [
        (PartitionChangeRecord(0, CLICKS, isr=(OTHER,)), False),
        (PartitionChangeRecord(0, CLICKS, leader=OTHER), True),
        (PartitionChangeRecord(0, CLICKS, leader=ME), True),
        (PartitionChangeRecord(0, CLICKS, replicas=(OTHER,)), True),
        (RemoveTopicRecord(CLICKS), True),
    ],
)
def test_consumers_of_a_follower_are_woken_when_its_role_changes(
    record: MetadataRecord, is_woken: bool
) -> None:
    broker, waiter = Broker(OTHER, ME), Mock()
    broker.partitions.follower_replica("clicks", None, 0).watch(waiter)
    broker.apply(record)
    assert waiter.wake.called == is_woken


def test_a_lower_minimum_commits_what_was_waiting() -> None:
    broker = Broker(ME, OTHER, isr=(ME,), min_isr=(min_isr := Mock(return_value=2)))
    partition = broker.partitions.find("clicks", 0)
    partition.append(BATCH, now_ms=1)
    assert not partition.is_committed(1)
    min_isr.return_value = 1
    broker.apply(ConfigRecord(ResourceType.TOPIC, "clicks", "min.insync.replicas", "1"))
    assert partition.is_committed(1)


def test_a_replica_without_a_leader_is_kept_but_not_read() -> None:
    broker = Broker(OTHER, ME)
    broker.write()
    for replicas in (OTHER, ME), (OTHER,):
        broker.apply(PartitionChangeRecord(0, CLICKS, leader=-1, replicas=replicas))
        held = [aside.end_offset for aside in broker.directories.aside()]
        assert (broker.has_log, held) == ((True, []) if ME in replicas else (False, [1]))
        with pytest.raises(KafkaError):
            broker.partitions.follower_replica("clicks", None, 0)
    broker.apply(RemoveTopicRecord(CLICKS))
    assert not broker.has_log
    assert broker.directories.aside() == []
