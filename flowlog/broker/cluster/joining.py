"""Determines which cluster this broker belongs to, before its data folder is opened.

Configured voters come first, then those reported by a cluster node (`--join`), then those stored in
the data folder. So a former member never mistakes itself for a cluster of its own.
A standalone broker becomes the only voter of a cluster when a new broker joins it.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from contextlib import closing, suppress
from dataclasses import replace
from typing import Any, Final

import anyio.to_thread
from kio.schema.errors import ErrorCode

from flowlog.base.logs import RARELY
from flowlog.broker.config.broker_config import BrokerConfig
from flowlog.broker.config.listeners import ADVERTISED, LISTENERS, Endpoint
from flowlog.broker.controller.image import ResourceType
from flowlog.broker.controller.metadata_log import TOPIC, TOPIC_ID
from flowlog.broker.peers import Address, Peer, PeerError, Peers
from flowlog.broker.security.dialers import dialer_for
from flowlog.broker.storage.directory_files import VOTERS, read_identity
from flowlog.broker.storage.files.file_system import FileSystem
from flowlog.broker.storage.files.os_file_system import OsFiles
from flowlog.errors import ConfigError, FlowlogError
from flowlog.wire import messages

JOIN: Final = "controller.quorum.bootstrap.servers"
CLUSTER_ID: Final = "cluster.id"
FETCH = 1
API_VERSIONS = 18
DESCRIBE_CLUSTER = 60
DESCRIBE_QUORUM = 55
ADD_RAFT_VOTER = 80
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
"""Settings that must be the same on all brokers, since each applies them to its own replicas."""
DESCRIBE_CONFIGS = 32
STATIC_SOURCE = 4
CONTROLLER_ENDPOINTS: Final = 2
ANSWER_S: Final = 5.0
RETRY_S: Final = 0.5

logger = logging.getLogger(__name__)


async def find_cluster(config: BrokerConfig, files: FileSystem | None) -> BrokerConfig:
    """The settings plus the voters, and a joined cluster's id; unchanged for a standalone broker.

    Waits until a node of the cluster answers, unless the data folder remembers the voters.

    Raises:
        ConfigError: other nodes could not reach this broker.
        FlowlogError: the queried node is a standalone broker that cannot be joined.
    """
    identity = await anyio.to_thread.run_sync(_identity, config, files or OsFiles())
    found: dict[str, str] = {}
    if config.voters:
        found[VOTERS] = config.text(VOTERS) or ""
        config = _with_reachable_address(config, found[VOTERS])
    elif config.strings(JOIN):
        config = _with_reachable_address(config, "")
        found = await _query_any_node(config, identity)
    elif remembered := identity.get(VOTERS):
        # An only voter's address follows its settings, so the remembered one may be out of date.
        config = _with_reachable_address(config, remembered if "," in remembered else "")
        found[VOTERS] = _with_own_address(config, remembered)
        logger.info("rejoining the cluster of %s, as recorded in the data folder", remembered)
    else:
        return config
    if given := config.text(CLUSTER_ID):
        found[CLUSTER_ID] = given
    # The settings may name one voter that others have since joined.
    voter_count = max(text.count(",") + 1 for text in (found[VOTERS], identity.get(VOTERS, "")))
    return for_voters(replace(config, properties={**config.properties, **found}), voter_count)


def for_voters(config: BrokerConfig, voter_count: int) -> BrokerConfig:
    """The settings with the defaults for a quorum of this size."""
    defaults = REPLICATED if voter_count >= 3 else {}
    return replace(config, properties={**defaults, **config.properties})


def as_only_voter(config: BrokerConfig, ports: Mapping[str, int]) -> BrokerConfig:
    """The settings of a standalone broker, for a cluster on the ports of its listeners, by name."""
    for name, listener in config.listeners.items():
        config = config.with_endpoint(LISTENERS, replace(listener.bound, port=ports[name]))
    return replace(config, properties={**config.properties, VOTERS: _own_voter(config)})


def _own_voter(config: BrokerConfig) -> str:
    listener = config.quorum_listeners[0]
    return f"{config.integer('node.id')}@{listener.told(*listener.bound.address)}"


def _identity(config: BrokerConfig, files: FileSystem) -> Mapping[str, str]:
    """The identity stored in the data folders; errors are reported when they are opened."""
    found: dict[str, str] = {}
    for path in config.data_dirs:
        with suppress(OSError, ConfigError):
            found = {**(read_identity(files, str(path.absolute())) or {}), **found}
    return found


def _with_reachable_address(config: BrokerConfig, voters: str) -> BrokerConfig:
    """A voter that listens on every address advertises its own from `voters`. Raises ConfigError."""
    own = BrokerConfig({VOTERS: voters}).voters.get(config.integer("node.id"))
    first = config.quorum_listeners[0]
    for listener in config.listeners.values():
        told = listener.advertised or listener.bound
        # A controller listener is better known by the name in the list, as its certificate is.
        is_listed = own and listener is first and not (first.is_for_clients or first.advertised)
        if not (told.is_wildcard or is_listed):
            continue
        if own is None or Endpoint("", *own).is_wildcard:
            raise ConfigError(
                f"other brokers and clients cannot reach this broker at {told.address}",
                hint="add --advertise HOST:PORT with an address of this machine that they can reach"
                if len(config.listeners) == 1
                else f"add {told.name}://HOST:PORT to {ADVERTISED}, with an address that they can reach",
            )
        port = own[1] if listener is first else told.port
        config = config.with_endpoint(ADVERTISED, Endpoint(told.name, own[0], port))
    return config


def _with_own_address(config: BrokerConfig, voters: str) -> str:
    """If this broker is the only voter, use its current address, which may be new."""
    if voters.partition("@")[0] == str(config.integer("node.id")) and "," not in voters:
        return _own_voter(config)
    return voters


async def _query_any_node(config: BrokerConfig, identity: Mapping[str, str]) -> dict[str, str]:
    remembered = identity.get(VOTERS, "")
    addresses = [
        *config.strings(JOIN),
        *(voter.partition("@")[2] for voter in remembered.split(",") if voter),
    ]
    peers = Peers("joining", dialer_for(config, config.quorum_security))
    try:
        while True:
            for text in addresses:
                endpoint = Endpoint.parse(text)
                try:
                    address = Address(endpoint.host, endpoint.port)
                    return await _query_node(peers, address, config, identity)
                except PeerError as error:
                    logger.info("%s", error)
            if remembered:
                return {VOTERS: remembered}
            logger.warning("waiting for a response from %s", ", ".join(addresses), extra=RARELY)
            await anyio.sleep(RETRY_S)
    finally:
        peers.close()


async def _query_node(
    peers: Peers, address: Address, config: BrokerConfig, identity: Mapping[str, str]
) -> dict[str, str]:
    """The cluster's id and voters. Raises PeerError if the node has to be asked again."""
    peer = peers.at(address)
    served: Any = await peer.call(
        API_VERSIONS, 0, messages.api_versions.ApiVersionsRequest(), timeout_s=ANSWER_S
    )
    found = await _describe_cluster(peer, config.quorum_security.name)
    if not identity.get(VOTERS):
        with suppress(PeerError):  # A broker that is down must not block this one.
            await _check_shared_settings(peers, address, config)
    if any(api.api_key == ADD_RAFT_VOTER for api in served.api_keys):
        return found
    if identity:  # That may be an old backup of this cluster's first broker, which must not lead.
        raise FlowlogError(
            f"the broker at {address} is standalone, and {config.data_dir} was used before",
            code="NOT_A_CLUSTER",
            hint="check the address. Only a broker with an empty folder can join a standalone one",
        )
    await _ask_to_form_cluster(peer, config, found)
    raise PeerError(f"{address} is becoming a cluster")


async def _ask_to_form_cluster(peer: Peer, config: BrokerConfig, found: Mapping[str, str]) -> None:
    """Tell a standalone broker that another one joins, by fetching its metadata log."""
    node_id = config.integer("node.id")
    m = messages.fetch.request
    if node_id in BrokerConfig(found).voters:
        raise ConfigError(
            f"the broker at {peer.address} has node id {node_id}, too",
            hint="choose another --node-id",
        )
    partition = m.FetchPartition(
        partition=0, current_leader_epoch=-1, fetch_offset=0, partition_max_bytes=0
    )
    request = m.FetchRequest(
        cluster_id=config.text(CLUSTER_ID) or found[CLUSTER_ID],
        replica_state=m.ReplicaState(replica_id=node_id, replica_epoch=-1),
        max_wait_ms=0,
        min_bytes=0,
        topics=(m.FetchTopic(topic_id=TOPIC_ID, partitions=(partition,)),),
        forgotten_topics_data=(),
    )
    response: Any = await peer.call(FETCH, 18, request, timeout_s=ANSWER_S)
    if response.error_code == ErrorCode.inconsistent_cluster_id:
        raise ConfigError(f"the broker at {peer.address} has cluster.id={found[CLUSTER_ID]}")
    if response.error_code == ErrorCode.invalid_request:
        raise FlowlogError(
            f"the broker at {peer.address} is standalone, and cannot become a cluster as it runs",
            code="NOT_A_CLUSTER",
            hint=f"its log says why. Deal with that, or restart it with --voters {found[VOTERS]}",
        )


async def _check_shared_settings(peers: Peers, address: Address, config: BrokerConfig) -> None:
    """Raise ConfigError if a new broker leaves out a setting that another one was started with."""
    who = messages.describe_cluster.DescribeClusterRequest()
    cluster: Any = await peers.at(address).call(DESCRIBE_CLUSTER, 0, who, timeout_s=ANSWER_S)
    others = [listed for listed in cluster.brokers if listed.broker_id != config.integer("node.id")]
    if not others:
        return
    broker = others[0]
    m = messages.describe_configs.request
    resource = m.DescribeConfigsResource(
        resource_type=ResourceType.BROKER,
        resource_name=str(broker.broker_id),
        configuration_keys=SHARED,
    )
    request = m.DescribeConfigsRequest(resources=(resource,))
    dialer = dialer_for(config, config.client_listeners[0].security)
    with closing(Peer(Address(broker.host, broker.port), "joining", dialer)) as peer:
        response: Any = await peer.call(DESCRIBE_CONFIGS, 4, request, timeout_s=ANSWER_S)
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


async def _describe_cluster(peer: Peer, listener_name: str) -> dict[str, str]:
    """Query a node for the cluster's id and voters."""
    who = messages.describe_cluster.DescribeClusterRequest()
    cluster: Any = await peer.call(DESCRIBE_CLUSTER, 1, who, timeout_s=ANSWER_S)
    if cluster.error_code == ErrorCode.mismatched_endpoint_type:  # A controller of Apache Kafka.
        who.endpoint_type = CONTROLLER_ENDPOINTS
        cluster = await peer.call(DESCRIBE_CLUSTER, 1, who, timeout_s=ANSWER_S)
    m = messages.describe_quorum.request
    topic = m.TopicData(topic_name=TOPIC, partitions=(m.PartitionData(partition_index=0),))
    quorum_request = m.DescribeQuorumRequest(topics=(topic,))
    quorum: Any = await peer.call(DESCRIBE_QUORUM, 2, quorum_request, timeout_s=ANSWER_S)
    if ErrorCode.cluster_authorization_failed in (cluster.error_code, quorum.error_code):
        raise FlowlogError(
            f"the node at {peer.address} does not allow this node's user to join",
            code="NOT_ALLOWED",
            hint="add that user to super.users on every node",
        )
    row = quorum.topics[0].partitions[0] if quorum.topics else None
    if row is None or row.error_code:
        raise PeerError(f"{peer.address} does not know the voters yet")
    at = {
        node.node_id: min(node.listeners, key=lambda endpoint: endpoint.name != listener_name)
        for node in quorum.nodes
    }
    voters = ",".join(
        f"{node_id}@{Address(listener.host, listener.port)}"
        for node_id, listener in sorted(at.items())
    )
    return {VOTERS: voters, CLUSTER_ID: cluster.cluster_id}
