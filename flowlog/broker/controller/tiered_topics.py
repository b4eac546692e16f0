"""Keeps tiered topics and brokers without remote storage out of one cluster. Pure.

A broker with a store registers a feature that is never finalized. Apache Kafka and earlier releases
store such a registration without acting on it. See docs/decisions/0175-tiering-in-mixed-clusters.md.
"""

from __future__ import annotations

from typing import Final

from flowlog.broker.config.tiering_keys import TOPIC_ENABLE
from flowlog.errors import ConfigError

from .image import FEATURES, MetadataImage, ResourceType
from .records import FeatureRange

HAS_STORE: Final = FeatureRange("flowlog.remote.storage", 0, 1)


def supported_features(*, has_store: bool) -> tuple[FeatureRange, ...]:
    """The features that a broker registers."""
    ranges = (FeatureRange(one.name, one.min_level, one.max_level) for one in FEATURES.values())
    return (*ranges, HAS_STORE) if has_store else tuple(ranges)


def tiered_topics(image: MetadataImage) -> list[str]:
    """Their names, sorted."""
    return [
        name
        for name in image.names(ResourceType.TOPIC)
        if image.overrides(ResourceType.TOPIC, name).get(TOPIC_ENABLE, "").strip().lower() == "true"
    ]


def check_all_have_stores(image: MetadataImage) -> None:
    """Raise ConfigError unless a topic can become tiered. A broker that is down counts too."""
    if lacking := [n for n, one in image.brokers.items() if HAS_STORE.name not in one.features]:
        raise ConfigError(
            f"{TOPIC_ENABLE}=true needs a store on every broker, and broker {min(lacking)} has none",
            hint="start it with --remote-storage, or drain and unregister it. Apache Kafka and"
            " flowlog 0.1.0 cannot use this store",
        )


def check_needs_no_store(image: MetadataImage, node_id: int) -> None:
    """Raise ConfigError unless a broker without a store can be part of the cluster."""
    if topics := tiered_topics(image):
        raise ConfigError(
            f"topic {topics[0]} is tiered, but broker {node_id} has no remote storage",
            hint="start it with the cluster's --remote-storage. Apache Kafka and flowlog 0.1.0"
            " cannot join while a topic is tiered",
        )
