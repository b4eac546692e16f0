"""Notices that all brokers have moved to other addresses, as when their containers restart.

A transactional producer cannot be left to bootstrap again by itself (see `sender`), so it would
call the old addresses for ever.
"""

from __future__ import annotations

import threading
import time
from contextlib import suppress
from typing import Final

from flowlog.client.cluster import Cluster
from flowlog.client.errors import ClientError
from flowlog.client.settings import Address, ClientSettings

LOOK_S: Final = 2.0


class AddressWatch:
    """A watcher that compares the brokers behind the bootstrap address with those at the start."""

    def __init__(self, settings: ClientSettings) -> None:
        """Raises `ClientError` if the cluster does not respond."""
        self._settings = settings
        self._first = self._addresses()
        self._has_moved = False
        self._next_look_s = 0.0
        self._thread: threading.Thread | None = None

    def has_moved(self) -> bool:
        """Whether all brokers have moved. Poll it while a request is stalled; it never blocks."""
        is_looking = self._thread is not None and self._thread.is_alive()
        if not is_looking and time.monotonic() >= self._next_look_s:
            self._next_look_s = time.monotonic() + LOOK_S
            self._thread = threading.Thread(target=self._look, name="flowlog-brokers", daemon=True)
            self._thread.start()
        return self._has_moved

    def _look(self) -> None:
        with suppress(ClientError):  # The brokers are still away.
            addresses = self._addresses()
            self._has_moved = bool(addresses) and addresses.isdisjoint(self._first)

    def _addresses(self) -> set[Address]:
        brokers = Cluster(self._settings).metadata().brokers  # A new client bootstraps.
        return {Address(broker.host, broker.port) for broker in brokers.values()}
