"""Ages the logs of a stopped broker by repeating what they hold; see `aged` for the method."""

from __future__ import annotations

from collections.abc import Sequence
from struct import Struct
from typing import Final

from msgspec.structs import replace

from flowlog.broker.admin.topics import OFFSETS_TOPIC
from flowlog.broker.maintenance.log_cleaner import OFFSETS_MARKERS_KEPT_MS
from flowlog.broker.storage.compaction.cleaning import clean
from flowlog.broker.storage.compaction.plan import find_dirty, is_due, plan_cleaning
from flowlog.broker.storage.compaction.swap import swap_in
from flowlog.broker.storage.log_directory import LogDirectory
from flowlog.broker.storage.partition_log import AppendOrigin, PartitionLog
from flowlog.records.batch import iter_batches
from flowlog.records.builder import build_batch
from flowlog.records.record import Record
from flowlog.streams.ports import OutRow
from flowlog.streams.runtime.steps.rewrite import Rewrite
from flowlog.streams.state.entry import ChangelogRow, pack_value
from flowlog.streams.state.memory import MemoryStore
from flowlog.streams.state.store import StorePosition
from flowlog.streams.stored.changelog import INPUTS_KEY
from flowlog.streams.topology.graph.nodes import StoreNode

_BASE_OFFSET: Final = Struct(">q")
_MAP_BYTES: Final = 128 << 20


class AgingLog:
    """A log, and the batches that it had when this was made."""

    def __init__(self, directory: LogDirectory, log: PartitionLog) -> None:
        self.directory, self.log = directory, log
        self._recording = bytearray().join(batch.encoded for batch in log.reader.batches())
        batches = list(iter_batches(bytes(self._recording)))
        first = batches[0].base_offset
        self._places = [(one.position, one.base_offset - first) for one in batches]
        self.peak_bytes = 0
        """The most that a reader would have had to read, so far."""

    def repeat(self, now_ms: int) -> None:
        """Append the recording, as a follower would."""
        log = self.log
        for position, offset in self._places:
            _BASE_OFFSET.pack_into(self._recording, position, log.log_end_offset + offset)
        log.append_as_follower(bytes(self._recording), now_ms=now_ms)
        log.on_high_watermark(log.log_end_offset)

    def move_recovery_point(self) -> None:
        log = self.log
        log.flush()
        log.checkpointed_high_watermark = log.log_end_offset
        taken = log.point_file.take(log) if log.point_file.is_due(log) else None
        self.directory.write_checkpoints()
        if taken is not None:
            log.point_file.write(taken[1])
            log.point_file.publish(log, taken[0])


class CoordinatorLog(AgingLog):
    """It is compacted whenever the broker would do that."""

    def repeat(self, now_ms: int) -> None:
        super().repeat(now_ms)
        log = self.log
        self.peak_bytes = max(self.peak_bytes, log.size_bytes)
        dirty = find_dirty(log, log.log_end_offset, now_ms)
        if dirty is None or not is_due(dirty, log.config):
            return
        log.flush()
        markers_ms = OFFSETS_MARKERS_KEPT_MS if log.topic == OFFSETS_TOPIC else None
        job = plan_cleaning(
            log,
            dirty,
            now_ms=now_ms,
            map_bytes=_MAP_BYTES,
            bytes_per_second=0,
            markers_kept_ms=markers_ms,
        )
        for group in clean(self.directory.files, job, lambda _: None):
            swap_in(log, group)
            log.cleaned_to = group.cleaned_end_offset


class Changelog(AgingLog):
    """Each repetition leaves the same rows. A task's `Rewrite` decides when they are written again."""

    def __init__(
        self,
        directory: LogDirectory,
        log: PartitionLog,
        node: StoreNode,
        topic_id: str,
        now_ms: int,
    ) -> None:
        super().__init__(directory, log)
        self.node, self.store = node, MemoryStore()
        self._commits: list[list[ChangelogRow]] = []
        changes: list[ChangelogRow] = []
        rows: dict[bytes, bytes | None] = {}
        for one in log.reader.records():
            if one.key == INPUTS_KEY:
                self._commits.append(changes)
                self._inputs, changes = one.value, []
            else:
                changes.append((one.key, one.value, one.timestamp_ms))
                stored = None if one.value is None else pack_value(one.timestamp_ms, one.value)
                rows[node.layout.row_key_of_changelog(one.key or b"")] = stored
        if node.layout.log_form is not None:
            node.layout.log_form(self.store).read(rows)
        self.store.write(rows.items(), StorePosition(log.log_end_offset, changelog_id=topic_id))
        self.live_bytes = sum(len(key) + len(value) for key, value in self.store.scan(b"", None))
        self._rewrite = Rewrite(self.store, node.layout, log.partition, 0, now_ms)
        self._bytes_before = {0: 0, log.log_end_offset: log.size_bytes}

    def repeat(self, now_ms: int) -> None:
        """A rewrite runs between two repetitions, in commits that change nothing."""
        super().repeat(now_ms)
        log, rewrite = self.log, self._rewrite
        for changes in self._commits:
            rewrite.count(changes)
        self._bytes_before[log.log_end_offset] = log.size_bytes
        self.store.write((), replace(self.store.position(), changelog_offset=log.log_end_offset))
        while True:
            self.peak_bytes = max(self.peak_bytes, self.bytes_from(rewrite.start_offset))
            rows = rewrite.step([], now_ms)
            self._append([*rows, (INPUTS_KEY, self._inputs, 0, rewrite.headers, None)], now_ms)
            if not rewrite.is_running:
                return

    def bytes_from(self, start_offset: int) -> int:
        return self.log.size_bytes - self._bytes_before[start_offset]

    def _append(self, rows: Sequence[OutRow], now_ms: int) -> None:
        records = [Record(key, value, tuple(more or ()), ms) for key, value, ms, more, _ in rows]
        self.log.append_as_leader(
            build_batch(records),
            leader_epoch=self.log.epochs.latest_epoch,
            now_ms=now_ms,
            origin=AppendOrigin.COORDINATOR,
        )
