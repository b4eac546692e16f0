"""Determines which cluster this broker belongs to, before its data folder is opened.

Configured voters come first, then those reported by a cluster node (`--join`), then those stored in
the data folder. So a former member never mistakes itself for a cluster of its own.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final
from uuid import NAMESPACE_URL, uuid5

import anyio.to_thread

from flowlog.broker.config.broker_config import BrokerConfig, Endpoint
from flowlog.broker.controller.image import ResourceType
from flowlog.broker.controller.metadata_log import TOPIC
from flowlog.broker.peers import Address, PeerError, Peers
from flowlog.broker.storage.directory_files import VOTERS, read_identity
from flowlog.broker.storage.files.file_system import FileSystem
from flowlog.broker.storage.files.os_file_system import OsFiles
from flowlog.broker.storage.files.text_formats import encode_topic_id
from flowlog.errors import ConfigError, FlowlogError
from flowlog.logs import RARELY
from flowlog.wire import messages

JOIN: Final = "controller.quorum.bootstrap.servers"
CLUSTER_ID: Final = "cluster.id"
API_VERSIONS, DESCRIBE_CLUSTER, DESCRIBE_QUORUM, ADD_RAFT_VOTER = 18, 60, 55, 80
REPLICATED: Final[Mapping[str, str]] = {
    "default.replication.factor": "3",
    "min.insync.replicas": "2",
    "offsets.topic.replication.factor": "3",
    "transaction.state.log.replication.factor": "3",
    "transaction.state.log.min.isr": "2",
    "share.coordinator.state.topic.replication.factor": "3",
    "share.coordinator.state.topic.min.isr": "2",
}
"""Defaults for a cluster of three or more voters: losing one node loses no record."""
SHARED: Final = ("durability", "log.cleanup.policy", "log.retention.ms")
"""Each broker applies these to its own replicas, so they must be the same on all."""
DESCRIBE_CONFIGS, STATIC_SOURCE = 32, 4
ANSWER_S: Final = 5.0
RETRY_S: Final = 0.5

logger = logging.getLogger(__name__)


async def find_cluster(config: BrokerConfig, files: FileSystem | None) -> BrokerConfig:
    """The settings plus the cluster's id and voters; unchanged for a standalone broker.

    Waits until a node of the cluster answers, unless the data folder remembers the voters.

    Raises:
        FlowlogError: the queried node is not a member of a cluster.
    """
    identity = await anyio.to_thread.run_sync(_identity, config, files or OsFiles())
    found: dict[str, str] = {}
    if config.voters:
        found[VOTERS] = config.text(VOTERS) or ""
    elif config.strings(JOIN):
        found = await _query_any_node(config, identity)
    elif remembered := identity.get(VOTERS):
        found[VOTERS] = _with_own_address(config, remembered)
        logger.info("rejoining the cluster of %s, as recorded in the data folder", remembered)
    else:
        return config
    cluster_id = config.text(CLUSTER_ID) or found.get(CLUSTER_ID) or identity.get(CLUSTER_ID)
    found[CLUSTER_ID] = cluster_id or id_of_voters(found[VOTERS])
    # The settings may name one voter that others have since joined.
    voter_count = max(text.count(",") + 1 for text in (found[VOTERS], identity.get(VOTERS, "")))
    return for_voters(replace(config, properties={**config.properties, **found}), voter_count)


def for_voters(config: BrokerConfig, voter_count: int) -> BrokerConfig:
    """The settings with the defaults for a quorum of this size."""
    defaults = REPLICATED if voter_count >= 3 else {}
    return replace(config, properties={**defaults, **config.properties})


def id_of_voters(voters: str) -> str:
    """Derive the cluster id from the voters, so all nodes of a new cluster get the same one."""
    text = ",".join(sorted(one.strip() for one in voters.split(",")))
    return encode_topic_id(uuid5(NAMESPACE_URL, f"flowlog://{text}"))


def _identity(config: BrokerConfig, files: FileSystem) -> Mapping[str, str]:
    """The identity stored in the data folders; errors are reported when they are opened."""
    found: dict[str, str] = {}
    for path in config.data_dirs:
        with suppress(OSError, ConfigError):
            found = {**(read_identity(files, str(path.absolute())) or {}), **found}
    return found


def _with_own_address(config: BrokerConfig, voters: str) -> str:
    """If this broker is the only voter, use its current listener address, which may be new."""
    node_id, listener = config.integer("node.id"), config.listener
    if voters.partition("@")[0] == str(node_id) and "," not in voters:
        return f"{node_id}@{Address(listener.host, listener.port)}"
    return voters


async def _query_any_node(config: BrokerConfig, identity: Mapping[str, str]) -> dict[str, str]:
    remembered = identity.get(VOTERS, "")
    addresses = [
        *config.strings(JOIN),
        *(one.partition("@")[2] for one in remembered.split(",") if one),
    ]
    peers = Peers("joining")
    try:
        while True:
            for text in addresses:
                endpoint = Endpoint.parse(text)
                try:
                    address = Address(endpoint.host, endpoint.port)
                    found = await _describe_cluster(peers, address)
                    if not remembered:
                        with suppress(PeerError):  # A broker that is down must not block this one.
                            await _check_shared_settings(peers, address, config)
                    return found
                except PeerError as error:
                    logger.info("%s", error)
            if remembered:
                return {VOTERS: remembered}
            logger.warning("waiting for a response from %s", ", ".join(addresses), extra=RARELY)
            await anyio.sleep(RETRY_S)
    finally:
        peers.close()


async def _check_shared_settings(peers: Peers, address: Address, config: BrokerConfig) -> None:
    """Raise ConfigError if a new broker leaves out a setting that another one was started with."""
    who = messages.describe_cluster.DescribeClusterRequest()
    cluster: Any = await peers.at(address).call(DESCRIBE_CLUSTER, 0, who, timeout_s=ANSWER_S)
    others = [one for one in cluster.brokers if one.broker_id != config.integer("node.id")]
    if not others:
        return
    broker, m = others[0], messages.describe_configs.request
    resource = m.DescribeConfigsResource(
        resource_type=ResourceType.BROKER,
        resource_name=str(broker.broker_id),
        configuration_keys=SHARED,
    )
    response: Any = await peers.at(Address(broker.host, broker.port)).call(
        DESCRIBE_CONFIGS, 4, m.DescribeConfigsRequest(resources=(resource,)), timeout_s=ANSWER_S
    )
    missing = " ".join(
        f"-X {row.name}={row.value}"
        for row in response.results[0].configs
        if row.config_source == STATIC_SOURCE
        and not config.is_given(row.name)
        and row.value != config.text(row.name)
    )
    if missing:
        raise ConfigError(
            f"broker {broker.broker_id} runs with {missing}: with its own defaults, this broker could lose records",
            hint="pass the same settings to every broker",
        )


async def _describe_cluster(peers: Peers, address: Address) -> dict[str, str]:
    """Query a node for the cluster's id and voters."""
    peer = peers.at(address)
    served: Any = await peer.call(
        API_VERSIONS, 0, messages.api_versions.ApiVersionsRequest(), timeout_s=ANSWER_S
    )
    who = messages.describe_cluster.DescribeClusterRequest()
    cluster: Any = await peer.call(DESCRIBE_CLUSTER, 0, who, timeout_s=ANSWER_S)
    m = messages.describe_quorum.request
    topic = m.TopicData(topic_name=TOPIC, partitions=(m.PartitionData(partition_index=0),))
    quorum_request = m.DescribeQuorumRequest(topics=(topic,))
    quorum: Any = await peer.call(DESCRIBE_QUORUM, 2, quorum_request, timeout_s=ANSWER_S)
    row = quorum.topics[0].partitions[0] if quorum.topics else None
    if row is None or row.error_code:
        raise PeerError(f"{address} does not know the voters yet")
    if all(api.api_key != ADD_RAFT_VOTER for api in served.api_keys):
        raise FlowlogError(
            f"the broker at {address} is standalone",
            code="NOT_A_CLUSTER",
            hint=f"restart it with --voters {row.leader_id}@{address} so that others can join it",
        )
    at = {node.node_id: node.listeners[0] for node in quorum.nodes}
    voters = ",".join(
        f"{node_id}@{Address(listener.host, listener.port)}"
        for node_id, listener in sorted(at.items())
    )
    return {VOTERS: voters, CLUSTER_ID: cluster.cluster_id}
