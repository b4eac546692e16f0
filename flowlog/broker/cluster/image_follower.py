"""`ImageFollower`: applies the quorum's committed records to this node's metadata image.

The *image* is the cluster's metadata in memory, as built from the metadata log.
"""

from __future__ import annotations

from collections.abc import Sequence

from flowlog.broker.controller.controller import Controller
from flowlog.broker.controller.metadata_log import apply_batch
from flowlog.broker.controller.records import MetadataRecord
from flowlog.broker.controller.snapshot import (
    Snapshot,
    SnapshotId,
    difference,
    image_records,
)
from flowlog.records.batch import RecordBatchView


class ImageFollower:
    """The part of a node that applies the quorum's committed records to the metadata image.

    Notifies the controller's listeners of every change, as on a standalone broker.
    """

    def __init__(self, controller: Controller) -> None:
        self._controller = controller
        self._last_timestamp_ms = 0

    async def apply(self, batches: Sequence[RecordBatchView]) -> None:
        """Apply the next committed batches."""
        for batch in batches:
            applied = apply_batch(self._controller.image, batch)
            self._last_timestamp_ms = batch.max_timestamp_ms
            if applied:
                await self._controller.notify(applied)

    async def load(self, snapshot: Snapshot) -> None:
        """Load a snapshot. It has no per-record offsets, so all records get its last offset."""
        image = self._controller.image
        applied = list[MetadataRecord]()
        later = snapshot.image()
        vanished = (
            image.topics_by_id.keys() - later.topics_by_id.keys() - later.removed_topics.keys()
        )
        image.vanished_topics = vanished
        for record in difference(image, later):
            image.offset = max(snapshot.id.end_offset - 1, 0)
            applied += image.apply(record)
        image.offset = snapshot.id.end_offset
        image.kraft_version = snapshot.kraft_version
        self._last_timestamp_ms = snapshot.last_timestamp_ms
        await self._controller.notify(applied)
        for topic_id in vanished:  # Nobody deleted them: the metadata may have gone back.
            del image.removed_topics[topic_id]
        image.vanished_topics = set()

    def snapshot(self, snapshot_id: SnapshotId) -> Snapshot | None:
        """The image as it is now; None in the middle of a metadata transaction."""
        image = self._controller.image
        if image.is_in_transaction:
            return None
        return Snapshot(
            snapshot_id,
            tuple(image_records(image)),
            voters=(),
            kraft_version=image.kraft_version,
            last_timestamp_ms=self._last_timestamp_ms,
        )
