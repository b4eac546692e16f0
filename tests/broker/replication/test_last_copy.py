"""Which records a replica sets aside when it truncates, is damaged, or loses its topic."""

from __future__ import annotations

import errno
from dataclasses import replace
from unittest.mock import AsyncMock, Mock

import pytest

from flowlog.broker.cluster.image_follower import ImageFollower
from flowlog.broker.controller.image import MetadataImage
from flowlog.broker.controller.records import PartitionChangeRecord, RemoveTopicRecord
from flowlog.broker.controller.snapshot import Snapshot, SnapshotId, image_records
from flowlog.errors import StorageError

from .test_partitions import BATCH, CLICKS, ME, OTHER, Broker
from .world import run_at_once

THIRD = 3


def follower(high_watermark: int = 1) -> Broker:
    """It has three records of epoch 5. The third broker is not in sync."""
    broker = Broker(OTHER, ME, THIRD, isr=(OTHER, ME))
    for _ in range(3):
        broker.write()
    broker.partitions.followed[CLICKS, 0].advance(high_watermark)
    return broker


def elect(broker: Broker, leader: int) -> None:
    broker.apply(PartitionChangeRecord(0, CLICKS, leader=leader, isr=(leader,)))


def kept_of_truncation(broker: Broker, offset: int, leader_end: int = 0) -> list[tuple[int, int]]:
    followed = broker.partitions.followed[CLICKS, 0]
    broker.partitions.truncate(followed, offset, leader_end=leader_end or offset)
    assert followed.log.log_end_offset == offset
    return [(one.start_offset, one.end_offset) for one in broker.directories.aside()]


def load(broker: Broker, image: MetadataImage) -> None:
    notify = AsyncMock(side_effect=broker.partitions.on_metadata)
    snapshot = Snapshot(SnapshotId(100, 1), list(image_records(image)), (), 0, 0)
    run_at_once(ImageFollower(Mock(image=broker.image, notify=notify)).load(snapshot))


@pytest.mark.parametrize(("high_watermark", "kept"), [(1, []), (2, [(1, 3)])])
def test_after_a_clean_election_the_stored_high_watermark_decides(
    high_watermark: int, kept: list[tuple[int, int]]
) -> None:
    broker = follower(high_watermark)
    broker.partitions.note_high_watermarks()
    broker.restart()
    elect(broker, OTHER)
    assert kept_of_truncation(broker, 1) == kept


def test_after_an_unclean_election_older_records_are_kept_and_newer_ones_are_not() -> None:
    broker = follower()
    elect(broker, THIRD)
    elect(broker, THIRD)
    broker.partitions.followed[CLICKS, 0].log.append_as_leader(BATCH, leader_epoch=6, now_ms=1)
    assert kept_of_truncation(broker, 3) == []
    assert kept_of_truncation(broker, 2) == [(2, 3)]


def test_a_snapshot_may_hide_an_unclean_election() -> None:
    broker, later = follower(), follower()
    elect(later, OTHER)
    load(broker, later.image)
    assert kept_of_truncation(broker, 2) == [(2, 3)]


def test_records_that_the_leader_of_their_own_epoch_lacks_are_kept() -> None:
    assert kept_of_truncation(follower(), 2) == [(2, 3)]


def test_deleted_records_are_not_kept() -> None:
    broker = follower(3)
    broker.partitions.followed[CLICKS, 0].log.delete_records_before(3)
    assert kept_of_truncation(broker, 1) == []


@pytest.mark.parametrize(("leader_end", "kept"), [(7, []), (1, [(1, 3)])])
def test_an_epoch_that_the_leader_has_compacted_away_is_no_loss(
    leader_end: int, kept: list[tuple[int, int]]
) -> None:
    broker = follower(3)
    log = broker.partitions.followed[CLICKS, 0].log
    log.config = replace(log.config, cleanup_policy=frozenset({"compact"}))
    elect(broker, OTHER)
    assert kept_of_truncation(broker, 1, leader_end) == kept


def test_a_replica_without_room_keeps_its_log_and_says_so(caplog: pytest.LogCaptureFixture) -> None:
    broker = follower(3)
    broker.files.free = 0
    with pytest.raises(StorageError) as raised:
        kept_of_truncation(broker, 1)
    assert raised.value.errno == errno.ENOSPC
    assert broker.partitions.followed[CLICKS, 0].log.log_end_offset == 3
    assert "stays out of sync until there is room" in caplog.text


@pytest.mark.parametrize(("free_bytes", "end_offset"), [(1 << 30, 1), (0, 0)])
def test_a_damaged_replica_holds_its_tail_or_without_room_its_whole_log(
    free_bytes: int, end_offset: int
) -> None:
    broker = follower()
    broker.files.free = free_bytes
    broker.damage_log()
    assert broker.partitions.followed[CLICKS, 0].log.log_end_offset == end_offset
    [held] = broker.directories.aside()
    assert (held.is_reported, held.start_offset, held.end_offset) == (False, end_offset, 3)


@pytest.mark.parametrize("is_down", [False, True])
def test_what_is_aside_is_deleted_with_its_topic(is_down: bool) -> None:
    broker = follower(3)
    assert kept_of_truncation(broker, 1)
    if is_down:
        broker.image.apply(RemoveTopicRecord(CLICKS))
        broker.restart()
    else:
        broker.apply(RemoveTopicRecord(CLICKS))
    assert broker.directories.aside() == []


@pytest.mark.parametrize("is_deleted", [False, True])
def test_a_topic_that_a_snapshot_lacks_is_deleted_only_if_the_snapshot_says_so(
    is_deleted: bool,
) -> None:
    broker, later = follower(), MetadataImage()
    if is_deleted:
        later.apply(RemoveTopicRecord(CLICKS))
    load(broker, later)
    assert not broker.has_log
    assert bool(broker.directories.strays()) is not is_deleted
    assert (CLICKS in broker.image.removed_topics) is is_deleted
