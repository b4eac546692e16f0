"""Authorization of the APIs for records and topics, where the general rules do not fit."""

from __future__ import annotations

from functools import partial
from typing import Any, Final

import msgspec
from kio.schema.errors import ErrorCode

from flowlog.acls import CLUSTER_NAME, Operation, Resource
from flowlog.broker.handlers.common.answers import answer_when_ready
from flowlog.broker.handlers.common.replica_fetch import is_for_metadata
from flowlog.broker.handlers.fetch import Fetched
from flowlog.broker.handlers.metadata import topics_to_create
from flowlog.broker.handlers.produce import NO_RESPONSE, Results
from flowlog.errors import KafkaError
from flowlog.wire import messages
from flowlog.wire.fetch import FetchPartitionResult, FetchTopicResult
from flowlog.wire.produce import ProducePartitionResult, ProduceTopic, ProduceTopicResult

from .rules import Call, add_rows, listed, split

TOPIC_DENIED: Final = ErrorCode.topic_authorization_failed


def produce(call: Call) -> Any:
    """Write on the transactional id, if there is one, and on each topic."""
    request = call.request
    whole = None
    if request.transactional_id is not None:
        whole = call.error(Operation.WRITE, Resource.TRANSACTIONAL_ID, request.transactional_id)
    allowed = []
    refused = []
    for topic in request.topics:
        error = whole or call.rights.topic_error(Operation.WRITE, topic.name, topic.topic_id)
        if error is None:
            allowed.append(topic)
        else:
            refused.append((topic, error))
    if not refused and whole is None:
        return call.handle(request, call.context)
    rest = msgspec.structs.replace(request, topics=allowed, transactional_id=None)
    if allowed:
        rest.transactional_id = request.transactional_id
    answer = call.handle(rest, call.context)
    return answer_when_ready(answer, partial(_with_refused_topics, request.acks, refused))


def _with_refused_topics(
    acks: int, refused: list[tuple[ProduceTopic, ErrorCode]], results: Results
) -> Results:
    for topic, error in refused:
        if acks == NO_RESPONSE:  # Closing the connection is the only way to tell the producer.
            raise KafkaError(error, f"acks=0 to {topic.name or topic.topic_id}: {error.name}")
        rows = [ProducePartitionResult(index, error) for index, _ in topic.partitions]
        results.append(ProduceTopicResult(topic.name, topic.topic_id, rows))
    return results


def fetch(call: Call) -> Any:
    """A follower needs ClusterAction. A consumer needs Read, which is checked at each read."""
    request = call.request
    if request.replica_id < 0:
        return call.handle(request, call.context)
    error = call.error(Operation.CLUSTER_ACTION, Resource.CLUSTER, CLUSTER_NAME)
    if error is None:
        return call.handle(request, call.context)
    if is_for_metadata(request) or not request.topics:
        return Fetched(error_code=error)
    refused = Fetched()
    for topic in request.topics:
        rows = [FetchPartitionResult(row.index, TOPIC_DENIED) for row in topic.partitions]
        refused.topics.append(FetchTopicResult(topic.name, topic.topic_id, rows))
    return refused


_visible_topics: Final = listed(Resource.TOPIC, "topics")


def metadata(call: Call) -> Any:
    """Describe on each topic, and Create on it or the cluster for one that would be created."""
    request = call.request
    if not request.topics:
        return _visible_topics(call)
    missing = set(topics_to_create(request, call.context))

    def error_of(call: Call, row: Any) -> ErrorCode | None:
        error = call.error(Operation.DESCRIBE, Resource.TOPIC, row)
        if error or row.name not in missing or call.may_on_cluster(Operation.CREATE):
            return error
        return call.error(Operation.CREATE, Resource.TOPIC, row.name)

    allowed, refused = split(call, request.topics, error_of, path=("topics",))

    def amend(response: Any) -> None:
        if not allowed:  # In version 0, naming no topic asks for all.
            response.topics = ()
        add_rows("topics", refused, response)

    return call.proceed(amend, topics=allowed)


def describe_topic_partitions(call: Call) -> Any:
    """Describe on each topic. Hidden topics are left out before paging: a cursor names one."""
    m = messages.describe_topic_partitions
    request = call.request
    rows = request.topics
    if not rows:
        visible = filter(call.rights.may_describe_topic, call.context.services.metadata.topics)
        rows = [m.TopicRequest(name=name) for name in visible]
    allowed, refused = split(call, rows, may_describe, path=("topics",))
    if not allowed:
        return m.DescribeTopicPartitionsResponse(topics=tuple(refused))
    return call.proceed(partial(add_rows, "topics", refused), topics=allowed)


def may_describe(call: Call, row: Any) -> ErrorCode | None:
    return call.error(Operation.DESCRIBE, Resource.TOPIC, row)


def hide_created_settings(call: Call) -> Any:
    """CreateTopics describes a new topic only to a client with DescribeConfigs on it."""

    def amend(response: Any) -> None:
        for row in response.topics:
            is_shown = call.rights.may(Operation.DESCRIBE_CONFIGS, Resource.TOPIC, row.name)
            if not (is_shown or row.error_code):
                row.topic_config_error_code = TOPIC_DENIED
                row.configs = ()
                row.num_partitions = row.replication_factor = -1

    return call.proceed(amend)


def deletion_error(call: Call, row: Any) -> ErrorCode | None:
    """Delete on the topic. A client that may describe a missing topic is told that it is missing."""
    name, topic_id = (row, None) if isinstance(row, str) else (row.name, row.topic_id)
    if (name is None) == (topic_id is None):
        return ErrorCode.invalid_request
    if name is not None:
        if error := may_describe(call, name):
            return error
        if name not in call.context.services.metadata.topics:
            return ErrorCode.unknown_topic_or_partition
    return call.error(Operation.DELETE, Resource.TOPIC, row)
