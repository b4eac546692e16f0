"""`ShortDisks`: releases the oldest holds on records before a disk is so full that writes fail.

Only what would be gone without the holds goes, and only as much as the disk lacks.
`retention_holds` says what a hold is.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Final, NamedTuple
from weakref import WeakKeyDictionary

import anyio
from anyio import to_thread
from anyio.lowlevel import checkpoint
from kio.schema.errors import ErrorCode

from flowlog.base.logs import RARELY
from flowlog.broker.node import Node
from flowlog.broker.peers import PLAIN_DIALER, PeerError, Peers
from flowlog.broker.replication.partitions import Followed
from flowlog.broker.retention_holds import HeldOffsets, Replica
from flowlog.broker.storage.compaction.plan import find_dirty, is_due
from flowlog.broker.storage.partition_log import PartitionLog, facts_of
from flowlog.broker.storage.segment_policy import deletable
from flowlog.errors import KafkaError
from flowlog.wire import messages

if TYPE_CHECKING:
    from flowlog.broker.cluster.cluster import Cluster

ROOM_SHARE: Final = 20
"""A disk is short with less free space than its size divided by this, or than `ROOM_MAX_BYTES`."""
ROOM_MAX_BYTES: Final = 4 * 2**30
CHECK_S: Final = 1.0
SETTLE_S: Final = 10.0
"""The pause after making room: a file system may take some seconds to count the space as free."""
UNCOMPACTED_MIN_MS: Final = 600_000
"""A younger segment is not released for compaction: a group that keeps up is about to read it."""
DELETE_RECORDS: Final = 21
DELETE_RECORDS_VERSION: Final = 2
TIMEOUT_S: Final = 3.0

logger = logging.getLogger(__name__)


class _Kept(NamedTuple):
    """Records below `end_offset`, which would be deleted or compacted if nothing were held."""

    replica: Replica
    end_offset: int
    time_ms: int
    """No earlier than that of the records before them in their log."""
    size_bytes: int
    """What their deletion frees; 0 if they wait for compaction, whose gain is not known."""

    @property
    def waits_for_compaction(self) -> bool:
        return not self.size_bytes


class ShortDisks:
    """The task that watches the free space of the data directories while any topic is held."""

    def __init__(self, node: Node, cluster: Cluster | None) -> None:
        self._node = node
        self._holds = node.holds
        self._cluster = cluster
        dialer = PLAIN_DIALER if cluster is None else cluster.dialer
        self._peers = Peers(f"broker-{node.node_id}-short-disk", dialer, may_interrupt=True)
        self._reported = WeakKeyDictionary[PartitionLog, int]()
        """The end of each log's last release. A follower asks again until it has followed."""

    async def run(self) -> None:
        """Run until cancelled."""
        try:
            while True:
                await anyio.sleep(CHECK_S)
                if await self.check():
                    await anyio.sleep(SETTLE_S)
        finally:
            self._peers.close()

    async def check(self) -> bool:
        """Make room in one directory that is short; return whether any was made.

        Only in one, because the others may be on the same disk.
        """
        if not (self._holds.groups_by_topic and self._holds.has_current_metadata()):
            return False
        paths = [row.path for row in self._node.directory.statuses() if not row.is_offline]
        for path in paths:
            missing_bytes = await to_thread.run_sync(self._missing_bytes, path)
            if missing_bytes > 0 and await self._make_room(path, missing_bytes):
                return True
        return False

    def _missing_bytes(self, path: str) -> int:
        files = self._node.directory.files
        floor_bytes = max(0, self._node.config.integer("log.dir.free.bytes.floor"))
        try:
            room_bytes = min(ROOM_MAX_BYTES, files.total_bytes(path) // ROOM_SHARE)
            return floor_bytes + room_bytes - files.free_bytes(path)
        except OSError:  # Appends report a directory that has failed.
            return 0

    async def _make_room(self, path: str, missing_bytes: int) -> bool:
        """First delete what nobody holds, and then release the oldest holds."""
        if not await self._all_kept(path, HeldOffsets(self._holds, {})):
            return False
        held = await self._holds.look_up(self._replicas(path))
        freed_bytes = 0
        for replica in self._replicas(path):
            freed_bytes += self._apply_retention(replica, held.for_retention(replica))
            await checkpoint()  # requests go first
        kept = await self._all_kept(path, held)
        # A follower also has records that were read, until its leader's next check.
        kept.sort(
            key=lambda old: (bool(held.groups_before(old.replica, old.end_offset)), old.time_ms)
        )
        released = await self._release_first(kept, missing_bytes - freed_bytes)
        for last in released:
            self._report(last, held, path)
        return bool(freed_bytes or released)

    def _replicas(self, path: str) -> list[Replica]:
        replicas = self._node.partitions.local_replicas()
        return [replica for replica in replicas if replica.log.environment.health.directory == path]

    def _apply_retention(self, replica: Replica, held_from: int) -> int:
        """Return the bytes that were deleted."""
        log = replica.log
        size_bytes = log.size_bytes
        try:
            log.apply_retention(self._node.expiry_ms(), replica.high_watermark, held_from=held_from)
        except (KafkaError, OSError) as error:
            logger.error("%s", error, extra=RARELY)
        return size_bytes - log.size_bytes

    async def _all_kept(self, path: str, held: HeldOffsets) -> list[_Kept]:
        found: list[_Kept] = []
        for replica in self._replicas(path):
            log = replica.log
            # The store takes the records of a tiered log, and a release would delete those too.
            is_tiered = log.config.uploads or log.has_remote_part
            if self._holds.may_be_held(replica.topic) and not (is_tiered or log.is_closed):
                with suppress(KafkaError, OSError):  # Retention and the cleaner report damage.
                    found += self._expired(replica)
                    found += self._uncompacted(replica, held.for_compaction(replica))
                await checkpoint()  # requests go first
        return found

    def _expired(self, replica: Replica) -> Iterator[_Kept]:
        """Each segment that is past its retention."""
        log = replica.log
        if not self._holds.stops_retention(replica.topic):
            return
        facts = list(map(facts_of, log.segments))
        reasons = deletable(
            facts,
            log.config,
            now_ms=self._node.expiry_ms(),
            high_watermark=replica.high_watermark,
            log_start_offset=log.log_start_offset,
        )
        time_ms = 0
        for segment in facts[: len(reasons)]:
            time_ms = max(time_ms, segment.retained_from_ms)
            yield _Kept(replica, segment.end_offset, time_ms, segment.size_bytes)

    def _uncompacted(self, replica: Replica, held_from: int) -> Iterator[_Kept]:
        """The held segments as a whole, if the cleaner would take them now."""
        log = replica.log
        now_ms = self._node.expiry_ms()
        if not log.config.is_compacted:
            return
        waiting = [
            segment
            for segment in log.segments.sealed()
            if segment.next_offset > held_from and now_ms - segment.modified_ms > UNCOMPACTED_MIN_MS
        ]
        if waiting:
            end_offset = min(waiting[-1].next_offset, replica.last_stable_offset)
            dirty = find_dirty(log, replica.last_stable_offset, now_ms, held_from=end_offset)
            if dirty and is_due(dirty, log.config) and dirty.first_uncleanable_offset > held_from:
                yield _Kept(replica, dirty.first_uncleanable_offset, waiting[0].modified_ms, 0)

    async def _release_first(self, kept: Sequence[_Kept], missing_bytes: int) -> list[_Kept]:
        """Release these in order until enough is free; return the last of each log and kind."""
        released: dict[tuple[PartitionLog, bool], _Kept] = {}
        failed: set[PartitionLog] = set()
        for records in kept:
            log = records.replica.log
            if missing_bytes <= 0:
                break
            if log not in failed and not log.is_closed and await self._release(records):
                released[log, records.waits_for_compaction] = records
                missing_bytes -= records.size_bytes
            else:
                failed.add(log)
            await checkpoint()  # requests go first
        return list(released.values())

    async def _release(self, kept: _Kept) -> bool:
        """Return whether the records go."""
        replica = kept.replica
        if kept.waits_for_compaction:
            self._holds.release_for_compaction(replica.log, kept.end_offset)
            return True
        if isinstance(replica, Followed):
            return await self._ask_leader(replica, kept.end_offset)
        return replica.is_led_here and self._apply_retention(replica, kept.end_offset) > 0

    async def _ask_leader(self, followed: Followed, end_offset: int) -> bool:
        """Have the leader move its log start, which this replica then follows."""
        address = self._cluster.address_of(followed.leader) if self._cluster else None
        if address is None:
            return False
        m = messages.delete_records
        row = m.DeleteRecordsPartition(partition_index=followed.index, offset=end_offset)
        topic = m.DeleteRecordsTopic(name=followed.topic, partitions=(row,))
        request = m.DeleteRecordsRequest(topics=(topic,), timeout_ms=0)
        try:
            response = await self._peers.at(address).call(
                DELETE_RECORDS, DELETE_RECORDS_VERSION, request, timeout_s=TIMEOUT_S
            )
        except PeerError:  # The fetcher reports a leader that is away.
            return False
        # The leader times out only while it waits for its followers.
        outcome = response.topics[0].partitions[0].error_code
        return outcome in (ErrorCode.none, ErrorCode.request_timed_out)

    def _report(self, last: _Kept, held: HeldOffsets, path: str) -> None:
        log = last.replica.log
        if not last.waits_for_compaction:
            if self._reported.get(log) == last.end_offset:
                return
            self._reported[log] = last.end_offset
        for group in held.groups_before(last.replica, last.end_offset):
            self._holds.release_counts[group, last.replica.topic] += 1
            logger.error(
                "retention.released: the disk of %s is short, so records of %s below offset %d are"
                " %s although group %s has not read them. Add space, and start that group",
                path,
                log.name,
                last.end_offset,
                "compacted" if last.waits_for_compaction else "deleted",
                group,
            )
