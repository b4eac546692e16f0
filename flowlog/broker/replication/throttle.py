"""`Throttle`: limits how fast replicas catch up, so that a reassignment leaves room for clients.

A topic lists the replicas that are throttled. A broker has one rate for all that it sends as their leader,
and one for all that it receives as a follower. In-sync replicas are never throttled, because producers
wait for them. Unlike in Kafka their bytes do not count against the rate either.
Source: KIP-73.
"""

from __future__ import annotations

from functools import lru_cache
from typing import Literal

from flowlog.base.clock import Clock
from flowlog.broker.config.broker_config import BrokerConfig
from flowlog.broker.controller.image import MetadataImage, ResourceType


class Throttle:
    """A token bucket for one second's bytes. Batches are not split, so it can go into debt."""

    def __init__(
        self,
        side: Literal["leader", "follower"],
        image: MetadataImage,
        config: BrokerConfig,
        clock: Clock,
    ) -> None:
        self._replicas_key = f"{side}.replication.throttled.replicas"
        self._rate_key = f"{side}.replication.throttled.rate"
        self._image = image
        self._node_id = config.integer("node.id")
        self._static_rate = config.integer(self._rate_key)
        self._clock = clock
        self._used_bytes = 0.0
        self._refilled_ms = clock.monotonic_ms()

    def applies_to(self, topic: str, index: int, follower_id: int) -> bool:
        """Whether the topic lists this broker's replica, and the follower is not in sync."""
        listed = self._image.overrides(ResourceType.TOPIC, topic).get(self._replicas_key)
        if not listed or _entries(listed).isdisjoint(("*", f"{index}:{self._node_id}")):
            return False
        found = self._image.topic(topic)
        partitions = () if found is None else found.partitions
        return index < len(partitions) and follower_id not in partitions[index].isr

    def available_bytes(self) -> int:
        """How much may be transferred now; 0 while the bucket is in debt."""
        rate = self._rate()
        now_ms = self._clock.monotonic_ms()
        self._used_bytes = max(0, self._used_bytes - rate * (now_ms - self._refilled_ms) / 1000)
        self._refilled_ms = now_ms
        return max(0, int(rate - self._used_bytes))

    def record(self, size_bytes: int) -> None:
        """Count bytes that were transferred."""
        self._used_bytes += size_bytes

    def _rate(self) -> int:
        """Bytes a second: as set for this broker, for all brokers, or at the start."""
        for name in (str(self._node_id), ""):
            if text := self._image.overrides(ResourceType.BROKER, name).get(self._rate_key):
                return int(text)
        return self._static_rate


@lru_cache(maxsize=1024)
def _entries(listed: str) -> frozenset[str]:
    return frozenset(entry.strip() for entry in listed.split(","))
