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
        self._replicated_ends: dict[str, int] = defaultdict(int)
        """By log: the highest end offset that a follower has ever had."""

    def check(self, node: Node | None) -> None:
        if node is None or node.quorum is None or node.quorum.log.is_closed:
            return
        quorum = node.quorum
        if not quorum.machine.is_leader:
            self._note_follower(quorum.log)
        elif (end := quorum.machine.high_watermark) >= 0:
            self._check_leader(node.node_id, quorum.log, quorum.leader_epoch, (end, end))
            if len(quorum.machine.voters) > 2:  # The first of two may have committed alone.
                self._check_replicated(quorum.log, end)
        for replica in node.partitions.followed.values():
            self._note_follower(replica.log)
        for partition in node.partitions:
            self._check_replicated(partition.log, partition.high_watermark)
            watermarks = partition.high_watermark, partition.last_stable_offset
            self._check_leader(node.node_id, partition.log, partition.leader_epoch, watermarks)

    def _note_follower(self, log: PartitionLog) -> None:
        key = _id_of(log)
        self._replicated_ends[key] = max(self._replicated_ends[key], log.log_end_offset)

    def _check_replicated(self, log: PartitionLog, high_watermark: int) -> None:
        is_replicated = high_watermark <= self._replicated_ends[_id_of(log)]
        assert is_replicated, f"{log.name}: a record is committed that no follower had"

    def _check_leader(
        self, node_id: int, log: PartitionLog, epoch: int, watermarks: tuple[int, int]
    ) -> None:
        key = _id_of(log), epoch
        assert self._leaders.setdefault(key, node_id) == node_id, f"two leaders of {log.name}"
        before = self._watermarks.get(key)
        if watermarks == before or log.failure is not None:
            return
        self._watermarks[key] = high, stable = watermarks
        high_before, stable_before = before or (0, 0)
        assert high_before <= high <= log.log_end_offset, (
            f"{log.name}: high watermark {before} {high}"
        )
        assert stable_before <= stable <= high, f"{log.name}: last stable offset {before} {stable}"
        ends = self._committed_ends[_id_of(log)]
        ends[epoch] = high
        needed = max(end for earlier, end in ends.items() if earlier <= epoch)
        assert log.log_end_offset >= needed, f"{log.name}: broker {node_id} lacks committed records"
        self.check_batches(log, high_before, needed)

    def check_batches(self, log: PartitionLog, start_offset: int, end_offset: int) -> None:
        """These offsets are committed, so they hold the same batches in every replica, for ever."""
        committed = self._committed[_id_of(log)]
        for batch in log.reader.batches(max(start_offset, log.local_start_offset)):
            if batch.base_offset < end_offset:
                found = batch.leader_epoch, batch.crc
                is_same = committed.setdefault(batch.base_offset, found) == found
                assert is_same, f"{log.name}: committed offset {batch.base_offset} has changed"


def _id_of(log: PartitionLog) -> str:
    """The same on all brokers, unlike `log.name`: a power cut may lose the topic's name."""
    return f"{log.topic_id.int:x}-{log.partition}"
