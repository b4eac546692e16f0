"""Limits how fast a client can guess tokens or passwords."""

from __future__ import annotations

import logging
import threading
from ipaddress import IPv6Address, IPv6Network, ip_address
from typing import Final

log: Final = logging.getLogger("flowlog.web")

TRIES_MAX: Final = 10
TRIES_WINDOW_S: Final = 60.0
CLIENTS_MAX: Final = 10_000
"""The oldest is forgotten first."""


class FailedTries:
    """The count of each client's wrong secrets, which says how long one with too many must wait.

    Only different ones count, so a program that repeats an old one locks nobody out.
    """

    def __init__(self, noun: str | None) -> None:
        """`noun` names the kind of secret in the log. With None, nothing is logged."""
        self._noun = noun
        self._tries: dict[str, tuple[float, set[bytes]]] = {}
        self._lock = threading.Lock()

    def wait_s(self, host: str, now_s: float) -> float:
        """How long the host's tries are refused unchecked; 0 if they are not."""
        until_s, wrong = self._tries.get(_client_of(host), (now_s, set()))
        return max(0.0, until_s - now_s) if len(wrong) >= TRIES_MAX else 0.0

    def add(self, host: str, digest: bytes, now_s: float) -> None:
        client = _client_of(host)
        with self._lock:
            if client not in self._tries or self._tries[client][0] <= now_s:
                self._tries.pop(client, None)
                self._tries[client] = now_s + TRIES_WINDOW_S, set()
            if len(self._tries) > CLIENTS_MAX:
                del self._tries[next(iter(self._tries))]
            wrong = self._tries[client][1]
            if digest not in wrong:
                wrong.add(digest)
                text = "wrong %s from %s (%d of %d tries)"
                if self._noun:
                    log.warning(text, self._noun, client, len(wrong), TRIES_MAX)

    def withdraw(self, host: str, digest: bytes) -> None:
        """Stop counting a try that has turned out to be right."""
        with self._lock:
            if tries := self._tries.get(_client_of(host)):
                tries[1].discard(digest)


def _client_of(host: str) -> str:
    """The client that a host's tries count for.

    One IPv6 client has a whole network of addresses.
    """
    try:
        address = ip_address(host)
    except ValueError:
        return host[:100]
    if isinstance(address, IPv6Address):
        return str(address.ipv4_mapped or IPv6Network((int(address), 64), strict=False))
    return host
