"""Fetch (API key 1): read batches from partitions, waiting for some where there are none.

Versions 4-18. v5 adds the log start, v7 sessions (KIP-227), v9 leader epochs, v11 racks and reading
from followers (KIP-392), v12 divergence (KIP-595), v13 topic ids, v16 leader hints (KIP-951);
the other versions from 15 on concern followers.
Byte limits are soft: the first batch of the first partition that has data comes whole (KIP-74).
A session names its partitions once and is answered with what changed (`FetchSession`).
Some clients silently refetch a batch that they cannot decode. So a batch that is fetched twice is
checked, and a corrupt one gets an error.
Records in remote storage are served once they are in memory; the fetch waits for them as for new ones.
Source: FetchRequest.json in apache/kafka.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple, cast

import msgspec
from kio.schema.errors import ErrorCode

from flowlog.base.logs import RARELY
from flowlog.broker.config.broker_keys import RACK_AWARE
from flowlog.broker.handlers.common import throttling
from flowlog.broker.handlers.common.context import Body, RequestContext
from flowlog.broker.handlers.common.leader_hints import add_leader_hints
from flowlog.broker.handlers.common.parked import ParkedFetch
from flowlog.broker.handlers.common.replica_fetch import (
    fetch_for_follower,
    fetch_metadata,
    is_for_metadata,
    leader_endpoint,
)
from flowlog.broker.replication.fetch_sessions import NO_SESSION, FetchSession
from flowlog.broker.replication.partition import READ_COMMITTED, Partition
from flowlog.broker.storage.log_reader import NO_LIMIT
from flowlog.broker.storage.segment.lookup import RangeCheck
from flowlog.broker.storage.stored_records import StoredRecords
from flowlog.broker.tiering.reader import Pending, RemoteReadError, RemoteRecords
from flowlog.errors import KafkaError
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
ZERO_COPY_BYTES_MIN: Final = 512 * 1024
"""Below this, a copy costs less than the further system calls of `sendfile`."""
CHECK_MAX_BYTES: Final = 256 * 1024
"""More than this is checked in a thread before it is served: a millisecond or two of small batches."""
READ_ALWAYS_BYTES: Final = 16 * 1024
"""Up to this much of a partition is read into memory, however large the response is."""
REMOTE_READS: Final = 8
"""Remote records are sent from memory, so a response has at most so many times `read_max_bytes`."""

read_request = read_fetch_request


class Served(NamedTuple):
    """The records read from one partition, with their fetch offset and their entry in the response."""

    partition: Partition
    offset: int
    records: bytes | StoredRecords
    row: FetchPartitionResult


class Fetched(msgspec.Struct):
    """The result of reading the partitions once."""

    topics: list[FetchTopicResult] = msgspec.field(default_factory=list)
    session_id: int = NO_SESSION
    error_code: int = 0
    partitions: list[Partition] = msgspec.field(default_factory=list)
    size_bytes: int = 0
    is_urgent: bool = False  # an error, a divergence or a backlog: no use in waiting for records
    to_check: list[tuple[Partition, RangeCheck]] = msgspec.field(default_factory=list)
    """What was left out because its checksums take too long to verify on the event loop."""
    served: list[Served] = msgspec.field(default_factory=list)
    downloads: tuple[Pending, ...] = ()
    remote_bytes: int = 0
    endpoints: Sequence[NodeEndpoint] = ()
    """The endpoints of the leaders that the rows name."""
    is_throttled: bool = False
    """The client is over a quota: it gets the partitions' offsets at once, and no records."""
    throttle_time_ms: int = 0


def handle(request: FetchRequest, context: RequestContext) -> Fetched | Awaitable[Fetched]:
    if request.replica_id >= 0 and is_for_metadata(request):
        return _metadata_for_node(request, context)
    if not context.client.listener.is_for_clients:
        return Fetched(error_code=ErrorCode.invalid_request)
    if request.replica_id >= 0 and context.services.cluster is not None:
        try:
            return fetch_for_follower(request, context, Fetched)
        except KafkaError as error:
            return Fetched(error_code=error.error_code)
    try:
        session = context.services.fetch_sessions.session_of(request, context.client.principal)
    except KafkaError as error:
        return Fetched(error_code=error.error_code)
    if session is not None:
        request.topics = session.topics()
    fetched = _read_partitions(request, context, check_max_bytes=CHECK_MAX_BYTES)
    if fetched.to_check:
        return _check_first(request, context, fetched, session)
    return _respond_or_park(request, context, fetched, session)


async def _metadata_for_node(request: FetchRequest, context: RequestContext) -> Fetched:
    try:
        topics = await fetch_metadata(request, context)
        return Fetched(topics=topics, endpoints=leader_endpoint(context))
    except KafkaError as error:
        return Fetched(error_code=error.error_code)


async def _check_first(
    request: FetchRequest,
    context: RequestContext,
    fetched: Fetched,
    session: FetchSession | None,
) -> Fetched:
    """Verify checksums in a thread, and read again."""
    for partition, check in fetched.to_check:
        with suppress(KafkaError, OSError):  # The next read reports it.
            await partition.log.reader.run_check(check)
    answer = _respond_or_park(request, context, _read_partitions(request, context), session)
    return answer if isinstance(answer, Fetched) else await answer


def _respond_or_park(
    request: FetchRequest,
    context: RequestContext,
    fetched: Fetched,
    session: FetchSession | None,
) -> Fetched | Awaitable[Fetched]:
    if _is_enough(fetched, request):
        return _respond(fetched, session, context)
    if fetched.served:  # Too few bytes. They may be a repeated batch, which is checked in a thread.
        return _respond_later(_park(request, context, fetched, lambda read: read), session, context)
    return _park(request, context, fetched, partial(_respond_with_new, session, context))


def write_response(version: int, fetched: Fetched) -> Body:
    body = write_fetch_response(
        version,
        fetched.topics,
        throttle_time_ms=fetched.throttle_time_ms,
        error_code=fetched.error_code,
        session_id=fetched.session_id,
        node_endpoints=fetched.endpoints,
    )
    return cast(Body, body)


def _respond(
    fetched: Fetched, session: FetchSession | None, context: RequestContext
) -> Fetched | Awaitable[Fetched]:
    """Build the response. A batch that the client fetches for the second time is checked first."""
    if context.services.metadata.quotas:
        throttling.record_fetched(context, fetched.size_bytes)
    last = context.client.fetched
    again = []
    for served in fetched.served:
        before = last.get(served.partition)
        if before == served.offset:
            again.append(served)
        elif before != ~served.offset:
            last[served.partition] = served.offset
    if again:
        return _check_repeated(again, fetched, session, context)
    return _changes(fetched, session)


async def _check_repeated(
    again: list[Served],
    fetched: Fetched,
    session: FetchSession | None,
    context: RequestContext,
) -> Fetched:
    """Decode the repeated batches, and return an error for those that are corrupt."""
    for partition, offset, records, row in again:
        try:
            if isinstance(records, StoredRecords):
                records = partition.log.reader.read(
                    offset, max_bytes=0
                )  # The first batch is enough.
            await partition.log.reader.check_records(records)
        except KafkaError as error:
            row.records = b""
            if error.error_code is not ErrorCode.offset_moved_to_tiered_storage:  # Just now.
                row.error_code = error.error_code
        else:
            context.client.fetched[partition] = ~offset
    return _changes(fetched, session)


def _changes(fetched: Fetched, session: FetchSession | None) -> Fetched:
    for served in fetched.served:
        served.partition.log.bytes_out += len(served.records)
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


def _park(
    request: FetchRequest,
    context: RequestContext,
    fetched: Fetched,
    respond: Callable[[Fetched], Fetched],
) -> ParkedFetch[Fetched]:
    """Read again once enough bytes have arrived, or after the client's longest wait."""
    client = context.client

    def answer() -> Fetched:
        client.waiter = None
        return Fetched() if client.is_gone else respond(_read_partitions(request, context))

    wait_ms = min(request.max_wait_ms, context.services.fetch_max_wait_ms)
    client.waiter = parked = ParkedFetch(fetched.partitions, answer, timeout_ms=wait_ms)
    parked.watch(
        request.min_bytes - fetched.size_bytes,
        reads_committed=request.isolation_level == READ_COMMITTED,
    )
    for download in fetched.downloads:
        download.waiters.append(parked.wake)
    return parked


def _respond_with_new(
    session: FetchSession | None, context: RequestContext, fetched: Fetched
) -> Fetched:
    """`_respond` for records that arrived during the wait, and so are not repeated."""
    if context.services.metadata.quotas:
        throttling.record_fetched(context, fetched.size_bytes)
    for served in fetched.served:
        context.client.fetched[served.partition] = served.offset
    return _changes(fetched, session)


async def _respond_later(
    parked: Awaitable[Fetched], session: FetchSession | None, context: RequestContext
) -> Fetched:
    response = _respond(await parked, session, context)
    return response if isinstance(response, Fetched) else await response


def _read_partitions(
    request: FetchRequest, context: RequestContext, *, check_max_bytes: int = NO_LIMIT
) -> Fetched:
    """Read what is there now, within the byte limits.

    Records of which more than `check_max_bytes` have to be checked first are left out.
    """
    fetched = Fetched()
    room_bytes = min(request.max_bytes, context.services.fetch_max_bytes)
    if context.services.metadata.quotas:  # At each read: others may have used the quota up.
        allowed_bytes = throttling.fetch_room(context, room_bytes)
        fetched.is_throttled = fetched.is_urgent = allowed_bytes is None
        room_bytes = allowed_bytes or 0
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
                if isinstance(error, RemoteReadError):
                    row.error_message = error.message or ""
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
    if context.services.authorizer is not None:  # At each read: the ACLs may have changed.
        context.rights.require_read(topic.name, topic.topic_id)
    if context.services.cluster is not None:
        context.services.cluster.check_may_lead()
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
    services = context.services
    brokers = context.services.metadata.brokers
    if partition.replicas is None or services.config.string("replica.selector.class") != RACK_AWARE:
        return None
    if services.config.string("broker.rack") == rack:
        return None
    able = partition.replicas.in_sync_with(offset)
    return next((node for node in able if node in brokers and brokers[node].rack == rack), None)


def _copied_max(partition: Partition, wanted: FetchPartition, room_bytes: int) -> int:
    """How many bytes of a partition to read into memory now; more than that stay in their file.

    Compacted batches are read, because the reader skips those that have no records left.
    """
    if partition.replicas is None and wanted.fetch_offset >= partition.log.cleaned_to:
        room_bytes = min(room_bytes, ZERO_COPY_BYTES_MIN)
    return max(room_bytes, READ_ALWAYS_BYTES)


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
    is_first = fetched.size_bytes == 0 and not fetched.is_throttled
    end_offset = partition.readable_end(request.isolation_level)
    if wanted.fetch_offset == end_offset and context.services.cluster is not None:
        context.services.cluster.check_knows_ends()  # A reader would take the partition for idle.
    if wanted.fetch_offset == end_offset or (room_bytes <= 0 and not is_first):
        return
    offset = wanted.fetch_offset
    max_bytes = min(wanted.max_bytes, room_bytes)
    tiering = context.services.tiering
    log = partition.log
    if tiering is not None and log.log_start_offset <= offset < log.local_start_offset:
        found = tiering.reader.read(
            log,
            offset,
            end_offset=end_offset,
            max_bytes=min(max_bytes, REMOTE_READS * read_max_bytes - fetched.remote_bytes),
            min_one_batch=is_first,
        )
        if isinstance(found, Pending):
            fetched.downloads += (found,)
            return
        if found.records:
            _serve_remote(Served(partition, offset, found.records, row), found, fetched)
        if found.records or found.next_offset < log.local_start_offset:
            return
        offset = found.next_offset  # Compaction left nothing up to the local start.
    records = log.reader.maybe_read(
        offset,
        end_offset=end_offset,
        max_bytes=max_bytes,
        min_one_batch=is_first,
        check_max_bytes=check_max_bytes,
        read_max_bytes=_copied_max(partition, wanted, read_max_bytes - fetched.size_bytes),
    )
    if isinstance(records, StoredRecords) and len(records) > ZERO_COPY_BYTES_MIN:
        records.is_zero_copy = partition.replicas is None  # docs/decisions, 0169
    if isinstance(records, RangeCheck):
        fetched.to_check.append((partition, records))
        fetched.size_bytes += records.size_bytes
        return
    row.records = records if isinstance(records, bytes) else (records,)
    if request.isolation_level == READ_COMMITTED:
        row.aborted_transactions = partition.aborted_transactions(offset, records)
    if records:
        fetched.served.append(Served(partition, offset, records, row))
        fetched.size_bytes += len(records)


def _serve_remote(served: Served, found: RemoteRecords, fetched: Fetched) -> None:
    row = served.row
    row.records = found.records
    if row.aborted_transactions is not None:
        row.aborted_transactions = [
            (abort.producer_id, abort.first_offset) for abort in found.aborted
        ]
    fetched.served.append(served)
    fetched.size_bytes += len(found.records)
    fetched.remote_bytes += len(found.records)
    fetched.is_urgent = True


def _diverges(partition: Partition, wanted: FetchPartition, row: FetchPartitionResult) -> bool:
    """Whether the client's last epoch ended, in this log, before where the client stands."""
    epoch, end_offset = partition.end_offset_for(wanted.last_fetched_epoch)
    if end_offset == UNKNOWN_EPOCH:
        raise KafkaError(ErrorCode.offset_out_of_range)
    if epoch < wanted.last_fetched_epoch or end_offset < wanted.fetch_offset:
        row.diverging_epoch = (epoch, end_offset)
        return True
    return False
