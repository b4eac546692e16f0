"""InitProducerId (API key 22): get a producer id and take ownership of a transactional id.

Versions 0-5. v2 is flexible, v3 lets a producer recover from an error using its id and epoch
(KIP-360), v4 adds PRODUCER_FENCED, v5 TRANSACTION_ABORTABLE (KIP-890).
A producer without a transactional id gets a fresh id with epoch 0, whichever id it had before.
v6 (two-phase commit, KIP-939) is unstable in Kafka and not supported. Two-phase commit is rejected
as in a Kafka broker that has it disabled.
Source: InitProducerIdRequest.json and `KafkaApis.handleInitProducerIdRequest` in apache/kafka.
"""

from __future__ import annotations

from collections.abc import Awaitable
from typing import Any, Final

from kio.schema.errors import ErrorCode

from flowlog.broker.handlers.common.answers import answer_when_ready, fenced_as_of
from flowlog.broker.handlers.common.context import RequestContext
from flowlog.broker.transactions.requests import Initialize, Initialized
from flowlog.broker.transactions.transaction import NO_EPOCH, NO_PRODUCER_ID, Producer
from flowlog.wire import messages

API_KEY: Final = 22
VERSIONS: Final = (0, 5)
FENCED_SINCE: Final = 4


def handle(request: Any, context: RequestContext) -> Any | Awaitable[Any]:
    if (request.producer_id == NO_PRODUCER_ID) != (request.producer_epoch == NO_EPOCH):
        return _response(Initialized(ErrorCode.invalid_request), context)
    if request.transactional_id is None:
        return _allocate(context)
    expected = None
    if request.producer_id != NO_PRODUCER_ID:
        expected = Producer(request.producer_id, request.producer_epoch)
    wanted = Initialize(
        request.transactional_id,
        request.transaction_timeout_ms,
        expected,
        is_two_phase=request.enable2_pc,
        keeps_prepared=request.keep_prepared_txn,
    )
    answer = context.services.transactions.initialize(wanted)
    return answer_when_ready(answer, lambda result: _response(result, context))


async def _allocate(context: RequestContext) -> Any:
    try:
        producer_id = await context.services.producer_ids.allocate()
    except OSError:
        return _response(Initialized(ErrorCode.coordinator_not_available), context)
    return _response(Initialized(ErrorCode.none, producer_id, 0), context)


def _response(result: Initialized, context: RequestContext) -> Any:
    return messages.init_producer_id.InitProducerIdResponse(
        error_code=fenced_as_of(context.version, result.error, since=FENCED_SINCE),
        producer_id=result.producer_id,
        producer_epoch=result.producer_epoch,
    )
