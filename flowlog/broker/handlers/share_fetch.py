"""ShareFetch (API key 78): acquire records, and acknowledge earlier ones.

Versions 1-2. v2 adds a strict record limit and lock renewal (KIP-1206, KIP-1222). A renewal fetches
no records, so its response is not delayed. A session lists its partitions once (`ShareSession`);
responses include only partitions with something new. The last request of a session (epoch -1)
releases the member's acquired records.
Source: ShareFetchRequest.json in apache/kafka; KIP-932.
"""

from __future__ import annotations

from collections.abc import Awaitable, Sequence
from functools import partial
from typing import Any, Final

from kio.schema.errors import ErrorCode

from flowlog.broker.handlers.common import throttling
from flowlog.broker.handlers.common.context import RequestContext
from flowlog.broker.handlers.common.share import (
    NO_LEADER_HINT,
    Leader,
    Outcomes,
    acknowledge,
    batches_of,
    by_topic,
    check_member,
    current_leaders,
    endpoints,
    error_fields,
    lock_timeout_ms,
    partitions_of,
    share_enabled,
)
from flowlog.broker.replication.partition import FetchWaiter
from flowlog.broker.share_partitions.delivery.requests import AcquireMode
from flowlog.broker.share_partitions.fetching import SharedRecords, ShareFetch, WantedRecords
from flowlog.broker.share_partitions.sessions import FINAL_EPOCH, INITIAL_EPOCH, ShareSession
from flowlog.errors import KafkaError
from flowlog.wire import messages

API_KEY: Final = 78
VERSIONS: Final = (1, 2)


def handle(request: Any, context: RequestContext) -> Any | Awaitable[Any]:
    try:
        if not share_enabled(context):
            raise KafkaError(ErrorCode.unsupported_version)
        check_member(request)
        _check_renewal(request)
        session = _session(request, context)
    except KafkaError as error:
        response = _response(request, context, [], {}, error)
        if error.error_code is ErrorCode.share_session_limit_reached:
            return _answer_later(response, request.max_wait_ms, context)
        return response
    return _fetch(request, context, session)


async def _answer_later(response: Any, wait_ms: int, context: RequestContext) -> Any:
    """Delay the response, because a client that gets no session retries immediately."""
    await context.wait(FetchWaiter(1), max(wait_ms, 0))
    return response


def _check_renewal(request: Any) -> None:
    limits = (request.max_bytes, request.min_bytes, request.max_records, request.max_wait_ms)
    if request.is_renew_ack and any(limits):
        raise KafkaError(
            ErrorCode.invalid_request,
            "maxBytes, minBytes, maxRecords and maxWaitMs must be set to 0, if isRenewAck is true.",
        )


def _session(request: Any, context: RequestContext) -> ShareSession:
    """The session that the request opens, continues or closes."""
    sessions = context.services.shares.sessions
    who = request.group_id, request.member_id
    epoch = request.share_session_epoch
    if epoch == FINAL_EPOCH:
        return sessions.find(*who)
    named = partitions_of(request.topics)
    if epoch == INITIAL_EPOCH:
        if batches_of(request.topics):
            raise KafkaError(ErrorCode.invalid_request, "a new session cannot acknowledge records")
        return context.services.shares.open_session(*who, context.client, named)
    session = sessions.continue_session(*who, epoch)
    session.update(named, partitions_of(request.forgotten_topics_data))
    return session


async def _fetch(request: Any, context: RequestContext, session: ShareSession) -> Any:
    outcomes = await acknowledge(batches_of(request.topics), request, context)
    rows: Sequence[SharedRecords] = ()
    if request.share_session_epoch == FINAL_EPOCH:
        context.services.shares.end_session(session)
    elif not request.is_renew_ack:
        rows = await ShareFetch(context.services.shares, session, _wanted(request, context)).run()
        if context.services.metadata.quotas:
            throttling.record_fetched(context, sum(len(row.records) for row in rows))
        if request.share_session_epoch == INITIAL_EPOCH:
            included = {row.partition for row in rows}
            rows = [
                *rows,
                *(SharedRecords(key) for key in session.partitions() if key not in included),
            ]
    return _response(request, context, rows, outcomes)


def _wanted(request: Any, context: RequestContext) -> WantedRecords:
    services = context.services
    max_bytes = min(request.max_bytes, services.fetch_max_bytes, services.read_max_bytes)
    is_throttled = None
    if services.metadata.quotas:
        max_bytes = throttling.fetch_room(context, max_bytes) or 0
        is_throttled = partial(throttling.is_fetch_throttled, context)
    return WantedRecords(
        max_wait_ms=min(request.max_wait_ms, services.fetch_max_wait_ms),
        min_bytes=request.min_bytes,
        max_bytes=max_bytes,
        max_records=request.max_records,
        batch_size=request.batch_size,
        mode=AcquireMode.RECORD_LIMIT
        if request.share_acquire_mode == AcquireMode.RECORD_LIMIT
        else AcquireMode.BATCH_OPTIMIZED,
        rights=None if services.authorizer is None else context.rights,
        is_throttled=is_throttled,
    )


def _response(
    request: Any,
    context: RequestContext,
    rows: Sequence[SharedRecords],
    outcomes: Outcomes,
    error: KafkaError | None = None,
) -> Any:
    m = messages.share_fetch.response
    found = {row.partition: row for row in rows}
    for partition in outcomes:
        found.setdefault(partition, SharedRecords(partition))
    leaders = current_leaders(
        {key: row.error or outcomes.get(key) for key, row in found.items()}, context
    )
    return m.ShareFetchResponse(
        **error_fields(error),
        acquisition_lock_timeout_ms=lock_timeout_ms(request, context, error),
        responses=tuple(
            m.ShareFetchableTopicResponse(
                topic_id=topic_id,
                partitions=tuple(
                    _row(found[key], outcomes.get(key), leaders.get(key, NO_LEADER_HINT))
                    for key in partitions
                ),
            )
            for topic_id, partitions in by_topic(found).items()
        ),
        node_endpoints=endpoints(leaders.values(), m.NodeEndpoint, context),
    )


def _row(row: SharedRecords, refused: KafkaError | None, leader: Leader) -> Any:
    m = messages.share_fetch.response
    return m.PartitionData(
        partition_index=row.partition.partition,
        **error_fields(row.error),
        acknowledge_error_code=ErrorCode.none if refused is None else refused.error_code,
        acknowledge_error_message=None if refused is None else refused.message,
        current_leader=m.LeaderIdAndEpoch(leader_id=leader.node_id, leader_epoch=leader.epoch),
        records=row.records,
        acquired_records=tuple(
            m.AcquiredRecords(first_offset=first, last_offset=last, delivery_count=count)
            for first, last, count in row.acquired
        ),
    )
