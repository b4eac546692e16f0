"""Produce (API key 0): append batches to partitions.

Versions 3-13; 0-2 are advertised but not served, because old librdkafka turns gzip off where they
are missing (KAFKA-18659). v9 is flexible, v10 hints at new leaders, v13 names topics by id.
acks=0 has no response: an error closes the connection. acks=1 and acks=all are answered once the
records are on the disk of the leader, or of all in-sync replicas; `durability=replicated` needs no disk.
A transactional batch that starts a transaction in its partition is verified with the coordinator first
(`transaction_gate`); from v12 on that also adds the partition to the transaction.
A batch whose records have to be read (the topic is compacted, or has a codec of its own) is read in
a thread unless it is small. The connection's next request waits, so a producer's batches stay in order.
OUT_OF_ORDER_SEQUENCE_NUMBER makes a producer fail or change its epoch, which can duplicate records. So
unlike in Kafka, the leader of a replicated partition returns it only after checking that it still leads,
and no broker returns it for a gap that it has caused itself (`batch_order`).
Most small requests for one partition are served by `small_produces.py`: a new rule belongs there too.
Source: ProduceRequest.json in apache/kafka.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple
from uuid import UUID

from kio.schema.errors import ErrorCode

from flowlog.broker.admin.topics import INTERNAL_TOPICS
from flowlog.broker.handlers.common.batch_order import Target
from flowlog.broker.handlers.common.context import RequestContext, Services
from flowlog.broker.handlers.common.leader_hints import add_leader_hints
from flowlog.broker.handlers.common.parked import Parked, ParkedProduce
from flowlog.broker.handlers.common.transaction_gate import (
    NO_ADMISSIONS,
    Admissions,
    BatchVerification,
    admitted,
    is_transactional,
)
from flowlog.broker.replication.partition import Partition
from flowlog.broker.replication.verification import Verification
from flowlog.broker.storage.record_reading import NeedsThreadError
from flowlog.errors import KafkaError
from flowlog.records.batch import Buffer, RejectedRecordsError
from flowlog.wire.produce import (
    ProducePartitionResult,
    ProduceRequest,
    ProduceTopic,
    ProduceTopicResult,
    read_produce_request,
    write_produce_response,
)

logger = logging.getLogger(__name__)

API_KEY: Final = 0
VERSIONS: Final = (0, 13)
MIN_SERVED_VERSION: Final = 3
NO_RESPONSE: Final = 0
ALL: Final = -1
ZSTD_SINCE: Final = 7
NEW_LOGS_AT_ONCE: Final = 32
"""A log's first batch creates its folder and files: after so many, other clients are served."""
WITH_LOG_START: Final = (
    ErrorCode.invalid_record,
    ErrorCode.invalid_timestamp,
    ErrorCode.out_of_order_sequence_number,
    ErrorCode.invalid_producer_epoch,
)
"""Errors whose response includes the log start offset, as in Kafka."""

read_request = read_produce_request

Results = list[ProduceTopicResult]
Appended = tuple[Partition, int, ProducePartitionResult]  # partition, end offset, its answer


class ClusterResults(Results):
    """A Produce response's results in a cluster, with the context needed to add leader hints.

    The hints are added when the response is written, which may be seconds from now.
    """

    context: RequestContext


class Batch(NamedTuple):
    """One partition's batch in a request, and its row in the response."""

    target: Target
    partition: Partition
    records: Buffer
    row: ProducePartitionResult
    verification: Verification | None


def handle(
    request: ProduceRequest, context: RequestContext
) -> Results | Awaitable[Results | None] | None:
    """Append each partition's batch; return the response, or an awaitable if it has to wait.

    Raises:
        KafkaError: a batch with acks=0 was rejected; the connection is then closed.
    """
    if request.transactional_id is not None:
        return _handle_transactional(request, request.transactional_id, context)
    uncommitted: list[Appended] = []
    deferred: list[Batch] = []
    results = [
        _append_topic(topic, request, context, uncommitted, deferred) for topic in request.topics
    ]
    if not uncommitted and not deferred:
        return _answer(request, context, results)
    if deferred:
        return _finish(request, context, results, uncommitted, deferred)
    return _wait_for_replicas(request, context, results, uncommitted)


async def _handle_transactional(
    request: ProduceRequest, transactional_id: str, context: RequestContext
) -> Results | None:
    """As `handle`, after verifying the batches with the transaction coordinator."""
    verifier = BatchVerification(context.services.transaction_gate, context.version)
    for topic in request.topics:
        for index, records in topic.partitions:
            with suppress(KafkaError):  # The append reports the error.
                partition = _find(topic, index, request, context)
                if records is not None:
                    verifier.add((topic.name or topic.topic_id, index), partition, records)
    admissions = await verifier.verify(transactional_id)
    uncommitted: list[Appended] = []
    deferred: list[Batch] = []
    results = [
        _append_topic(topic, request, context, uncommitted, deferred, admissions)
        for topic in request.topics
    ]
    return await _finish(request, context, results, uncommitted, deferred)


def write_response(
    version: int, results: Results | None, throttle_time_ms: int = 0
) -> tuple[bytearray] | None:
    if results is None:
        return None
    hints = add_leader_hints(results, results.context) if type(results) is ClusterResults else ()
    body = write_produce_response(
        version, results, throttle_time_ms=throttle_time_ms, node_endpoints=hints
    )
    return (body,)


async def _finish(
    request: ProduceRequest,
    context: RequestContext,
    results: Results,
    uncommitted: list[Appended],
    deferred: list[Batch],
) -> Results | None:
    """Append the deferred batches, in the request's order, and wait for the disk.

    A batch is deferred if it must be read first, seems out of order, or creates one of many logs.
    """
    out_of_order = []
    for number, batch in enumerate(deferred, 1):
        if number % NEW_LOGS_AT_ONCE == 0:
            await asyncio.sleep(0)
        try:
            await _append_deferred(batch, context, uncommitted)
        except (KafkaError, OSError) as error:
            _reject(batch.row, error, batch.partition)
            _note_refused(batch.target, batch.records, batch.row, context)
            if _needs_leader_check(error, batch.partition):
                out_of_order.append(batch)
    if out_of_order:
        await _reject_if_deposed(out_of_order, context)
    answer = _wait_for_replicas(request, context, results, uncommitted)
    return await answer if isinstance(answer, Parked) else answer


async def _append_deferred(
    batch: Batch, context: RequestContext, uncommitted: list[Appended]
) -> None:
    partition = batch.partition
    _check_still_leader(partition)
    try:
        _append(batch, context, uncommitted)
    except NeedsThreadError:
        now_ms = context.services.clock.now_ms()
        conformed = await partition.log.conform(batch.records, now_ms=now_ms)
        _check_still_leader(partition)
        _append(batch._replace(records=conformed), context, uncommitted, is_conformed=True)


def _needs_leader_check(error: KafkaError | OSError, partition: Partition) -> bool:
    """Whether the error is a gap in the sequence, which a newer leader may not have."""
    return (
        isinstance(error, KafkaError)
        and error.error_code is ErrorCode.out_of_order_sequence_number
        and partition.replicas is not None
    )


async def _reject_if_deposed(rejected: list[Batch], context: RequestContext) -> None:
    """Make the errors retriable, unless the controller confirms that this broker leads."""
    led = await context.cluster.confirm_leadership({batch.partition for batch in rejected})
    for target, partition, records, row, _ in rejected:
        if partition not in led:
            row.error_code = ErrorCode.not_leader_or_follower
            row.error_message = None
            row.log_start_offset = -1
            _note_refused(target, records, row, context)


def _check_still_leader(partition: Partition) -> None:
    """Raises KafkaError if the topic was deleted, or the leader changed, while a batch waited."""
    partition.log.check_open()
    if not partition.is_led_here:
        raise KafkaError(ErrorCode.not_leader_or_follower)


def _wait_for_replicas(
    request: ProduceRequest, context: RequestContext, results: Results, appended: list[Appended]
) -> Results | Parked[Results | None] | None:
    """The records are in the leader's log. The answer waits until `acks` replicas have kept them."""
    if request.acks == NO_RESPONSE:
        for partition, _, _ in appended:
            partition.start_flush()
        return _answer(request, context, results)
    answer = partial(_answer_committed, request, context, results, appended)
    parked = ParkedProduce([], answer, timeout_ms=request.timeout_ms)
    return parked if parked.watch(appended, needs_all=request.acks == ALL) else answer()


def _answer_committed(
    request: ProduceRequest, context: RequestContext, results: Results, appended: list[Appended]
) -> Results | None:
    """The wait is over: only what enough replicas have kept is acknowledged."""
    for partition, end_offset, row in appended:
        if (error_code := replication_error(partition, end_offset, request.acks)) is not None:
            row.error_code = error_code
            row.base_offset = -1
    return _answer(request, context, results)


def replication_error(partition: Partition, end_offset: int, acks: int) -> ErrorCode | None:
    """Why a write cannot be acknowledged after its wait; None if it can."""
    is_kept = end_offset <= partition.kept_offset
    if not is_kept and (error := partition.flush_error) is not None:
        return error.error_code if isinstance(error, KafkaError) else ErrorCode.kafka_storage_error
    if not partition.is_led_here:
        return ErrorCode.not_leader_or_follower
    if acks != ALL:
        return None if is_kept else ErrorCode.request_timed_out
    if not partition.is_committed(end_offset):
        return ErrorCode.request_timed_out
    return ErrorCode.not_enough_replicas_after_append if partition.lacks_replicas else None


def _answer(request: ProduceRequest, context: RequestContext, results: Results) -> Results | None:
    if request.acks != NO_RESPONSE:
        if context.services.cluster:
            results = ClusterResults(results)
            results.context = context
        return results
    for topic in results:
        for row in topic.partitions:
            if row.error_code:
                error = ErrorCode(row.error_code)
                reason = row.error_message or error.name
                raise KafkaError(error, f"acks=0 to {topic.name or topic.topic_id}: {reason}")
    return None


def _append_topic(
    topic: ProduceTopic,
    request: ProduceRequest,
    context: RequestContext,
    uncommitted: list[Appended],
    deferred: list[Batch],
    admissions: Admissions = NO_ADMISSIONS,
) -> ProduceTopicResult:
    rows = []
    order = context.client.batch_order
    for index, records in topic.partitions:
        row = ProducePartitionResult(index)
        target = (topic.name or topic.topic_id, index)
        partition = verification = batch = None
        try:
            partition = _find(topic, index, request, context)
            if records is None:
                raise KafkaError(ErrorCode.invalid_record, "no records")
            check_replicas(partition, request.acks)
            if is_transactional(records):
                if request.transactional_id is None:
                    raise KafkaError(ErrorCode.transactional_id_authorization_failed)
                verification = admitted(admissions, target)
            if order:
                order.check(target, records, partition)
            batch = Batch(target, partition, records, row, verification)
            # Nothing overtakes a deferred batch: the partition may be the same.
            if deferred or (
                not partition.log.log_end_offset
                and len(request.topics) * len(topic.partitions) > NEW_LOGS_AT_ONCE
            ):
                deferred.append(batch)
            else:
                _append(batch, context, uncommitted)
        except NeedsThreadError:
            assert batch is not None
            deferred.append(batch)
        except (KafkaError, OSError) as error:
            if batch and _needs_leader_check(error, batch.partition):
                deferred.append(batch)
            else:
                _reject(row, error, partition)
                _note_refused(target, records, row, context)
        rows.append(row)
    return ProduceTopicResult(topic.name, topic.topic_id, rows)


def _reject(
    row: ProducePartitionResult, error: KafkaError | OSError, partition: Partition | None
) -> None:
    """Set the error of a batch that was not appended."""
    if isinstance(error, OSError):
        logger.debug("%r: cannot append: %s", partition, error)
        row.error_code = ErrorCode.kafka_storage_error
        return
    row.error_code = error.error_code
    row.error_message = error.message
    if error.error_code is ErrorCode.invalid_timestamp:
        what = "records of %r are refused, a client's clock or this one is wrong: %s"
        logger.warning(what, partition, error.message)
    if partition is not None and error.error_code in WITH_LOG_START:
        row.log_start_offset = partition.log.log_start_offset
    if isinstance(error, RejectedRecordsError):
        row.record_errors = error.record_errors


def _note_refused(
    target: Target, records: Buffer | None, row: ProducePartitionResult, context: RequestContext
) -> None:
    image = context.services.metadata
    context.client.batch_order.note_refused(target, records, row.error_code, image)


def _find(
    topic: ProduceTopic, index: int, request: ProduceRequest, context: RequestContext
) -> Partition:
    if request.acks not in (-1, 0, 1):
        raise KafkaError(ErrorCode.invalid_required_acks, f"acks={request.acks}")
    return find_partition(context.services, topic.name, topic.topic_id, index)


def find_partition(
    services: Services, topic: str | None, topic_id: UUID | None, index: int
) -> Partition:
    """The partition, if this broker leads it and clients may write to it. Raises KafkaError."""
    if services.cluster is not None:
        services.cluster.check_may_lead()
    if topic is None:
        partition = services.partitions.find_by_id(topic_id, index)
    else:
        partition = services.partitions.find(topic, index)
    if partition.topic in INTERNAL_TOPICS:
        raise KafkaError(ErrorCode.invalid_topic_exception, f"{partition.topic} is internal")
    return partition


def check_replicas(partition: Partition, acks: int) -> None:
    """Raises KafkaError for acks=all while the ISR is smaller than `min.insync.replicas`."""
    if partition.lacks_replicas and acks == ALL:
        raise KafkaError(ErrorCode.not_enough_replicas)


def _append(
    batch: Batch, context: RequestContext, uncommitted: list[Appended], is_conformed: bool = False
) -> None:
    target, partition, records, row, verification = batch
    result = partition.append(
        records,
        now_ms=context.services.clock.now_ms(),
        zstd_allowed=context.version >= ZSTD_SINCE,
        verification=verification,
        is_conformed=is_conformed,
    )
    row.base_offset, last_offset, row.log_append_time_ms, row.log_start_offset, _ = result
    if not partition.is_committed(last_offset + 1):
        uncommitted.append((partition, last_offset + 1, row))
        if partition.log.producers:
            context.client.batch_order.note_written(
                target, records, partition, context.services.metadata
            )
