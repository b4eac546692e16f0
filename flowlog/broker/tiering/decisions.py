"""Tiered storage: decides which remote records belong to a log, and what to upload, delete and expire.

It does no I/O.

Records are *set aside*, and not deleted, if the leader's log lacks them and they may be the last copy.
The *head* is the object in the store that lists a partition's remote segments. Older parts of that list
are in objects called *pages*.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from msgspec.structs import replace

from flowlog.broker.storage.epoch_cache import UNDEFINED_EPOCH, LeaderEpochCache
from flowlog.broker.storage.log_config import LogConfig
from flowlog.broker.storage.segment_policy import NOT_HELD, SegmentFacts, deletable

from .head import Entry, Head

ROLL_BYTES_MIN: Final = 2**20


@dataclass(frozen=True, slots=True)
class LocalLog:
    """A replica's offsets and leader epochs at one moment, to compare with the remote segments."""

    start_offset: int
    local_start_offset: int
    end_offset: int
    epochs: LeaderEpochCache
    crc_at: Callable[[int], int | None]
    """Gives the checksum of the batch at an offset; None if not local or changed by compaction."""

    def agrees_at(self, entry: Entry, offset: int) -> bool:
        """Whether the same leader wrote this offset in both. All before it is then equal too."""
        own = self.epochs.epoch_for_offset(offset)
        other = LeaderEpochCache(entry.epochs).epoch_for_offset(offset)
        return own == other or UNDEFINED_EPOCH in (own, other)  # The checkpoint may be lost.

    def continues(self, entry: Entry) -> bool:
        """Whether the entry, and so each one before it, has this log's records."""
        last_offset = entry.end_offset - 1
        if last_offset < self.start_offset:
            return True
        if last_offset >= self.end_offset or not self.agrees_at(entry, last_offset):
            return False
        return entry.last_crc is None or self.crc_at(last_offset) in (None, entry.last_crc)


def shared_count(entries: Sequence[Entry], log: LocalLog) -> int:
    """How many of these consecutive entries have the log's records."""
    return next(
        (count for count in range(len(entries), 0, -1) if log.continues(entries[count - 1])), 0
    )


def copied_end(head: Head, log: LocalLog) -> int:
    """The offset (exclusive) up to which all of the log is in the store; -1 if nothing is."""
    count = shared_count(head.entries, log)
    is_whole = count and head.start_offset <= log.start_offset
    return head.entries[count - 1].end_offset if is_whole else -1


def available_from(head: Head, log: LocalLog) -> int:
    """The least start of a leader's log: it may not have heard of an earlier leader's deletions."""
    if head.entries:
        return head.start_offset
    return log.local_start_offset if log.local_start_offset <= head.deleted_below else 0


def missing(head: Head, log: LocalLog) -> range:
    """The offsets of a leader's log that neither tier has."""
    start_offset = max(head.end_offset, log.start_offset, available_from(head, log))
    return range(start_offset, log.local_start_offset)


def rolls_early(local: LogConfig, *, size_bytes: int, age_ms: int, is_oldest: bool) -> bool:
    """Whether the active segment exceeds local retention by itself. Only a closed one can leave."""
    is_large = local.retention_bytes >= 0 and size_bytes > max(
        local.retention_bytes, ROLL_BYTES_MIN
    )
    is_expired = local.retention_bytes == 0 or 0 <= local.retention_ms < age_ms
    return is_large or (is_oldest and is_expired)


def next_upload(
    head: Head, sealed_ends: Iterable[int], *, log_start_offset: int, last_stable_offset: int
) -> range:
    """The offsets of the next entry; empty if there is none. A segment may begin before them."""
    start_offset = head.end_offset if head.entries else log_start_offset
    end_offset = next((end for end in sealed_ends if end > start_offset), start_offset)
    is_due = start_offset >= log_start_offset and end_offset <= last_stable_offset
    return range(start_offset, end_offset if is_due else start_offset)


def retained_from(
    oldest: Sequence[Entry],
    head: Head,
    not_uploaded: Sequence[SegmentFacts],
    config: LogConfig,
    *,
    now_ms: int,
    high_watermark: int,
    log_start_offset: int,
    held_from: int = NOT_HELD,
) -> int:
    """The log start after retention, which counts each offset once, in whichever tier.

    `oldest`: the entries of the first page, or the head's own if it has no page.
    """
    facts = [
        SegmentFacts(entry.end_offset, entry.size_bytes, entry.retained_from_ms) for entry in oldest
    ]
    if head.pages:  # The rest counts as one young segment, until its turn comes.
        rest_bytes = head.size_bytes - head.pages[0].size_bytes
        facts.append(SegmentFacts(head.end_offset, rest_bytes, now_ms))
    facts += not_uploaded
    reasons = deletable(
        facts,
        config,
        now_ms=now_ms,
        high_watermark=high_watermark,
        log_start_offset=log_start_offset,
        held_from=held_from,
    )
    return max(log_start_offset, facts[len(reasons) - 1].end_offset if reasons else 0)


class Reconciled(NamedTuple):
    """The remote segments that belong to a leader's log, and those that are set aside."""

    entries: list[Entry]
    aside: list[Entry]


def reconcile(
    entries: Sequence[Entry],
    aside: Sequence[Entry],
    log: LocalLog,
    *,
    deleted_below: int,
    producers: bytes,
) -> Reconciled:
    """Fit all entries to a leader's log, after an unclean election.

    Those that the log does not continue are set aside. Set-aside ones come back where the log has no
    other copy. `producers`: the snapshot at its local start.
    """
    count = shared_count(entries, log)
    kept = list(entries[:count])
    aside = [*aside, *entries[count:]]
    floor = max(log.start_offset, kept[-1].end_offset if kept else 0)
    offset = log.local_start_offset
    returning = list[Entry]()
    for entry in sorted(aside, key=lambda segment: -segment.start_offset):
        start_offset = max(entry.start_offset, floor)
        if start_offset < offset <= entry.end_offset and log.agrees_at(entry, offset - 1):
            returning.append(_part(entry, start_offset, offset, None if returning else producers))
            offset = start_offset
    if offset > max(floor, deleted_below):  # The rest is `missing`.
        return Reconciled(kept, aside)
    if kept and kept[-1].end_offset < offset:  # What follows them was deleted.
        kept = []
    returned = set(returning)
    return Reconciled(
        kept + returning[::-1], [segment for segment in aside if segment not in returned]
    )


def _part(entry: Entry, start_offset: int, end_offset: int, producers: bytes | None) -> Entry:
    if (start_offset, end_offset) == (entry.start_offset, entry.end_offset):
        return entry
    share = (end_offset - start_offset) / (entry.end_offset - entry.start_offset)
    if end_offset < entry.end_offset:
        entry = replace(entry, end_offset=end_offset, last_crc=None, producers=producers)
    size_bytes = max(1, int(entry.size_bytes * share))
    return replace(entry, start_offset=start_offset, size_bytes=size_bytes, is_part=True)
