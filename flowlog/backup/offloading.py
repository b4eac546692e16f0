"""Uploads tiered topics to remote storage during a restore, so that they need not fit on the disk.

The broker's own upload code writes them to a new *prefix*: a folder or an S3 prefix.

Until the restore is complete, the prefix belongs to the restore itself and to no cluster. So a second
run can delete what the first one uploaded, and never deletes the objects of a cluster.
"""

from __future__ import annotations

import logging
import socket
from itertools import count
from typing import Final

import anyio

from flowlog.base.backoff import Backoff
from flowlog.base.object_store import ObjectStore, ObjectStoreError
from flowlog.broker.node import Node
from flowlog.broker.replication.partition import Partition
from flowlog.broker.tiering.catalogue import Catalogue
from flowlog.broker.tiering.decisions import copied_end, next_upload
from flowlog.broker.tiering.head import TOPICS
from flowlog.broker.tiering.head_writer import HeadWriter
from flowlog.broker.tiering.ownership import ForeignStoreError, Owner, check_owner, take_over
from flowlog.broker.tiering.remote import Remote
from flowlog.broker.tiering.upload import upload
from flowlog.errors import ConfigError

ATTEMPTS: Final = 8
BACKOFF_S: Final = Backoff(0.25, 15.0)

logger = logging.getLogger(__name__)


class RestorePrefix(Remote):
    """The prefix that a restore uploads tiered topics to. Its methods raise ObjectStoreError."""

    def __init__(self, store: ObjectStore, node: Node) -> None:
        super().__init__(
            store, node.config, node.controller.image, node.directory, node.backups, node.holds
        )
        self._name = f"(an unfinished restore into {socket.gethostname()}:{node.config.data_dir})"

    async def check_owner(self) -> Owner:
        self.owner = check_owner(self.store, self._name, may_claim=self.owner is None)
        return self.owner

    async def check_writable(self) -> Owner:
        return await self.check_owner()

    async def claim(self) -> None:
        """Begin with an empty prefix. Raises ConfigError if it is in use."""
        try:
            await self.check_owner()
        except ForeignStoreError:
            raise ConfigError(
                f"{self.store.name} belongs to a cluster, or to a restore into another directory",
                hint="a restored cluster needs a new prefix in --remote-storage",
            ) from None
        for folder in await self.paths_in(TOPICS):
            await self.delete(await self.paths_in(folder))
            await self.call(self.store.delete_empty_folder, folder)

    def hand_over(self) -> None:
        """Give the prefix to the restored cluster."""
        take_over(self.store, old_cluster_id=self._name, new_cluster_id=self.directories.cluster_id)


class Offloader:
    """An uploader that moves the segments of one restored partition to the new prefix."""

    def __init__(self, partition: Partition, prefix: RestorePrefix) -> None:
        self._log = partition.log
        self._prefix = prefix
        self._catalogue = Catalogue(partition.log, prefix)
        self._writer = HeadWriter(partition, self._catalogue, prefix)

    async def move_closed_segments(self) -> None:
        """Upload the closed segments, and delete them from the disk.

        Those with an open transaction stay on disk. Raises ObjectStoreError.
        """
        log = self._log
        if len(log.segments) == 1:
            return
        log.flush()
        log.on_high_watermark(log.log_end_offset)
        for attempt in count(1):
            try:
                await self._upload()
                break
            except ObjectStoreError as error:
                if error.is_lasting or attempt == ATTEMPTS:
                    raise
                logger.warning("trying again: %s", error)
                await anyio.sleep(BACKOFF_S.pause(attempt))
        end_offset = copied_end(self._writer.head, self._catalogue.local)
        while len(log.segments) > 1 and log.segments[1].base_offset <= end_offset:
            log.delete_uploaded_segment()

    async def _upload(self) -> None:
        log = self._log
        unstable = self._log.first_unstable_offset
        if not self._writer.is_claimed:
            await self._writer.claim()
        while offsets := next_upload(
            self._writer.head,
            (segment.next_offset for segment in log.segments.sealed() if segment.size_bytes),
            log_start_offset=log.log_start_offset,
            last_stable_offset=log.log_end_offset if unstable is None else unstable,
        ):
            await upload(offsets, self._catalogue, self._writer, self._prefix)
