"""What no replica may delete or compact. Checked after every pass of a broker's event loop."""

from __future__ import annotations

from collections import Counter

from flowlog.broker.node import Node
from flowlog.broker.replication.partition import Partition
from flowlog.broker.storage.partition_log import PartitionLog
from tests.fakes.simulation import World

from .workload import HELD, TABLE, TOPICS, HoldingWorkload

FILE_TIME_LAG_S = 0.3
"""A simulated file has the time of the broker's previous pass."""


class HoldInvariants:
    def __init__(self, world: World, workload: HoldingWorkload, retention_s: float) -> None:
        self.was_bound_reached = False
        self._world, self._workload, self._retention_s = world, workload, retention_s
        self._seen: dict[PartitionLog, tuple[int, int, bool]] = {}
        """Each log's start, how often it was cleaned, and whether it is the leader's."""
        self._leader_starts = Counter[str]()

    def check(self, node: Node) -> None:
        for replica in node.partitions.local_replicas():
            log = replica.log
            if log.topic not in TOPICS or log.is_closed:
                continue
            start, cleanings, was_led = self._seen.get(log, (0, 0, False))
            is_led = isinstance(replica, Partition)
            now = self._seen[log] = log.log_start_offset, node.backups.cleanings.get(log, 0), is_led
            if now[0] > start:
                self._check_start(log, is_led=is_led or was_led)
            if now[1] > cleanings:
                self._check_compaction(log)

    def _check_start(self, log: PartitionLog, *, is_led: bool) -> None:
        start, topic = log.log_start_offset, log.topic
        is_read = start <= self._workload.first_unread(topic)
        assert is_read or self.was_bound_reached, f"{log} has deleted unread records"
        written = self._workload.written[topic]
        sent_s = max((at_s for offset, at_s in written.items() if offset < start), default=0)
        age_s = self._world.now_s - sent_s + FILE_TIME_LAG_S
        assert age_s > self._retention_s, f"{log} has deleted records within their retention"
        if is_led:
            self._leader_starts[topic] = max(self._leader_starts[topic], start)
        elif topic == HELD and self._workload.holders:
            assert start <= self._leader_starts[topic], f"{log} starts after its leader"

    def _check_compaction(self, log: PartitionLog) -> None:
        first_unread = self._workload.first_unread(TABLE)
        unread = {offset for offset in range(log.log_end_offset) if offset >= first_unread}
        is_whole = unread <= set(offsets_in(log))
        assert is_whole or self.was_bound_reached, f"{log} has compacted unread records"


def offsets_in(log: PartitionLog) -> list[int]:
    return [batch.base_offset for batch in log.reader.batches() if batch.record_count]
