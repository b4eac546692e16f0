"""The migrations of a broker's metadata, with a power cut at any moment."""

from __future__ import annotations

import errno
import random
from collections.abc import Sequence
from itertools import count
from uuid import UUID

import anyio
import pytest

from flowlog.broker.config.broker_config import BrokerConfig
from flowlog.broker.controller.control_records import Voter
from flowlog.broker.controller.controller import Controller
from flowlog.broker.controller.image import MIGRATING_DIRECTORY, MetadataImage, ResourceType
from flowlog.broker.controller.metadata_log import TOPIC, TOPIC_ID, PartitionMetadataLog
from flowlog.broker.controller.migrating import migrate_settings
from flowlog.broker.controller.records import (
    BrokerEndpoint,
    ClientQuotaRecord,
    ConfigRecord,
    FeatureLevelRecord,
    MetadataRecord,
    PartitionRecord,
    ProducerIdsRecord,
    RegisterBrokerRecord,
    RemoveTopicRecord,
    TopicRecord,
)
from flowlog.broker.controller.snapshot import SnapshotId, image_records
from flowlog.broker.storage.files.file_system import read_file, write_file
from flowlog.broker.storage.files.names import directory_name
from flowlog.broker.storage.group_commit import GroupCommit
from flowlog.broker.storage.log_config import LogConfig
from flowlog.broker.storage.log_directory import LogDirectory
from flowlog.broker.storage.partition_log import AppendOrigin
from flowlog.errors import FlowlogError, StorageError
from flowlog.records.builder import build_batch
from flowlog.records.record import Record
from tests.fakes.files import MemoryFiles

CLICKS, GONE = UUID(int=7), UUID(int=8)
PARTITION = '1 {"type":"partition","topic_id":"%s","partition":%d,"replicas":[1],"isr":[1],"leader":1,"leader_epoch":2,"partition_epoch":3}'
OF_EARLIER_FLOWLOG = [
    '1 {"type":"cluster","cluster_id":"OkQo-GNjS8CiUNq2H0Z-OQ"}',
    '1 {"type":"broker","node_id":1,"host":"127.0.0.1","port":9092,"rack":"a"}',
    f'1 {{"type":"topic","name":"gone","topic_id":"{GONE}"}}',
    PARTITION % (GONE, 0),
    f'1 {{"type":"topic","name":"clicks","topic_id":"{CLICKS}"}}',
    PARTITION % (CLICKS, 0),
    PARTITION % (CLICKS, 1),
    '1 {"type":"config","resource_type":2,"resource_name":"clicks","name":"retention.ms","value":"5"}',
    f'1 {{"type":"remove-topic","name":"gone","topic_id":"{GONE}"}}',
    '1 {"type":"producer-ids","next_producer_id":1000}',
    '1 {"type":"feature","name":"share.version","level":0}',
    '1 {"type":"quota","entity":[["user","a"]],"key":"producer_byte_rate","value":5.0}',
]


def disk_of_earlier_flowlog(values: Sequence[str] = OF_EARLIER_FLOWLOG) -> MemoryFiles:
    files = MemoryFiles()
    directory = LogDirectory.open("/data", files=files)
    log = directory.create(TOPIC, TOPIC_ID, 0, LogConfig(segment_bytes=600))
    for value in values:
        batch = build_batch([Record(None, value.encode(), timestamp_ms=1)])
        log.append_as_leader(batch, leader_epoch=0, now_ms=1, origin=AppendOrigin.COORDINATOR)
    directory.close()
    return files


def start(files: MemoryFiles) -> tuple[LogDirectory, PartitionMetadataLog, MetadataImage]:
    directory = LogDirectory.open("/data", files=files)
    log = PartitionMetadataLog(directory, GroupCommit(), lambda: 1, Voter(1, UUID(int=300), ()))
    return directory, log, log.load()


CONVERTED: list[MetadataRecord] = [
    FeatureLevelRecord("metadata.version", 30),
    FeatureLevelRecord("eligible.leader.replicas.version", 1),
    FeatureLevelRecord("group.version", 1),
    FeatureLevelRecord("streams.version", 1),
    FeatureLevelRecord("transaction.version", 2),
    RegisterBrokerRecord(
        broker_id=1,
        incarnation_id=UUID(int=0),
        broker_epoch=0,
        end_points=(BrokerEndpoint("PLAINTEXT", "127.0.0.1", 9092),),
        rack="a",
        fenced=False,
    ),
    TopicRecord("gone", GONE),
    RemoveTopicRecord(GONE),
    TopicRecord("clicks", CLICKS),
    *(
        PartitionRecord(
            partition_id=index,
            topic_id=CLICKS,
            replicas=(1,),
            isr=(1,),
            leader=1,
            leader_epoch=2,
            partition_epoch=3,
            directories=(MIGRATING_DIRECTORY,),
        )
        for index in (0, 1)
    ),
    ConfigRecord(2, "clicks", "retention.ms", "5"),
    ClientQuotaRecord((("user", "a"),), "producer_byte_rate", 5.0),
    ProducerIdsRecord(-1, -1, 1000),
]
"""What the records above say, as records of today; other features are at their newest levels."""


def check(log: PartitionMetadataLog, image: MetadataImage) -> None:
    assert log.read_cluster_id() == "OkQo-GNjS8CiUNq2H0Z-OQ"
    assert list(image_records(image)) == CONVERTED


def test_nothing_is_lost_and_the_log_goes_on_behind_the_old_one() -> None:
    files = disk_of_earlier_flowlog()
    for epoch in (2, 3):
        directory, log, image = start(files)
        if epoch == 2:
            check(log, image)
        assert image.offset >= len(OF_EARLIER_FLOWLOG)
        log.begin_epoch()
        assert log.leader_epoch == epoch
        log.append_now([TopicRecord(f"of-{epoch}", UUID(int=10 + epoch))])
        directory.close()
    assert {"clicks", "of-2", "of-3"} == start(files)[2].topics.keys()


class PowerCut(OSError):
    """Nothing more reaches the disk."""


def start_until(cut: int, files: MemoryFiles, work=start) -> bool:
    """Start with power for that many operations on the disk; whether they were enough."""
    left = cut

    def fail(_operation: str, _path: str) -> OSError | None:
        nonlocal left
        left -= 1
        return PowerCut(errno.EIO, "no power") if left < 0 else None

    files.fail_when(fail)
    try:
        work(files)
    except OSError:
        return False
    return True


@pytest.mark.thorough
def test_a_power_cut_at_any_moment_leaves_the_old_log_or_the_new_one() -> None:
    before = disk_of_earlier_flowlog()
    for cut in count():
        files = before.crash_clone(random.Random(0))
        is_done = start_until(cut, files)
        _, log, image = start(files.crash_clone(random.Random(cut)))
        check(log, image)
        if is_done:
            return


def test_what_is_left_of_an_old_log_does_not_count_beside_its_snapshot() -> None:
    converted, files = disk_of_earlier_flowlog(), disk_of_earlier_flowlog(OF_EARLIER_FLOWLOG[:3])
    start(converted)
    folder = f"/data/{directory_name(TOPIC_ID, 0)}"
    for name in (SnapshotId(len(OF_EARLIER_FLOWLOG), 1).file_name, "cluster.id"):
        write_file(files, f"{folder}/{name}", read_file(converted, f"{folder}/{name}"))
    _, log, image = start(files)
    check(log, image)


def test_without_its_snapshot_a_log_is_refused() -> None:
    files = disk_of_earlier_flowlog()
    start(files)[0].close()
    name = SnapshotId(len(OF_EARLIER_FLOWLOG), 1).file_name
    files.remove(f"/data/{directory_name(TOPIC_ID, 0)}/{name}")
    with pytest.raises(FlowlogError, match="snapshot up to 12 is missing"):
        start(files)


@pytest.mark.parametrize(
    "value",
    [
        pytest.param('1 {"type":"planet"}', id="unknown"),
        pytest.param("1 {", id="cut short"),
        pytest.param("2" + OF_EARLIER_FLOWLOG[1][1:], id="of another version"),
    ],
)
def test_a_record_that_is_none_among_others_is_refused(value: str) -> None:
    with pytest.raises(StorageError, match="metadata record"):
        start(disk_of_earlier_flowlog([OF_EARLIER_FLOWLOG[0], value]))


COORDINATOR_TOPICS = "__consumer_offsets", "__transaction_state"
LARGE, SMALL = str(100 * 2**20), str(4 * 2**20)


def disk_with_segments_of(size: str) -> MemoryFiles:
    files = MemoryFiles()
    directory, log, _ = start(files)
    log.begin_epoch()
    for number, name in enumerate((*COORDINATOR_TOPICS, "clicks"), 10):
        log.append_now(
            [TopicRecord(name, UUID(int=number)), ConfigRecord(2, name, "segment.bytes", size)]
        )
    directory.close()
    return files


def migrate(files: MemoryFiles, properties=None) -> None:
    _, log, image = start(files)
    log.begin_epoch()
    controller = Controller(log, image)
    # A broker would try again for ever, and a power cut ends that.
    controller.change_for_client = controller.change
    anyio.run(migrate_settings, controller, BrokerConfig.from_properties(properties or {}))


def segment_sizes(files: MemoryFiles) -> list[str]:
    image = start(files)[2]
    return [image.overrides(ResourceType.TOPIC, name)["segment.bytes"] for name in image.topics]


@pytest.mark.parametrize(
    ("size", "properties", "expected"),
    [
        (LARGE, {}, [SMALL, SMALL, LARGE]),
        (LARGE, {"offsets.topic.segment.bytes": LARGE}, [LARGE, SMALL, LARGE]),
        ("50000000", {}, ["50000000"] * 3),
    ],
)
def test_coordinators_get_small_segments_unless_a_size_was_chosen(size, properties, expected):
    files = disk_with_segments_of(size)
    migrate(files, properties)
    assert segment_sizes(files.crash_clone(random.Random(0))) == expected


def test_after_a_power_cut_at_any_moment_the_next_start_sets_the_segment_sizes():
    before = disk_with_segments_of(LARGE)
    for cut in count():
        files = before.crash_clone(random.Random(0))
        is_done = start_until(cut, files, migrate)
        files = files.crash_clone(random.Random(cut))
        migrate(files)
        assert segment_sizes(files.crash_clone(random.Random(0))) == [SMALL, SMALL, LARGE]
        if is_done:
            return
