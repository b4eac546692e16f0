"""Fetch (API key 1): read batches from partitions, waiting for some where there are none.

Versions 4-18. v5 adds the log start, v7 sessions (KIP-227), v9 leader epochs, v11 racks and reading
from followers (KIP-392), v12 divergence (KIP-595), v13 topic ids, v16 leader hints (KIP-951);
the other versions from 15 on concern followers.
Byte limits are soft: the first batch of the first partition that has data comes whole (KIP-74).
A session names its partitions once and is answered with what changed (`FetchSession`).
A client that asks again for what it was just given may be unable to read it, and some say nothing
of that: the batch is checked then, and a bad one answered with an error.
Source: FetchRequest.json in apache/kafka.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final, NamedTuple, cast

from kio.schema.errors import ErrorCode

from flowlog.broker.config.broker_keys import RACK_AWARE
from flowlog.broker.handlers.common.context import Body, RequestContext
from flowlog.broker.handlers.common.leader_hints import add_leader_hints
from flowlog.broker.handlers.common.replica_fetch import (
    fetch_for_follower,
    fetch_metadata,
    is_for_metadata,
    leader_endpoint,
)
from flowlog.broker.replication.fetch_sessions import NO_SESSION, FetchSession
from flowlog.broker.replication.partition import READ_COMMITTED, FetchWaiter, Partition
from flowlog.broker.storage.log_reader import NO_LIMIT
from flowlog.broker.storage.segment.lookup import RangeCheck
from flowlog.broker.storage.stored_records import StoredRecords
from flowlog.errors import KafkaError
from flowlog.logs import RARELY
from flowlog.wire.fetch import (
    FetchPartition,
    FetchPartitionResult,
    FetchRequest,
    FetchTopic,
    FetchTopicResult,
    NodeEndpoint,
    read_fetch_request,
    write_fetch_response,
)

logger = logging.getLogger(__name__)

API_KEY: Final = 1
VERSIONS: Final = (4, 18)
UNKNOWN_EPOCH: Final = -1
READS_FOLLOWERS_SINCE: Final = 11
LEADER_HINTS_SINCE: Final = 16
CHECK_MAX_BYTES: Final = 256 * 1024
"""More than this is checked in a thread before it is served: a millisecond or two of small batches."""
READ_ALWAYS_BYTES: Final = 16 * 1024
"""So little of a partition is read at once, however much the response holds already."""

read_request = read_fetch_request


class Given(NamedTuple):
    """Records for the client: what was asked for, and the row that has them."""

    partition: Partition
    offset: int
    records: bytes | StoredRecords
    row: FetchPartitionResult


@dataclass(slots=True)
class Fetched:
    """What one look at the partitions gave."""

    error_code: int = 0
    session_id: int = NO_SESSION
    topics: list[FetchTopicResult] = field(default_factory=list)
    partitions: list[Partition] = field(default_factory=list)
    size_bytes: int = 0
    is_urgent: bool = False  # an error or a divergence: no use in waiting for records
    to_check: list[tuple[Partition, RangeCheck]] = field(default_factory=list)
    """What was left out because its checksums take too long to verify on the event loop."""
    given: list[Given] = field(default_factory=list)
    endpoints: Sequence[NodeEndpoint] = ()
    """Where the leaders listen that the rows name."""


def handle(request: FetchRequest, context: RequestContext) -> Fetched | Awaitable[Fetched]:
    if request.replica_id >= 0 and context.services.cluster is not None:
        if is_for_metadata(request):
            return _metadata_for_node(request, context)
        return fetch_for_follower(request, context, lambda topics: Fetched(topics=topics))
    try:
        session = context.services.fetch_sessions.session_of(request)
    except KafkaError as error:
        return Fetched(error_code=error.error_code)
    if session is not None:
        request.topics = session.topics()
    fetched = _look(request, context, check_max_bytes=CHECK_MAX_BYTES)
    if fetched.to_check:
        return _check_first(request, context, fetched, session)
    return _answer(request, context, fetched, session)


async def _metadata_for_node(request: FetchRequest, context: RequestContext) -> Fetched:
    try:
        topics = await fetch_metadata(request, context)
        return Fetched(topics=topics, endpoints=leader_endpoint(context.cluster))
    except KafkaError as error:
        return Fetched(error_code=error.error_code)


async def _check_first(
    request: FetchRequest,
    context: RequestContext,
    fetched: Fetched,
    session: FetchSession | None,
) -> Fetched:
    """Have checksums verified in a thread, and look again."""
    for partition, check in fetched.to_check:
        with suppress(KafkaError, OSError):  # The next look says so in its row.
            await partition.log.reader.run_check(check)
    answer = _answer(request, context, _look(request, context), session)
    return answer if isinstance(answer, Fetched) else await answer


def _answer(
    request: FetchRequest,
    context: RequestContext,
    fetched: Fetched,
    session: FetchSession | None,
) -> Fetched | Awaitable[Fetched]:
    if _is_enough(fetched, request):
        return _told(fetched, session, context)
    # Watch before anything else is served: a produce in between must wake this fetch.
    waiter = FetchWaiter(
        request.min_bytes - fetched.size_bytes,
        reads_committed=request.isolation_level == READ_COMMITTED,
    )
    for partition in fetched.partitions:
        partition.watch(waiter)
    return _wait(request, context, fetched, waiter, session)


def write_response(version: int, fetched: Fetched) -> Body:
    body = write_fetch_response(
        version,
        fetched.topics,
        error_code=fetched.error_code,
        session_id=fetched.session_id,
        node_endpoints=fetched.endpoints,
    )
    return cast(Body, body)


def _told(
    fetched: Fetched, session: FetchSession | None, context: RequestContext
) -> Fetched | Awaitable[Fetched]:
    """What of it the client is to be told."""
    last = context.client.fetched
    again = []
    for given in fetched.given:
        before = last.get(given.partition)
        if before == given.offset:
            again.append(given)
        elif before != ~given.offset:
            last[given.partition] = given.offset
    if again:
        return _check_again(again, fetched, session, context)
    return _changes(fetched, session)


async def _check_again(
    again: list[Given],
    fetched: Fetched,
    session: FetchSession | None,
    context: RequestContext,
) -> Fetched:
    """Answer with an error where a client does not get on because it cannot."""
    for partition, offset, records, row in again:
        try:
            if isinstance(records, StoredRecords):
                records = partition.log.reader.read(
                    offset, max_bytes=0
                )  # The first batch is enough.
            await partition.log.reader.check_records(records)
        except KafkaError as error:
            row.error_code, row.records = error.error_code, b""
        else:
            context.client.fetched[partition] = ~offset
    return _changes(fetched, session)


def _changes(fetched: Fetched, session: FetchSession | None) -> Fetched:
    if session is not None:
        fetched.session_id = session.session_id
        fetched.topics = session.changes(fetched.topics)
    return fetched


def _is_enough(fetched: Fetched, request: FetchRequest) -> bool:
    return (
        fetched.size_bytes >= request.min_bytes
        or fetched.is_urgent
        or request.max_wait_ms <= 0
        or not fetched.partitions
    )


async def _wait(
    request: FetchRequest,
    context: RequestContext,
    fetched: Fetched,
    waiter: FetchWaiter,
    session: FetchSession | None,
) -> Fetched:
    """Park until enough bytes have come in, at the latest for the client's longest wait."""
    try:
        await context.wait(waiter, request.max_wait_ms)
    finally:
        for partition in fetched.partitions:
            partition.unwatch(waiter)
    if context.client.is_gone:
        return Fetched()
    told = _told(_look(request, context), session, context)
    return told if isinstance(told, Fetched) else await told


def _look(
    request: FetchRequest, context: RequestContext, *, check_max_bytes: int = NO_LIMIT
) -> Fetched:
    """Read what is there now, within the byte limits.

    Records of which more than `check_max_bytes` have to be checked first are left out.
    """
    fetched = Fetched()
    room_bytes = min(request.max_bytes, context.services.fetch_max_bytes)
    read_max_bytes = context.services.read_max_bytes
    for topic in request.topics:
        rows = []
        for wanted in topic.partitions:
            row = FetchPartitionResult(wanted.index)
            try:
                partition = _find(topic, wanted.index, context)
                room = room_bytes - fetched.size_bytes
                _read(
                    partition,
                    wanted,
                    row,
                    request,
                    context,
                    room,
                    fetched,
                    check_max_bytes,
                    read_max_bytes,
                )
            except KafkaError as error:
                row = FetchPartitionResult(wanted.index, error.error_code)
                fetched.is_urgent = True
            except OSError as error:
                logger.error("%s: cannot read: %s", partition.log.name, error, extra=RARELY)
                row.error_code = ErrorCode.kafka_storage_error
                fetched.is_urgent = True
            rows.append(row)
        fetched.topics.append(FetchTopicResult(topic.name, topic.topic_id, rows))
    if fetched.is_urgent and context.version >= LEADER_HINTS_SINCE:
        fetched.endpoints = add_leader_hints(fetched.topics, context)
    return fetched


def _find(topic: FetchTopic, index: int, context: RequestContext) -> Partition:
    partitions = context.services.partitions
    try:
        if topic.name is None:
            return partitions.find_by_id(topic.topic_id, index)
        return partitions.find(topic.name, index)
    except KafkaError as error:
        is_led_elsewhere = error.error_code is ErrorCode.not_leader_or_follower
        if not is_led_elsewhere or context.version < READS_FOLLOWERS_SINCE:
            raise
        return partitions.follower_replica(topic.name, topic.topic_id, index)


def _nearer_replica(
    partition: Partition, offset: int, rack: str, context: RequestContext
) -> int | None:
    """A follower in the client's rack that has what it asks for; None if this one will do."""
    services, brokers = context.services, context.services.metadata.brokers
    if partition.replicas is None or services.config.string("replica.selector.class") != RACK_AWARE:
        return None
    if services.config.string("broker.rack") == rack:
        return None
    able = partition.replicas.in_sync_with(offset)
    return next((n for n in able if n in brokers and brokers[n].rack == rack), None)


def _read(
    partition: Partition,
    wanted: FetchPartition,
    row: FetchPartitionResult,
    request: FetchRequest,
    context: RequestContext,
    room_bytes: int,
    fetched: Fetched,
    check_max_bytes: int,
    read_max_bytes: int,
) -> None:
    partition.check_leader_epoch(wanted.current_leader_epoch)
    fetched.partitions.append(partition)
    row.high_watermark = partition.high_watermark
    row.last_stable_offset = partition.last_stable_offset
    row.log_start_offset = partition.log.log_start_offset
    if request.isolation_level == READ_COMMITTED:
        row.aborted_transactions = ()
    if wanted.last_fetched_epoch != UNKNOWN_EPOCH and _diverges(partition, wanted, row):
        fetched.is_urgent = True
        return
    if request.rack_id:
        nearer = _nearer_replica(partition, wanted.fetch_offset, request.rack_id, context)
        if nearer is not None:
            row.preferred_read_replica = nearer
            fetched.is_urgent = True
            return
    is_first = fetched.size_bytes == 0
    end_offset = partition.readable_end(request.isolation_level)
    if wanted.fetch_offset == end_offset or (room_bytes <= 0 and not is_first):
        return
    records = partition.log.reader.maybe_read(
        wanted.fetch_offset,
        end_offset=end_offset,
        max_bytes=min(wanted.max_bytes, room_bytes),
        min_one_batch=is_first,
        check_max_bytes=check_max_bytes,
        read_max_bytes=max(read_max_bytes - fetched.size_bytes, READ_ALWAYS_BYTES),
    )
    if isinstance(records, RangeCheck):
        fetched.to_check.append((partition, records))
        fetched.size_bytes += records.size_bytes
        return
    row.records = records if isinstance(records, bytes) else (records,)
    if request.isolation_level == READ_COMMITTED:
        row.aborted_transactions = partition.aborted_transactions(wanted.fetch_offset, records)
    if records:
        fetched.given.append(Given(partition, wanted.fetch_offset, records, row))
        fetched.size_bytes += len(records)


def _diverges(partition: Partition, wanted: FetchPartition, row: FetchPartitionResult) -> bool:
    """Whether the client's last epoch ended, in this log, before where the client stands."""
    epoch, end_offset = partition.end_offset_for(wanted.last_fetched_epoch)
    if end_offset == UNKNOWN_EPOCH:
        raise KafkaError(ErrorCode.offset_out_of_range)
    if epoch < wanted.last_fetched_epoch or end_offset < wanted.fetch_offset:
        row.diverging_epoch = (epoch, end_offset)
        return True
    return False
