"""AddOffsetsToTxn (API key 25): a group's offsets become part of a transaction.

Versions 0-4. v2 adds PRODUCER_FENCED, v3 is flexible, v4 adds TRANSACTION_ABORTABLE (KIP-890). The
request adds the group's `__consumer_offsets` partition; with transaction version 2, TxnOffsetCommit
does that instead.
Source: AddOffsetsToTxnRequest.json and `KafkaApis.handleAddOffsetsToTxnRequest` in apache/kafka.
"""

from __future__ import annotations

from collections.abc import Awaitable
from typing import Any, Final

from flowlog.broker.admin.topics import OFFSETS_TOPIC
from flowlog.broker.handlers.common.answers import answer_when_ready, fenced_as_of
from flowlog.broker.handlers.common.context import RequestContext
from flowlog.broker.transactions.requests import AddPartitions
from flowlog.broker.transactions.transaction import Producer
from flowlog.wire import messages

API_KEY: Final = 25
VERSIONS: Final = (0, 4)
FENCED_SINCE: Final = 2


def handle(request: Any, context: RequestContext) -> Any | Awaitable[Any]:
    services = context.services
    adding = AddPartitions(
        request.transactional_id,
        Producer(request.producer_id, request.producer_epoch),
        frozenset({(OFFSETS_TOPIC, services.groups.partition_for(request.group_id))}),
    )
    return answer_when_ready(
        services.transactions.add_partitions(adding),
        lambda error: messages.add_offsets_to_txn.AddOffsetsToTxnResponse(
            error_code=fenced_as_of(context.version, error, since=FENCED_SINCE)
        ),
    )
