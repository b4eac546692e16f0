"""BrokerRegistration (API key 62): a broker has started and wants to serve.

Version 4, which Kafka 4.3 sends. The active controller answers, with the broker's epoch.
Source: BrokerRegistrationRequest.json in apache/kafka; KIP-631.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from typing import Any, Final

from kio.schema.errors import ErrorCode

from flowlog.base.logs import RARELY
from flowlog.broker.controller.brokers import Registration, decide_registration
from flowlog.broker.controller.image import MetadataImage
from flowlog.broker.controller.records import BrokerEndpoint, FeatureRange, MetadataRecord
from flowlog.broker.handlers.common.context import RequestContext
from flowlog.errors import KafkaError
from flowlog.wire import messages

API_KEY: Final = 62
VERSIONS: Final = (4, 4)
IS_FOR_NODES: Final = True

logger = logging.getLogger(__name__)


async def handle(request: Any, context: RequestContext) -> Any:
    m = messages.broker_registration
    try:
        epoch = await _register(request, context)
    except KafkaError as error:
        if error.error_code is ErrorCode.unsupported_version:  # The response has no message.
            logger.warning("broker %d cannot register: %s", request.broker_id, error, extra=RARELY)
        return m.BrokerRegistrationResponse(error_code=error.error_code, broker_epoch=-1)
    return m.BrokerRegistrationResponse(broker_epoch=epoch)


async def _register(request: Any, context: RequestContext) -> int:
    cluster = context.cluster
    cluster.check_id(request.cluster_id)
    registration = Registration(
        node_id=request.broker_id,
        cluster_id=request.cluster_id,
        incarnation_id=request.incarnation_id,
        endpoints=tuple(
            BrokerEndpoint(listener.name, listener.host, listener.port, listener.security_protocol)
            for listener in request.listeners
        ),
        features=tuple(
            FeatureRange(feature.name, feature.min_supported_version, feature.max_supported_version)
            for feature in request.features
        ),
        rack=request.rack,
        directories=tuple(request.log_dirs),
        previous_epoch=request.previous_broker_epoch,
    )
    now_ms = context.services.clock.monotonic_ms()

    def decide(image: MetadataImage) -> Sequence[MetadataRecord]:
        is_live = cluster.sessions.is_live(registration.node_id, now_ms)
        return decide_registration(image, registration, is_live=is_live)

    await cluster.controller.change_for_client(decide)
    cluster.sessions.touch(registration.node_id, now_ms)
    return cluster.controller.image.brokers[registration.node_id].epoch
