"""Stops a worker whose login is refused for good, so that it is restarted with the new secret.

librdkafka retries a refused login for ever. One refusal proves little, because a broker may have
old metadata. So after each, new clients try all brokers, until one lets them in or time is up.
"""

from __future__ import annotations

import dataclasses
import logging
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Final

from flowlog.base.background import FollowingEvent
from flowlog.client.cluster import Cluster
from flowlog.client.errors import AUTH_FAILED, ClientError
from flowlog.client.settings import Address, ClientSettings

log: Final = logging.getLogger("flowlog.streams.worker")

PATIENCE_S: Final = 15.0
PAUSE_S: Final = 3.0
LOGIN_S: Final = 5.0


class LoginWatch:
    """A watcher that checks whether all brokers refuse the login.

    It sends nothing until a refusal is noted.
    """

    def __init__(self, settings: ClientSettings, brokers: Callable[[], Sequence[Address]]) -> None:
        self._settings = dataclasses.replace(settings, timeout_s=LOGIN_S)
        self.is_needed = settings.protocol.startswith("sasl")
        self._brokers = brokers
        self._looking = threading.Lock()
        self._stop = threading.Event()
        self._is_final = False
        self.refusal: ClientError | None = None
        """Set while some broker refuses the login, and none accepts it."""

    @contextmanager
    def watching(self, stop: threading.Event) -> Iterator[threading.Event]:
        """An event that follows `stop`, which others may share, and is also set by a final refusal.

        Raises:
            ClientError: AUTH_FAILED, at the end of the block.
        """
        if not self.is_needed:
            yield stop
            return
        own = self._stop = FollowingEvent(stop)
        self.refusal = None
        self._is_final = False
        try:
            yield own
        finally:
            own.set()
            if self._is_final and self.refusal:
                raise self.refusal  # It is the cause of whatever failed while the worker stopped.

    def note_refusal(self) -> None:
        """Start a check, unless one is running. Any thread may call it, and it never blocks."""
        if self._looking.acquire(blocking=False):
            threading.Thread(target=self._look, name="flowlog-login", daemon=True).start()

    def _look(self) -> None:
        stop = self._stop
        try:
            deadline_s = time.monotonic() + PATIENCE_S
            while not stop.is_set():
                is_late = time.monotonic() >= deadline_s
                refusal = self._refusal_by_all()
                if refusal and not self.refusal:
                    log.warning("%s; stopping unless a broker accepts it soon", refusal)
                self.refusal = refusal
                if refusal and is_late:
                    self._is_final = True
                    stop.set()
                stop.wait(PAUSE_S)
                if refusal is None:
                    return
        finally:
            self._looking.release()

    def _refusal_by_all(self) -> ClientError | None:
        """The refusal, if a broker refuses the login and none accepts it.

        A broker that does not respond counts as neither.
        """
        refusal = None
        for address in self._brokers():
            try:
                Cluster(dataclasses.replace(self._settings, bootstrap=str(address))).metadata()
                return None
            except ClientError as error:
                if error.code == AUTH_FAILED:
                    refusal = error
        return refusal
