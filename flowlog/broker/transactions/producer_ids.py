"""Supplies the transaction coordinator with new producer ids, and fetches more when they run out."""

from __future__ import annotations

import logging
from typing import Protocol

import anyio

from flowlog.errors import KafkaError


class ProducerIdSource(Protocol):
    """The interface of a source of ids that no other producer of the cluster ever had."""

    def take(self) -> int | None:
        """The next id, or None while more ids are being fetched."""
        ...


class RefillableIds(ProducerIdSource, Protocol):
    """An id source that the coordinator can refill."""

    async def refill(self) -> None:
        """Wait until ids are available.

        Raises:
            KafkaError: no ids can be fetched.
        """
        ...


class NoProducerIdError(Exception):
    """The error raised when a decision needs a new producer id and none is available.

    Nothing was changed.
    """


def take_id(source: ProducerIdSource) -> int:
    """The next id.

    Raises:
        NoProducerIdError: ask again when there are more.
    """
    producer_id = source.take()
    if producer_id is None:
        raise NoProducerIdError
    return producer_id


logger = logging.getLogger(__name__)


class RefillingIds:
    """A wrapper that refills a `RefillableIds` in the background, because timers need ids too."""

    def __init__(self, ids: RefillableIds) -> None:
        self._ids = ids
        self._wanted = anyio.Event()

    def take(self) -> int | None:
        """The next id, or None while more ids are being fetched."""
        producer_id = self._ids.take()
        if producer_id is None:
            self._wanted.set()
        return producer_id

    async def refill(self) -> None:
        """Wait until ids are available. Raises `KafkaError` if they cannot be fetched."""
        await self._ids.refill()

    async def run(self) -> None:
        """Fetch ids whenever they run out, until cancelled."""
        while True:
            await self._wanted.wait()
            self._wanted = anyio.Event()
            try:
                await self._ids.refill()
            except (KafkaError, OSError) as error:  # the next `take` triggers a retry
                logger.warning("cannot allocate producer ids: %s", error)
