"""A broker whose copies are half a second behind: `python -m tests.e2e.kill.late_copies broker ...`.

What only a leader has acknowledged in that time is lost with it: every time, not by chance.
"""

from __future__ import annotations

import sys
from typing import Any, Final

import anyio

from flowlog.broker.peers import FollowUp, Peer
from flowlog.broker.replication.fetcher import ReplicaFetcher
from flowlog.cli.main import main
from flowlog.wire.framing import API_VERSIONS_KEY
from flowlog.wire.primitives import Buffer

LATE_S: Final = 0.5

_fetch = ReplicaFetcher._fetch


class LatePeer(Peer):
    """Its answers come late, and not at all if it is gone by then."""

    def __init__(self, peer: Peer) -> None:
        self.address = peer.address
        self._peer = peer

    async def call(self, api_key: int, version: int, request: Any, *, timeout_s: float) -> Any:
        return await self._peer.call(api_key, version, request, timeout_s=timeout_s)

    async def exchange(
        self,
        api_key: int,
        version: int,
        body: Buffer,
        *,
        timeout_s: float,
        follow_up: FollowUp | None = None,
    ) -> memoryview:
        while True:
            answer = await self._peer.exchange(api_key, version, body, timeout_s=timeout_s)
            await anyio.sleep(LATE_S)
            await self._peer.exchange(API_VERSIONS_KEY, 0, b"", timeout_s=timeout_s)
            if follow_up is None or (request := follow_up(answer)) is None:
                return answer
            body = request


async def _fetch_late(self: ReplicaFetcher, peer: Peer, leader: int, session: Any) -> bool:
    return await _fetch(self, LatePeer(peer), leader, session)


if __name__ == "__main__":
    ReplicaFetcher._fetch = _fetch_late  # type: ignore[method-assign]
    sys.exit(main())
