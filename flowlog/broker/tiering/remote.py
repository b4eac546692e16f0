"""Tiered storage. Resources for all partitions: the store, threads, the upload rate and counters."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import partial
from typing import Final

import anyio

from flowlog.base.backoff import Backoff
from flowlog.base.object_store import ObjectStore, ObjectStoreError
from flowlog.broker.backup_holds import BackupHolds
from flowlog.broker.config.broker_config import BrokerConfig
from flowlog.broker.controller.image import MetadataImage
from flowlog.broker.controller.tiered_topics import recorded_store_id, required_store_id
from flowlog.broker.retention_holds import RetentionHolds
from flowlog.broker.storage.log_manager import LogManager

from .ownership import OWNER, Owner, check_owner
from .threads import StoreThreads

REQUEST_THREADS: Final = 8
SWEEP_PAUSE_MAX_S: Final = 6 * 3600.0


@dataclass(slots=True)
class Counters:
    """Counts of uploads, deletions and errors since the broker started."""

    uploaded_bytes: int = 0
    uploaded_segment_count: int = 0
    deleted_object_count: int = 0
    error_count: int = 0


class Remote:
    """A broker's access to the object store, shared by all its partitions.

    The coroutines raise ObjectStoreError.
    """

    def __init__(
        self,
        store: ObjectStore,
        config: BrokerConfig,
        image: MetadataImage,
        directories: LogManager,
        backups: BackupHolds,
        holds: RetentionHolds,
    ) -> None:
        self.store = store
        self.directories = directories
        self.holds = holds
        self._image = image
        self._backups = backups
        first_check_s = config.integer("log.retention.check.interval.ms") / 1000
        self._expires_from_s = anyio.current_time() + first_check_s
        self.counters = Counters()
        self.interval_s = config.integer("remote.log.manager.task.interval.ms") / 1000
        self.owner: Owner | None = None
        """None until the prefix was seen to be this cluster's."""
        self._keeps_conditions = False
        self._checking = asyncio.Lock()
        self.call = StoreThreads(REQUEST_THREADS).run
        """Runs small requests in threads of their own, so they never queue behind uploads."""
        count = config.integer("remote.log.manager.copier.thread.pool.size")
        self._copiers = StoreThreads(count)
        self._turns = asyncio.Semaphore(count)
        self._rate = config.integer("remote.log.manager.copy.max.bytes.per.second")
        self._next_upload_s = 0.0

    @property
    def is_needed(self) -> bool:
        """Whether a log on this broker has records only there, and is to keep them."""
        logs = self.directories.all()
        return any(log.has_remote_part and not log.config.drops_remote_part for log in logs)

    @property
    def may_expire(self) -> bool:
        """Whether retention may delete remote records now.

        It may not during a backup, nor before the first retention check: an operator may need
        that time to raise a retention.
        """
        return not self._backups.retention_holds and anyio.current_time() >= self._expires_from_s

    async def check_owner(self) -> Owner:
        may_claim = self.owner is None and not self.is_needed
        cluster_id = self.directories.cluster_id
        store_id = required_store_id(self._image, cluster_id)
        self.owner = owner = await self.call(
            partial(check_owner, self.store, cluster_id, may_claim=may_claim, store_id=store_id)
        )
        return owner

    async def check_conditions(self) -> None:
        """Check once that the store honours conditional writes. Call this after `check_owner`.

        Only conditional writes keep a former leader from changing a head.
        """
        if not self._keeps_conditions:
            async with self._checking:  # All leaders would write to the one key at once.
                if not self._keeps_conditions:
                    await self.call(self.store.check_conditions, OWNER)
                    self._keeps_conditions = True

    async def check_writable(self) -> Owner:
        """Check the owner and the conditions, and that the metadata names this store as ours."""
        owner = await self.check_owner()
        await self.check_conditions()
        if recorded_store_id(self._image, owner.cluster_id) != owner.store_id:
            raise ObjectStoreError(
                f"the controller has not recorded {self.store.name} as the cluster's store",
                hint="if this lasts, give the active controller the same --remote-storage",
            )
        return owner

    @asynccontextmanager
    async def upload_turn(self, size_bytes: int) -> AsyncIterator[StoreThreads]:
        """Wait until the number and the average rate of uploads allow one more."""
        async with self._turns:
            start_s = max(self._next_upload_s, anyio.current_time())
            self._next_upload_s = start_s + size_bytes / self._rate
            await anyio.sleep_until(start_s)
            yield self._copiers

    async def paths_in(self, folder: str) -> set[str]:
        return {f"{folder}/{name}" for name in await self.call(self.store.sizes, folder)}

    async def delete(self, paths: Iterable[str]) -> None:
        for path in sorted(paths):
            await self.call(self.store.delete, path)
            self.counters.deleted_object_count += 1


class SweepTimer:
    """A timer that tells when the next sweep for unused objects is due.

    Sweeps repeat ever more rarely, because a failed write may still arrive at any later time.
    """

    def __init__(self, interval_s: float) -> None:
        self._backoff = Backoff(interval_s, max(interval_s, SWEEP_PAUSE_MAX_S))
        self._pause_s = self._due_s = 0.0

    @property
    def is_due(self) -> bool:
        return anyio.current_time() >= self._due_s

    def note_sweep(self) -> None:
        self._pause_s = self._backoff.after(self._pause_s)
        self._due_s = anyio.current_time() + self._pause_s

    def restart(self) -> None:
        """There may be unused objects: sweep within one interval."""
        self._pause_s = 0.0
        self._due_s = min(self._due_s, anyio.current_time() + self._backoff.first)
