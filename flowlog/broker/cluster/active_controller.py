"""`ActiveController`: sends requests to whichever node leads the metadata quorum.

If that is this node, the request still goes over its socket, so that there is one code path.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

import anyio
from kio.schema.errors import ErrorCode

from flowlog.broker.peers import PeerError, Peers
from flowlog.broker.raft.quorum import Quorum
from flowlog.errors import KafkaError

RETRY_S: Final = 0.05
RESEND_S: Final = 5.0
FORWARDED: Final = (19, 58)
"""CreateTopics and Envelope: a broker passes them on if it is not the active controller."""


class ActiveController:
    """A client of the active controller, whichever node that is.

    Each kind of request has its own connection, so that a heartbeat never waits for a topic
    request.
    """

    def __init__(
        self,
        quorum: Quorum,
        purpose: str,
        *,
        resend_s: float = RESEND_S,
        may_interrupt: bool = False,
    ) -> None:
        """`resend_s`: how long to wait for a response while the controller stays the same.

        See `Peer` for `may_interrupt`.
        """
        self._quorum = quorum
        self._resend_s = resend_s
        self._peers = Peers(
            f"broker-{quorum.node_id}-{purpose}", quorum.dialer, may_interrupt=may_interrupt
        )

    def close(self) -> None:
        self._peers.close()

    async def call(
        self,
        api_key: int,
        version: int,
        request: Any,
        *,
        timeout_s: float,
        error_of: Callable[[Any], int] = lambda response: int(response.error_code),
    ) -> Any:
        """Send a request to the active controller, retrying while there is none.

        Raises:
            KafkaError: REQUEST_TIMED_OUT: there was none in time.
        """
        deadline_s = time.monotonic() + timeout_s
        while (left_s := deadline_s - time.monotonic()) > 0:
            address = self._quorum.address_to_call
            # Until it is active, this node would forward its own request on this busy connection.
            is_starting = self._quorum.machine.is_leader and not self._quorum.is_active
            if address is not None and not (is_starting and api_key in FORWARDED):
                with suppress(PeerError), anyio.move_on_after(left_s):
                    peer = self._peers.at(address)
                    response = await self._quorum.call_leader(
                        peer, api_key, version, request, timeout_s=min(left_s, self._resend_s)
                    )
                    if error_of(response) != ErrorCode.not_controller:
                        return response
            await self._quorum.wait_changed(min(left_s, RETRY_S))
            await anyio.sleep(0.01)
        leader = self._quorum.address_to_call
        why = f"the controller at {leader} does not answer" if leader else "no controller is active"
        raise KafkaError(ErrorCode.request_timed_out, why)
