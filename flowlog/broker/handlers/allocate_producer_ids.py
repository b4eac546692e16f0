"""AllocateProducerIds (API key 67): reserve a block of producer ids for one broker.

Version 0. Handled by the active controller.
Source: AllocateProducerIdsRequest.json in apache/kafka; KIP-730.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from kio.schema.errors import ErrorCode

from flowlog.broker.controller.image import MetadataImage
from flowlog.broker.controller.producer_ids import BLOCK_SIZE, next_block
from flowlog.broker.controller.records import MetadataRecord, ProducerIdsRecord
from flowlog.broker.handlers.common.context import RequestContext
from flowlog.errors import KafkaError
from flowlog.wire import messages

API_KEY: Final = 67
VERSIONS: Final = (0, 0)
IS_FOR_NODES: Final = True


async def handle(request: Any, context: RequestContext) -> Any:
    m = messages.allocate_producer_ids
    start = 0

    def decide(image: MetadataImage) -> Sequence[MetadataRecord]:
        nonlocal start
        broker = image.brokers.get(request.broker_id)
        if broker is None or broker.epoch != request.broker_epoch:
            raise KafkaError(ErrorCode.stale_broker_epoch)
        start = next_block(image, context.services.clock.now_ms()).start
        return [ProducerIdsRecord(request.broker_id, request.broker_epoch, start + BLOCK_SIZE)]

    try:
        await context.cluster.controller.change_for_client(decide)
    except KafkaError as error:
        return m.AllocateProducerIdsResponse(
            error_code=error.error_code, producer_id_start=0, producer_id_len=0
        )
    return m.AllocateProducerIdsResponse(producer_id_start=start, producer_id_len=BLOCK_SIZE)
