"""Tiered storage: the tiering work for one replica in one leader epoch.

All replicas apply local retention; the leader also uploads, expires and deletes remote segments.

The *head* is the object in the store that lists a partition's remote segments.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass
from typing import Final

import anyio
from anyio.lowlevel import checkpoint
from msgspec.structs import replace

from flowlog.base.backoff import Backoff
from flowlog.base.logs import RARELY
from flowlog.broker.background_tasks import retrying
from flowlog.broker.replication.partition import Partition
from flowlog.broker.replication.partitions import Followed
from flowlog.broker.storage.group_commit import GroupCommit
from flowlog.broker.storage.partition_log import facts_of
from flowlog.broker.storage.segment.segment import LogSegment
from flowlog.broker.storage.segment_policy import deletable
from flowlog.errors import FlowlogError, KafkaError
from flowlog.records.batch import CorruptBatchError

from . import decisions
from .catalogue import Catalogue
from .head import Head
from .head_writer import HeadWriter
from .remote import Remote
from .upload import facts_from, upload

TICK_S: Final = 1.0
"""How soon a closed segment is noticed. That takes no request."""
FAILURES: Final = (FlowlogError, KafkaError, OSError, CorruptBatchError)

Duty = Callable[[], Awaitable[bool]]
"""Returns whether more work may be waiting."""

logger = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class TierStatus:
    """How much of a replica's log is in the store, and how much waits to be uploaded.

    A follower knows only the head that it read last.
    """

    remote_end_offset: int
    """Exclusive; -1 if nothing is uploaded, or the head is not loaded yet."""
    remote_bytes: int
    remote_segment_count: int
    pending_bytes: int
    """The size of the closed segments that this broker has yet to upload."""
    pending_segment_count: int
    lag_ms: int
    """How long the oldest of them has waited."""
    aside_bytes: int
    problem: str


def describe(error: Exception) -> str:
    return f"{error}; {hint}" if (hint := getattr(error, "hint", "")) else str(error)


class ReplicaTask:
    """A follower's task, which applies local retention; also the base of the leader's task."""

    def __init__(
        self,
        replica: Partition | Followed,
        catalogue: Catalogue,
        remote: Remote,
        group_commit: GroupCommit,
        expiry_ms: Callable[[], int],
    ) -> None:
        self.replica = replica
        self.leader_epoch = replica.leader_epoch
        self.scope = anyio.CancelScope()
        self._log = replica.log
        self._catalogue = catalogue
        self._remote = remote
        self._group_commit = group_commit
        self._expiry_ms = expiry_ms
        self._backoff = Backoff(min(TICK_S, remote.interval_s), remote.interval_s)
        self._problem = self._damage = ""
        self._next_roll_s = self._next_read_s = self._read_pause_s = 0.0
        self._pending_since_s: dict[int, float] = {}
        """Since when each segment has waited for its upload, by base offset."""

    async def run(self) -> None:
        """Run until `scope` is cancelled. A duty that fails does not hold up the others."""
        with self.scope:
            await retrying(self._work)

    async def _work(self) -> None:
        failure_count = 0
        while True:
            has_more = False
            problem = ""
            self._note_pending()
            for duty in self._duties():
                try:
                    has_more |= await duty()
                except FAILURES as error:
                    problem = problem or describe(error)
                    self._on_failure()
            failure_count = failure_count + 1 if problem else 0
            # One failure is usual around an election.
            self._problem = problem if failure_count > 1 else ""
            if self._problem:
                logger.error("tiering.stalled: %s: %s", self._log.name, problem, extra=RARELY)
            await anyio.sleep(0 if has_more else self._backoff.pause(failure_count or 1))

    def status(self) -> TierStatus:
        head = self._catalogue.head or Head()
        pending = self._note_pending()
        now_s = anyio.current_time()
        return TierStatus(
            remote_end_offset=head.end_offset,
            remote_bytes=head.size_bytes,
            remote_segment_count=head.entry_count,
            pending_bytes=sum(segment.size_bytes for segment in pending),
            pending_segment_count=len(pending),
            lag_ms=int(1000 * (now_s - min(self._pending_since_s.values(), default=now_s))),
            aside_bytes=sum(page.size_bytes for page in head.aside),
            problem=self._problem or self._damage,
        )

    def _note_pending(self) -> list[LogSegment]:
        log = self._log
        pending = []
        if isinstance(self.replica, Partition) and log.config.uploads:
            offset = max(log.log_start_offset, (self._catalogue.head or Head()).end_offset)
            pending = [
                segment
                for segment in log.segments.sealed()
                if segment.next_offset > offset and segment.size_bytes
            ]
        known = self._pending_since_s
        now_s = anyio.current_time()
        self._pending_since_s = {
            segment.base_offset: known.get(segment.base_offset, now_s) for segment in pending
        }
        return pending

    def _duties(self) -> Iterator[Duty]:
        yield self._turn_off
        yield self._apply_local_retention

    def _on_failure(self) -> None:
        self._remote.counters.error_count += 1

    async def _turn_off(self) -> bool:
        """Forget the log's remote part, once tiering is off and the leader has deleted that part.

        A follower asks the store, because tiering may be on again without its knowledge.
        """
        log = self._log
        if log.is_tiered and log.config.drops_remote_part:
            head = Head()
            if log.has_remote_part:
                head = await self._catalogue.refresh()
                self._catalogue.check_written_by(head, self.leader_epoch)
            if not head.entries or log.local_start_offset <= head.deleted_below:
                log.drop_remote_part()
        return False

    async def _apply_local_retention(self) -> bool:
        log = self._log
        if not log.config.uploads or log.is_closed:
            return False
        self._maybe_roll()
        if len(log.segments) == 1 or not self._expired_end():
            return False
        if log.flusher.has_sealed:
            await self._group_commit.flush_sealed(log)
        copied_end = await self._copied_end()
        end_offset = min(copied_end, self._expired_end(), log.recovery_point)
        generation = log.flusher.generation
        while len(log.segments) > 1 and log.segments[1].base_offset <= end_offset:
            if log.flusher.generation != generation or not log.config.uploads:
                break  # It was truncated, or tiering was turned off.
            log.delete_uploaded_segment()
            self._next_read_s = self._read_pause_s = 0.0
            await checkpoint()  # requests go first
        return False

    def _expired_end(self) -> int:
        """Where the segments beyond local retention end; 0 if there are none."""
        log = self._log
        log.check_open()
        facts = [facts_of(segment) for segment in log.segments if segment.size_bytes]
        reasons = deletable(
            facts,
            log.config.local,
            now_ms=self._expiry_ms(),
            high_watermark=self.replica.high_watermark,
            log_start_offset=log.log_start_offset,
        )
        return facts[len(reasons) - 1].end_offset if reasons else 0

    def _maybe_roll(self) -> None:
        """Roll the active segment early if local retention calls for it.

        This happens only once in an interval, however small the local retention is.
        """
        log = self._log
        active = self._log.segments.active
        if anyio.current_time() < self._next_roll_s or log.failure or not active.size_bytes:
            return
        if decisions.rolls_early(
            log.config.local,
            size_bytes=active.size_bytes,
            age_ms=self._expiry_ms() - active.begun_ms(),
            is_oldest=active.size_bytes == log.size_bytes,
        ):
            self._next_roll_s = anyio.current_time() + self._remote.interval_s
            log.roll()

    async def _copied_end(self) -> int:
        """Ask the store, less often while that frees no segment."""
        if anyio.current_time() < self._next_read_s:
            return -1
        head = await self._catalogue.refresh()
        self._catalogue.check_written_by(head, self.leader_epoch)
        if head.pages and self._log.log_end_offset < head.entries[0].end_offset:  # Far behind.
            offset = self._log.segments[0].next_offset - 1
            head = replace(head, entries=await self._catalogue.entries_around(head, offset))
        self._read_pause_s = self._backoff.after(self._read_pause_s)
        self._next_read_s = anyio.current_time() + self._read_pause_s
        return decisions.copied_end(head, self._catalogue.local)


class LeaderTask(ReplicaTask):
    """A leader's task, which also uploads segments, and expires and deletes remote ones.

    Nothing acts on remote segments before the head is claimed, which fences earlier leaders.
    """

    replica: Partition

    async def _work(self) -> None:
        self._writer = HeadWriter(self.replica, self._catalogue, self._remote)
        self._next_expiry_s = 0.0
        await super()._work()

    def _duties(self) -> Iterator[Duty]:
        yield self._turn_off
        yield self._claim
        for duty in (self._trim, self._expire, self._sweep, self._upload):
            if self._writer.is_claimed and self.replica.is_led_here and not self._log.is_closed:
                yield duty
        yield self._apply_local_retention

    def _on_failure(self) -> None:
        super()._on_failure()
        self._writer.sweeps.restart()

    async def _copied_end(self) -> int:
        if not self._writer.is_claimed:
            return -1
        return decisions.copied_end(self._writer.head, self._catalogue.local)

    async def _turn_off(self) -> bool:
        if self._log.is_tiered and self._log.config.drops_remote_part:
            self._writer.check_leading()
            self._log.drop_remote_part()
            self.replica.wake_all()
        return False

    async def _claim(self) -> bool:
        writer = self._writer
        log = self._log
        if not log.log_end_offset:  # An unused partition costs no request.
            return False
        must_clear = log.config.drops_remote_part and (writer.head.entries or writer.head.aside)
        if must_clear or not writer.is_claimed:
            writer.is_claimed = False
            await writer.claim()
        writer.check_complete()
        self._move_start(decisions.available_from(writer.head, self._catalogue.local))
        return False

    def _move_start(self, offset: int) -> None:
        self._writer.check_leading()
        if (offset := min(offset, self.replica.high_watermark)) > self._log.log_start_offset:
            self._log.delete_records_before(offset)
            self.replica.wake_all()
            logger.info(
                "retention: %s: deleted records up to offset %d", self._log.name, offset - 1
            )

    async def _trim(self) -> bool:
        """Delete the remote segments below the log start.

        Objects go once no replica that could be elected starts before their end.
        """
        offset = self._log.log_start_offset
        replicas = self.replica.replicas
        if offset <= self._writer.head.start_offset:
            return False
        if replicas is not None and not replicas.have_deleted(offset):
            return False
        if was_trimmed := await self._writer.trim(offset):
            self._next_expiry_s = 0.0  # The next page may have expired too.
        return was_trimmed

    async def _expire(self) -> bool:
        log = self._log
        head = self._writer.head
        is_bounded = max(log.config.retention_ms, log.config.retention_bytes) >= 0
        if log.has_remote_part and is_bounded and anyio.current_time() >= self._next_expiry_s:
            oldest = await self._catalogue.entries_around(head, 0)
            holds = self._remote.holds
            held = await holds.look_up([log] if holds.stops_retention(log.topic) else [])
            self._writer.check_leading()
            self._next_expiry_s = anyio.current_time() + self._remote.interval_s
            later = (
                local
                for local in log.segments
                if local.next_offset > head.end_offset and local.size_bytes
            )
            start_offset = decisions.retained_from(
                oldest,
                head,
                [facts_from(segment, head.end_offset) for segment in later],
                log.config,
                now_ms=self._expiry_ms(),
                high_watermark=self.replica.high_watermark,
                log_start_offset=log.log_start_offset,
                held_from=held.for_retention(self.replica),
            )
            if self._remote.may_expire:
                self._move_start(start_offset)
        return False

    async def _sweep(self) -> bool:
        if self._writer.sweeps.is_due:
            await self._writer.sweep()
            if (damage := self._writer.damage) is not None:
                logger.error(
                    "tiering.store: %s: %s", self._log.name, describe(damage), extra=RARELY
                )
                self._remote.counters.error_count += 1
            self._damage = describe(damage) if damage else ""
        return False

    async def _upload(self) -> bool:
        log = self._log
        if log.config.uploads and log.flusher.has_sealed:
            # Otherwise a power cut could leave a single replica shorter than its remote part.
            await self._group_commit.flush_sealed(log)
            self._writer.check_leading()
        offsets = decisions.next_upload(
            self._writer.head,
            (
                sealed.next_offset
                for sealed in log.segments.sealed()
                if sealed.size_bytes or sealed.lost_bytes
            ),
            log_start_offset=log.log_start_offset,
            last_stable_offset=min(self.replica.last_stable_offset, log.recovery_point),
        )
        if not (offsets and log.config.uploads and offsets.start >= log.local_start_offset):
            return False
        await upload(offsets, self._catalogue, self._writer, self._remote)
        return True
