"""The lag of the groups that this broker coordinates. It asks each partition's leader."""

from __future__ import annotations

import asyncio
import heapq
from collections import Counter, defaultdict
from contextlib import suppress
from typing import Final

from flowlog.broker.handlers.common.context import Services
from flowlog.broker.handlers.list_offsets import API_KEY, unread_from
from flowlog.broker.peers import PLAIN_DIALER, PeerError, Peers
from flowlog.errors import KafkaError
from flowlog.wire.unread import (
    VERSIONS,
    Position,
    Unread,
    deleted_unread,
    unread_request,
    unread_rows,
)

from .catalogue import SERIES_MAX, Snapshot
from .slices import Slices

TIMEOUT_S: Final = 3.0
"""For all requests to one leader. Prometheus waits 10 s for a scrape."""
POSITIONS_AT_ONCE: Final = 200

Answers = dict[Position, tuple[Unread, int]]
"""What waits behind each position, and the start of its log."""


class GroupLags:
    """A collector that measures the lag of the groups that this broker coordinates.

    A group has a lag in each topic for which it has committed an offset.
    """

    def __init__(self, services: Services) -> None:
        self._services = services
        dialer = PLAIN_DIALER if services.cluster is None else services.cluster.dialer
        self._peers = Peers(f"broker-{services.node_id}-metrics", dialer)

    def close(self) -> None:
        """Hang up."""
        self._peers.close()

    async def snapshot(self, slices: Slices) -> Snapshot:
        """Take the metrics of this broker's groups.

        A topic is left out unless all its partitions are known: a partial lag would mislead.
        """
        states: Counter[str] = Counter()
        positions: dict[tuple[str, str], list[Position]] = {}
        by_leader: defaultdict[int, dict[Position, None]] = defaultdict(dict)
        for shard in self._services.groups.loaded_shards():
            async for group_id, group in slices.of(list(shard.groups.items())):
                states[group.listing().state.lower()] += 1
                async for name, offsets in slices.of(
                    list(shard.offsets.of_group(group_id).items())
                ):
                    topic = self._services.metadata.topic(name)
                    for image in topic.partitions if topic else ():
                        committed = offsets.get(image.index)
                        position = name, image.index, max(committed.offset, 0) if committed else 0
                        positions.setdefault((group_id, name), []).append(position)
                        by_leader[image.leader][position] = None
        found: Answers = {}
        await asyncio.gather(
            *(self._ask(leader, list(asked), found, slices) for leader, asked in by_leader.items())
        )
        lags = []
        async for labels, asked in slices.of(positions.items()):
            if all(position in found for position in asked):
                parts = [found[position][0] for position in asked]
                waited_s = max(part.waited_ms for part in parts) / 1000
                deleted = sum(deleted_unread(position, found[position][1]) for position in asked)
                lags.append((deleted, waited_s, sum(part.record_count for part in parts), labels))
        if len(lags) > SERIES_MAX:
            lags = heapq.nlargest(SERIES_MAX, lags)
        return {
            "group_lag_seconds": [(labels, waited_s) for _, waited_s, _, labels in lags],
            "group_lag_records": [(labels, count) for _, _, count, labels in lags],
            "group_deleted_unread_records": [(labels, deleted) for deleted, _, _, labels in lags],
            "group_lag_unknown": [((), len(positions) - len(lags))],
            "groups": [((state,), count) for state, count in states.items()],
        }

    async def _ask(
        self, leader: int, asked: list[Position], found: Answers, slices: Slices
    ) -> None:
        """Add the leader's answers to `found`."""
        services = self._services
        if leader == services.node_id:
            async for topic, index, offset in slices.of(asked):
                with suppress(KafkaError, OSError):
                    partition = services.partitions.find(topic, index)
                    unread = await unread_from(partition, offset, services)
                    found[topic, index, offset] = unread, partition.log.log_start_offset
            return
        address = services.cluster.address_of(leader) if services.cluster else None
        if address is None:
            return
        peer = self._peers.at(address)
        with suppress(PeerError, TimeoutError):
            async with asyncio.timeout(TIMEOUT_S):
                for start in range(0, len(asked), POSITIONS_AT_ONCE):
                    request = unread_request(asked[start : start + POSITIONS_AT_ONCE])
                    response = await peer.call(API_KEY, VERSIONS[1], request, timeout_s=TIMEOUT_S)
                    for position, unread, log_start_offset, _ in unread_rows(response):
                        found[position] = unread, log_start_offset
