"""Authorization of the APIs for groups and transactions, where the general rules do not fit."""

from __future__ import annotations

from dataclasses import replace
from typing import Any, Final

from kio.schema.errors import ErrorCode

from flowlog.acls import CLUSTER_NAME, Operation, Resource
from flowlog.broker.handlers.add_partitions_to_txn import BATCHED_SINCE
from flowlog.broker.handlers.find_coordinator import MANY_KEYS_SINCE, KeyType
from flowlog.broker.handlers.offset_fetch import GROUPS_SINCE, WHOLE_ERROR_SINCE

from .refusals import refused_rows
from .rules import Call, add_rows, cluster, each_row, name_of, rows_at, split, transaction
from .topics import TOPIC_DENIED, may_describe

_in_transaction: Final = transaction(Operation.WRITE)
_from_broker: Final = cluster(Operation.CLUSTER_ACTION)


def find_coordinator(call: Call) -> Any:
    """Describe on the group or transactional id; ClusterAction for a share partition."""
    if call.context.version >= MANY_KEYS_SINCE:
        return each_row(_key_error)(call)
    error = _key_error(call, call.request.key)
    return call.proceed() if error is None else call.refuse(error)


def _key_error(call: Call, key: str) -> ErrorCode | None:
    match call.request.key_type:
        case KeyType.GROUP:
            return call.error(Operation.DESCRIBE, Resource.GROUP, key)
        case KeyType.TRANSACTION:
            return call.error(Operation.DESCRIBE, Resource.TRANSACTIONAL_ID, key)
    return call.error(Operation.CLUSTER_ACTION, Resource.CLUSTER, CLUSTER_NAME)


def subscribed_topics(call: Call) -> Any:
    """A heartbeat needs Describe on each topic that it subscribes to by name."""
    if any(may_describe(call, name) for name in call.request.subscribed_topic_names or ()):
        return call.refuse(TOPIC_DENIED)
    return call.proceed()


def hide_assignments(call: Call) -> Any:
    """A group is described only to a client that may describe every topic assigned in it."""

    def shown(group: Any) -> Any:
        for member in group.members:
            for assignment in member.assignment, getattr(member, "target_assignment", None):
                for topic in assignment.topic_partitions if assignment else ():
                    if may_describe(call, topic.topic_name):
                        return refused_rows(
                            call.api, (group,), TOPIC_DENIED, inner=(), path=("groups",)
                        )[0]
        return group

    def amend(response: Any) -> None:
        response.groups = tuple(map(shown, response.groups))

    return call.proceed(amend)


def offset_fetch(call: Call) -> Any:
    """Describe on the group, and on each topic."""
    request = call.request
    version = call.context.version
    if version >= GROUPS_SINCE:
        return offsets_of_groups(call, "partition_indexes")
    if error := call.error(Operation.DESCRIBE, Resource.GROUP, request.group_id):
        return call.refuse(error, in_rows=version < WHOLE_ERROR_SINCE)
    if request.topics is None:
        return call.proceed(lambda response: _hide_topics(call, response))
    return each_row(may_describe)(call)


def offsets_of_groups(call: Call, partitions_field: str = "partitions") -> Any:
    """Describe on each group, and on each of its topics; naming no topics lists the visible ones."""
    groups, refused_groups = split(
        call,
        call.request.groups,
        lambda call, row: call.error(Operation.DESCRIBE, Resource.GROUP, row),
        path=("groups",),
    )
    path = ("groups", "topics", "partitions")
    allowed = []
    refused_topics = dict[str, list[Any]]()
    for group in groups:
        if group.topics is not None:
            topics, refused = split(
                call, group.topics, may_describe, inner=(partitions_field,), path=path
            )
            refused_topics.setdefault(group.group_id, []).extend(refused)
            group = replace(group, topics=topics)
        allowed.append(group)

    def amend(response: Any) -> None:
        for group in response.groups:
            _hide_topics(call, group)
            add_rows("topics", refused_topics.pop(group.group_id, ()), group)
        add_rows("groups", refused_groups, response)

    return call.proceed(amend, groups=tuple(allowed))


def _hide_topics(call: Call, offsets: Any) -> None:
    """Leave out the offsets of topics that the client may not describe."""
    image = call.context.services.metadata

    def is_shown(row: Any) -> bool:
        name = image.topic_name(row.topic_id) if getattr(row, "topic_id", None) else name_of(row)
        return not name or call.rights.may_describe_topic(name)

    offsets.topics = tuple(filter(is_shown, offsets.topics))


def init_producer_id(call: Call) -> Any:
    """Write on the transactional id. Without one: Write on any topic, or IdempotentWrite."""
    if call.request.transactional_id is not None:
        return _in_transaction(call)
    if call.rights.may_any(Operation.WRITE, Resource.TOPIC):
        return call.proceed()
    return cluster(Operation.IDEMPOTENT_WRITE)(call)


def add_partitions_to_txn(call: Call) -> Any:
    """Brokers need ClusterAction. A client needs Write on the transactional id and every topic."""
    if call.context.version >= BATCHED_SINCE:
        return _from_broker(call)
    request = call.request
    name = request.v3_and_below_transactional_id
    if error := call.error(Operation.WRITE, Resource.TRANSACTIONAL_ID, name):
        return call.refuse(error, in_rows=True)
    topics = request.v3_and_below_topics
    denied = {row.name for row in topics if call.error(Operation.WRITE, Resource.TOPIC, row)}
    if not denied:
        return call.proceed()
    response = call.refuse(ErrorCode.operation_not_attempted, in_rows=True)
    for topic in rows_at(response, "results_by_topic_v3_and_below"):
        count = call.context.services.metadata.partition_count(topic.name) or 0
        for row in topic.results_by_partition:
            if topic.name in denied:
                row.partition_error_code = TOPIC_DENIED
            elif not 0 <= row.partition_index < count:
                row.partition_error_code = ErrorCode.unknown_topic_or_partition
    return response
