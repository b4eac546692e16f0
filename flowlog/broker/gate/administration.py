"""Authorizes the APIs for configs, log directories and SCRAM users, where `rules` does not fit."""

from __future__ import annotations

from typing import Any

from kio.schema.errors import ErrorCode

from flowlog.acls import CLUSTER_NAME, Operation, Resource
from flowlog.broker.config.group_keys import HELD_TOPICS, parse_held
from flowlog.broker.controller.image import ResourceType
from flowlog.wire import messages

from .refusals import refused_rows
from .rules import Call, Rule, cluster, each_row


def config_resource(row: Any) -> tuple[Resource, str]:
    """The resource whose ACLs guard these settings."""
    if row.resource_type == ResourceType.TOPIC:
        return Resource.TOPIC, row.resource_name
    if row.resource_type == ResourceType.GROUP:
        return Resource.GROUP, row.resource_name
    return Resource.CLUSTER, CLUSTER_NAME


def configs(operation: Operation) -> Rule:
    """Each row needs the operation on its topic or group, or else on the cluster."""
    return each_row(lambda call, row: call.error(operation, *config_resource(row)))


def held_topics_error(call: Call, row: Any) -> ErrorCode | None:
    """Read on each topic that a group begins to hold: a hold keeps its records from expiring."""
    if row.resource_type != ResourceType.GROUP:
        return None
    settings = call.context.services.metadata.overrides(ResourceType.GROUP, row.resource_name)
    present = parse_held(settings.get(HELD_TOPICS, ""))
    for config in row.configs:
        if config.name == HELD_TOPICS:
            for topic in sorted(parse_held(config.value or "") - present):
                if error := call.error(Operation.READ, Resource.TOPIC, topic):
                    return error
    return None


def describe_log_dirs(call: Call) -> Any:
    """Describe on the cluster. A backup reads the metadata with its secrets, as brokers do."""
    is_backup = bool(call.request.backup_question)
    return cluster(Operation.CLUSTER_ACTION if is_backup else Operation.DESCRIBE)(call)


def alter_replica_log_dirs(call: Call) -> Any:
    """Alter on the cluster. The response is not grouped by folder, as the request is."""
    error = call.error(Operation.ALTER, Resource.CLUSTER, CLUSTER_NAME)
    if error is None:
        return call.proceed()
    topics = [topic for folder in call.request.dirs for topic in folder.topics]
    path = ("results", "partitions")
    rows = refused_rows(call.api, topics, error, inner=("partitions",), path=path)
    return messages.alter_replica_log_dirs.AlterReplicaLogDirsResponse(results=tuple(rows))


def alter_user_scram_credentials(call: Call) -> Any:
    """Alter on the cluster. The response has one row for each user of either list."""
    error = call.error(Operation.ALTER, Resource.CLUSTER, CLUSTER_NAME)
    if error is None:
        return call.proceed()
    users = sorted({row.name for row in (*call.request.deletions, *call.request.upsertions)})
    rows = refused_rows(call.api, users, error, inner=(), path=("results",))
    m = messages.alter_user_scram_credentials
    return m.AlterUserScramCredentialsResponse(results=tuple(rows))
