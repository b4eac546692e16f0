"""What a broker knows of its links to the others.

It is JSON in our own tagged fields of DescribeCluster and BrokerHeartbeat.
"""

from __future__ import annotations

import msgspec


class BrokerLinks(msgspec.Struct, frozen=True):
    """A broker's own report. `silent` has the nodes that did not answer its last attempt."""

    node_id: int
    silent: tuple[int, ...]
    sends_clients_away: bool
    """It has lost the controller, and others may know more about the cluster."""
