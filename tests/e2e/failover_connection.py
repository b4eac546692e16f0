"""`FailoverConnection`: restarts its broker between two requests of a conformance case."""

from __future__ import annotations

import re
import time
from collections.abc import Callable
from typing import Any, Final

from tests.conformance.connection import RawConnection

JOIN_GROUP, SYNC_GROUP, SHARE_FETCH = 11, 14, 78
LOADING: Final = re.compile("coordinator_load_in_progress|not_coordinator")
LOADING_S: Final = 10.0
LEADER_EPOCH: Final = slice(12, 16)


class FailoverConnection(RawConnection):
    """Counts the points at which a restart must not change any response, and restarts at one.

    There is none during a classic rebalance or a share session: Kafka does not persist those either.
    """

    def __init__(self, bootstrap: str, restart: Callable[[], None], at_point: int | None) -> None:
        super().__init__(bootstrap)
        self.points = 0
        self._restart, self._at_point = restart, at_point
        self._previous: Any = None
        self._is_durable = True
        self._retry_until_s = 0.0

    def call(self, api_key: int, version: int, request: Any) -> Any:
        if self._is_durable and request != self._previous:  # Polling counts once.
            self.points += 1
            if self.points == self._at_point:
                self.close()
                self._restart()
                self._retry_until_s = time.monotonic() + LOADING_S
        self._previous = request
        response = super().call(api_key, version, request)
        while time.monotonic() < self._retry_until_s and LOADING.search(repr(response)):
            time.sleep(0.05)
            response = super().call(api_key, version, request)
        if api_key in (JOIN_GROUP, SHARE_FETCH):
            self._is_durable = False
        elif api_key == SYNC_GROUP and not response.error_code:
            self._is_durable = True
        if api_key == SHARE_FETCH:
            for topic in response.responses:
                for row in topic.partitions:
                    row.records = row.records and _in_first_epoch(row.records)
        return response


def _in_first_epoch(batch: bytes) -> bytes:
    """A batch carries its leader's epoch. The Kafka that was recorded never changed leaders."""
    changed = bytearray(batch)
    changed[LEADER_EPOCH] = bytes(4)
    return bytes(changed)
