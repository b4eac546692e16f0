"""Checks the cluster id and builds the response, for Vote, BeginQuorumEpoch and EndQuorumEpoch."""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Any

from kio.schema.errors import ErrorCode

from flowlog.base.logs import RARELY

from .context import RequestContext

logger = logging.getLogger(__name__)


def answer_quorum(
    request: Any,
    context: RequestContext,
    response: type[Any],
    topic_row: type[Any],
    answer: Callable[[Any], Any],
) -> Any:
    """Build the response by applying `answer` to each partition."""
    cluster = context.services.cluster
    if cluster is None:
        return response(error_code=ErrorCode.cluster_authorization_failed, topics=())
    if request.cluster_id not in (None, cluster.quorum.cluster_id):
        return response(error_code=ErrorCode.inconsistent_cluster_id, topics=())
    try:
        topics = tuple(
            topic_row(topic_name=topic.topic_name, partitions=tuple(map(answer, topic.partitions)))
            for topic in request.topics
        )
    except OSError as error:
        logger.error("cannot write the quorum state: %s", error, extra=RARELY)
        return response(error_code=ErrorCode.kafka_storage_error, topics=())
    return response(topics=topics)
