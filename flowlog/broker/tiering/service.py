"""`Tiering`: a broker's tiered storage, which moves closed log segments to an object store.

It runs a task for each tiered replica, provides the reader of remote records, and removes the
objects of deleted topics.
"""

from __future__ import annotations

import logging
from contextlib import suppress
from functools import partial
from typing import Final

import anyio
from anyio.abc import TaskGroup

from flowlog.base.backoff import Backoff
from flowlog.base.clock import Clock, ExpiryTime
from flowlog.base.logs import RARELY
from flowlog.base.object_store import ObjectStoreError
from flowlog.base.object_store.places import open_store
from flowlog.broker.background_tasks import changing, retrying
from flowlog.broker.backup_holds import BackupHolds
from flowlog.broker.config.broker_config import BrokerConfig
from flowlog.broker.config.tiering_keys import STORE_URL
from flowlog.broker.controller.controller import Controller
from flowlog.broker.controller.tiered_topics import decide_store
from flowlog.broker.replication.partition import Partition
from flowlog.broker.replication.partitions import Followed, Partitions
from flowlog.broker.retention_holds import RetentionHolds
from flowlog.broker.storage.files.names import parse_directory_name
from flowlog.broker.storage.group_commit import GroupCommit
from flowlog.broker.storage.partition_log import PartitionLog, RemotePart
from flowlog.errors import ConfigError, KafkaError

from .catalogue import Catalogue
from .downloads import Downloads
from .head import TOPICS
from .ownership import ForeignStoreError
from .reader import RemoteReader
from .remote import Remote, SweepTimer
from .replica_task import TICK_S, LeaderTask, ReplicaTask, TierStatus, describe
from .segment_objects import read_index
from .threads import StoreThreads

START_WAIT_S: Final = 2.0

logger = logging.getLogger(__name__)


class Tiering:
    """A broker's tiered storage, with a task for each tiered replica while `run` runs."""

    def __init__(
        self,
        config: BrokerConfig,
        controller: Controller,
        partitions: Partitions,
        group_commit: GroupCommit,
        clock: Clock,
        expiry: ExpiryTime,
        backups: BackupHolds,
        holds: RetentionHolds,
    ) -> None:
        self.store = open_store(config.string(STORE_URL), is_private=True, fails_fast=True)
        self._remote = Remote(
            self.store, config, controller.image, partitions.directories, backups, holds
        )
        self.counters = self._remote.counters
        threads = StoreThreads(config.integer("remote.log.reader.threads"))
        cache_bytes = config.integer("remote.log.reader.cache.bytes")
        self.reader = RemoteReader(
            Downloads(self.store, self.catalogue, clock, threads, cache_bytes=cache_bytes)
        )
        self.problem = ""
        """Why the store as a whole cannot be used; empty if it can."""
        self._node_id = config.integer("node.id")
        self._controller = controller
        self._partitions = partitions
        self._group_commit = group_commit
        self._expiry_ms = lambda: expiry.at(
            now_ms=clock.now_ms(), monotonic_ms=clock.monotonic_ms()
        )
        self._tick_s = min(TICK_S, self._remote.interval_s)
        self._catalogues: dict[PartitionLog, Catalogue] = {}
        self._tasks: dict[PartitionLog, ReplicaTask] = {}

    def close(self) -> None:
        self.store.close()

    def catalogue(self, log: PartitionLog) -> Catalogue:
        if log not in self._catalogues:
            self._catalogues[log] = Catalogue(log, self._remote)
        return self._catalogues[log]

    def status(self, log: PartitionLog) -> TierStatus | None:
        """None if the log is not tiered."""
        task = self._tasks.get(log)
        return None if task is None or log.config.drops_remote_part else task.status()

    async def refuse_foreign_store(self) -> None:
        """Raise ConfigError if a store that no log here uses yet is another cluster's.

        The start does not depend on an answer: each writer checks the owner itself.
        """
        if not self._remote.is_needed:
            with anyio.move_on_after(START_WAIT_S), suppress(ObjectStoreError):
                try:
                    await self._remote.check_owner()
                except ForeignStoreError as error:
                    raise ConfigError(str(error), hint=error.hint) from None

    async def find_remote_part(self, followed: Followed, local_start_offset: int) -> RemotePart:
        """Where a follower can join its leader's local log. Raises ObjectStoreError."""
        catalogue = self.catalogue(followed.log)
        offset = local_start_offset - 1
        head = await catalogue.refresh()
        catalogue.check_written_by(head, followed.leader_epoch)
        while head.start_offset <= offset < head.end_offset:
            entries = await catalogue.entries_around(head, offset)
            entry = next(candidate for candidate in entries if candidate.end_offset > offset)
            index = await self._remote.call(read_index, self.store, entry.stem)
            offset = entry.end_offset
            if producers := index.producers if index.next_offset == offset else entry.producers:
                return RemotePart(offset, index.epochs, producers)
        raise ObjectStoreError(
            f"{self.store.name}/{catalogue.head_path} does not list offset {offset}"
        )

    async def run(self) -> None:
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(retrying, self._watch_store)
            tasks.start_soon(retrying, self.reader.downloads.run)
            await retrying(self._watch_replicas, tasks)

    async def _watch_replicas(self, tasks: TaskGroup) -> None:
        while True:
            self._follow_replicas(tasks)
            await anyio.sleep(self._tick_s)

    def _follow_replicas(self, tasks: TaskGroup) -> None:
        wanted = {
            local.log: local for local in self._partitions.local_replicas() if _is_tiered(local.log)
        }
        for log, task in list(self._tasks.items()):
            if (
                wanted.get(log) is not task.replica
                or task.leader_epoch != task.replica.leader_epoch
            ):
                self._tasks.pop(log).scope.cancel()
        self._catalogues = {
            log: catalogue for log, catalogue in self._catalogues.items() if log in wanted
        }
        for log, replica in wanted.items():
            if log not in self._tasks:
                kind = LeaderTask if isinstance(replica, Partition) else ReplicaTask
                self._tasks[log] = kind(
                    replica, self.catalogue(log), self._remote, self._group_commit, self._expiry_ms
                )
                tasks.start_soon(self._tasks[log].run)

    async def _watch_store(self) -> None:
        """Check the owner at each interval. The live broker with the lowest id deletes topics."""
        remote = self._remote
        image = self._controller.image
        backoff = Backoff(self._tick_s, remote.interval_s)
        seen = 0
        sweeps = SweepTimer(remote.interval_s)
        next_check_s = 0.0
        failure_count = 0
        while True:
            live = (broker.node_id for broker in image.brokers.values() if not broker.is_fenced)
            count = len(image.removed_topics) if min(live, default=-1) == self._node_id else 0
            if count != seen:
                seen = count
                sweeps = SweepTimer(remote.interval_s)
            must_sweep = count and sweeps.is_due
            try:
                if must_sweep or anyio.current_time() >= next_check_s:
                    await remote.check_owner()
                    next_check_s = anyio.current_time() + remote.interval_s
                await self._record_store()
                await remote.check_conditions()
                if must_sweep:
                    await self._delete_removed_topics()
                    sweeps.note_sweep()
                self.problem = ""
                failure_count = 0
            except ObjectStoreError as error:
                self.problem = describe(error)
                failure_count += 1
                self.counters.error_count += 1
                logger.error("tiering.store: %s", self.problem, extra=RARELY)
            await anyio.sleep(backoff.pause(failure_count or 1))

    async def _record_store(self) -> None:
        """Record the store's id in the metadata.

        Only the active controller can write, so its store becomes the cluster's.
        """
        if (owner := self._remote.owner) is None:
            return
        decide = partial(decide_store, cluster_id=owner.cluster_id, store_id=owner.store_id)
        if decide(self._controller.image):
            with suppress(KafkaError), changing("the metadata"):
                await self._controller.change_for_client(decide)

    async def _delete_removed_topics(self) -> None:
        """Delete the objects of deleted topics.

        Only a recorded deletion counts: metadata that does not know a topic may have gone back.
        """
        remote = self._remote
        image = self._controller.image
        for folder in sorted(await remote.paths_in(TOPICS)):
            key = parse_directory_name(folder.rpartition("/")[2])
            if key and key[0] in image.removed_topics and key[0] not in image.vanished_topics:
                await remote.delete(await remote.paths_in(folder))
                await remote.call(self.store.delete_empty_folder, folder)


def _is_tiered(log: PartitionLog) -> bool:
    return log.config.remote_storage_enable or log.config.drops_remote_part or log.is_tiered
