"""What the broker does by the clock, in a broker of this process with short intervals."""

from __future__ import annotations

import time
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import MagicMock

import anyio
import pytest
from kio.schema.errors import ErrorCode

from flowlog.base.clock import ExpiryTime, SystemClock
from flowlog.broker.config.broker_config import BrokerConfig
from flowlog.broker.controller.image import MetadataImage
from flowlog.broker.embedded import Broker
from flowlog.broker.maintenance.housekeeping import HOUR_MS, Housekeeping
from flowlog.broker.retention_holds import RetentionHolds
from flowlog.broker.server import BrokerServer
from flowlog.broker.storage.directory_files import RECOVERY_POINTS, read_offsets
from flowlog.broker.storage.files.os_file_system import OsFiles
from flowlog.records.builder import build_batch
from flowlog.records.record import Record
from flowlog.wire import messages
from tests.broker.raw_client import RawClient
from tests.waiting import until

pytestmark = pytest.mark.anyio

PRODUCE, LIST_OFFSETS, CREATE_TOPICS = 0, 2, 19
OFFSET_COMMIT, OFFSET_FETCH, FIND_COORDINATOR = 8, 9, 10
EARLIEST = -2
NOW_MS = 1_700_000_000_000
DEADLINE_SECONDS = 20


async def create(client: RawClient, name: str, **configs: str) -> None:
    m = messages.create_topics
    response = await client.call(
        CREATE_TOPICS,
        7,
        m.CreateTopicsRequest(
            topics=[
                m.CreatableTopic(
                    name=name,
                    num_partitions=1,
                    replication_factor=1,
                    configs=[
                        m.CreatableTopicConfig(name=key.replace("_", "."), value=value)
                        for key, value in configs.items()
                    ],
                )
            ]
        ),
    )
    assert response.topics[0].error_code is ErrorCode.none


async def produce(client: RawClient, name: str, value: bytes, timestamp_ms: int) -> int:
    m = messages.produce
    batch = build_batch([Record(key=b"k", value=value, timestamp_ms=timestamp_ms)])
    response = await client.call(
        PRODUCE,
        9,
        m.ProduceRequest(
            acks=-1,
            timeout_ms=10_000,
            topic_data=[
                m.TopicProduceData(
                    name=name, partition_data=[m.PartitionProduceData(index=0, records=batch)]
                )
            ],
        ),
    )
    row = response.responses[0].partition_responses[0]
    assert row.error_code is ErrorCode.none, row.error_message
    offset: int = row.base_offset
    return offset


async def earliest(client: RawClient, name: str) -> int:
    m = messages.list_offsets
    response = await client.call(
        LIST_OFFSETS,
        7,
        m.ListOffsetsRequest(
            topics=[
                m.ListOffsetsTopic(
                    name=name,
                    partitions=[m.ListOffsetsPartition(partition_index=0, timestamp=EARLIEST)],
                )
            ]
        ),
    )
    offset: int = response.topics[0].partitions[0].offset
    return offset


@pytest.mark.parametrize(
    "setting",
    [
        pytest.param({"retention_bytes": "4000", "retention_ms": "-1"}, id="by size"),
        pytest.param({"retention_ms": "1000"}, id="by age"),
    ],
)
async def test_retention_moves_the_log_start(setting: dict[str, str]) -> None:
    properties = {"log.retention.check.interval.ms": "50"}
    old_ms = time.time_ns() // 1_000_000 - 3_600_000
    async with (
        Broker(properties=properties) as broker,
        await RawClient.connect(broker.bootstrap) as client,
    ):
        await create(client, "kept")
        await create(client, "trimmed", segment_bytes="1500", **setting)
        for _ in range(20):
            await produce(client, "kept", bytes(1000), old_ms)
            await produce(client, "trimmed", bytes(1000), old_ms)
        with anyio.fail_after(DEADLINE_SECONDS):
            while await earliest(client, "trimmed") < 16:  # noqa: ASYNC110 - asks a broker
                await anyio.sleep(0.02)
        assert await earliest(client, "kept") == 0, "a topic without such a limit lost records"


class JumpingClock:
    """The calendar is set to next year as soon as the broker serves."""

    def __init__(self) -> None:
        self.ahead_ms = 0

    def now_ms(self) -> int:
        return NOW_MS + self.ahead_ms

    def monotonic_ms(self) -> int:
        return 0


async def test_retention_does_not_believe_a_jump_of_the_clock_right_after_the_start() -> None:
    clock = JumpingClock()
    seen: list[int] = []
    retained = anyio.Event()

    def apply_retention(now_ms: int, high_watermark: int, held_from: int) -> None:
        seen.append(now_ms)
        retained.set()

    log = SimpleNamespace(apply_retention=apply_retention, expire_producers=lambda now_ms: 0)
    node: Any = SimpleNamespace(
        config=BrokerConfig.from_properties({"log.retention.check.interval.ms": "1"}),
        partitions=MagicMock(
            local_replicas=lambda: [SimpleNamespace(topic="kept", log=log, high_watermark=0)]
        ),
        holds=RetentionHolds(MetadataImage(), MagicMock()),
        expiry=ExpiryTime(),
        directory=SimpleNamespace(note_clock_ahead=lambda **times: None),
        reserve=SimpleNamespace(keep=lambda: None),
    )
    node.expiry.at(now_ms=NOW_MS, monotonic_ms=0)  # As a node does when it opens.
    memory: Any = None
    housekeeping = Housekeeping(node, set(), memory, clock)
    clock.ahead_ms = 9 * HOUR_MS
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(housekeeping.run)
        await retained.wait()
        tasks.cancel_scope.cancel()
    assert seen[0] == NOW_MS


class MovedClock(SystemClock):
    """The machine's clocks, some time later; somebody may have set the calendar ahead."""

    def __init__(self) -> None:
        self.later_ms = 0
        self.ahead_ms = 0

    def now_ms(self) -> int:
        return super().now_ms() + self.later_ms + self.ahead_ms

    def monotonic_ms(self) -> int:
        return super().monotonic_ms() + self.later_ms


async def test_a_start_with_the_clock_ahead_deletes_nothing_for_an_hour(tmp_path: Path) -> None:
    clock = MovedClock()
    config = BrokerConfig.from_properties(
        {
            "log.dirs": str(tmp_path),
            "listeners": "PLAINTEXT://127.0.0.1:0",
            "connections.max.idle.ms": "-1",
            "log.retention.check.interval.ms": "20",
            "offsets.retention.check.interval.ms": "20",
        }
    )
    async with (
        BrokerServer(config, clock=clock) as server,
        await RawClient.connect(server.bootstrap) as client,
    ):
        await create(client, "kept")
        await create(client, "full", segment_bytes="1500", retention_bytes="1500")
        await produce(client, "kept", b"v", clock.now_ms())
        await commit_offset(client, "kept", 1)

    clock.ahead_ms = 720 * HOUR_MS
    async with BrokerServer(config, clock=clock):
        pass  # A restart does not make it true.
    async with (
        BrokerServer(config, clock=clock) as server,
        await RawClient.connect(server.bootstrap) as client,
    ):
        for number in range(10):  # Retention is at work.
            await produce(client, "full", bytes(1000), clock.now_ms())
            await until(partial(is_trimmed, client, "full", number - 1))
        assert await earliest(client, "kept") == 0
        assert await committed_offset(client, "kept") == 1
        clock.later_ms = 3_600_000
        await until(lambda: is_trimmed(client, "kept", 1))
        await until(lambda: has_no_offset(client, "kept"))


async def is_trimmed(client: RawClient, topic: str, offset: int) -> bool:
    return await earliest(client, topic) >= offset


async def has_no_offset(client: RawClient, topic: str) -> bool:
    return await committed_offset(client, topic) == -1


async def commit_offset(client: RawClient, topic: str, offset: int) -> None:
    """For the group `g`, which has no members."""
    find, commit = messages.find_coordinator, messages.offset_commit
    await client.call(FIND_COORDINATOR, 4, find.FindCoordinatorRequest(coordinator_keys=("g",)))
    row = commit.OffsetCommitRequestPartition(partition_index=0, committed_offset=offset)
    wanted = commit.OffsetCommitRequestTopic(name=topic, partitions=(row,))
    request = commit.OffsetCommitRequest(
        group_id="g", generation_id_or_member_epoch=-1, member_id="", topics=(wanted,)
    )

    async def is_committed() -> bool:
        response = await client.call(OFFSET_COMMIT, 8, request)
        return response.topics[0].partitions[0].error_code is ErrorCode.none

    await until(is_committed)


async def committed_offset(client: RawClient, topic: str) -> int:
    m = messages.offset_fetch
    wanted = m.OffsetFetchRequestTopic(name=topic, partition_indexes=(0,))
    request = m.OffsetFetchRequest(group_id="g", topics=(wanted,))
    response = await client.call(OFFSET_FETCH, 7, request)
    offset: int = response.topics[0].partitions[0].committed_offset
    return offset


async def test_an_idle_connection_is_closed_and_a_busy_one_is_not() -> None:
    async with (
        Broker(properties={"connections.max.idle.ms": "400"}) as broker,
        await RawClient.connect(broker.bootstrap) as idle,
        await RawClient.connect(broker.bootstrap) as busy,
    ):
        await create(idle, "a")
        with anyio.fail_after(DEADLINE_SECONDS):
            async with anyio.create_task_group() as tasks:

                async def keep_busy() -> None:
                    while True:
                        await earliest(busy, "a")
                        await anyio.sleep(0.05)

                tasks.start_soon(keep_busy)
                with pytest.raises(anyio.EndOfStream):
                    await idle.receive_frame()
                tasks.cancel_scope.cancel()


async def test_with_fsync_durability_records_are_acknowledged_and_there() -> None:
    async with (
        Broker(properties={"durability": "fsync"}) as broker,
        await RawClient.connect(broker.bootstrap) as client,
    ):
        await create(client, "safe")
        offsets = [await produce(client, "safe", b"v", 1_700_000_000_000) for _ in range(5)]
        assert offsets == [0, 1, 2, 3, 4]


async def test_full_segments_are_flushed_and_their_end_is_noted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """So that recovery has to look at the last ones only, whatever happens to the broker."""
    monkeypatch.setattr("flowlog.broker.maintenance.housekeeping.FLUSH_CHECK_MS", 20)
    async with (
        Broker(data_dir=tmp_path, properties={"durability": "replicated"}) as broker,
        await RawClient.connect(broker.bootstrap) as client,
    ):
        await create(client, "a", segment_bytes="3000")
        for _ in range(20):
            await produce(client, "a", bytes(1000), 1_700_000_000_000)
        with anyio.fail_after(DEADLINE_SECONDS):
            while recovery_point(tmp_path) != 18:  # noqa: ASYNC110 - a file changes
                await anyio.sleep(0.02)


async def test_a_busy_log_gets_a_recovery_point_inside_its_segment(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("flowlog.broker.maintenance.housekeeping.POINT_INTERVAL_MS", 20)
    async with (
        Broker(data_dir=tmp_path) as broker,
        await RawClient.connect(broker.bootstrap) as client,
    ):
        await create(client, "a")
        for _ in range(256):
            await produce(client, "a", bytes(100), 1_700_000_000_000)
        with anyio.fail_after(DEADLINE_SECONDS):
            while not await anyio.to_thread.run_sync(has_point, tmp_path):  # noqa: ASYNC110
                await anyio.sleep(0.02)
        assert recovery_point(tmp_path) == 256


def has_point(data_dir: Path) -> bool:
    return any(data_dir.glob("*/recovery-point"))


def recovery_point(data_dir: Path) -> int:
    """Of the only topic, as the disk has it; the metadata log has an id of its own."""
    offsets = read_offsets(OsFiles(), str(data_dir), RECOVERY_POINTS) or {}
    return max((o for (topic_id, _), o in offsets.items() if topic_id.int > 1), default=0)
