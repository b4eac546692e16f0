"""ControllerRegistration (API key 70): register a Kafka controller's endpoints and features.

Version 0. Handled by the active controller. flowlog's nodes do not send it: they register as brokers.
Source: ControllerRegistrationRequest.json in apache/kafka; KIP-919.
"""

from __future__ import annotations

from typing import Any, Final
from uuid import UUID

from flowlog.broker.controller.records import BrokerEndpoint, FeatureRange, RegisterControllerRecord
from flowlog.broker.handlers.common.context import RequestContext
from flowlog.errors import KafkaError
from flowlog.wire import messages

API_KEY: Final = 70
VERSIONS: Final = (0, 0)
IS_FOR_NODES: Final = True


async def handle(request: Any, context: RequestContext) -> Any:
    answer = messages.controller_registration.ControllerRegistrationResponse()
    record = RegisterControllerRecord(
        controller_id=request.controller_id,
        incarnation_id=request.incarnation_id or UUID(int=0),
        zk_migration_ready=False,
        end_points=tuple(
            BrokerEndpoint(listener.name, listener.host, listener.port, listener.security_protocol)
            for listener in request.listeners
        ),
        features=tuple(
            FeatureRange(feature.name, feature.min_supported_version, feature.max_supported_version)
            for feature in request.features
        ),
    )
    try:
        await context.cluster.controller.change_for_client(lambda _: [record])
    except KafkaError as error:
        answer.error_code = error.error_code
        answer.error_message = error.message
    return answer
