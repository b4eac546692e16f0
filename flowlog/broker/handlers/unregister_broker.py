"""UnregisterBroker (API key 64): remove the registration of a decommissioned broker.

Version 0. Rejected for a live broker, which would register again at once.
Source: UnregisterBrokerRequest.json in apache/kafka; KIP-631.
"""

from __future__ import annotations

from functools import partial
from typing import Any, Final

from flowlog.broker.controller.brokers import decide_unregistration
from flowlog.broker.handlers.common.context import RequestContext
from flowlog.errors import KafkaError
from flowlog.wire import messages

API_KEY: Final = 64
VERSIONS: Final = (0, 0)


async def handle(request: Any, context: RequestContext) -> Any:
    answer = messages.unregister_broker.UnregisterBrokerResponse()
    try:
        await context.services.controller.change_for_client(
            partial(decide_unregistration, node_id=request.broker_id)
        )
    except KafkaError as error:
        answer.error_code = error.error_code
        answer.error_message = error.message
    return answer
