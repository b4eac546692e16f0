"""BrokerHeartbeat (API key 63): a broker is alive, has caught up, or wants to shut down.

Versions 0-2. Handled by the active controller. A tagged field of our own names the brokers that the
sender cannot reach.
Source: BrokerHeartbeatRequest.json in apache/kafka; KIP-631.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final

import msgspec

from flowlog.broker.controller.brokers import Heartbeat, HeartbeatAnswer, decide_heartbeat
from flowlog.broker.controller.image import MetadataImage
from flowlog.broker.controller.records import MetadataRecord
from flowlog.broker.handlers.common.context import RequestContext
from flowlog.errors import KafkaError
from flowlog.wire import messages
from flowlog.wire.links import BrokerLinks

API_KEY: Final = 63
VERSIONS: Final = (0, 2)
IS_FOR_NODES: Final = True

logger = logging.getLogger(__name__)


async def handle(request: Any, context: RequestContext) -> Any:
    m = messages.broker_heartbeat
    try:
        answer = await _beat(request, context)
    except KafkaError as error:
        return m.BrokerHeartbeatResponse(
            error_code=error.error_code, is_caught_up=False, is_fenced=True, should_shut_down=False
        )
    return m.BrokerHeartbeatResponse(
        is_caught_up=answer.is_caught_up,
        is_fenced=answer.is_fenced,
        should_shut_down=answer.may_shut_down,
    )


async def _beat(request: Any, context: RequestContext) -> HeartbeatAnswer:
    cluster = context.cluster
    heartbeat = Heartbeat(
        request.broker_id,
        request.broker_epoch,
        request.current_metadata_offset,
        # Apache Kafka's brokers report failed directories. Elections do not consider directories.
        request.want_fence or bool(request.offline_log_dirs) or _is_behind_cut(request, context),
        request.want_shut_down,
    )
    answer = HeartbeatAnswer(False, True, False)

    def decide(image: MetadataImage) -> Sequence[MetadataRecord]:
        nonlocal answer
        records, answer = decide_heartbeat(image, heartbeat)
        return records

    # An ordinary heartbeat does not wait behind a slow write, or the broker's session would expire.
    is_ordinary = not (heartbeat.wants_shutdown or heartbeat.wants_fence)
    if not (is_ordinary and cluster.quorum.is_active) or decide(cluster.controller.image):
        await cluster.controller.change_for_client(decide)
    if answer.may_shut_down:
        cluster.sessions.end(heartbeat.node_id)
    else:
        cluster.sessions.touch(heartbeat.node_id, context.services.clock.monotonic_ms())
    return answer


def _is_behind_cut(request: Any, context: RequestContext) -> bool:
    """Note whom the broker cannot reach, and return whether it has to be fenced for a cut link."""
    cluster = context.cluster
    node_id = request.broker_id
    image = cluster.controller.image
    now_ms = context.services.clock.monotonic_ms()
    silent: tuple[int, ...] = ()
    with suppress(msgspec.DecodeError):  # The field is empty while all links work.
        silent = msgspec.json.decode(request.links, type=BrokerLinks).silent
    if not cluster.quorum.is_active or node_id not in image.brokers:
        return False
    cluster.cut_links.note(node_id, silent, now_ms)
    chosen = cluster.cut_links.broker_to_fence(image, now_ms, controller_id=cluster.quorum.node_id)
    if chosen == node_id and not image.brokers[node_id].is_fenced:
        logger.warning(
            "broker %d is fenced until its link to another broker is back: the others lead its"
            " partitions",
            node_id,
        )
    return bool(chosen == node_id)
