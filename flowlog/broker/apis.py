"""Every API that this broker serves: its handler module, and its authorization and audit rules.

Only what is listed here is advertised by ApiVersions: nothing is advertised that is not served.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from importlib import import_module
from operator import attrgetter
from types import ModuleType
from typing import Any, Final

from flowlog.acls import Operation, Resource
from flowlog.broker.gate import administration, changes, coordinators, topics
from flowlog.broker.gate.changes import audited, names_at
from flowlog.broker.gate.rules import (
    Rule,
    authorized_operations,
    cluster,
    each,
    each_row,
    group,
    guarded,
    listed,
    transaction,
    unless_cluster,
)
from flowlog.broker.handlers.common.context import Api, Body
from flowlog.wire import codec

TOPIC = Resource.TOPIC
GROUP = Resource.GROUP
CLUSTER = Resource.CLUSTER
TRANSACTIONAL_ID: Final = Resource.TRANSACTIONAL_ID
READ = Operation.READ
WRITE = Operation.WRITE
CREATE = Operation.CREATE
DELETE = Operation.DELETE
ALTER = Operation.ALTER
DESCRIBE = Operation.DESCRIBE
DESCRIBE_CONFIGS = Operation.DESCRIBE_CONFIGS
ALTER_CONFIGS = Operation.ALTER_CONFIGS
CLUSTER_ACTION: Final = Operation.CLUSTER_ACTION

Rules = Sequence[Rule]
OPEN: Final[Rules] = ()
"""Served to everyone: the handshake and the login."""
BROKERS_ONLY: Final = (cluster(CLUSTER_ACTION),)
_TOPIC_OPERATIONS: Final = authorized_operations(TOPIC, "topics", "topic_authorized_operations")
_CLUSTER_OPERATIONS: Final = authorized_operations(CLUSTER, "", "cluster_authorized_operations")
_DESCRIBE_GROUPS: Final = (
    each(DESCRIBE, GROUP),
    authorized_operations(GROUP, "groups", "authorized_operations"),
)
_ALTER_CONFIGS: Final = (
    administration.configs(ALTER_CONFIGS),
    each_row(administration.held_topics_error),
    audited(ALTER_CONFIGS, changes.settings),
)


def _alters_cluster(detail: Callable[[Any], object], *, in_rows: bool = False) -> Rules:
    return cluster(ALTER, in_rows=in_rows), audited(ALTER, changes.of_cluster(detail))


MODULES: Final[Mapping[str, Rules]] = {
    "produce": (topics.produce,),
    "fetch": (topics.fetch,),
    "list_offsets": (each(DESCRIBE, TOPIC),),
    "metadata": (topics.metadata, _TOPIC_OPERATIONS, _CLUSTER_OPERATIONS, changes.auto_created),
    "offset_commit": (group(READ), each(READ, TOPIC)),
    "offset_fetch": (coordinators.offset_fetch,),
    "find_coordinator": (coordinators.find_coordinator,),
    "join_group": (group(READ),),
    "heartbeat": (group(READ),),
    "leave_group": (group(READ),),
    "sync_group": (group(READ),),
    "describe_groups": _DESCRIBE_GROUPS,
    "list_groups": (unless_cluster(DESCRIBE, listed(GROUP, "groups")),),
    "api_versions": OPEN,
    "create_topics": (
        unless_cluster(CREATE, each(CREATE, TOPIC)),
        topics.hide_created_settings,
        audited(CREATE, changes.rows(TOPIC, "topics")),
    ),
    "delete_topics": (
        unless_cluster(DELETE, each_row(topics.deletion_error)),
        audited(DELETE, changes.rows(TOPIC, "responses")),
    ),
    "delete_records": (each(DELETE, TOPIC), changes.deleted_records),
    "init_producer_id": (coordinators.init_producer_id,),
    "offset_for_leader_epoch": (unless_cluster(CLUSTER_ACTION, each(DESCRIBE, TOPIC)),),
    "add_partitions_to_txn": (coordinators.add_partitions_to_txn,),
    "add_offsets_to_txn": (transaction(WRITE), group(READ)),
    "end_txn": (transaction(WRITE),),
    "write_txn_markers": (unless_cluster(ALTER, cluster(CLUSTER_ACTION)), changes.markers),
    "txn_offset_commit": (transaction(WRITE), group(READ), each(READ, TOPIC)),
    "describe_acls": (cluster(DESCRIBE),),
    "create_acls": (cluster(ALTER), audited(ALTER, changes.created_acls)),
    "delete_acls": (cluster(ALTER), audited(ALTER, changes.deleted_acls)),
    "describe_configs": (administration.configs(DESCRIBE_CONFIGS),),
    "alter_configs": _ALTER_CONFIGS,
    "alter_replica_log_dirs": (
        administration.alter_replica_log_dirs,
        audited(ALTER, changes.of_cluster(names_at("dirs.topics", "name"))),
    ),
    "describe_log_dirs": (administration.describe_log_dirs,),
    "create_partitions": (each(ALTER, TOPIC), audited(ALTER, changes.rows(TOPIC, "results"))),
    "delete_groups": (each(DELETE, GROUP), audited(DELETE, changes.rows(GROUP, "results"))),
    "elect_leaders": _alters_cluster(names_at("topic_partitions", "topic"), in_rows=True),
    "incremental_alter_configs": _ALTER_CONFIGS,
    "alter_partition_reassignments": _alters_cluster(names_at("topics", "name"), in_rows=True),
    "list_partition_reassignments": (cluster(DESCRIBE),),
    "offset_delete": (group(DELETE), each(READ, TOPIC), audited(DELETE, changes.of_group)),
    "describe_client_quotas": (cluster(DESCRIBE_CONFIGS),),
    "alter_client_quotas": (cluster(ALTER_CONFIGS), audited(ALTER_CONFIGS, changes.quotas)),
    "describe_user_scram_credentials": (cluster(DESCRIBE, in_rows=True),),
    "alter_user_scram_credentials": (
        administration.alter_user_scram_credentials,
        audited(ALTER, changes.users),
    ),
    "sasl_handshake": OPEN,
    "sasl_authenticate": OPEN,
    "describe_quorum": (cluster(DESCRIBE),),
    "update_features": _alters_cluster(names_at("feature_updates", "feature")),
    "describe_cluster": (_CLUSTER_OPERATIONS,),
    "unregister_broker": _alters_cluster(attrgetter("broker_id")),
    "consumer_group_heartbeat": (group(READ), coordinators.subscribed_topics),
    "consumer_group_describe": (*_DESCRIBE_GROUPS, coordinators.hide_assignments),
    "list_config_resources": (cluster(DESCRIBE_CONFIGS),),
    "describe_topic_partitions": (topics.describe_topic_partitions, _TOPIC_OPERATIONS),
    "describe_producers": (each(READ, TOPIC),),
    "describe_transactions": (
        each(DESCRIBE, TRANSACTIONAL_ID),
        listed(TOPIC, "transaction_states.topics"),
    ),
    "list_transactions": (listed(TRANSACTIONAL_ID, "transaction_states"),),
    "share_group_heartbeat": (group(READ), coordinators.subscribed_topics),
    "share_group_describe": (*_DESCRIBE_GROUPS, coordinators.hide_assignments),
    "share_fetch": (group(READ),),  # And Read on a topic, at each read and acknowledgement.
    "share_acknowledge": (group(READ),),
    "initialize_share_group_state": BROKERS_ONLY,
    "read_share_group_state": BROKERS_ONLY,
    "write_share_group_state": BROKERS_ONLY,
    "delete_share_group_state": BROKERS_ONLY,
    "read_share_group_state_summary": BROKERS_ONLY,
    "describe_share_group_offsets": (coordinators.offsets_of_groups,),
    "alter_share_group_offsets": (group(READ), each(READ, TOPIC), audited(READ, changes.of_group)),
    "delete_share_group_offsets": (
        group(DELETE),
        each(READ, TOPIC),
        audited(DELETE, changes.of_group),
    ),
}
"""Each API by its handler module, with the rules that apply, in order, if there is an authorizer."""


NODE_MODULES: Final[Mapping[str, Rules]] = {
    "vote": BROKERS_ONLY,
    "begin_quorum_epoch": BROKERS_ONLY,
    "end_quorum_epoch": BROKERS_ONLY,
    "fetch_snapshot": BROKERS_ONLY,
    "alter_partition": BROKERS_ONLY,
    "assign_replicas_to_dirs": BROKERS_ONLY,
    "envelope": BROKERS_ONLY,
    "broker_registration": BROKERS_ONLY,
    "broker_heartbeat": BROKERS_ONLY,
    "controller_registration": BROKERS_ONLY,
    "allocate_producer_ids": BROKERS_ONLY,
    "add_raft_voter": _alters_cluster(attrgetter("voter_id")),
    "remove_raft_voter": _alters_cluster(attrgetter("voter_id")),
    "update_raft_voter": BROKERS_ONLY,
}
"""Inter-node APIs, and those that only a cluster serves."""


def load_apis(*, for_nodes: bool = False, is_guarded: bool = False) -> dict[int, Api]:
    """The served APIs, sorted by key. `for_nodes` adds the inter-node ones.

    With `is_guarded`, each `handle` applies the API's rules first.
    """
    modules = {**MODULES, **NODE_MODULES} if for_nodes else MODULES
    apis = (
        _api(import_module(f"flowlog.broker.handlers.{name}"), rules if is_guarded else OPEN)
        for name, rules in modules.items()
    )
    return {api.key: api for api in sorted(apis, key=lambda api: api.key)}


def _api(module: ModuleType, rules: Rules) -> Api:
    name = module.__name__.rpartition(".")[2]
    key: int = module.API_KEY
    low, high = module.VERSIONS
    return Api(
        key=key,
        name=name,
        min_version=low,
        max_version=high,
        min_served_version=getattr(module, "MIN_SERVED_VERSION", low),
        is_for_nodes=getattr(module, "IS_FOR_NODES", False),
        read=getattr(module, "read_request", partial(codec.read_request, key)),
        handle=guarded(name, module.handle, rules),
        write=getattr(module, "write_response", partial(_write_compiled, key)),
    )


def _write_compiled(key: int, version: int, response: Any) -> Body:
    return (codec.write_response(key, version, response),)
