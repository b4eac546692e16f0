"""Warns of restored records and group offsets that are so old that retention will delete them.

The restored broker's first retention check uses today's clock, not the backup's.
"""

from __future__ import annotations

from typing import Final

from flowlog.broker.admin.topics import OFFSETS_TOPIC
from flowlog.broker.config.broker_config import BrokerConfig
from flowlog.broker.config.layers import BrokerLayers, topic_values
from flowlog.broker.controller.image import MetadataImage, ResourceType
from flowlog.broker.replication.log_config import log_config
from flowlog.broker.storage.partition_log import PartitionLog, facts_of
from flowlog.broker.storage.segment_policy import Reason, deletable
from flowlog.errors import ConfigError

from .manifest import Manifest, PartitionCopy

_REMEDY: Final = (
    "To keep them, start the broker with -X log.retention.check.interval.ms=86400000"
    " -X offsets.retention.check.interval.ms=86400000."
    " That leaves a day to raise retention.ms and to start the consumers"
)


class ExpiryCheck:
    """A check that collects what retention will delete from a restore, for one warning.

    It assumes that the broker is started with the old cluster's settings.
    """

    def __init__(self, manifest: Manifest, image: MetadataImage, *, now_ms: int) -> None:
        self._manifest = manifest
        self._image = image
        self._now_ms = now_ms
        self._config = _old_config(manifest)
        self._topics: set[str] = set()

    def check(self, copy: PartitionCopy, log: PartitionLog) -> None:
        """Look at the oldest segments that the restored log has on disk."""
        broker = BrokerLayers({}, self._image.overrides(ResourceType.BROKER, ""), self._config)
        values = topic_values(self._image.overrides(ResourceType.TOPIC, copy.topic), broker)
        reasons = deletable(
            map(facts_of, log.segments),
            log_config(values),
            now_ms=self._now_ms,
            high_watermark=log.log_end_offset,
            log_start_offset=copy.start_offset,
        )
        if Reason.AGE in reasons:
            self._topics.add(copy.topic)

    def warning(self) -> str:
        """What will be deleted, and the remedy; "" if nothing will."""
        losses = [f"records of {', '.join(sorted(self._topics))}"] if self._topics else []
        kept_ms = self._config.integer("offsets.retention.minutes") * 60_000
        has_offsets = any(
            copy.pieces for copy in self._manifest.partitions if copy.topic == OFFSETS_TOPIC
        )
        if has_offsets and self._now_ms - self._manifest.time_ms > kept_ms:
            losses.append("the offsets of groups without members")
        if not losses:
            return ""
        return (
            "retention goes by today's clock, so soon after its start the broker will delete"
            f" {', and '.join(losses)}. {_REMEDY}"
        )


def _old_config(manifest: Manifest) -> BrokerConfig:
    """The old cluster's settings that this release accepts.

    A setting that only another release accepts must not fail the restore.
    """
    settings = manifest.broker_settings
    known = {name: value for name, value in settings.items() if _is_accepted(name, value)}
    return BrokerConfig.from_properties(known, quiet=True)


def _is_accepted(name: str, value: str) -> bool:
    try:
        BrokerConfig.from_properties({name: value}, quiet=True)
    except ConfigError:
        return False
    return True
