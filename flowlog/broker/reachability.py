"""`Reachability`: which other nodes fail to answer this one, over all its connections to them.

It logs when a node goes silent and when it is back, so a caller that retries need not. A firewall
may forget all open connections at once, so one that times out has the others renewed.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from typing import Final, NamedTuple, Protocol

REMEMBERED_S: Final = 15.0
"""A failure that has not recurred for so long says nothing: the node is not being called."""

logger = logging.getLogger(__name__)

HostAndPort = tuple[str, int]


class OpenConnection(Protocol):
    """The interface of a connection to another node."""

    def renew_if_silent(self) -> None:
        """Hang up if that is harmless, unless the node was heard a moment ago."""
        ...


class Failure(NamedTuple):
    """The last attempt to reach a node, which has failed."""

    at_s: float
    is_refused: bool
    """Its machine is up, and nothing listens on the port. Otherwise there was no answer."""


class Reachability:
    """One node's record of its attempts to reach the others."""

    def __init__(self) -> None:
        self.node_at: Callable[[HostAndPort], int | None] = lambda _: None
        """The id of the node at an address, once the metadata is there to tell."""
        self._failures: dict[HostAndPort, Failure] = {}
        self._connections: dict[HostAndPort, dict[OpenConnection, None]] = {}

    def failures(self) -> dict[HostAndPort, Failure]:
        """The addresses that were called recently, and have not answered since."""
        now_s = asyncio.get_running_loop().time()
        return {
            address: failure
            for address, failure in self._failures.items()
            if now_s < failure.at_s + REMEMBERED_S
        }

    def add(self, address: HostAndPort, connection: OpenConnection) -> None:
        self._connections.setdefault(address, {})[connection] = None

    def remove(self, address: HostAndPort, connection: OpenConnection) -> None:
        self._connections.get(address, {}).pop(connection, None)

    def note_answer(self, address: HostAndPort) -> None:
        if self._failures and self._failures.pop(address, None) is not None:
            logger.info("%s answers again", self._name(address))

    def note_refusal(self, address: HostAndPort) -> None:
        if self._is_news(address, is_refused=True):
            logger.info("%s refuses connections: it is not running", self._name(address))

    def note_silence(self, address: HostAndPort, *, caller: str, why: str) -> None:
        """A connection has timed out, or found no route. `caller` is its client id."""
        if self._is_news(address, is_refused=False):
            logger.warning("%s does not answer %s: %s", self._name(address), caller, why)
        for connection in tuple(self._connections.get(address, ())):
            connection.renew_if_silent()

    def _is_news(self, address: HostAndPort, *, is_refused: bool) -> bool:
        """Record a failure; return whether it differs from the attempt before."""
        before = self._failures.get(address)
        self._failures[address] = Failure(asyncio.get_running_loop().time(), is_refused)
        return before is None or before.is_refused != is_refused

    def _name(self, address: HostAndPort) -> str:
        node_id = self.node_at(address)
        return f"the node at {address}" if node_id is None else f"node {node_id} at {address}"
