"""Keeps calling the nodes that have failed to answer, so that what is known of them stays true.

Otherwise a node that was called only once, as for a vote, would count as silent after its return.
"""

from __future__ import annotations

from contextlib import closing, suppress
from typing import Final

import anyio

from flowlog.broker.peers import Address, Dialer, Peer, PeerError
from flowlog.broker.raft.quorum import Quorum
from flowlog.wire import messages
from flowlog.wire.framing import API_VERSIONS_KEY

PAUSE_S: Final = 1.0
TIMEOUT_S: Final = 2.0


async def call_failed_nodes(quorum: Quorum, broker_dialer: Dialer) -> None:
    """Run until cancelled. `Peer` records each outcome in the quorum's `reachability`."""

    async def call(address: Address) -> None:
        dialer = quorum.dialer if address in quorum.addresses.values() else broker_dialer
        peer = Peer(address, f"broker-{quorum.node_id}-link-watch", dialer)
        request = messages.api_versions.ApiVersionsRequest()
        with closing(peer), suppress(PeerError):
            await peer.call(API_VERSIONS_KEY, 0, request, timeout_s=TIMEOUT_S)

    while True:
        await anyio.sleep(PAUSE_S)
        async with anyio.create_task_group() as tasks:
            for address in quorum.reachability.failures():
                if quorum.reachability.node_at(address) is not None:
                    tasks.start_soon(call, Address(*address))
