"""Producers, group members and a reader. Each checks its responses against what the others know."""

from __future__ import annotations

import asyncio
import itertools
import random
from collections import Counter, defaultdict
from collections.abc import Coroutine, Iterator, Mapping, Sequence
from types import SimpleNamespace
from typing import Any, Final

from kio.schema.errors import ErrorCode

from flowlog.records.batch import end_offset_of, iter_batches
from flowlog.records.builder import build_batch
from flowlog.records.record import Record, iter_records
from flowlog.wire import messages

from .client import GROUP_KEY, PARTITIONS, TOPIC, TRANSACTION_KEY, TRIMMED, Client, Target

PRODUCE, FETCH, OFFSET_COMMIT, OFFSET_FETCH = (0, 12), (1, 10), (8, 9), (9, 7)
CREATE_TOPICS, INIT_PRODUCER_ID, END_TXN, TXN_OFFSET_COMMIT = (19, 7), (22, 5), (26, 5), (28, 5)
HEARTBEAT, DELETE_RECORDS = (68, 1), (21, 2)
TXN, MEMBERS = "txn", "members"
TXN_COORDINATOR: Final = (TRANSACTION_KEY, TXN)
ENDS_TRANSACTION: Final = {
    ErrorCode.invalid_producer_epoch,
    ErrorCode.invalid_txn_state,
    ErrorCode.producer_fenced,
    ErrorCode.transaction_abortable,
}
"""Expected once a transaction has timed out."""
NOT_IDEMPOTENT: Final = SimpleNamespace(producer_id=-1, producer_epoch=-1)
ENDS_MEMBERSHIP: Final = {ErrorCode.unknown_member_id, ErrorCode.fenced_member_epoch}

Place = tuple[int, int]
"""Partition and offset."""


class Workload:
    """All records and committed offsets are numbers from one counter."""

    def __init__(self, node_ids: Sequence[int], settings: Mapping[str, str] = {}) -> None:
        self._settings = settings
        self.is_stopping = False
        self.progress = Counter[str]()
        self._node_ids = node_ids
        self._numbers = itertools.count(1)
        self._acknowledged: dict[Place, int] = {}
        self._seen: dict[Place, int] = {}
        self._commits_sent: set[int] = set()
        """The transactions that may have been committed."""
        self._last_committed = -1
        """The newest transaction whose commit was acknowledged."""
        self._plain: set[int] = set()
        self._committed_offsets: set[int] = set()
        self._owners: dict[tuple[int, int], str] = {}

    async def run(self) -> None:
        """Work until `is_stopping`, then check the final state."""
        client, m = Client(self._node_ids), messages.create_topics
        configs = tuple(m.CreatableTopicConfig(name=k, value=v) for k, v in self._settings.items())
        topic = m.CreatableTopic(
            name=TOPIC, num_partitions=TRIMMED + 1, replication_factor=3, configs=configs
        )
        request = m.CreateTopicsRequest(topics=(topic,))
        created = await client.call(None, CREATE_TOPICS, request, lambda r: r.topics[0])
        assert not created.error_code, created
        await asyncio.gather(*self._jobs())
        await self._check_outcome(client)

    def _jobs(self) -> Sequence[Coroutine[Any, Any, None]]:
        return (
            *map(self._produce, PARTITIONS),
            *map(self._read, PARTITIONS),
            *map(self._be_member, "ab"),
            self._transact(),
            self._trim(),
        )

    async def _pause(self) -> bool:
        await asyncio.sleep(random.random() ** 2)
        return not self.is_stopping

    # Producers

    async def _produce(self, partition: int) -> None:
        client, sequences = Client(self._node_ids), itertools.count()
        producer = await _init_producer(client, None)
        while await self._pause():
            self._plain.add(number := next(self._numbers))
            row = await _write(client, producer, partition, number, sequence=next(sequences))
            assert not row.error_code, f"an idempotent write failed: {row}"
            self._acknowledge({(partition, row.base_offset): number})
            self.progress[f"writes to {partition}"] += 1

    async def _trim(self, kept_max: int = 1) -> None:
        """Write and delete. Only the true leader acknowledges a write, and it names its log start."""
        client, m, deleted = Client(self._node_ids), messages.delete_records, 0
        while await self._pause():
            row = await _write(client, NOT_IDEMPOTENT, TRIMMED, 0, sequence=-1)
            assert not row.error_code, f"a write failed: {row}"
            assert row.log_start_offset >= deleted, f"records before {deleted} are back: {row}"
            offset = max(deleted, row.base_offset + 1 - kept_max + random.randint(0, kept_max))
            rows = (m.DeleteRecordsPartition(partition_index=TRIMMED, offset=offset),)
            topics = (m.DeleteRecordsTopic(name=TOPIC, partitions=rows),)
            request = m.DeleteRecordsRequest(topics=topics, timeout_ms=2_000)
            if not (await client.call(TRIMMED, DELETE_RECORDS, request, _first_row)).error_code:
                deleted = offset
                self.progress["deletions"] += 1

    def _acknowledge(self, records: dict[Place, int]) -> None:
        assert not records.keys() & self._acknowledged, f"two records at one offset: {records}"
        self._acknowledged |= records

    async def _transact(self) -> None:
        client, producer = Client(self._node_ids), None
        while await self._pause():
            producer = producer or await _init_producer(client, TXN)
            producer = await self._transaction(client, producer, next(self._numbers))
            if producer is not None and producer.error_code:
                assert producer.error_code in ENDS_TRANSACTION, producer
                producer = None
        await _init_producer(client, TXN)  # Returns once no transaction is left.

    async def _transaction(self, client: Client, producer: Any, number: int) -> Any:
        """Write the number everywhere. Return the last response; None if the producer "crashed"."""
        written = {}
        for partition in PARTITIONS:
            row = await _write(client, producer, partition, number, transactional_id=TXN)
            if row.error_code:
                return row
            written[partition, row.base_offset] = number
        await self._check_committed_offset(client)
        if (row := await _commit_in_transaction(client, producer, number)).error_code:
            return row
        if not await self._pause() or random.random() < 0.1:
            return None
        if commits := random.random() < 0.8:
            self._commits_sent.add(number)
        request = messages.end_txn.EndTxnRequest(committed=commits, **_identity(producer))
        response = await client.call(TXN_COORDINATOR, END_TXN, request)
        client.maybe_duplicate(TXN_COORDINATOR, END_TXN, request)
        if commits and not response.error_code:
            self._acknowledge(written)
            self._last_committed = number
            self.progress["transactions"] += 1
        return response

    async def _check_committed_offset(self, client: Client) -> None:
        """All earlier transactions have ended, so their offset must become stable and visible."""
        while (number := await _fetch_offset(client, TXN)) < self._last_committed:  # noqa: ASYNC110  # polls a broker
            await asyncio.sleep(0.1)  # A deposed coordinator may still answer.
        assert number == -1 or number in self._commits_sent, f"aborted offset: {number}"

    # Groups

    async def _be_member(self, name: str) -> None:
        """Heartbeat, and commit offsets while this member owns partition 0."""
        client, m = Client(self._node_ids), messages.consumer_group_heartbeat.request
        epoch, owned = 0, []
        while await self._pause():
            request = m.ConsumerGroupHeartbeatRequest(
                group_id=MEMBERS,
                member_id=name,
                member_epoch=epoch,
                rebalance_timeout_ms=10_000,
                subscribed_topic_names=(TOPIC,),
                topic_partitions=tuple(owned),
            )
            response = await client.call((GROUP_KEY, MEMBERS), HEARTBEAT, request)
            if response.error_code:
                assert response.error_code in ENDS_MEMBERSHIP, response
                epoch, owned = 0, []
                continue
            assert response.member_epoch >= epoch, "a member epoch went back"
            epoch = response.member_epoch
            if response.assignment is not None:
                rows = response.assignment.topic_partitions
                owned = [
                    m.TopicPartitions(topic_id=r.topic_id, partitions=r.partitions) for r in rows
                ]
            for partition in (index for row in owned for index in row.partitions):
                assert self._owners.setdefault((epoch, partition), name) == name, "two owners"
                if partition == 0:
                    await self._commit(client, name, epoch)

    async def _commit(self, client: Client, member: str, epoch: int) -> None:
        m, number = messages.offset_commit, next(self._numbers)
        rows = (m.OffsetCommitRequestPartition(partition_index=0, committed_offset=number),)
        request = m.OffsetCommitRequest(
            group_id=MEMBERS,
            member_id=member,
            generation_id_or_member_epoch=epoch,
            topics=(m.OffsetCommitRequestTopic(name=TOPIC, partitions=rows),),
        )
        row = await client.call((GROUP_KEY, MEMBERS), OFFSET_COMMIT, request, _first_row)
        if not row.error_code:
            self.progress["offset commits"] += 1
            self._committed_offsets.add(number)

    # Readers

    async def _read(self, partition: int) -> None:
        client, offset = Client(self._node_ids), 0
        while await self._pause():
            records, offset = await fetch_committed(client, partition, offset)
            self._note_seen(records)

    def _note_seen(self, records: dict[Place, int]) -> None:
        for place, number in records.items():
            assert number in self._plain or number in self._commits_sent, f"aborted read: {place}"
            assert self._seen.setdefault(place, number) == number, f"{place} has changed"

    async def _check_outcome(self, client: Client) -> None:
        log: dict[Place, int] = {}
        for partition in PARTITIONS:
            self._plain.add(last := next(self._numbers))
            await _write(client, await _init_producer(client, None), partition, last)
            offset = 0
            while last not in log.values():  # Never ends behind a hanging transaction.
                records, offset = await fetch_committed(client, partition, offset)
                log |= records
                await asyncio.sleep(0.1)
        self._note_seen(log)
        assert not (lost := self._acknowledged.items() - log.items()), f"lost: {lost}"
        assert not (gone := self._seen.items() - log.items()), f"read, then gone: {gone}"
        places = defaultdict(list)
        for (partition, _), number in log.items():
            places[number].append(partition)
        for number, found in places.items():
            is_once = len(found) == 1 if number in self._plain else found == list(PARTITIONS)
            assert is_once, f"duplicated or torn: {number} is in partitions {found}"
        last = max(places.keys() - self._plain, default=-1)
        assert await _fetch_offset(client, TXN) == last, "offsets and records differ"
        assert await _fetch_offset(client, MEMBERS) == max(self._committed_offsets, default=-1)


async def _init_producer(client: Client, name: str | None) -> Any:
    m = messages.init_producer_id
    request = m.InitProducerIdRequest(transactional_id=name, transaction_timeout_ms=8_000)
    target: Target = TXN_COORDINATOR if name else None
    response = await client.call(target, INIT_PRODUCER_ID, request)
    assert not response.error_code, response
    return response


def _identity(producer: Any) -> dict[str, Any]:
    return {
        "transactional_id": TXN,
        "producer_id": producer.producer_id,
        "producer_epoch": producer.producer_epoch,
    }


async def _write(
    client: Client,
    producer: Any,
    partition: int,
    number: int,
    *,
    sequence: int = 0,
    transactional_id: str | None = None,
) -> Any:
    batch = build_batch(
        [Record(None, b"%d" % number)],
        producer_id=producer.producer_id,
        producer_epoch=producer.producer_epoch,
        base_sequence=sequence,
        is_transactional=transactional_id is not None,
    )
    m = messages.produce
    rows = (m.PartitionProduceData(index=partition, records=batch),)
    request = m.ProduceRequest(
        transactional_id=transactional_id,
        acks=-1,
        timeout_ms=30_000,
        topic_data=(m.TopicProduceData(name=TOPIC, partition_data=rows),),
    )
    client.maybe_duplicate(partition, PRODUCE, request)
    return await client.call(
        partition, PRODUCE, request, lambda r: r.responses[0].partition_responses[0]
    )


async def _commit_in_transaction(client: Client, producer: Any, number: int) -> Any:
    m = messages.txn_offset_commit
    rows = (m.TxnOffsetCommitRequestPartition(partition_index=0, committed_offset=number),)
    topics = (m.TxnOffsetCommitRequestTopic(name=TOPIC, partitions=rows),)
    request = m.TxnOffsetCommitRequest(group_id=TXN, topics=topics, **_identity(producer))
    client.maybe_duplicate((GROUP_KEY, TXN), TXN_OFFSET_COMMIT, request)
    return await client.call((GROUP_KEY, TXN), TXN_OFFSET_COMMIT, request, _first_row)


async def _fetch_offset(client: Client, group: str) -> int:
    m = messages.offset_fetch
    topics = (m.OffsetFetchRequestTopic(name=TOPIC, partition_indexes=(0,)),)
    request = m.OffsetFetchRequest(group_id=group, topics=topics, require_stable=True)
    row = await client.call(
        (GROUP_KEY, group), OFFSET_FETCH, request, lambda r: r if r.error_code else _first_row(r)
    )
    return int(row.committed_offset)


def _first_row(response: Any) -> Any:
    return response.topics[0].partitions[0]


async def fetch_committed(
    client: Client, partition: int, offset: int
) -> tuple[dict[Place, int], int]:
    """The records that a read_committed consumer gets from one fetch, and its next offset."""
    m = messages.fetch.request
    rows = (m.FetchPartition(partition=partition, fetch_offset=offset, partition_max_bytes=2**20),)
    topics = (m.FetchTopic(topic=TOPIC, partitions=rows),)
    request = m.FetchRequest(max_wait_ms=500, min_bytes=1, isolation_level=1, topics=topics)
    row = await client.call(partition, FETCH, request, lambda r: r.responses[0].partitions[0])
    if row.error_code == ErrorCode.offset_out_of_range:  # A deposed leader: no epoch was sent.
        return {}, offset
    assert not row.error_code, row
    records = {(partition, one.offset): int(one.value or 0) for one in _committed_records(row)}
    return records, end_offset_of(row.records) if row.records else offset


def _committed_records(row: Any) -> Iterator[Record]:
    pending = sorted((one.first_offset, one.producer_id) for one in row.aborted_transactions or ())
    aborted = set()
    for batch in iter_batches(row.records or b""):
        while pending and pending[0][0] <= batch.last_offset:
            aborted.add(pending.pop(0)[1])
        if batch.is_control:
            aborted.discard(batch.producer_id)
        elif batch.producer_id not in aborted:
            yield from iter_records(batch, max_decompressed_bytes=2**20)
