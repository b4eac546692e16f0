"""Share partitions and the partition's leader: they go with it, and are read anew where it comes."""

from __future__ import annotations

from collections.abc import Awaitable, Iterator
from types import SimpleNamespace
from typing import Any
from uuid import UUID

import anyio
import pytest
import trio.testing
from kio.schema.errors import ErrorCode

from flowlog.broker.controller.image import SHARE_VERSION
from flowlog.broker.handlers import share_acknowledge, share_fetch
from flowlog.broker.replication.partition import Partition
from flowlog.broker.share_partitions.partitions import SharePartitions
from flowlog.broker.share_partitions.persister import SharePartitionKey
from flowlog.broker.storage.log_config import LogConfig
from flowlog.broker.storage.log_directory import LogDirectory
from flowlog.errors import KafkaError
from flowlog.records.builder import build_batch
from flowlog.records.record import Record
from flowlog.wire import messages
from tests.broker.replication.world import NOW_MS, TOPIC_ID, partition_of
from tests.fakes.clock import ManualClock
from tests.fakes.files import MemoryFiles

from .memory_persister import MemoryPersister

pytestmark = pytest.mark.anyio

GROUP, MEMBER = "workers", "anna"
KEY = SharePartitionKey(GROUP, TOPIC_ID, 0)
OTHER_BROKER, OTHER_EPOCH = 2, 9
RECORDS = 3


@pytest.fixture
def anyio_backend() -> tuple[str, dict[str, object]]:
    return "trio", {"clock": trio.testing.MockClock(autojump_threshold=0)}


class OnePartition:
    """As much of `Partitions` as share partitions need."""

    def __init__(self, partition: Partition) -> None:
        self._partition = partition

    def find_by_id(self, topic_id: UUID, index: int) -> Partition:
        if not self._partition.is_led_here:
            raise KafkaError(ErrorCode.not_leader_or_follower)
        return self._partition


class World:
    """A broker that leads one partition, and a member of a group that fetches from it."""

    def __init__(self, partition: Partition) -> None:
        self.partition = partition
        self.persister = MemoryPersister()
        partitions: Any = OnePartition(partition)
        self.shares = SharePartitions(partitions, self.persister, ManualClock())
        led = SimpleNamespace(leader=OTHER_BROKER, leader_epoch=OTHER_EPOCH)
        services = SimpleNamespace(
            authorizer=None,
            shares=self.shares,
            metadata=SimpleNamespace(
                quotas={},
                features={SHARE_VERSION: 1},
                topics_by_id={TOPIC_ID: SimpleNamespace(partitions=(led,))},
            ),
            fetch_max_wait_ms=60_000,
            fetch_max_bytes=2**20,
            read_max_bytes=2**20,
        )
        self._context: Any = SimpleNamespace(
            services=services,
            version=2,
            client=self,
            address_of={OTHER_BROKER: ("there", 9092)}.get,
        )
        self._epoch = 0

    async def begin(self, *, state_epoch: int = 1) -> None:
        """The group begins with the first record."""
        await self.persister.initialize(KEY, state_epoch=state_epoch, start_offset=0)

    async def fetch(self, epoch: int | None = None, *, wait_ms: int = 0) -> Any:
        m = messages.share_fetch.request
        topic = m.FetchTopic(topic_id=TOPIC_ID, partitions=(m.FetchPartition(partition_index=0),))
        request = m.ShareFetchRequest(
            group_id=GROUP,
            member_id=MEMBER,
            share_session_epoch=self._epoch if epoch is None else epoch,
            max_wait_ms=wait_ms,
            min_bytes=1,
            max_bytes=2**20,
            max_records=RECORDS,
            batch_size=RECORDS,
            topics=() if epoch == -1 else (topic,),
        )
        self._epoch += 1
        return await _answer(share_fetch.handle(request, self._context))

    async def accept_all(self) -> Any:
        m = messages.share_acknowledge.request
        said = m.AcknowledgementBatch(
            first_offset=0, last_offset=RECORDS - 1, acknowledge_types=(1,)
        )
        row = m.AcknowledgePartition(partition_index=0, acknowledgement_batches=(said,))
        request = m.ShareAcknowledgeRequest(
            group_id=GROUP,
            member_id=MEMBER,
            share_session_epoch=self._epoch,
            topics=(m.AcknowledgeTopic(topic_id=TOPIC_ID, partitions=(row,)),),
        )
        self._epoch += 1
        return await _answer(share_acknowledge.handle(request, self._context))

    def resign(self) -> None:
        self.partition.resign()
        self.shares.follow_leaders()


async def _answer(answer: Any) -> Any:
    return await answer if isinstance(answer, Awaitable) else answer


def offsets(response: Any) -> list[int]:
    """Those that the member holds now."""
    rows = [row for topic in response.responses for row in topic.partitions]
    assert all(row.error_code is ErrorCode.none for row in rows), rows
    taken = [acquired for row in rows for acquired in row.acquired_records]
    return [o for one in taken for o in range(one.first_offset, one.last_offset + 1)]


@pytest.fixture
def world() -> Iterator[World]:
    directory = LogDirectory.open("/data", files=MemoryFiles())
    partition = partition_of(directory, LogConfig())
    partition.append(build_batch([Record(None, b"v", (), NOW_MS)] * RECORDS), now_ms=NOW_MS)
    yield World(partition)
    directory.close(clean=False)


async def test_a_waiting_fetch_hears_at_once_who_leads_now(world: World) -> None:
    await world.begin()
    assert offsets(await world.fetch()) == [0, 1, 2]
    answers = []

    async def wait() -> None:
        answers.append(await world.fetch(wait_ms=60_000))

    with anyio.fail_after(1):
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(wait)
            await anyio.wait_all_tasks_blocked()
            world.resign()

    _says_who_leads(answers[0])


async def test_who_acknowledges_hears_who_leads_now(world: World) -> None:
    await world.begin()
    await world.fetch()
    world.resign()
    _says_who_leads(await world.accept_all())


def _says_who_leads(response: Any) -> None:
    (row,) = response.responses[0].partitions
    assert row.error_code is ErrorCode.not_leader_or_follower
    leader = row.current_leader
    assert (leader.leader_id, leader.leader_epoch) == (OTHER_BROKER, OTHER_EPOCH)
    (node,) = response.node_endpoints
    assert (node.node_id, node.host, node.port) == (OTHER_BROKER, "there", 9092)


async def test_what_was_held_is_available_to_whoever_asks_the_next_leader(world: World) -> None:
    await world.begin()
    assert offsets(await world.fetch()) == [0, 1, 2]
    assert offsets(await world.fetch()) == []
    world.partition.leader_epoch += 1  # This broker again, after another one.
    world.shares.follow_leaders()
    assert offsets(await world.fetch()) == [0, 1, 2]


async def test_a_leader_that_lost_its_place_while_it_read_the_state_gives_nothing(
    world: World,
) -> None:
    await world.begin()
    read = world.persister.read

    async def read_late(key: SharePartitionKey, *, leader_epoch: int) -> Any:
        state = await read(key, leader_epoch=leader_epoch)
        world.resign()
        return state

    world.persister.read = read_late  # type: ignore[method-assign]
    _says_who_leads(await world.fetch())


async def test_the_first_member_that_comes_back_finds_what_another_broker_has_set_anew(
    world: World,
) -> None:
    await world.begin()
    await world.fetch()
    await world.accept_all()
    await world.fetch(-1)
    await world.begin(state_epoch=2)
    assert offsets(await world.fetch(0)) == [0, 1, 2]


async def test_a_fetch_fails_no_consumer_while_the_states_coordinator_is_away(world: World) -> None:
    """Java's would: it expects no error that speaks of coordinators."""

    async def read(key: SharePartitionKey, *, leader_epoch: int) -> Any:
        raise KafkaError(ErrorCode.not_coordinator)

    world.persister.read = read  # type: ignore[method-assign]
    (row,) = (await world.fetch()).responses[0].partitions
    assert row.error_code is ErrorCode.offset_not_available


async def test_nothing_is_kept_of_a_partition_that_another_broker_leads(world: World) -> None:
    """Its locks would end here, too, and be written."""
    await world.begin()
    await world.fetch()
    assert world.shares._live
    world.resign()
    assert not world.shares._live


async def test_nothing_is_kept_of_a_topic_that_is_deleted(world: World) -> None:
    await world.begin()
    await world.fetch()
    world.shares.topic_deleted(UUID(int=99))
    assert world.shares._live
    world.shares.topic_deleted(TOPIC_ID)
    assert not world.shares._live
