"""The time for which this worker runs a connector."""

from __future__ import annotations

import threading
import time
from typing import Final

from flowlog.client.cluster import Cluster

from .member import ConnectorMember

POLL_S: Final = 0.1


class Turn:
    """It lasts until the group rebalances or the worker stops. Without a member, only the latter."""

    def __init__(
        self, cluster: Cluster, member: ConnectorMember | None, stop: threading.Event
    ) -> None:
        self.cluster = cluster
        self.member = member
        self.stop = stop
        self._rebalance_count = member.rebalance_count if member else 0

    @property
    def is_revoked(self) -> bool:
        """Whether the group has rebalanced, as of the member's last poll."""
        return self.member is not None and self.member.rebalance_count != self._rebalance_count

    @property
    def is_over(self) -> bool:
        return self.stop.is_set() or self.is_revoked

    def wait(self, duration_s: float) -> None:
        """Stay in the group for so long, or until the turn is over. The member must not be reading."""
        end_s = time.monotonic() + duration_s
        while not self.is_over:
            pause_s = max(0.0, min(POLL_S, end_s - time.monotonic()))
            if self.member is None:
                self.stop.wait(pause_s)
            else:
                self.member.poll(pause_s)
            if time.monotonic() >= end_s:
                return
