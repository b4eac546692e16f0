"""A snapshot says all that the image does, and is whole or refused."""

from __future__ import annotations

import contextlib
from uuid import UUID

import pytest
from hypothesis import given
from hypothesis import strategies as st

from flowlog.broker.controller.control_records import Voter, VoterEndpoint
from flowlog.broker.controller.image import MetadataImage
from flowlog.broker.controller.records import (
    AccessControlEntryRecord,
    BeginTransactionRecord,
    BrokerEndpoint,
    BrokerRegistrationChangeRecord,
    ClientQuotaRecord,
    ConfigRecord,
    DelegationTokenRecord,
    FeatureLevelRecord,
    FeatureRange,
    MetadataRecord,
    PartitionChangeRecord,
    PartitionRecord,
    ProducerIdsRecord,
    RegisterBrokerRecord,
    RegisterControllerRecord,
    RemoveTopicRecord,
    TopicRecord,
    UserScramCredentialRecord,
)
from flowlog.broker.controller.snapshot import (
    Snapshot,
    SnapshotFolder,
    SnapshotId,
    decode_snapshot,
    difference,
    encode_snapshot,
    find_snapshots,
    image_records,
    read_snapshot,
    read_voters,
    write_snapshot,
)
from flowlog.errors import StorageError
from flowlog.records.batch import iter_batches
from tests.fakes.files import MemoryFiles

CLICKS, GONE = UUID(int=7), UUID(int=8)
ENDPOINTS = (BrokerEndpoint("PLAINTEXT", "::1", 9092), BrokerEndpoint("INTERNAL", "::1", 9093))
FEATURES = (FeatureRange("metadata.version", 30, 30),)
HISTORY: list[MetadataRecord] = [
    FeatureLevelRecord("group.version", 1),
    FeatureLevelRecord("metadata.version", 30),
    RegisterBrokerRecord(
        broker_id=1,
        incarnation_id=UUID(int=5),
        broker_epoch=2,
        end_points=ENDPOINTS,
        features=FEATURES,
        rack="a",
        log_dirs=(UUID(int=300),),
    ),
    BrokerRegistrationChangeRecord(1, 2, fenced=-1, cordoned_log_dirs=()),
    RegisterControllerRecord(1, UUID(int=6), False, ENDPOINTS, FEATURES),
    TopicRecord("clicks", GONE),
    ConfigRecord(2, "clicks", "retention.ms", "5"),
    RemoveTopicRecord(GONE),
    TopicRecord("clicks", CLICKS),
    PartitionRecord(
        partition_id=0, topic_id=CLICKS, replicas=(1, 2), isr=(1, 2), leader=1, leader_epoch=0
    ),
    PartitionChangeRecord(
        0,
        CLICKS,
        isr=(2,),
        leader=2,
        adding_replicas=(3,),
        removing_replicas=(1,),
        leader_recovery_state=1,
        eligible_leader_replicas=(1,),
        last_known_elr=(2,),
    ),
    ConfigRecord(4, "", "min.insync.replicas", "1"),
    ConfigRecord(2, "clicks", "retention.ms", "7"),
    ConfigRecord(2, "clicks", "retention.ms", None),
    ClientQuotaRecord((("user", None),), "producer_byte_rate", 5.0),
    ProducerIdsRecord(1, 2, 1000),
    AccessControlEntryRecord(UUID(int=9), 2, "clicks", 3, "User:a", "*", 3, 3),
    UserScramCredentialRecord("a", 1, b"salt", b"stored", b"server", 4096),
    DelegationTokenRecord("User:a", "User:a", ("User:b",), 1, 2, 3, "token"),
]
VOTER = Voter(1, UUID(int=300), (VoterEndpoint("CONTROLLER", "::1", 9093),))


def image_at(end_offset: int) -> MetadataImage:
    image = MetadataImage()
    for record in HISTORY[:end_offset]:
        image.apply(record)
    return image


def snapshot_of(image: MetadataImage) -> Snapshot:
    records = list(image_records(image))
    return Snapshot(SnapshotId(image.offset, 3), records, (VOTER,), last_timestamp_ms=77)


def facts(image: MetadataImage) -> dict[str, object]:
    """All of it, but for where exactly a broker registered, which a snapshot does not say."""
    offsets = [broker.offset for broker in image.brokers.values()]
    assert all(offset < image.offset for offset in offsets), offsets
    said = {**vars(image), "brokers": list(image_records(image))}
    said["acl_index"] = vars(image.acl_index)
    assert said.keys() >= {"_configs", "quotas", "access_control"}
    return said


@given(st.integers(0, len(HISTORY)))
def test_an_image_comes_back_from_its_snapshot_at_any_offset(end_offset: int) -> None:
    image, files = image_at(end_offset), MemoryFiles()
    files.make_dirs("/log")
    snapshot = snapshot_of(image)
    write_snapshot(files, "/log", snapshot)
    [found] = find_snapshots(entry.name for entry in files.list_dir("/log"))
    again = read_snapshot(files, "/log", found)
    assert again == snapshot
    assert facts(again.image()) == facts(image)


def becomes(image: MetadataImage, other: MetadataImage) -> None:
    """See that `image` is as `other` once it has what is different."""
    for record in difference(image, other):
        image.offset = len(HISTORY)
        image.apply(record)
    assert image.topics == other.topics
    assert _passing(image) == _passing(other)


def test_an_image_becomes_any_other_with_what_is_different() -> None:
    """Also an older one: then everything has to go again that can go."""
    for at in range(len(HISTORY)):
        for other in (at + 1, len(HISTORY)):
            becomes(image_at(at), image_at(other))
            becomes(image_at(other), image_at(at))
        image = image_at(at)
        image.apply(BeginTransactionRecord("half"))
        image.apply(TopicRecord("half", UUID(int=10)))
        becomes(image, image_at(at))


def _passing(image: MetadataImage) -> list[MetadataRecord]:
    lasting = (TopicRecord, RemoveTopicRecord, ProducerIdsRecord, RegisterControllerRecord)
    return [record for record in image_records(image) if not isinstance(record, lasting)]


@pytest.mark.parametrize("voters", [(), (VOTER,)], ids=["no voters", "a voter"])
@pytest.mark.parametrize("kraft_version", [0, 1])
def test_a_snapshot_begins_with_what_the_quorum_says_of_itself(
    voters: tuple[Voter, ...], kraft_version: int
) -> None:
    snapshot = Snapshot(SnapshotId(9, 3), [], voters, kraft_version, last_timestamp_ms=5)
    encoded = encode_snapshot(snapshot)
    assert decode_snapshot(snapshot.id, encoded) == snapshot
    assert snapshot.image().kraft_version == kraft_version
    assert read_voters(snapshot.id, encoded) == voters
    first = next(iter_batches(encoded))
    assert first.record_count == 1 + bool(kraft_version) + len(voters), "Kafka leaves out the rest"


@given(
    st.lists(
        st.builds(SnapshotId, st.integers(0, 5), st.integers(0, 2)) | st.integers(1, 3), max_size=8
    )
)
def test_a_folder_of_snapshots_has_the_newest(steps: list[SnapshotId | int]) -> None:
    """They are written, and then so many are kept; another look at the folder finds the same."""
    files = MemoryFiles()
    files.make_dirs("/log")
    folder, written = SnapshotFolder(files, "/log"), dict[SnapshotId, bytes]()
    for step in steps:
        if isinstance(step, int):
            folder.keep_newest(step)
            written = dict(sorted(written.items())[-step:])
        else:
            written[step] = f"{step} {len(written)}".encode()
            folder.write(step, written[step])
        for found in (folder, SnapshotFolder(files, "/log")):
            assert {one: found.read(one) for one in found.ids} == written
            assert found.ids == sorted(written)
            assert found.newest == max(written, default=None)
            for end_offset in range(7):
                epochs = [one.epoch for one in found.ids if one.end_offset == end_offset]
                assert found.epoch_before(end_offset) == (epochs[0] if epochs else 0)


def test_a_snapshots_name_has_the_offset_and_the_epoch_as_kafka_writes_them() -> None:
    assert SnapshotId(42, 3).file_name == "00000000000000000042-0000000003.checkpoint"
    assert find_snapshots(["00000000000000000042.log", SnapshotId(42, 3).file_name]) == [(42, 3)]


@given(st.data())
def test_a_snapshot_cut_short_is_refused(data: st.DataObject) -> None:
    encoded = encode_snapshot(snapshot_of(image_at(len(HISTORY))))
    with pytest.raises(StorageError):
        decode_snapshot(SnapshotId(1, 1), encoded[: data.draw(st.integers(0, len(encoded) - 1))])


@given(st.data())
def test_a_damaged_snapshot_is_refused_or_says_the_same(data: st.DataObject) -> None:
    """The checksum leaves the epoch of a batch out, which nothing here depends on."""
    snapshot = snapshot_of(image_at(len(HISTORY)))
    encoded = bytearray(encode_snapshot(snapshot))
    position = data.draw(st.integers(0, len(encoded) - 1))
    encoded[position] ^= 1 << data.draw(st.integers(0, 7))
    with contextlib.suppress(StorageError):
        assert decode_snapshot(snapshot.id, bytes(encoded)) == snapshot


def test_brokers_count_as_registered_at_the_last_offset_of_the_snapshot() -> None:
    image = snapshot_of(image_at(len(HISTORY))).image()
    assert {broker.offset for broker in image.brokers.values()} == {len(HISTORY) - 1}
