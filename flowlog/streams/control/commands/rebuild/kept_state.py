"""Copies the changelogs of the stores that a rebuild does not recompute to the new version.

A *rebuild* computes the state of an app's next version beside the *live* one, which it then replaces.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from contextlib import closing
from itertools import chain, islice
from typing import Final

from flowlog.client.offsets import OffsetRange, Partition
from flowlog.streams.control.resources.changelog_pair import ChangelogPair
from flowlog.streams.control.resources.changelog_reading import changelog_messages
from flowlog.streams.ports import Admin, OutRow
from flowlog.streams.topology.graph.names import changelog_topic
from flowlog.streams.topology.topology import DELETES_KEPT_MS

TRANSACTION_ROWS: Final = 200_000


class KeptState:
    """The copier that keeps the next version's copies of changelogs up to date.

    It stores no progress: the next run of the command finds out what differs.
    """

    def __init__(self, admin: Admin, live: str, app: str, stores: Collection[str]) -> None:
        self._admin = admin
        self._writer = f"{app}.copy"
        self._targets = {
            changelog_topic(live, store): changelog_topic(app, store) for store in stores
        }
        self._copied: dict[Partition, int] = {}
        self._copied_ms = 0

    def fence(self) -> None:
        """End the transaction of a killed run, for which restores and this run would wait."""
        if self._targets:
            with self._admin.transaction(self._writer):
                pass

    def copy(self) -> None:
        """Make the copies equal to all that the live version has committed by now."""
        admin = self._admin
        now_ms = self._admin.clock.now_ms()
        # After a failure, or once compaction may have removed deletes, it compares again.
        before = self._copied
        self._copied = {}
        ends = admin.end_offsets(admin.partitions(self._targets))
        if before and now_ms - self._copied_ms < DELETES_KEPT_MS // 2:
            rows = self._later_rows({part: OffsetRange(before[part], ends[part]) for part in ends})
        else:
            rows = self._differing_rows(ends)
        for first in rows:
            with admin.transaction(self._writer) as transaction:
                for part, row in chain([first], islice(rows, TRANSACTION_ROWS)):
                    transaction.write(part, row)
                transaction.commit({})
        self._copied = ends
        self._copied_ms = now_ms

    def _later_rows(
        self, ranges: dict[Partition, OffsetRange]
    ) -> Iterator[tuple[Partition, OutRow]]:
        for message in changelog_messages(self._admin, ranges):
            part = Partition(self._targets[message.topic()], message.partition())
            yield part, (message.key(), message.value(), message.timestamp()[1], None, None)

    def _differing_rows(self, ends: dict[Partition, int]) -> Iterator[tuple[Partition, OutRow]]:
        admin = self._admin
        for source, target in sorted(self._targets.items()):
            with closing(
                ChangelogPair(admin, source, target, by_partition=True, is_raw=True)
            ) as pair:
                pair.read(ends | admin.end_offsets(admin.partitions([target])))
                for row in pair.differences():
                    time_ms = admin.clock.now_ms() if row.old_ms is None else row.old_ms
                    yield Partition(target, row.partition), (row.key, row.old, time_ms, None, None)
