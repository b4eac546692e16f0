"""Finds the links between brokers that are cut, by asking each broker whom it cannot reach.

To the controller, a broker behind a cut link looks like one that is down.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import closing
from dataclasses import replace
from typing import Any, Final, NamedTuple

import msgspec

from flowlog.client.errors import ClientError
from flowlog.client.settings import Address, ClientSettings
from flowlog.client.wire_client import WireClient
from flowlog.wire import messages
from flowlog.wire.links import BrokerLinks

ANSWER_S: Final = 3.0
"""Short, because brokers that are down are asked too."""


class Links(NamedTuple):
    """The brokers that answer this client, and the reports of those that give one."""

    running: frozenset[int] = frozenset()
    reports: tuple[BrokerLinks, ...] = ()

    def cut(self) -> dict[tuple[int, int], list[int]]:
        """By each pair of running brokers whose link is cut, those of the two that say so."""
        found: dict[tuple[int, int], list[int]] = {}
        for report in self.reports:
            for other in self.running.intersection(report.silent) - {report.node_id}:
                pair = min(report.node_id, other), max(report.node_id, other)
                found.setdefault(pair, []).append(report.node_id)
        return dict(sorted(found.items()))


def report_in(response: Any) -> BrokerLinks | None:
    """The report in a DescribeCluster response. Apache Kafka gives none."""
    return msgspec.json.decode(response.links, type=BrokerLinks) if response.links else None


def ask_for_links(settings: ClientSettings, brokers: Mapping[int, Address]) -> Links:
    """Ask all these brokers at once. One that is still starting answers only ApiVersions."""
    if len(brokers) < 2:
        return Links(frozenset(brokers))
    with closing(WireClient(replace(settings, timeout_s=ANSWER_S))) as wire:

        def answers(request: Any, asked: Mapping[int, Address], last: int) -> dict[int, Any]:
            outcomes = wire.call_each(dict.fromkeys(asked.values(), request), (0, last))
            found = ((node, outcomes[address]) for node, address in sorted(asked.items()))
            return {node: answer for node, answer in found if not isinstance(answer, ClientError)}

        running = answers(messages.api_versions.ApiVersionsRequest(), brokers, 0)
        request = messages.describe_cluster.DescribeClusterRequest(include_links=True)
        described = answers(request, {node: brokers[node] for node in running}, 2)
    reports = {node: report for node, answer in described.items() if (report := report_in(answer))}
    moved = {node for node, report in reports.items() if report.node_id != node}
    return Links(
        frozenset(running.keys() - moved),
        tuple(report for node, report in reports.items() if node not in moved),
    )
