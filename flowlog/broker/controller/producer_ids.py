"""Producer ids: the controller hands out blocks, a broker counts within its block."""

from __future__ import annotations

from typing import Final

import anyio

from flowlog.base.clock import Clock

from .controller import Controller
from .image import MetadataImage
from .records import MetadataRecord, ProducerIdsRecord

BLOCK_SIZE: Final = 1000


class ProducerIds:
    """An allocator of producer ids that no other producer of the cluster ever had."""

    def __init__(self, controller: Controller, node_id: int, clock: Clock) -> None:
        self._clock = clock
        self._controller = controller
        self._node_id = node_id
        self._allocation_lock = anyio.Lock()
        self._block = range(0)

    def take(self) -> int | None:
        """A fresh producer id without waiting; None if the block is empty and needs `refill`."""
        if not self._block:
            return None
        producer_id = self._block[0]
        self._block = self._block[1:]
        return producer_id

    async def refill(self) -> None:
        """Get a new block if needed; other callers may use it up before this one resumes."""
        async with self._allocation_lock:
            if not self._block:
                await self._take_block()

    async def allocate(self) -> int:
        """A fresh producer id; now and then waits for a new block to be committed."""
        while (producer_id := self.take()) is None:
            await self.refill()
        return producer_id

    async def _take_block(self) -> None:
        """Commit a block before using it: a crash wastes ids but never reuses one."""
        block = range(0)

        def reserve(image: MetadataImage) -> list[MetadataRecord]:
            nonlocal block
            block = next_block(image, self._clock.now_ms())
            return [producer_ids_record(image, self._node_id, block.stop)]

        await self._controller.change(reserve)
        self._block = block


def next_block(image: MetadataImage, now_ms: int) -> range:
    """The next unused ids. They grow with the clock, because the metadata may be from a backup.

    A backup does not know the ids of producers that started later and still run. If two producers share
    an id, the records of one are acknowledged as duplicates and lost.
    """
    start = max(image.next_producer_id, now_ms * BLOCK_SIZE)
    return range(start, start + BLOCK_SIZE)


def first_producer_ids(image: MetadataImage, node_id: int, now_ms: int) -> ProducerIdsRecord:
    """The record that starts a new cluster's ids where no other cluster has allocated any.

    Apps may stay connected while the metadata is lost and restored. Under the id of an older
    producer their records would be mistaken for duplicates, and lost.
    """
    return producer_ids_record(image, node_id, now_ms * BLOCK_SIZE)


def producer_ids_record(image: MetadataImage, node_id: int, next_id: int) -> ProducerIdsRecord:
    """The record that hands the producer ids below `next_id` to a broker."""
    broker = image.brokers.get(node_id)
    return ProducerIdsRecord(node_id, -1 if broker is None else broker.epoch, next_id)
