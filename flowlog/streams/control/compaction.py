"""Reports rows of a joined table that compaction removed before the app read them.

A record that needed such a row finds an older one, or none. A consumer sees only a gap in the offsets,
which a transaction's marker leaves too. So the batches at a gap are fetched once more, markers included.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Sequence
from math import inf
from typing import Any, Final

from flowlog.client.cluster import Cluster
from flowlog.client.offsets import Partition
from flowlog.errors import FlowlogError
from flowlog.streams.topology.topology import Topology

log: Final = logging.getLogger("flowlog.streams.topics")

CHECK_S: Final = 1.0
RETRY_S: Final = 600.0
FRESH_MS: Final = 5_000
"""A row that is read this soon is not checked: brokers compact only segments that are complete."""


class CompactionWatch:
    """Checks the tables' topics that meet a stream. Requests block, so they should time out quickly."""

    def __init__(self, cluster: Cluster, topology: Topology) -> None:
        self._cluster = cluster
        self._app = topology.app
        self._topics = topology.joined_table_topics()
        self._next_check_s: dict[Partition, float] = {}

    def check(self, topic: str, number: int, offset: int, messages: Sequence[Any]) -> None:
        """These messages came when `offset` was expected."""
        if topic not in self._topics or messages[-1].offset() - offset < len(messages):
            return
        part, now_s = Partition(topic, number), time.monotonic()
        is_fresh = time.time() * 1000 - messages[0].timestamp()[1] < FRESH_MS
        if is_fresh or now_s < self._next_check_s.get(part, -inf):
            return
        from flowlog.client.compaction import is_compacted  # The protocol takes long to import.

        self._next_check_s[part] = now_s + RETRY_S
        try:
            if not is_compacted(self._cluster, part, offset, messages[-1].offset()):
                self._next_check_s[part] = now_s + CHECK_S
                return
        except FlowlogError as error:
            log.info("cannot check whether %s was compacted: %s", part, error)
            return
        log.error(
            "%s: compaction removed rows of %s after offset %d before the app read them, so joins may"
            " have found an older row, or none. Give the topic a min.compaction.lag.ms that covers the"
            " age of its unread rows. To join all records with the newest rows: flowlog app reset %s%s",
            self._app,
            part,
            offset - 1,
            self._app,
            self._cluster.settings.option,
        )
