"""Reports rows and deletes that compaction removed from a table's topic before the app read them.

A join that needed such a row finds an older one, or none. A table that misses a delete keeps the row.
A consumer sees only a gap in the offsets, which a transaction's marker leaves too. So the batches at a
gap are fetched once more, markers included.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from math import inf
from typing import Any, Final

from flowlog.client.offsets import Partition
from flowlog.errors import FlowlogError
from flowlog.streams.control.checks.offset_checks import deletes_kept_ms
from flowlog.streams.losses import note_loss
from flowlog.streams.ports import Admin
from flowlog.streams.refusals import rebuild_command
from flowlog.streams.topology.topology import Topology

log: Final = logging.getLogger("flowlog.streams.topics")

CHECK_S: Final = 1.0
RETRY_S: Final = 600.0
FRESH_MS: Final = 5_000
"""A row that is read this soon is not checked: brokers compact only segments that are complete."""


class CompactionWatch:
    """A watcher that checks offset gaps in the topics of tables for records lost to compaction.

    Requests block, so they should time out quickly.
    """

    def __init__(self, admin: Admin, topology: Topology) -> None:
        self._admin = admin
        self._app = topology.app
        self._joined = topology.joined_table_topics()
        self._tables = topology.table_topics()
        self._routed = {
            source.node.topic.name
            for sub in topology.sub_topologies
            for source in sub.sources
            if source.route is not None
        }
        self._next_check_s: dict[Partition, float] = {}
        self._next_deletes_check_s: dict[Partition, float] = {}

    def check(
        self, topic: str, number: int, offset: int, messages: Sequence[Any], *, behind_s: float
    ) -> None:
        """Check a gap in the offsets for signs of compaction.

        These messages came when `offset` was expected, after the table's first load.

        `behind_s`: for how long the task may have lacked a record of this partition.
        """
        is_watched = topic in self._tables or topic in self._joined
        if not is_watched or messages[-1].offset() - offset < len(messages):
            return
        part = Partition(topic, number)
        end_offset = messages[-1].offset()
        is_fresh = self._admin.clock.now_ms() - messages[0].timestamp()[1] < FRESH_MS
        if topic in self._joined and not is_fresh:
            self._check_joined_rows(part, offset, end_offset)
        if topic in self._tables and offset and (not is_fresh or behind_s * 1000 > FRESH_MS):
            self._check_deletes(part, offset, end_offset, behind_s)

    def _check_deletes(
        self, part: Partition, offset: int, end_offset: int, behind_s: float
    ) -> None:
        """Report deletes that may have been lost.

        A removed delete leaves no trace, so any compaction counts once the lag is too long.
        """
        now_s = self._admin.clock.monotonic_s()
        if now_s < self._next_deletes_check_s.get(part, -inf):
            return
        self._next_deletes_check_s[part] = now_s + RETRY_S
        try:
            kept_s = max(deletes_kept_ms(self._admin, part.topic), FRESH_MS) / 1000
            spare_s = kept_s - self._lag_s(part, offset, behind_s)
            if spare_s > 0 or not self._admin.is_compacted(part, offset, end_offset):
                # A lag grows no faster than time passes.
                self._next_deletes_check_s[part] = now_s + min(max(spare_s, CHECK_S), RETRY_S)
                return
        except FlowlogError as error:
            log.info("cannot check whether %s has lost deletes: %s", part, error)
            return
        note_loss("deletes")
        log.error(
            "%s: the app lags by more than %s keeps deletes (delete.retention.ms), and compaction"
            " removed records after offset %d, so its table may keep rows that were deleted."
            " To recompute it, raise version= and run: %s%s",
            self._app,
            part,
            offset - 1,
            rebuild_command([part.topic]),
            self._admin.settings.option,
        )

    def _lag_s(self, part: Partition, offset: int, behind_s: float) -> float:
        """How long the record at this offset has waited.

        The broker also knows the lag from before the task started. Timestamps say nothing of it.
        """
        if part.topic in self._routed:  # A router does not know whether this is the first load.
            return behind_s
        return max(behind_s, self._admin.waited_s(part, offset) or 0.0)

    def _check_joined_rows(self, part: Partition, offset: int, end_offset: int) -> None:
        now_s = self._admin.clock.monotonic_s()
        if now_s < self._next_check_s.get(part, -inf):
            return
        self._next_check_s[part] = now_s + RETRY_S
        try:
            if not self._admin.is_compacted(part, offset, end_offset):
                self._next_check_s[part] = now_s + CHECK_S
                return
        except FlowlogError as error:
            log.info("cannot check whether %s was compacted: %s", part, error)
            return
        note_loss("joined_rows")
        log.error(
            "%s: compaction removed rows of %s after offset %d before the app read them, so joins may"
            " have found an older row, or none. Give the topic a min.compaction.lag.ms that covers the"
            " age of its unread rows. To join all records with the newest rows, stop the workers"
            " and run flowlog app reset %s%s",
            self._app,
            part,
            offset - 1,
            self._app,
            self._admin.settings.option,
        )
