"""Reports rows of a joined table that compaction removed before the app read them.

A record that needed such a row finds an older one, or none. A consumer sees only a gap in the offsets,
which a transaction's marker leaves too. So the batches at a gap are fetched once more, markers included.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from math import inf
from typing import Any, Final

from flowlog.client.offsets import Partition
from flowlog.errors import FlowlogError
from flowlog.streams.losses import note_loss
from flowlog.streams.ports import Admin
from flowlog.streams.topology.topology import Topology

log: Final = logging.getLogger("flowlog.streams.topics")

CHECK_S: Final = 1.0
RETRY_S: Final = 600.0
FRESH_MS: Final = 5_000
"""A row that is read this soon is not checked: brokers compact only segments that are complete."""


class CompactionWatch:
    """Checks the tables' topics that meet a stream. Requests block, so they should time out quickly."""

    def __init__(self, admin: Admin, topology: Topology) -> None:
        self._admin = admin
        self._app = topology.app
        self._topics = topology.joined_table_topics()
        self._next_check_s: dict[Partition, float] = {}

    def check(self, topic: str, number: int, offset: int, messages: Sequence[Any]) -> None:
        """These messages came when `offset` was expected."""
        if topic not in self._topics or messages[-1].offset() - offset < len(messages):
            return
        part, now_s = Partition(topic, number), self._admin.clock.monotonic_s()
        is_fresh = self._admin.clock.now_ms() - messages[0].timestamp()[1] < FRESH_MS
        if is_fresh or now_s < self._next_check_s.get(part, -inf):
            return
        self._next_check_s[part] = now_s + RETRY_S
        try:
            if not self._admin.is_compacted(part, offset, messages[-1].offset()):
                self._next_check_s[part] = now_s + CHECK_S
                return
        except FlowlogError as error:
            log.info("cannot check whether %s was compacted: %s", part, error)
            return
        note_loss("joined_rows")
        log.error(
            "%s: compaction removed rows of %s after offset %d before the app read them, so joins may"
            " have found an older row, or none. Give the topic a min.compaction.lag.ms that covers the"
            " age of its unread rows. To join all records with the newest rows: flowlog app reset %s%s",
            self._app,
            part,
            offset - 1,
            self._app,
            self._admin.settings.option,
        )
