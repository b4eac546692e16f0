"""EndTxn (API key 26): commit or abort a transaction.

Versions 0-5. v2 adds PRODUCER_FENCED, v3 is flexible, v4 adds TRANSACTION_ABORTABLE. v5 uses
transaction version 2: it returns the producer's next epoch, and a new id when the epochs are
exhausted (KIP-890). The response is sent once the outcome is certain.
Source: EndTxnRequest.json and `KafkaApis.handleEndTxnRequest` in apache/kafka.
"""

from __future__ import annotations

from collections.abc import Awaitable
from typing import Any, Final

from flowlog.broker.handlers.common.answers import answer_when_ready, fenced_as_of
from flowlog.broker.handlers.common.context import RequestContext
from flowlog.broker.transactions.requests import End, Ended
from flowlog.broker.transactions.transaction import EPOCH_BUMP_SINCE, Producer
from flowlog.wire import messages

API_KEY: Final = 26
VERSIONS: Final = (0, 5)
FENCED_SINCE: Final = 2
BUMPS_SINCE: Final = 5


def handle(request: Any, context: RequestContext) -> Any | Awaitable[Any]:
    end = End(
        request.transactional_id,
        Producer(request.producer_id, request.producer_epoch),
        request.committed,
        EPOCH_BUMP_SINCE if context.version >= BUMPS_SINCE else 0,
    )

    def render(result: Ended) -> Any:
        return messages.end_txn.EndTxnResponse(
            error_code=fenced_as_of(context.version, result.error, since=FENCED_SINCE),
            producer_id=result.producer_id,
            producer_epoch=result.producer_epoch,
        )

    return answer_when_ready(context.services.transactions.end(end), render)
