"""Runs the steps in `flowlog.migrations` that convert a broker's metadata.

Both functions run at each start, so also on a restored folder. A crash leaves them to the next start.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from itertools import islice
from typing import TYPE_CHECKING, Final

import anyio
import msgspec

from flowlog.errors import KafkaError
from flowlog.migrations import broker_01_json_metadata, broker_02_coordinator_segments

from . import records
from .image import MetadataImage, ResourceType
from .snapshot import SnapshotId, image_records

if TYPE_CHECKING:
    from flowlog.broker.config.broker_config import BrokerConfig
    from flowlog.broker.storage.partition_log import PartitionLog

    from .controller import Controller

RETRY_S: Final = 5.0

logger = logging.getLogger(__name__)


def needs_migration(value: bytes | None) -> bool:
    """Whether this value of a metadata record is one that `migrate_log` converts."""
    return broker_01_json_metadata.is_json(value)


def migrate_log(
    log: PartitionLog,
    newest: SnapshotId | None,
    *,
    keep_cluster_id: Callable[[str], None],
    write_snapshot: Callable[[list[records.MetadataRecord]], SnapshotId],
) -> None:
    """Replace a standalone broker's metadata log with a snapshot, if its records must be converted.

    The log is deleted only once the snapshot is on disk. A crash may leave the snapshot with all or
    part of the log.

    Args:
        newest: the newest snapshot beside the log.
        write_snapshot: stores a snapshot that ends where the log ends.

    Raises:
        StorageError: a record is malformed, or the disk refused.
    """
    if not any(needs_migration(record.value) for record in islice(log.reader.records(), 1)):
        return
    if newest is None or newest.end_offset < log.log_end_offset:
        logger.info("the metadata log is converted to Kafka's format")
        values = (record.value or b"" for record in log.reader.records())
        cluster_id, converted = broker_01_json_metadata.convert(values)
        image = MetadataImage()
        for type_name, fields in converted:
            image.apply(msgspec.convert(fields, getattr(records, type_name)))
        if cluster_id:
            keep_cluster_id(cluster_id)
        newest = write_snapshot(list(image_records(image)))
    log.truncate_fully_and_start_at(newest.end_offset)


async def migrate_settings(controller: Controller, config: BrokerConfig) -> None:
    """Return once the topics' settings are converted. Only the active controller can change them."""

    def decide(image: MetadataImage) -> list[records.ConfigRecord]:
        sizes = broker_02_coordinator_segments.new_sizes(
            lambda topic: image.overrides(ResourceType.TOPIC, topic),
            lambda key: None if config.is_given(key) else config.integer(key),
        )
        return [
            records.ConfigRecord(ResourceType.TOPIC, topic, "segment.bytes", size)
            for topic, size in sizes.items()
        ]

    while decide(controller.image):
        try:
            await controller.change_for_client(decide)
        except KafkaError:
            await anyio.sleep(RETRY_S)
