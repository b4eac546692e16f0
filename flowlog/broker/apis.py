"""Every API that this broker serves, from its handler modules, and how one request is carried out.

Only what is listed here is advertised by ApiVersions: nothing is advertised that is not served.
"""

from __future__ import annotations

from functools import partial
from importlib import import_module
from types import ModuleType
from typing import Any, Final

from flowlog.broker.handlers.common.context import Api, Body
from flowlog.wire import codec
from flowlog.wire.schema import api_name, api_numbers, latest_version

MODULES: Final = (
    "produce",
    "fetch",
    "list_offsets",
    "metadata",
    "offset_commit",
    "offset_fetch",
    "find_coordinator",
    "join_group",
    "heartbeat",
    "leave_group",
    "sync_group",
    "describe_groups",
    "list_groups",
    "api_versions",
    "create_topics",
    "delete_topics",
    "delete_records",
    "init_producer_id",
    "offset_for_leader_epoch",
    "add_partitions_to_txn",
    "add_offsets_to_txn",
    "end_txn",
    "write_txn_markers",
    "txn_offset_commit",
    "describe_acls",
    "create_acls",
    "delete_acls",
    "describe_configs",
    "alter_configs",
    "alter_replica_log_dirs",
    "describe_log_dirs",
    "create_partitions",
    "delete_groups",
    "elect_leaders",
    "incremental_alter_configs",
    "alter_partition_reassignments",
    "list_partition_reassignments",
    "offset_delete",
    "describe_client_quotas",
    "alter_client_quotas",
    "describe_user_scram_credentials",
    "alter_user_scram_credentials",
    "sasl_handshake",
    "sasl_authenticate",
    "describe_quorum",
    "update_features",
    "describe_cluster",
    "unregister_broker",
    "consumer_group_heartbeat",
    "consumer_group_describe",
    "list_config_resources",
    "describe_topic_partitions",
    "describe_producers",
    "describe_transactions",
    "list_transactions",
    "share_group_heartbeat",
    "share_group_describe",
    "share_fetch",
    "share_acknowledge",
    "initialize_share_group_state",
    "read_share_group_state",
    "write_share_group_state",
    "delete_share_group_state",
    "read_share_group_state_summary",
    "describe_share_group_offsets",
    "alter_share_group_offsets",
    "delete_share_group_offsets",
)


NODE_MODULES: Final = (
    "vote",
    "begin_quorum_epoch",
    "end_quorum_epoch",
    "fetch_snapshot",
    "alter_partition",
    "assign_replicas_to_dirs",
    "envelope",
    "broker_registration",
    "broker_heartbeat",
    "controller_registration",
    "allocate_producer_ids",
    "add_raft_voter",
    "remove_raft_voter",
    "update_raft_voter",
)
"""Inter-node APIs, and those that only a cluster serves."""


def load_apis(*, for_nodes: bool = False) -> dict[int, Api]:
    """The served APIs, sorted by key; `for_nodes` adds the inter-node ones."""
    names = MODULES + (NODE_MODULES if for_nodes else ())
    modules = (import_module(f"flowlog.broker.handlers.{name}") for name in names)
    return {api.key: api for api in sorted(map(_api, modules), key=lambda api: api.key)}


def _api(module: ModuleType) -> Api:
    key: int = module.API_KEY
    low, high = module.VERSIONS
    return Api(
        key=key,
        name=module.__name__.rpartition(".")[2],
        min_version=low,
        max_version=high,
        min_served_version=getattr(module, "MIN_SERVED_VERSION", low),
        is_for_nodes=getattr(module, "IS_FOR_NODES", False),
        read=getattr(module, "read_request", partial(codec.read_request, key)),
        handle=module.handle,
        write=getattr(module, "write_response", partial(_write_compiled, key)),
    )


def _write_compiled(key: int, version: int, response: Any) -> Body:
    return (codec.write_response(key, version, response),)


HEADER: Final = """| key | API | versions | newest in Kafka 4.3 |
|---|---|---|---|
"""

_TOKENS = "no: delegation tokens are not implemented"
_NODES = "between the nodes of a cluster; not advertised to clients"
_VOTERS = "by a cluster, whose voters can change; not by a standalone broker"
_METRICS = "no: as Kafka without a receiver of clients' metrics"
_STREAMS = "no: groups of Kafka Streams' own protocol"

NOT_SERVED: Final = {
    **dict.fromkeys((38, 39, 40, 41), _TOKENS),
    **dict.fromkeys((52, 53, 54, 56, 58, 59, 62, 63, 67, 70, 73, 82), _NODES),
    **dict.fromkeys((80, 81), _VOTERS),
    **dict.fromkeys((71, 72), _METRICS),
    **dict.fromkeys((88, 89), _STREAMS),
}


def table() -> str:
    """Every API of Kafka 4.3 by its key, as a Markdown table."""
    served = load_apis()
    rows = []
    for key in api_numbers():
        api = served.get(key)
        if api is None:
            versions = NOT_SERVED.get(key, "not yet")
        else:
            versions = f"{api.min_served_version}-{api.max_version}"
            if api.min_served_version != api.min_version:
                versions += f" (advertised from {api.min_version})"
        rows.append(f"| {key} | {title(key)} | {versions} | {latest_version(key)} |\n")
    return HEADER + "".join(rows)


def title(key: int) -> str:
    """An API's name as Kafka writes it."""
    return "".join(word.capitalize() for word in api_name(key).split("_"))
