"""CreatePartitions (API key 37): give topics more partitions, each with its own outcome.

Versions 0-3; v3 may be refused by a quota.
Source: CreatePartitionsRequest.json in apache/kafka; KIP-195.
"""

from __future__ import annotations

from functools import partial
from typing import Any, Final

from kio.schema.errors import ErrorCode

from flowlog.broker.handlers.common import throttling
from flowlog.broker.handlers.common.context import RequestContext
from flowlog.errors import KafkaError
from flowlog.wire import messages

API_KEY: Final = 37
VERSIONS: Final = (0, 3)
THROTTLED_SINCE: Final = 3
"""The first version that knows THROTTLING_QUOTA_EXCEEDED."""


async def handle(request: Any, context: RequestContext) -> Any:
    m = messages.create_partitions
    names = [topic.name for topic in request.topics]
    admit = partial(
        throttling.admit_mutation, context, may_refuse=context.version >= THROTTLED_SINCE
    )
    rows = {}  # one entry for a name that appears twice
    for topic in request.topics:
        row = m.CreatePartitionsTopicResult(name=topic.name)
        try:
            if names.count(topic.name) > 1:
                raise KafkaError(ErrorCode.invalid_request, f"{topic.name!r} appears twice")
            await context.services.topics.grow(
                topic.name,
                topic.count,
                None
                if topic.assignments is None
                else [tuple(given.broker_ids) for given in topic.assignments],
                validate_only=request.validate_only,
                admit=admit,
            )
        except KafkaError as error:
            row.error_code = error.error_code
            row.error_message = error.message
        rows[topic.name] = row
    return m.CreatePartitionsResponse(results=tuple(rows.values()))
