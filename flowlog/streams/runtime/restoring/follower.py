"""Brings a store up to date with its changelog, and empties it first if the changelog cannot do that.

A restore, a standby and a worker that warms up all use it. So they distrust a store for the same reasons,
when they open it and while they read:

- The changelog lacks the store's last commit, or ends before the store's offset. The broker has lost commits,
  or compaction has passed the store.
- The store has been behind for so long that compaction may have removed deletes which it needs.
- A restore may start at a later offset, and the store would miss the deletes in between.

A store of another changelog or cluster never gets here; see `StateCheck.claim`.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final, Self

from msgspec import structs

from flowlog.client.offsets import OffsetRange, Partition
from flowlog.streams.refusals import trimmed_changelog
from flowlog.streams.state.store import Store
from flowlog.streams.stored.changelog import INPUTS_KEY, STALE_AFTER_MS, Restoring, start_over
from flowlog.streams.stored.commit_link import link_in
from flowlog.streams.stored.restore_start import start_in
from flowlog.streams.topology.graph.nodes import StoreNode
from flowlog.streams.topology.topology import Topology

log: Final = logging.getLogger("flowlog.streams.restore")

WAITING_RECORDS_MAX: Final = 100_000
"""A larger commit is applied in parts."""
RENEW_MS: Final = STALE_AFTER_MS // 12
"""How often a store whose changelog is idle notes that it is up to date."""
_COMMITS_LOST: Final = "has commits that the cluster has lost"


@dataclass(frozen=True, slots=True)
class StoreToRestore:
    """A store and its changelog partition. `accepts_gap`: the changelog may lack its first records."""

    node: StoreNode
    store: Store
    changelog: Partition
    accepts_gap: bool = False

    @classmethod
    def of(cls, topology: Topology, node: StoreNode, partition: int, store: Store) -> Self:
        topic = topology.changelog_of(node)
        return cls(node, store, Partition(topic, partition), topic in topology.accepted_missing)


class Follower:
    """An updater that applies a changelog to one store.

    While it `needs_start`, call `start`, and then read from `next_offset` again.
    """

    def __init__(self, item: StoreToRestore, stream_time_ms: int) -> None:
        """`stream_time_ms`: the task's stream time at its last commit."""
        self.item = item
        self.store = item.store
        self.needs_start = True
        self.is_complete = False
        """Whether it has caught up once; until then its rows are of no single commit."""
        self.next_offset = self.end_offset = self.first_offset = 0
        """`end_offset` and `first_offset` are the changelog's end and its `restore_start` at the start."""
        self._stream_time_ms = stream_time_ms
        self._is_searching = False
        """Whether it has yet to read the store's last commit again."""
        self._waiting: list[Any] = []
        """The first rows of a commit. If the broker lost them, the store could not tell."""
        self._doubted: tuple[int, int] | None = None
        """The offset and number of the commit that has caused the last search."""

    def start(self, held: OffsetRange, last_commit: Any, now_ms: int) -> None:
        """Check the store against the changelog as it is at this time.

        Args:
            last_commit: the record that ended the changelog's last commit, or None.

        Raises:
            StateError: the changelog has lost records that the store needs.
        """
        store = self.store
        part = self.item.changelog
        position = store.position()
        first = start_in(last_commit, position.changelog_id, part.number) if last_commit else 0
        self._renew(held, now_ms)
        if held.end < position.changelog_offset:
            self._start_over(_COMMITS_LOST, now_ms, logging.WARNING)
        elif self._is_stale(now_ms) or first > position.changelog_offset:
            self._start_over("is too far behind to update", now_ms)
        position = store.position()
        offset = max(position.changelog_offset, first)
        if held.start > offset:
            self._refuse_gap(held.start)
        self._is_searching = bool(position.logged_number) and held.start <= position.logged_offset
        self.next_offset = position.logged_offset if self._is_searching else max(offset, held.start)
        self.end_offset = held.end
        self.first_offset = first
        is_from_start = not (self.next_offset or position.inputs or self.item.accepts_gap)
        self._restoring = Restoring(
            self.item.node, store, self._stream_time_ms, is_from_start=is_from_start
        )
        self.needs_start = False
        self._waiting = []
        if self.next_offset >= held.end:
            self.take([], held.end, now_ms)

    def watch(self, held: OffsetRange, now_ms: int) -> None:
        """Check the store against the changelog's present offsets. Call it now and then."""
        if held.start <= self.next_offset <= held.end and self.end_offset <= held.end:
            self._renew(held, now_ms)
        else:
            self.needs_start = True

    def take(self, records: Sequence[Any], stable_offset: int | None, now_ms: int) -> int:
        """Take what a poll has returned; return how many records were written to the store.

        `stable_offset`: the end, if the reader has reported it.
        """
        self.needs_start |= self._is_stale(now_ms)
        if self.needs_start:
            return 0
        if records and records[0].offset() < self.next_offset:  # The reader was sent back.
            self._start_over(_COMMITS_LOST, now_ms, logging.WARNING)
            return 0
        if records and not self._is_searching and not self._may_follow(records):
            self.needs_start = True
            return 0
        after = records[-1].offset() + 1 if records else 0
        self.next_offset = max(self.next_offset, after, stable_offset or 0)
        if self._is_searching:
            records = self._after_last_commit(records)
        if self._is_searching:
            if self.next_offset >= self.end_offset:
                reason = f"{_COMMITS_LOST}, or that compaction has removed"
                self._start_over(reason, now_ms, logging.WARNING)
            return 0
        is_at_end = self.next_offset == stable_offset
        count = self._apply(records, is_at_end=is_at_end)
        if is_at_end:
            self._restoring.finish(self.next_offset, now_ms)
            self.is_complete = True
        return count

    def _may_follow(self, records: Sequence[Any]) -> bool:
        """Whether these records can be applied without a search for the store's last commit.

        The broker may have lost commits since the last poll, and the changelog may have grown again.

        The next commit then does not name the store's last one. That also happens whenever a task
        starts, so it is only a reason to search.
        """
        number = self._restoring.logged_number
        first = (
            next((record for record in records if record.key() == INPUTS_KEY), None)
            if number
            else None
        )
        if first is None or (link := link_in(first)).previous == number:
            return True
        before = self._doubted
        self._doubted = (first.offset(), link.number)
        return before == self._doubted

    def _after_last_commit(self, records: Sequence[Any]) -> Sequence[Any]:
        """The records behind the store's last commit, if it is among these. That ends the search."""
        for index, record in enumerate(records):
            if (
                record.key() == INPUTS_KEY
                and link_in(record).number == self._restoring.logged_number
            ):
                self._restoring.logged_offset = record.offset()
                self._is_searching = False
                return records[index + 1 :]
        return ()

    def _apply(self, records: Sequence[Any], *, is_at_end: bool) -> int:
        """Write the whole commits. A compacted part has no commits, so it cannot wait for their ends."""
        restoring = self._restoring
        waiting = self._waiting
        count = 0
        waiting += records
        for index in reversed(range(len(waiting) - len(records), len(waiting))):
            if (last := waiting[index]).key() == INPUTS_KEY:
                restoring.logged_number = link_in(last).number
                restoring.logged_offset = last.offset()
                count = index + 1
                break
        if is_at_end or not restoring.logged_number or len(waiting) > WAITING_RECORDS_MAX:
            count = len(waiting)
        restoring.apply(waiting[:count])
        del waiting[:count]
        return count

    def _is_stale(self, now_ms: int) -> bool:
        return now_ms - self.store.position().current_ms > STALE_AFTER_MS

    def _renew(self, held: OffsetRange, now_ms: int) -> None:
        position = self.store.position()
        is_current = held.end - position.changelog_offset <= 1  # A single record is a marker.
        if is_current and now_ms - position.current_ms > RENEW_MS:
            self.store.write((), structs.replace(position, current_ms=now_ms))

    def _start_over(self, reason: str, now_ms: int, level: int = logging.INFO) -> None:
        position = self.store.position()
        name = self.item.node.name
        if position.changelog_offset or position.inputs:
            message = "table %s, partition %d: the local state %s; restoring it from scratch"
            log.log(level, message, name, self.item.changelog.number, reason)
        self.is_complete = False
        self.needs_start = True
        start_over(self.store, now_ms)

    def _refuse_gap(self, start_offset: int) -> None:
        item = self.item
        reason = (
            f"{item.changelog} starts at offset {start_offset}, so table {item.node.name}"
            " lacks the rows that were last written before that"
        )
        if not item.accepts_gap:
            raise trimmed_changelog(item.changelog.topic, reason)
        log.warning("%s", reason)
