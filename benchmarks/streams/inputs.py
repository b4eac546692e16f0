"""The topics that programs read: written once for each number of events, read by every run."""

from __future__ import annotations

from uuid import uuid4

from benchmarks.streams.events import EVENT_BYTES, closers, events, users
from benchmarks.streams.topics import create_input, publish


class Input:
    """A topic full of events, and `TOPIC-users`, the table that some jobs join them with."""

    def __init__(self, bootstrap: str, count: int, size_bytes: int = EVENT_BYTES) -> None:
        """Write them."""
        self.count = count
        self.topic = f"events-{uuid4().hex[:8]}"
        self._bootstrap = bootstrap
        self._turn = 0
        create_input(bootstrap, self.topic, f"{self.topic}-users")
        publish(bootstrap, f"{self.topic}-users", users())
        self.total = publish(bootstrap, self.topic, events(count, size_bytes))
        """How many records there are, closers included."""

    def close_windows(self) -> None:
        """Write an event a partition that is so late that all windows before it close."""
        self._turn += 1
        self.total += publish(self._bootstrap, self.topic, closers(self.count, self._turn))


class Inputs:
    """One for each number of events."""

    def __init__(self, bootstrap: str, size_bytes: int) -> None:
        self._bootstrap, self._size_bytes = bootstrap, size_bytes
        self._known: dict[int, Input] = {}

    def of(self, count: int) -> Input:
        """The input of so many events, written if it is not there yet."""
        if count not in self._known:
            self._known[count] = Input(self._bootstrap, count, self._size_bytes)
        return self._known[count]
