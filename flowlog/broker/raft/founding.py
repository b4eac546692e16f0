"""Has the voters of a new cluster agree on a random cluster id.

A node with an empty folder learns the id here too.

A node with an empty folder draws an id. That id is provisional until the node is in an epoch.
Meanwhile the node takes the id of any voter that is in an epoch, or else that of the voter with the
lowest node id. The first epoch needs the pre-votes of all voters, and nodes answer only to their own
id. So only one id ever gets into an epoch, whichever nodes crash.

An id ends with a checksum of the voter list, and a node takes no id that was drawn for another list:
nodes with different lists could elect two leaders. See docs/decisions/0019-forming-a-cluster.md.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import closing, suppress
from typing import TYPE_CHECKING, Final, NamedTuple
from uuid import UUID, uuid4

import anyio
from kio.schema.errors import ErrorCode

from flowlog.base.logs import RARELY
from flowlog.broker.peers import Peer, PeerError, Peers
from flowlog.broker.storage.files.text_formats import decode_topic_id, encode_topic_id

from .derived_id import id_of_voters
from .machine import EMPTY, NO_EPOCH, Key, Vote
from .requests import request_for

if TYPE_CHECKING:
    from .quorum import Quorum

RANDOM_BYTES: Final = 12
RANDOM_LENGTH: Final = 16
"""The length of `RANDOM_BYTES` bytes in base64."""
ANSWER_S: Final = 2.0
POLL_S: Final = 0.05

logger = logging.getLogger(__name__)


class _VoterReport(NamedTuple):
    """The cluster id that a voter reports, and whether it is final or still provisional."""

    cluster_id: str
    is_final: bool


def draw_id(voters: str) -> str:
    """A new id. It never begins with a hyphen, which Kafka's tools would take for a flag."""
    checksum = decode_topic_id(id_of_voters(voters)).bytes[RANDOM_BYTES:]
    drawn = encode_topic_id(UUID(bytes=uuid4().bytes[:RANDOM_BYTES] + checksum))
    return draw_id(voters) if drawn.startswith("-") else drawn


async def agree_on_id(quorum: Quorum, voters: str, adopt: Callable[[str], None]) -> None:
    """Call `adopt` with each id that this node must take; return once its id is final."""
    with closing(Peers(f"founding-{quorum.node_id}", quorum.dialer)) as peers:
        while _is_provisional(quorum):
            found = await _find_id(quorum, peers, id_of_voters(voters))
            if found != quorum.cluster_id and _is_provisional(quorum):
                adopt(found)
            await anyio.sleep(POLL_S)


def _is_provisional(quorum: Quorum) -> bool:
    return quorum.leader_epoch == NO_EPOCH and not quorum.log.log_end_offset


async def _find_id(quorum: Quorum, peers: Peers, listed_id: str) -> str:
    found = quorum.cluster_id
    addresses = quorum.addresses
    for node_id in sorted(addresses.keys() - {quorum.node_id}):
        with suppress(PeerError):
            report = await _ask(peers.at(addresses[node_id]), quorum.me, node_id, listed_id)
            if report.cluster_id.endswith(listed_id[RANDOM_LENGTH:]):
                if report.is_final:
                    return report.cluster_id
                if node_id == min(addresses):
                    found = report.cluster_id
            elif report.cluster_id != quorum.cluster_id:
                logger.warning(
                    "the cluster of %s did not begin with this node's list of voters. To add this"
                    " node to it, start it with --join %s",
                    addresses[node_id],
                    addresses[node_id],
                    extra=RARELY,
                )
    return found


async def _ask(peer: Peer, me: Key, node_id: int, listed_id: str) -> _VoterReport:
    """Send a pre-vote, which changes nothing. The id is empty if it stays unknown. Raises PeerError.

    Apache Kafka does not report its id. It only accepts or refuses `listed_id`.
    """
    vote = Vote(me, NO_EPOCH, EMPTY, is_pre_vote=True)
    api_key, version, request = request_for(listed_id, node_id, vote, ())
    request.include_flowlog_cluster_id = True
    response = await peer.call(api_key, version, request, timeout_s=ANSWER_S)
    if response.flowlog_cluster_id:
        return _VoterReport(response.flowlog_cluster_id, response.flowlog_epoch > NO_EPOCH)
    if response.error_code not in (ErrorCode.none, ErrorCode.inconsistent_cluster_id):
        raise PeerError(f"{peer.address} refuses votes")
    return _VoterReport("" if response.error_code else listed_id, is_final=True)
