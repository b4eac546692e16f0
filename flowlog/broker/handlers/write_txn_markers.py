"""WriteTxnMarkers (API key 27): write commit or abort markers to partitions this broker leads.

Versions 1-2, both flexible; v2 adds the transaction version (KIP-890). Sent by coordinators on
other brokers, and by tools that end a hanging transaction.
Source: WriteTxnMarkersRequest.json and `KafkaApis.handleWriteTxnMarkersRequest` in apache/kafka.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from kio.schema.errors import ErrorCode

from flowlog.broker.handlers.common.context import RequestContext
from flowlog.broker.shard_runtime.runtime import result_of
from flowlog.broker.transactions.markers import Marker
from flowlog.broker.transactions.transaction import TopicPartition
from flowlog.wire import messages

API_KEY: Final = 27
VERSIONS: Final = (1, 2)


async def handle(request: Any, context: RequestContext) -> Any:
    m = messages.write_txn_markers
    return m.WriteTxnMarkersResponse(
        markers=tuple([await _write(row, context) for row in request.markers])
    )


async def _write(row: Any, context: RequestContext) -> Any:
    m = messages.write_txn_markers
    marker = Marker(
        row.producer_id,
        row.producer_epoch,
        row.transaction_result,
        row.coordinator_epoch,
        row.transaction_version,
    )
    outcomes = await result_of(context.services.markers.write(marker, tuple(_known(row, context))))
    return m.WritableTxnMarkerResult(
        producer_id=row.producer_id,
        topics=tuple(
            m.WritableTxnMarkerTopicResult(
                name=topic.name,
                partitions=tuple(
                    m.WritableTxnMarkerPartitionResult(
                        partition_index=index,
                        error_code=outcomes.get(
                            (topic.name, index), ErrorCode.unknown_topic_or_partition
                        ),
                    )
                    for index in topic.partition_indexes
                ),
            )
            for topic in row.topics
        ),
    )


def _known(row: Any, context: RequestContext) -> Iterator[TopicPartition]:
    for topic in row.topics:
        image = context.services.metadata.topic(topic.name)
        for index in topic.partition_indexes:
            if image is not None and 0 <= index < len(image.partitions):
                yield topic.name, index
