"""The topics that programs read. Each is written once and read by every run."""

from __future__ import annotations

from uuid import uuid4

from benchmarks.streams.events import auctions_file, bids_file, rows
from benchmarks.streams.jobs import LARGE
from benchmarks.streams.topics import create_input, publish


class Input:
    """A topic of bids, and the topic `TOPIC-auctions`."""

    def __init__(self, bootstrap: str, count: int, key_count: int | None = None) -> None:
        """Write both topics. The counts are those of `bids_file`."""
        self.count = count
        self.topic = f"bids-{uuid4().hex[:8]}"
        self.bids, self.auctions = bids_file(count, key_count), auctions_file(count)
        create_input(bootstrap, self.topic, f"{self.topic}-auctions")
        publish(bootstrap, f"{self.topic}-auctions", rows(self.auctions))
        self.total = publish(bootstrap, self.topic, rows(self.bids))
        """The number of bids, including the closing ones."""


class Inputs:
    """The inputs on one broker."""

    def __init__(self, bootstrap: str) -> None:
        self._bootstrap = bootstrap
        self._known: dict[tuple[int, int | None], Input] = {}

    def of(self, job: str, count: int) -> Input:
        """A job's input of `count` bids, which is written if it is not there yet."""
        counts = count, count * 2 // 3 if job == LARGE else None
        if counts not in self._known:
            self._known[counts] = Input(self._bootstrap, *counts)
        return self._known[counts]
