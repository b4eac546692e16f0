"""Stops a node that returns after `flowlog cluster recover` has rebuilt its cluster without it.

A recovered cluster has a new id, so it refuses the old nodes. The first half of that id is derived
from the old one. An old node that is refused can so tell its successor from a stranger, and stops
before it forms a second cluster with other old nodes.
"""

from __future__ import annotations

from hashlib import sha256
from typing import Final
from uuid import UUID

from flowlog.broker.peers import Peer
from flowlog.broker.storage.files.text_formats import encode_topic_id
from flowlog.errors import FlowlogError
from flowlog.wire import messages

DESCRIBE_CLUSTER: Final = 60
INHERITED_BYTES: Final = 9
INHERITED_LENGTH: Final = 12
"""The length of `INHERITED_BYTES` bytes in base64."""


def successor_id(cluster_id: str, recovery: bytes) -> str:
    """The id of the cluster that this recovery makes."""
    inherited = sha256(cluster_id.encode()).digest()[:INHERITED_BYTES]
    return encode_topic_id(UUID(bytes=(inherited + sha256(recovery).digest())[:16]))


async def check_not_succeeded(peer: Peer, cluster_id: str, *, timeout_s: float) -> None:
    """Ask a node that has refused this cluster id for its own.

    Raises:
        FlowlogError: CLUSTER_RECOVERED.
        PeerError: it did not answer.
    """
    request = messages.describe_cluster.DescribeClusterRequest()
    other: str = (await peer.call(DESCRIBE_CLUSTER, 0, request, timeout_s=timeout_s)).cluster_id
    if other[:INHERITED_LENGTH] == successor_id(cluster_id, b"")[:INHERITED_LENGTH]:
        raise FlowlogError(
            f"this node's cluster was recovered without it: {peer.address} is now in cluster {other}",
            code="CLUSTER_RECOVERED",
            hint="keep this folder if it has records: the recovered cluster may lack them. To add"
            f" this node, give it an empty folder, and --join {peer.address} or -X cluster.id={other}",
        )
