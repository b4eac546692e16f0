"""`ConnectionQuota`: limits on the broker's connections, in total and per address.

No single address can take all connections, and some are reserved for local clients so that the
operator can still connect. A remote client cannot come from an address of this machine.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import Final

KEPT_SHARE: Final = 10
"""One address must leave a tenth free; all remote clients together must leave half of that."""


class ConnectionQuota:
    """The count of open connections by address, which refuses those over a limit. Pure."""

    def __init__(
        self, connections_max: int, per_address_max: int, overrides: Mapping[str, int] | None = None
    ) -> None:
        """`overrides` has other limits for some addresses."""
        self._overrides = overrides or {}
        kept = connections_max // KEPT_SHARE
        self._max = connections_max
        self._per_address_max = min(per_address_max, connections_max - kept)
        self._remote_max = connections_max - kept // 2
        self._counts: Counter[str] = Counter()
        self._count = self._remote_count = 0

    def take(self, address: str, *, is_remote: bool) -> str | None:
        """Count a new connection, or return the reason for refusing it."""
        if self._count >= self._max:
            return f"{self._max} are open (max.connections)"
        if self._counts[address] >= self._overrides.get(address, self._per_address_max):
            return f"{address} has {self._counts[address]} (max.connections.per.ip)"
        if is_remote and self._remote_count >= self._remote_max:
            return f"{self._remote_max} are open, and the rest are reserved for local clients"
        self._counts[address] += 1
        self._count += 1
        self._remote_count += is_remote
        return None

    def give_back(self, address: str, *, is_remote: bool) -> None:
        """Release the quota of a closed connection."""
        self._counts[address] -= 1
        if not self._counts[address]:
            del self._counts[address]
        self._count -= 1
        self._remote_count -= is_remote
