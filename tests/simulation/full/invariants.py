"""Checked after every pass of a broker's event loop, for all partitions and the metadata log."""

from __future__ import annotations

from collections import defaultdict

from flowlog.broker.node import Node
from flowlog.broker.storage.partition_log import PartitionLog


class Invariants:
    def __init__(self) -> None:
        self._leaders: dict[tuple[str, int], int] = {}
        self._committed: dict[str, dict[int, tuple[int, int]]] = defaultdict(dict)
        """By log and base offset: the leader epoch and checksum of each committed batch."""
        self._committed_ends: dict[str, dict[int, int]] = defaultdict(dict)
        """By log and leader epoch."""
        self._watermarks: dict[tuple[str, int], tuple[int, int]] = {}

    def check(self, node: Node | None) -> None:
        if node is None or node.quorum is None or node.quorum.log.is_closed:
            return
        quorum = node.quorum
        if quorum.machine.is_leader and (end := quorum.machine.high_watermark) >= 0:
            self._check_leader(node.node_id, quorum.log, quorum.leader_epoch, (end, end))
        for partition in node.partitions:
            watermarks = partition.high_watermark, partition.last_stable_offset
            self._check_leader(node.node_id, partition.log, partition.leader_epoch, watermarks)

    def _check_leader(
        self, node_id: int, log: PartitionLog, epoch: int, watermarks: tuple[int, int]
    ) -> None:
        key = log.name, epoch
        assert self._leaders.setdefault(key, node_id) == node_id, f"two leaders of {key}"
        before = self._watermarks.get(key)
        if watermarks == before or log.failure is not None:
            return
        self._watermarks[key] = high, stable = watermarks
        high_before, stable_before = before or (0, 0)
        assert high_before <= high <= log.log_end_offset, f"{key}: high watermark {before} {high}"
        assert stable_before <= stable <= high, f"{key}: last stable offset {before} {stable}"
        ends = self._committed_ends[log.name]
        ends[epoch] = high
        needed = max(end for earlier, end in ends.items() if earlier <= epoch)
        assert log.log_end_offset >= needed, f"{key}: broker {node_id} lacks committed records"
        self.check_batches(log, high_before, needed)

    def check_batches(self, log: PartitionLog, start_offset: int, end_offset: int) -> None:
        """These offsets are committed, so they hold the same batches in every replica, for ever."""
        committed = self._committed[log.name]
        for batch in log.reader.batches(start_offset):
            if batch.base_offset < end_offset:
                found = batch.leader_epoch, batch.crc
                is_same = committed.setdefault(batch.base_offset, found) == found
                assert is_same, f"{log.name}: committed offset {batch.base_offset} has changed"
