"""`Controller`: the one writer of the cluster's metadata.

A change is decided against the image, appended to the metadata log, forced to disk, and only
then applied: decide, write, replay, respond. Listeners get each committed batch, in order.
One node is a quorum of one: its own flushed log is the commit.

The *image* is the cluster's metadata in memory, as built from the metadata log.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Sequence
from typing import Protocol

import anyio
from kio.schema.errors import ErrorCode

from flowlog.broker.storage.files.environment import NO_SPACE
from flowlog.errors import KafkaError, StorageError

from .image import MetadataImage
from .metadata_log import UnknownOutcomeError
from .records import MetadataRecord

logger = logging.getLogger(__name__)

Listener = Callable[[Sequence[MetadataRecord]], Awaitable[None]]


class MetadataLog(Protocol):
    """The interface to the log that stores metadata records."""

    @property
    def leader_epoch(self) -> int:
        """The epoch of the log's leader."""
        ...

    async def append(self, records: Sequence[MetadataRecord]) -> None:
        """Append the records atomically; return once they are durable."""
        ...


class Controller:
    """The writer of the cluster's metadata, which carries out one change at a time."""

    def __init__(
        self, log: MetadataLog, image: MetadataImage, make_room: Callable[[], bool] = lambda: False
    ) -> None:
        """`make_room` is called when the disk is full, and returns whether to retry."""
        self.image = image
        self._make_room = make_room
        self._log = log
        self._one_writer = anyio.Lock()
        self._listeners: list[Listener] = []

    @property
    def leader_epoch(self) -> int:
        """The epoch of the metadata log's leader."""
        return self._log.leader_epoch

    def add_listener(self, listener: Listener) -> None:
        """Call `listener` with every batch from now on, after it was applied."""
        self._listeners.append(listener)

    async def change(self, decide: Callable[[MetadataImage], Sequence[MetadataRecord]]) -> None:
        """Write the records that `decide` derives from the newest image; return once applied.

        Raises:
            KafkaError: whatever `decide` raises; nothing was written then.
            StorageError: the log could not keep the records.
        """
        async with self._one_writer:
            self._check_active()
            records = decide(self.image)
            if not records:
                return
            with anyio.CancelScope(shield=True):  # a client that leaves must not split the steps
                await self._write(records)

    async def _write(self, records: Sequence[MetadataRecord]) -> None:
        """Persist the records and apply them."""
        try:
            await self._log.append(records)
        except UnknownOutcomeError:
            raise
        except StorageError as error:
            if error.errno not in NO_SPACE or not self._make_room():
                raise
            await self._log.append(records)
        await self.notify([applied for record in records for applied in self.image.apply(record)])

    def _check_active(self) -> None:
        """Raises KafkaError NOT_CONTROLLER if another node writes the metadata."""

    async def notify(self, applied: Sequence[MetadataRecord]) -> None:
        """Notify the listeners of applied records."""
        for listener in self._listeners:
            await listener(applied)

    async def change_for_client(
        self, decide: Callable[[MetadataImage], Sequence[MetadataRecord]]
    ) -> None:
        """As `change`, for a request: a storage error also becomes a KafkaError.

        Raises:
            KafkaError: KAFKA_STORAGE_ERROR, or whatever `decide` raises.
        """
        try:
            await self.change(decide)
        except StorageError as error:
            logger.error("a metadata change was refused: %s", error)
            raise KafkaError(
                ErrorCode.kafka_storage_error, f"the metadata cannot be written: {error.strerror}"
            ) from error
