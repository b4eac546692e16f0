"""A leader answers the fetches of a follower's session: what it reads, notes and sends."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch
from uuid import UUID

import pytest
from kio.schema.errors import ErrorCode

from flowlog.broker.controller.image import MetadataImage
from flowlog.broker.controller.records import PartitionChangeRecord, PartitionRecord, TopicRecord
from flowlog.broker.handlers import fetch
from flowlog.broker.handlers.common.context import Client
from flowlog.broker.handlers.common.parked import Parked
from flowlog.broker.handlers.common.replica_fetch import GATHERING_PASSES
from flowlog.broker.replication.follower_sessions import REVIEW_MS, SESSION_ID
from flowlog.broker.replication.partition import Partition
from flowlog.broker.replication.partitions import Partitions
from flowlog.broker.storage.group_commit import GroupCommit
from flowlog.broker.storage.log_config import LogConfig
from flowlog.broker.storage.log_manager import LogManager
from flowlog.records.batch import iter_batches
from flowlog.records.builder import build_batch
from flowlog.records.record import Record
from flowlog.wire.fetch import FetchPartition, FetchRequest, FetchTopic, ForgottenTopic
from tests.fakes.clock import ManualClock
from tests.fakes.files import MemoryFiles

pytestmark = pytest.mark.anyio

CLICKS = UUID(int=700)
BATCH = build_batch([Record(None, b"v", (), 1)])


class Leader:
    """Broker 1, which leads three partitions, and the connection of its follower."""

    def __init__(self) -> None:
        self.image, self.clock = MetadataImage(), ManualClock()
        self.image.apply(TopicRecord("clicks", CLICKS))
        both = {"replicas": (1, 2), "isr": (1, 2), "leader": 1, "leader_epoch": 3}
        for index in range(3):
            self.image.apply(PartitionRecord(partition_id=index, topic_id=CLICKS, **both))  # type: ignore[arg-type]  # fields of mixed types
        self.logs = LogManager.open(("/data",), node_id=1, files=MemoryFiles(), clock=self.clock)
        self.partitions = Partitions(
            self.image, self.logs, GroupCommit(), lambda _: LogConfig(), node_id=1, clock=self.clock
        )
        self.partitions.open_all()
        self.throttle = SimpleNamespace(applies_to=lambda *_: False, record=lambda _: None)
        cluster = SimpleNamespace(leader_throttle=self.throttle)
        services = SimpleNamespace(
            authorizer=None,
            cluster=cluster,
            clock=self.clock,
            partitions=self.partitions,
            metadata=SimpleNamespace(brokers={2: SimpleNamespace(epoch=77)}, names_max=5),
            fetch_max_wait_ms=500,
        )
        self.client = Client("follower", 1, "leader", 2)
        self.context: Any = SimpleNamespace(services=services, cluster=cluster, client=self.client)
        self.epoch = 0

    def fetch(self, offsets: dict[int, int], *, committed: int | None = None, **fields: Any) -> Any:
        """Send the session's next request; `committed` is the high watermark that it reports."""
        rows = [FetchPartition(i, 3, at, 3 if at else -1, 0, 10**6) for i, at in offsets.items()]
        if committed is not None:
            for row in rows:
                row.high_watermark = committed
        topics = [FetchTopic(None, CLICKS, rows)] if rows else []
        request = FetchRequest(2, 500, 1, 10**6, 0, SESSION_ID, self.epoch, topics)
        request.replica_epoch = 77
        for name, value in fields.items():
            setattr(request, name, value)
        self.epoch += 1
        return fetch.handle(request, self.context)

    def append(self, index: int) -> Partition:
        partition = self.partitions.find("clicks", index)
        partition.append(BATCH, now_ms=1)
        return partition


def rows_of(response: Any) -> list[tuple[int, int, list[int]] | tuple[int, ErrorCode]]:
    """Each row's partition; then its high watermark and its batches' offsets, or its error."""
    fetched = response.answer() if isinstance(response, Parked) else response
    return [
        (row.index, ErrorCode(row.error_code))
        if row.error_code
        else (row.index, row.high_watermark, [one.base_offset for one in iter_batches(row.records)])
        for topic in fetched.topics
        for row in topic.partitions
    ]


@pytest.fixture
async def leader() -> AsyncIterator[Leader]:
    """Its follower has opened a session."""
    leader = Leader()
    response = leader.fetch({0: 0, 1: 0, 2: 0}, max_wait_ms=0)
    assert response.session_id == SESSION_ID
    assert rows_of(response) == [(0, 0, []), (1, 0, []), (2, 0, [])]
    yield leader
    leader.logs.close(clean=False)


async def test_an_append_ends_the_wait_and_only_changes_are_sent(leader: Leader) -> None:
    parked = leader.fetch({})
    assert not parked.is_due
    partition = leader.append(1)
    assert parked.is_due
    assert rows_of(parked) == [(1, 0, [0])]
    assert partition.high_watermark == 0, "only the next fetch confirms the records"
    parked = leader.fetch({1: 1})
    assert (partition.high_watermark, parked.is_due) == (1, False)
    leader.append(2)
    assert rows_of(parked) == [(1, 1, []), (2, 0, [0])]
    assert rows_of(leader.fetch({})) == [(2, 0, [0])], "what is not confirmed is sent again"


async def test_a_follower_that_reports_an_old_high_watermark_gets_the_new_one_at_once(
    leader: Leader,
) -> None:
    leader.append(0)
    assert rows_of(leader.fetch({})) == [(0, 0, [0])]
    response = leader.fetch({0: 1}, committed=0)
    assert not isinstance(response, Parked)
    assert rows_of(response) == [(0, 1, [])]
    assert not leader.fetch({0: 1}, committed=1).is_due


@pytest.mark.parametrize(("committed", "is_woken"), [(0, True), (None, False)])
async def test_a_commit_wakes_only_a_follower_that_reports_its_high_watermark(
    leader: Leader, committed: int | None, is_woken: bool
) -> None:
    change = PartitionChangeRecord(0, CLICKS, replicas=(1, 2, 3), isr=(1, 2, 3))
    await leader.partitions.on_metadata(leader.image.apply(change))
    partition = leader.append(0)
    assert rows_of(leader.fetch({})) == [(0, 0, [0])]
    parked = leader.fetch({0: 1}, committed=committed)
    assert not parked.is_due
    partition.on_replica_fetch(3, 1, 0, broker_epoch=1)
    assert parked.is_due == is_woken
    assert rows_of(parked) == [(0, 1, [])]
    assert not partition._waiters


async def test_a_high_watermark_is_not_sent_at_once_twice(leader: Leader) -> None:
    """Otherwise a follower that does not adopt it would fetch in a busy loop."""
    leader.append(0)
    assert rows_of(leader.fetch({0: 1}, committed=0)) == [(0, 1, [])]
    assert not leader.fetch({0: 1}, committed=0).is_due


async def test_a_throttled_follower_is_not_sent_a_high_watermark_beyond_its_log_at_once(
    leader: Leader,
) -> None:
    leader.throttle.applies_to, leader.throttle.available_bytes = lambda *_: True, lambda: 0
    leader.append(0).high_watermark = 1
    assert not leader.fetch({0: 0}, committed=0, session_epoch=-1).is_due


async def test_a_closed_session_does_not_wait_for_commits(leader: Leader) -> None:
    partition = leader.append(0)
    partition.lacks_replicas = True
    leader.fetch({0: 1}, committed=0)
    assert partition._waiters
    leader.client.leave()
    assert not partition._waiters


async def test_an_append_between_two_fetches_is_not_missed(leader: Leader) -> None:
    leader.append(2)
    response = leader.fetch({})
    leader.append(2)
    for _ in range(GATHERING_PASSES + 1):
        await asyncio.sleep(0)
    assert response.is_due
    assert rows_of(response) == [(2, 0, [0, 1])], "a small response includes what came meanwhile"


async def test_a_throttled_response_is_read_only_once(leader: Leader) -> None:
    leader.throttle.applies_to, leader.throttle.available_bytes = lambda *_: True, lambda: 1000
    leader.append(2)
    assert not isinstance(leader.fetch({}), Parked)


async def test_a_wake_without_new_records_does_not_end_the_watch(leader: Leader) -> None:
    partition = leader.partitions.find("clicks", 0)
    batch = build_batch(
        [Record(None, b"v", (), 1)], producer_id=5, producer_epoch=0, base_sequence=0
    )
    partition.append(batch, now_ms=1)
    assert rows_of(leader.fetch({})) == [(0, 0, [0])]
    parked = leader.fetch({0: 1})
    assert partition.append(batch, now_ms=1).is_duplicate
    assert rows_of(parked) == [(0, 1, [])]
    parked = leader.fetch({})
    leader.append(0)
    assert parked.is_due


async def test_idle_partitions_are_noted_only_now_and_then(leader: Leader) -> None:
    with patch.object(Partition, "on_replica_fetch", autospec=True) as noted:
        assert rows_of(leader.fetch({})) == []
        assert not noted.called
        leader.clock.advance(REVIEW_MS)
        assert rows_of(leader.fetch({})) == []
    assert [call.args[0].index for call in noted.mock_calls] == [0, 1, 2]


async def test_a_new_log_start_is_sent(leader: Leader) -> None:
    log = leader.append(0).log
    rows_of(leader.fetch({0: 1}))
    log.delete_records_before(1)
    leader.clock.advance(REVIEW_MS)
    [topic] = leader.fetch({}).answer().topics
    assert [(row.index, row.log_start_offset) for row in topic.partitions] == [(0, 1)]


async def test_a_partition_with_a_backlog_starves_no_other(leader: Leader) -> None:
    for index in (0, 0, 1):
        leader.append(index)
    assert rows_of(leader.fetch({}, max_bytes=1)) == [(0, 0, [0])]
    assert rows_of(leader.fetch({0: 1}, max_bytes=1)) == [(1, 0, [0]), (0, 1, [])]


async def test_a_deposed_leader_says_so_at_once(leader: Leader) -> None:
    parked = leader.fetch({})
    change = PartitionChangeRecord(1, CLICKS, leader=2)
    await leader.partitions.on_metadata(leader.image.apply(change))
    assert parked.is_due
    assert rows_of(parked) == rows_of(leader.fetch({})) == [(1, ErrorCode.not_leader_or_follower)]


async def test_records_of_a_newer_leader_epoch_are_not_sent(leader: Leader) -> None:
    parked = leader.fetch({})
    leader.partitions.find("clicks", 1).leader_epoch = 4
    leader.append(1)
    assert rows_of(parked) == [(1, ErrorCode.fenced_leader_epoch)]


async def test_a_diverging_follower_confirms_nothing_and_gets_no_records(leader: Leader) -> None:
    partition = leader.append(0)
    for offsets in ({0: 5}, {}):
        [row] = leader.fetch(offsets).topics[0].partitions
        assert (row.diverging_epoch, row.records, partition.high_watermark) == ((3, 1), b"", 0)


async def test_appends_do_not_wake_a_throttled_follower(leader: Leader) -> None:
    leader.throttle.applies_to, leader.throttle.available_bytes = lambda *_: True, lambda: 0
    leader.append(0)
    parked = leader.fetch({})
    leader.append(0)
    assert not parked.is_due
    leader.throttle.available_bytes = lambda: 1000
    assert rows_of(parked) == [(0, 0, [0, 1])]
    parked = leader.fetch({0: 2})
    leader.append(0)
    assert parked.is_due


async def test_a_forgotten_partition_is_not_served(leader: Leader) -> None:
    leader.append(1)
    parked = leader.fetch({}, forgotten_topics=[ForgottenTopic(None, CLICKS, (1, 9))])
    leader.append(1)
    leader.clock.advance(REVIEW_MS)
    assert not parked.is_due
    assert rows_of(parked) == []


async def test_a_request_that_does_not_continue_the_session_is_refused(leader: Leader) -> None:
    assert leader.fetch({}, session_epoch=7).error_code == ErrorCode.invalid_fetch_session_epoch
    assert leader.fetch({}, session_id=7).error_code == ErrorCode.fetch_session_id_not_found
    too_many = leader.fetch(dict.fromkeys(range(9), 0), session_epoch=1)
    assert too_many.error_code == ErrorCode.fetch_session_id_not_found
    assert leader.fetch({0: 0}, session_epoch=-1, max_wait_ms=0).session_id == 0
    assert leader.fetch({}, session_epoch=1).error_code == ErrorCode.fetch_session_id_not_found
    leader.client.follower_session = None
    assert leader.fetch({}).error_code == ErrorCode.fetch_session_id_not_found


async def test_a_session_ends_with_the_next_one_and_with_its_connection(leader: Leader) -> None:
    leader.fetch({0: 0}, session_epoch=0)
    assert [len(one._append_waiters) for one in leader.partitions] == [1, 0, 0]
    leader.client.leave()
    assert [len(one._append_waiters) for one in leader.partitions] == [0, 0, 0]
