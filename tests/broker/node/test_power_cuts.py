"""A broker with default settings loses power, while its clients live on and repeat their last request."""

import random
import threading
import time
from contextlib import asynccontextmanager
from copy import deepcopy
from dataclasses import dataclass, field, replace

import anyio
import pytest
from kio.schema.errors import ErrorCode

from flowlog.broker.config.broker_config import BrokerConfig
from flowlog.broker.coordinators import open_transactions
from flowlog.broker.server import BrokerServer
from flowlog.records.batch import iter_batches
from flowlog.records.builder import build_batch
from flowlog.records.record import Record, iter_records
from flowlog.wire import messages
from tests.broker.disk_client import create, produce, read
from tests.broker.raw_client import RawClient
from tests.fakes.files import MemoryFiles, MemoryInode
from tests.negative_controls import shown_by
from tests.waiting import DEADLINE_S

pytestmark = pytest.mark.anyio

NONE = ErrorCode.none
BUSY = (
    ErrorCode.not_coordinator,
    ErrorCode.coordinator_load_in_progress,
    ErrorCode.concurrent_transactions,
    ErrorCode.not_enough_replicas,  # What a Produce says for the others.
)
PARTITIONS = range(3)


@pytest.fixture(autouse=True)
def _cuts_leave_no_holes(monkeypatch):
    """A file keeps some of its first unsynced writes, as on ext4. A hole would count as damage."""

    def after_crash(inode, chance):
        left = MemoryInode(inode.durable)
        unsynced = list(inode.unsynced)
        for write in unsynced[: int(chance.random() * (len(unsynced) + 1))]:
            left.apply(write)
        left.durable, left.changed_ns = bytes(left.content), inode.changed_ns
        return left

    monkeypatch.setattr(MemoryInode, "after_crash", after_crash)


class Losing(random.Random):
    """The chance of a power cut that takes all that is not synced."""

    def random(self):
        return 0.0


@asynccontextmanager
async def serving(files, **properties):
    settings = {"listeners": "PLAINTEXT://127.0.0.1:0", "log.dirs": "/data", **properties}
    settings["transaction.state.log.num.partitions"] = "1"
    with anyio.fail_after(DEADLINE_S):
        async with (
            BrokerServer(BrokerConfig.from_properties(settings), files=files) as server,
            await RawClient.connect(server.bootstrap) as client,
        ):
            yield client


@pytest.mark.parametrize(
    ("properties", "topic", "is_kept"),
    [
        ({}, {}, True),
        ({}, {"flush_messages": "10000"}, True),
        ({"log.flush.interval.messages": "10000"}, {}, True),
        ({"durability": "replicated"}, {}, False),
        ({"durability": "replicated"}, {"flush_messages": "1"}, True),
    ],
)
async def test_only_durability_replicated_turns_syncs_off(properties, topic, is_kept):
    files = MemoryFiles()
    async with serving(files, **properties) as client:
        assert await create(client, "a", **topic) is NONE
        assert await produce(client, "a", b"sold") is NONE
        left = files.crash_clone(Losing())
    async with serving(left, **properties) as client:
        assert await read(client, "a") == [b"sold"] * is_kept


async def test_what_a_killed_broker_has_left_is_synced_before_it_is_served():
    files = MemoryFiles()
    async with serving(files, durability="replicated") as client:
        assert await create(client, "a") is NONE
        assert await produce(client, "a", b"unsynced") is NONE
        killed = deepcopy(files).after_kill()
    async with serving(killed) as client:
        assert await read(client, "a") == [b"unsynced"]
        left = killed.crash_clone(Losing())
    async with serving(left) as client:
        assert await read(client, "a") == [b"unsynced"]


@dataclass
class Producer:
    """A producer of transaction version 2, and the steps that it has yet to finish.

    A step is a transaction's number, and the partition to write to or the outcome.
    """

    producer_id: int
    epoch: int
    steps: list[tuple[int, int | bool]]
    committed: set[int] = field(default_factory=set)

    def copy(self):
        return replace(self, steps=list(self.steps), committed=set(self.committed))

    async def run(self, client):
        """Take the steps until one is refused."""
        while self.steps:
            number, step = self.steps[0]
            take = self._end if isinstance(step, bool) else self._write
            error = await take(client, number, step)
            if error is NONE:
                del self.steps[0]
            elif error not in BUSY:
                return

    async def _write(self, client, number, partition):
        batch = build_batch(
            [Record(None, b"%d" % number, (), round(time.time() * 1000))],
            base_sequence=0,
            is_transactional=True,
            producer_id=self.producer_id,
            producer_epoch=self.epoch,
        )
        m = messages.produce
        rows = [m.PartitionProduceData(index=partition, records=batch)]
        topics = [m.TopicProduceData(name="a", partition_data=rows)]
        request = m.ProduceRequest(
            transactional_id="t", acks=-1, timeout_ms=9000, topic_data=topics
        )
        return (await client.call(0, 12, request)).responses[0].partition_responses[0].error_code

    async def _end(self, client, number, is_commit):
        request = messages.end_txn.EndTxnRequest(
            transactional_id="t",
            committed=is_commit,
            producer_id=self.producer_id,
            producer_epoch=self.epoch,
        )
        answer = await client.call(26, 5, request)
        if answer.error_code is NONE:
            self.epoch = answer.producer_epoch
            self.committed |= {number} if is_commit else set()
        return answer.error_code


async def initialize(client):
    await client.call(10, 3, messages.find_coordinator.FindCoordinatorRequest(key="t", key_type=1))
    request = messages.init_producer_id.InitProducerIdRequest(
        transactional_id="t", transaction_timeout_ms=600_000
    )
    while (answer := await client.call(22, 4, request)).error_code in BUSY:
        pass
    assert answer.error_code is NONE
    return answer


async def committed_in(client, partition):
    """The numbers of the partition's committed transactions. None may be open."""
    m = messages.fetch
    rows = [m.FetchPartition(partition=partition, fetch_offset=0, partition_max_bytes=1 << 20)]
    request = m.FetchRequest(isolation_level=1, topics=[m.FetchTopic(topic="a", partitions=rows)])
    row = (await client.call(1, 11, request)).responses[0].partitions[0]
    assert row.last_stable_offset == row.high_watermark
    aborted = {transaction.first_offset for transaction in row.aborted_transactions or ()}
    return [
        int(record.value)
        for batch in iter_batches(row.records or b"")
        if not batch.is_control and batch.base_offset not in aborted
        for record in iter_records(batch, max_decompressed_bytes=1 << 20)
    ]


async def check_cuts(seed):
    """Cut the power before each write of some transactions, and let the producer go on."""
    chance = random.Random(seed)
    written = {number: chance.sample(PARTITIONS, chance.randint(1, 3)) for number in range(1, 5)}
    written[0] = list(PARTITIONS)  # It creates the files.
    steps = [
        (number, step)
        for number in sorted(written)
        for step in (*written[number], number == 0 or chance.random() < 0.8)
    ]
    files = MemoryFiles()
    cuts = []

    def cut(operation, path):
        is_append = operation == "write" and threading.current_thread() is threading.main_thread()
        if is_append and path.endswith(".log") and producer.committed:
            cuts.append((files.crash_clone(chance), producer.copy()))

    async with serving(files) as client:
        assert await create(client, "a", len(PARTITIONS)) is NONE
        given = await initialize(client)
        producer = Producer(given.producer_id, given.producer_epoch, steps)
        files.fail_when(cut)
        await producer.run(client)
        files.heal()
        assert not producer.steps, "a healthy producer is never refused"
    assert len(cuts) > 15
    for left, survivor in cuts:
        async with serving(left) as client:
            await survivor.run(client)
            await initialize(client)  # It ends the last transaction.
            for partition in PARTITIONS:
                wanted = [n for n in sorted(survivor.committed) if partition in written[n]]
                assert await committed_in(client, partition) == wanted


@pytest.mark.thorough
@pytest.mark.parametrize("seed", range(9))
async def test_a_transaction_is_whole_or_gone_after_a_crash_at_any_write(seed):
    await check_cuts(seed)


@pytest.mark.thorough
async def test_the_cuts_find_a_start_that_overlooks_the_next_transaction(monkeypatch):
    async def wait_for_nothing(*_):
        pass

    monkeypatch.setattr(open_transactions, "_complete_overtaken", wait_for_nothing)
    with shown_by(AssertionError, ExceptionGroup):
        for seed in range(9):
            await check_cuts(seed)
