"""Records that a client got wrong are refused or reported, and cost others nothing."""

from __future__ import annotations

import random
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import anyio
import pytest
from kio.schema.errors import ErrorCode

from flowlog.broker.embedded import Broker
from flowlog.broker.storage import partition_log, record_reading
from flowlog.records import native
from flowlog.records.batch import Codec
from flowlog.records.builder import build_batch
from flowlog.records.compression import compress_chunks
from flowlog.records.record import Record
from flowlog.testing.broker_process import BrokerProcess
from flowlog.wire import messages
from tests.broker.disk_client import create, fetch
from tests.broker.raw_client import RawClient
from tests.records.malformed import (
    GOOD,
    MALFORMED,
    MANY_CUT_SHORT,
    NOW_MS,
    OFFSETS,
    RECORDS,
    changed,
    hostile,
)

pytestmark = pytest.mark.anyio

PRODUCE, LIST_OFFSETS = 0, 2
DEADLINE_SECONDS = 60
MIB = 1 << 20


def a_produce(topic: str, *batches: bytes) -> Any:
    """A batch for each partition, from 0 on."""
    m = messages.produce
    rows = [m.PartitionProduceData(index=i, records=batch) for i, batch in enumerate(batches)]
    data = m.TopicProduceData(name=topic, partition_data=rows)
    return m.ProduceRequest(acks=-1, timeout_ms=9000, topic_data=[data])


async def produce(client: RawClient, topic: str, batch: bytes) -> Any:
    """The answer's row."""
    response = await client.call(PRODUCE, 9, a_produce(topic, batch))
    return response.responses[0].partition_responses[0]


async def offset_at(client: RawClient, topic: str, timestamp_ms: int) -> Any:
    m = messages.list_offsets
    row = m.ListOffsetsPartition(partition_index=0, timestamp=timestamp_ms)
    wanted = m.ListOffsetsTopic(name=topic, partitions=[row])
    response = await client.call(
        LIST_OFFSETS, 7, m.ListOffsetsRequest(replica_id=-1, topics=[wanted])
    )
    return response.topics[0].partitions[0]


def many(count: int, *, codec: Codec = Codec.GZIP, sequence: int = 0) -> bytes:
    records = [Record(b"k", b"v", (), NOW_MS + n) for n in range(count)]
    return build_batch(
        records, codec=codec, producer_id=7, producer_epoch=0, base_sequence=sequence
    )


@pytest.fixture
def in_threads(monkeypatch: pytest.MonkeyPatch) -> None:
    """Thousands of compressed records are read in a thread, with the native codec too."""
    monkeypatch.setattr(record_reading, "NATIVE_HERE_MAX", (1000,) * len(Codec))


@pytest.fixture
def without_codec(monkeypatch: pytest.MonkeyPatch) -> None:
    """Large batches are stored unread."""
    monkeypatch.setattr(native, "codec", None)


@pytest.fixture
def held(monkeypatch: pytest.MonkeyPatch, in_threads: None) -> Iterator[threading.Event]:
    """Threads that read records wait for this event."""
    event = threading.Event()
    work = partition_log.conform_in_thread

    def wait_first(*args: Any) -> Any:
        assert event.wait(DEADLINE_SECONDS)
        return work(*args)

    monkeypatch.setattr(partition_log, "conform_in_thread", wait_first)
    yield event
    event.set()


async def test_a_batch_that_takes_long_to_read_holds_up_nobody_else(
    broker: Broker, held: threading.Event
) -> None:
    async with (
        await RawClient.connect(broker.bootstrap) as slow,
        await RawClient.connect(broker.bootstrap) as other,
    ):
        await create(other, "compacted", cleanup_policy="compact")
        with anyio.fail_after(DEADLINE_SECONDS):
            await slow.send(PRODUCE, 9, a_produce("compacted", many(5000)))
            assert (await produce(other, "compacted", GOOD)).base_offset == 0
            held.set()
            _, response = await slow.receive(PRODUCE, 9)
    assert response.responses[0].partition_responses[0].base_offset == 3


async def test_a_producers_batches_stay_in_order_when_some_are_read_in_a_thread(
    broker: Broker, held: threading.Event
) -> None:
    sizes = [5, 3000, 1, 2, 4000, 6]
    async with await RawClient.connect(broker.bootstrap) as client:
        await create(client, "compacted", cleanup_policy="compact")
        sequence = 0
        for size in sizes:
            await client.send(PRODUCE, 9, a_produce("compacted", many(size, sequence=sequence)))
            sequence += size
        held.set()
        rows = []
        with anyio.fail_after(DEADLINE_SECONDS):
            for _ in sizes:
                _, response = await client.receive(PRODUCE, 9)
                rows.append(response.responses[0].partition_responses[0])
    assert [row.error_code for row in rows] == [ErrorCode.none] * len(sizes)
    assert [row.base_offset for row in rows] == [sum(sizes[:n]) for n in range(len(sizes))]


@pytest.mark.usefixtures("in_threads")
async def test_nothing_in_a_request_overtakes_a_batch_that_is_read_first(broker: Broker) -> None:
    """Two rows of one partition, which Kafka's clients never send: sequences tell their order."""
    request = a_produce("compacted", many(3000), many(2, sequence=3000))
    for row in request.topic_data[0].partition_data:
        row.index = 0
    async with await RawClient.connect(broker.bootstrap) as client:
        await create(client, "compacted", cleanup_policy="compact")
        response = await client.call(PRODUCE, 9, request)
    rows = response.responses[0].partition_responses
    assert [(row.error_code, row.base_offset) for row in rows] == [(0, 0), (0, 3000)]


@pytest.mark.parametrize("count", [4, 4000], ids=["few", "many"])
async def test_rejected_records_are_named(broker: Broker, count: int) -> None:
    """KIP-467; a client tells the others that their batch had a bad record."""
    records = [Record(b"k", b"v", (), NOW_MS)] * count
    records[1] = records[3] = Record(None, b"v", (), NOW_MS)
    async with await RawClient.connect(broker.bootstrap) as client:
        await create(client, "compacted", cleanup_policy="compact")
        row = await produce(client, "compacted", build_batch(records))
    assert row.error_code is ErrorCode.invalid_record
    assert [error.batch_index for error in row.record_errors] == [1, 3]
    assert (row.base_offset, row.log_start_offset) == (-1, 0)


async def test_a_time_is_found_in_a_batch_that_is_read_in_a_thread(broker: Broker) -> None:
    async with await RawClient.connect(broker.bootstrap) as client:
        await create(client, "topic")
        await produce(client, "topic", many(5000))
        found = await offset_at(client, "topic", NOW_MS + 4321)
        latest = await offset_at(client, "topic", -3)
        none = await offset_at(client, "topic", NOW_MS + 5000)
    assert (found.offset, found.timestamp) == (4321, NOW_MS + 4321)
    assert (latest.offset, latest.timestamp) == (4999, NOW_MS + 4999)
    assert none.offset == -1


@pytest.mark.usefixtures("without_codec")
async def test_a_time_beyond_all_numbers_is_answered_with_the_greatest(broker: Broker) -> None:
    """Base and delta are the client's; the header's latest timestamp hides their sum."""
    greatest = 2**63 - 1
    records = [Record(b"k", b"v", (), 0)] * 50  # So many are not read when they come.
    far = build_batch([*records, Record(b"k", b"v", (), greatest)])
    batch = changed(far, base_timestamp_ms=5, max_timestamp_ms=NOW_MS)
    async with await RawClient.connect(broker.bootstrap) as client:
        await create(client, "topic")
        row = await produce(client, "topic", batch)
        assert row.error_code is ErrorCode.none
        found = await offset_at(client, "topic", NOW_MS)
    assert (found.offset, found.timestamp) == (50, greatest)
    assert found.error_code is ErrorCode.none


async def test_a_small_batch_of_malformed_records_is_refused_by_every_topic(broker: Broker) -> None:
    """Consumers would stop at it, or pass over records of others behind it."""
    async with await RawClient.connect(broker.bootstrap) as client:
        await create(client, "topic")
        for name, batch in (RECORDS | OFFSETS).items():
            row = await produce(client, "topic", batch)
            assert row.error_code is ErrorCode.invalid_record, name
        assert (await produce(client, "topic", GOOD)).base_offset == 0


@pytest.mark.usefixtures("without_codec")
async def test_a_consumer_that_cannot_get_past_a_batch_hears_why(
    broker: Broker, caplog: pytest.LogCaptureFixture
) -> None:
    """librdkafka fetches what it cannot read again and again, without a word."""
    async with await RawClient.connect(broker.bootstrap) as client:
        await create(client, "topic")
        await produce(client, "topic", GOOD)
        await produce(client, "topic", MANY_CUT_SHORT)
        await produce(client, "topic", GOOD)
        for offset in (0, 3, 103):
            first = await fetch(client, "topic", offset)
            again = [await fetch(client, "topic", offset) for _ in range(3)]
            assert first.error_code is ErrorCode.none
            wanted = ErrorCode.corrupt_message if offset == 3 else ErrorCode.none
            assert {row.error_code for row in again} == {wanted}
    (line,) = [r.getMessage() for r in caplog.records if "unreadable" in r.getMessage()]
    assert "topic-0" in line
    assert "offsets 3 to 102" in line
    assert "resume at 103" in line


@pytest.mark.skipif(not Path("/proc/self/statm").exists(), reason="memory is read from /proc")
@pytest.mark.thorough
async def test_hostile_batches_cost_no_memory_and_others_are_served(tmp_path: Path) -> None:
    rng = random.Random(20)
    zeros = [
        changed(GOOD, compress_chunks(c, [bytes(MIB)] * 150, max_bytes=99 * MIB), attributes=c)
        for c in Codec
        if c is not Codec.NONE
    ]
    batches = [*MALFORMED.values(), *(hostile(rng) for _ in range(100)), *zeros * 6]
    topics = {
        "plain": {},
        "compacted": {"cleanup_policy": "compact"},
        "packed": {"compression_type": "lz4"},
        "unpacked": {"compression_type": "uncompressed", "max_message_bytes": str(9 * MIB)},
    }
    with BrokerProcess(tmp_path) as process:
        async with (
            await RawClient.connect(process.bootstrap) as attacker,
            await RawClient.connect(process.bootstrap) as client,
        ):
            for name, configs in topics.items():
                await create(client, name, **configs)
                await produce(client, name, GOOD)
            before = resident_mib(process)
            for batch in batches:
                for name in topics:
                    await produce(attacker, name, batch)
                    await offset_at(attacker, name, rng.choice((-3, NOW_MS + 1, 2**62)))
                assert (await offset_at(client, "plain", NOW_MS)).offset == 0
            for name in topics:
                assert (await produce(client, name, GOOD)).error_code is ErrorCode.none
            assert resident_mib(process) - before < 30, "MiB"


def resident_mib(process: BrokerProcess) -> int:
    pages = int(Path(f"/proc/{process.pid}/statm").read_text().split()[1])
    return pages * 4096 // MIB
