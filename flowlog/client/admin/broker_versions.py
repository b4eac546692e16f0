"""Asks brokers which version of flowlog they run.

The Kafka protocol has no such question, so it is a tagged field of DescribeCluster, which needs a
login but no ACL. Other brokers ignore the field.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from flowlog.client.settings import Address
from flowlog.client.wire_client import WireClient
from flowlog.errors import FlowlogError
from flowlog.wire import messages

NOT_REPORTED: Final = "not reported"


def broker_versions(wire: WireClient, brokers: Mapping[int, Address]) -> dict[int, str | None]:
    """By node id: "flowlog 1.2.3", `NOT_REPORTED`, or None if the broker could not be asked."""
    request = messages.describe_cluster.DescribeClusterRequest(include_flowlog_version=True)
    try:
        outcomes = wire.call_each(dict.fromkeys(brokers.values(), request), (0, 2))
    except FlowlogError:  # For example, only librdkafka supports this login.
        return dict.fromkeys(brokers)
    return {node: _version(outcomes[address]) for node, address in brokers.items()}


def _version(outcome: Any) -> str | None:
    if isinstance(outcome, FlowlogError):
        return NOT_REPORTED if outcome.code == "UNSUPPORTED_VERSION" else None
    return f"flowlog {outcome.flowlog_version}" if outcome.flowlog_version else NOT_REPORTED
