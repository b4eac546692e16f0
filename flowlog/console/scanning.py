"""Web console: finds a page of records in a topic, forwards or backwards, in a bounded time.

A log can only be read forwards. So each partition is read in windows, which grow while they are
quick and find too little. A scan returns the ranges that are left, and the next one continues there:
no record is shown twice or passed over.
"""

from __future__ import annotations

import heapq
import time
from collections import deque
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from itertools import islice
from typing import Any, Final

from flowlog.client.bounded import BoundedReader
from flowlog.client.offsets import OffsetRange, Partition
from flowlog.client.records import ReceivedRecord

BUDGET_S: Final = 2.0
"""No new window is begun after this time."""
QUICK_S: Final = 0.25
GROWTH: Final = 4
POLL_S: Final = 0.01
"""A poll waits for a full batch."""

Ranges = Mapping[Partition, OffsetRange]
Document = dict[str, Any]


@dataclass(slots=True)
class Page:
    """The records that one step of a scan has found.

    `records` are in the order of the scan. `left`: the offsets that a later page covers.
    """

    records: list[Document] = field(default_factory=list)
    left: dict[Partition, OffsetRange] = field(default_factory=dict)
    scanned_count: int = 0


@dataclass(frozen=True, slots=True)
class Scan:
    """A search through ranges of partitions, a page at a time.

    `show` turns a record that `matches` into a document with its `partition` and `offset`.
    """

    reader: BoundedReader
    matches: Callable[[ReceivedRecord], bool]
    show: Callable[[ReceivedRecord], Document]
    limit: int
    backwards: bool

    def page(self, ranges: Ranges, budget_s: float = BUDGET_S) -> Page:
        """Up to `limit` records, merged by timestamp. Each partition keeps its own order.

        Raises:
            ClientError: as `BoundedReader.poll`.
        """
        page = Page(
            left={part: offsets for part, offsets in ranges.items() if offsets.record_count > 0}
        )
        found: dict[Partition, list[Document]] = {part: [] for part in page.left}
        started_s = time.monotonic()
        size = self.limit
        while wanted := [p for p in page.left if len(found[p]) < self.limit]:
            round_s = time.monotonic()
            windows = {part: self._window(page.left[part], size) for part in wanted}
            for part, documents in self._read(windows, page).items():
                found[part] += documents
                self._advance(page, part, windows[part])
            if time.monotonic() - started_s >= budget_s:
                break
            size *= GROWTH if time.monotonic() - round_s < QUICK_S else 1
        merged = heapq.merge(
            *found.values(), key=lambda document: document["timestamp_ms"], reverse=self.backwards
        )
        page.records = list(islice(merged, self.limit))
        self._give_back(page, ranges, found)
        return page

    def _window(self, left: OffsetRange, size: int) -> OffsetRange:
        if self.backwards:
            return OffsetRange(max(left.start, left.end - size), left.end)
        return OffsetRange(left.start, min(left.end, left.start + size))

    def _advance(self, page: Page, part: Partition, window: OffsetRange) -> None:
        left = page.left[part]
        if window == left:
            del page.left[part]
        elif self.backwards:
            page.left[part] = OffsetRange(left.start, window.start)
        else:
            page.left[part] = OffsetRange(window.end, left.end)

    def _give_back(
        self, page: Page, ranges: Ranges, found: Mapping[Partition, list[Document]]
    ) -> None:
        """The next page begins at each partition's first match that is not on this one."""
        shown = {(document["partition"], document["offset"]) for document in page.records}
        for part, documents in found.items():
            offsets = (document["offset"] for document in documents)
            offset = next((o for o in offsets if (part.number, o) not in shown), None)
            if offset is not None and self.backwards:
                page.left[part] = OffsetRange(ranges[part].start, offset + 1)
            elif offset is not None:
                page.left[part] = OffsetRange(offset, ranges[part].end)

    def _read(self, windows: Ranges, page: Page) -> dict[Partition, list[Document]]:
        """The first matches of each window, in the order of the scan.

        One more than the limit is kept, so that the next page knows where to begin.
        """
        kept: dict[Partition, deque[Document]] = {p: deque(maxlen=self.limit + 1) for p in windows}
        self.reader.add(windows)
        while self.reader.left:
            for key, messages in self.reader.poll(POLL_S).batches.items():
                documents = kept[Partition(*key)]
                page.scanned_count += len(messages)
                for record in map(ReceivedRecord.of, messages):
                    has_room = self.backwards or len(documents) <= self.limit
                    if has_room and self.matches(record):
                        documents.append(self.show(record))
        return {
            p: list(reversed(matches) if self.backwards else matches) for p, matches in kept.items()
        }
