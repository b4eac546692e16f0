"""Ensures that all brokers of a cluster with tiered topics use the same remote storage. Pure.

The *store* is that storage: an S3 prefix or a shared folder.

A broker with a store registers a feature that is never finalized, and the id of the cluster's store
is a setting for all brokers. Apache Kafka keeps both without acting on them, whereas a finalized
feature would keep out every broker without a store. The id is compared, and not the URL, because
one path can be a different folder on each machine.
See docs/decisions/0170-tiered-storage.md.
"""

from __future__ import annotations

from typing import Final

from flowlog.broker.config.tiering_keys import TOPIC_ENABLE
from flowlog.errors import ConfigError

from .image import FEATURES, MetadataImage, ResourceType
from .records import ConfigRecord, FeatureRange

HAS_STORE: Final = FeatureRange("flowlog.remote.storage", 0, 1)
STORE_ID: Final = "flowlog.remote.storage.id"


def supported_features(*, has_store: bool) -> tuple[FeatureRange, ...]:
    """The features that a broker registers."""
    ranges = (
        FeatureRange(feature.name, feature.min_level, feature.max_level)
        for feature in FEATURES.values()
    )
    return (*ranges, HAS_STORE) if has_store else tuple(ranges)


def tiered_topics(image: MetadataImage) -> list[str]:
    """The names of the tiered topics, sorted."""
    return [
        name
        for name in image.names(ResourceType.TOPIC)
        if image.overrides(ResourceType.TOPIC, name).get(TOPIC_ENABLE, "").strip().lower() == "true"
    ]


def recorded_store_id(image: MetadataImage, cluster_id: str) -> str | None:
    """The id of the store that the metadata records for this cluster, if any.

    A restored or recovered cluster has a new id, so the original's record does not bind it.
    """
    recorded = image.overrides(ResourceType.BROKER, "").get(STORE_ID, "")
    recorded_for, _, store_id = recorded.rpartition("/")
    return store_id if recorded_for == cluster_id else None


def required_store_id(image: MetadataImage, cluster_id: str) -> str | None:
    """The store that every broker must use. A cluster without tiered topics may change its store."""
    return recorded_store_id(image, cluster_id) if tiered_topics(image) else None


def decide_store(image: MetadataImage, *, cluster_id: str, store_id: str) -> list[ConfigRecord]:
    """The record that makes this store the cluster's, unless tiered topics use another store."""
    if recorded_store_id(image, cluster_id) == store_id or required_store_id(image, cluster_id):
        return []
    return [ConfigRecord(ResourceType.BROKER, "", STORE_ID, f"{cluster_id}/{store_id}")]


def check_all_have_stores(image: MetadataImage) -> None:
    """Raise ConfigError unless a topic can become tiered. A broker that is down counts too."""
    if lacking := [
        node_id
        for node_id, broker in image.brokers.items()
        if HAS_STORE.name not in broker.features
    ]:
        raise ConfigError(
            f"{TOPIC_ENABLE}=true needs a store on every broker, and broker {min(lacking)} has none",
            hint="start it with --remote-storage, or drain and unregister it. Apache Kafka"
            " cannot use this store",
        )


def check_needs_no_store(image: MetadataImage, node_id: int) -> None:
    """Raise ConfigError unless a broker without a store can be part of the cluster."""
    if topics := tiered_topics(image):
        raise ConfigError(
            f"topic {topics[0]} is tiered, but broker {node_id} has no remote storage",
            hint="start it with the cluster's --remote-storage. Apache Kafka"
            " cannot join while a topic is tiered",
        )
