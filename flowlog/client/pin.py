"""`ClusterPin`: keeps clients from using another cluster if an address later leads to one.

Each new connection asks for the cluster's id before its first request. Checking only the metadata
would still let a fetch or a commit reach another cluster.
"""

from __future__ import annotations

import threading
from dataclasses import dataclass
from math import inf
from typing import Any, Final

from .errors import WRONG_CLUSTER, ClientError

OLD_BROKER: Final = "a broker is older than Kafka 2.5"
LONG_SILENCE_S: Final = 5.0
"""A broker that is only busy may miss a shorter time limit."""


@dataclass(slots=True)
class Contact:
    """What all connections to one broker have learned of it, in monotonic time.

    heard_s: when it last answered on any of them.
    doubted_before_s: one has timed out, so those that have been silent since then may be dead too.
    lost_s: when one was last given up after a long silence.
    """

    heard_s: float = -inf
    doubted_before_s: float = -inf
    lost_s: float = -inf

    def note_timeout(self, since_s: float, now_s: float) -> None:
        """Note that a connection is given up, which has been silent since then."""
        # A connection that was answered early in this silence may have died since.
        self.doubted_before_s = max(self.doubted_before_s, (since_s + now_s) / 2)
        if now_s - since_s >= LONG_SILENCE_S:
            self.lost_s = now_s


class ClusterPin:
    """The cluster identity that the clients of one worker or connection share.

    The first broker that responds decides. They also share what they learn of the brokers.
    """

    def __init__(self, cluster_id: str | None = None) -> None:
        self.cluster_id = cluster_id
        self.brokers: tuple[Any, ...] = ()
        """The addresses in the last metadata. A new client can start from them."""
        self.credentials: Any = None
        """The dialers' TLS context and login."""
        self.obstacle = ""
        """Why this cluster needs librdkafka, once a client has found that out."""
        self.reached: dict[Any, str] = {}
        """For each broker's address, the IP address that has responded last."""
        self._contacts: dict[Any, Contact] = {}
        self.lock = threading.Lock()

    def __reduce__(self) -> tuple[Any, ...]:
        return ClusterPin, (self.cluster_id,)

    def contact(self, address: object) -> Contact:
        """What is known of the broker at this address."""
        return self._contacts.setdefault(address, Contact())

    def check(self, cluster_id: str | None, address: object) -> None:
        """Take the id that a broker has named. Raises WRONG_CLUSTER if it is another cluster's."""
        with self.lock:
            self.cluster_id = self.cluster_id or cluster_id
        if cluster_id and cluster_id != self.cluster_id:
            raise ClientError(
                f"{address} now leads to cluster {cluster_id}, not to {self.cluster_id}",
                code=WRONG_CLUSTER,
                hint="correct the address; to work with the other cluster, start this program again",
            )
