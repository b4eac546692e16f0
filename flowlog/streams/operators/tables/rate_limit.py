"""Rate-limits the updates of a table without windows, for `emit=fl.every(...)`.

A key's latest update goes out when it is due.
"""

from __future__ import annotations

from typing import Any, Final

import msgspec

from flowlog.streams.operators.schedule import Schedule
from flowlog.streams.records import Tombstone
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.state.entry import Flushed
from flowlog.streams.windows.stored import TIME_MAX_MS

# A note: the update's timestamp in ms, its value, and the value that was emitted before.
_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(tuple[int, bytes | None, bytes | None]).decode


class RateLimit:
    """A rate limiter that holds back the updates of one partition of a table."""

    def __init__(
        self, schedule: Schedule, serde: Serde[Any], every_ms: int, stream_time_ms: int
    ) -> None:
        self._schedule = schedule
        self._serde = serde
        self._every_ms = every_ms
        self._committed_ms = stream_time_ms

    def exchange(self, flushed: Flushed, stream_time_ms: int) -> None:
        """The table's `after_flush`: buffer the updates, and emit those that are due instead."""
        for key, _, timestamp_ms, encoded, old in flushed.updates:
            # On a backlog one commit covers hours: the update's time says when in it the key changed.
            due_ms = min(max(timestamp_ms, self._committed_ms), stream_time_ms) + self._every_ms
            held = self._schedule.get(key)
            if held is not None:
                due_ms, held_update = held
                _, _, old = _decode(held_update)
            self._schedule.put(key, due_ms, _encode((timestamp_ms, encoded, old)))
        while self._schedule.urgent:
            if held := self._schedule.get(key := self._schedule.urgent.pop()):
                self._schedule.put(key, stream_time_ms, held[1])
        self._committed_ms = stream_time_ms
        flushed.updates = []
        until_ms = TIME_MAX_MS if self._schedule.releases_updates else stream_time_ms
        while due := self._schedule.pop_due(until_ms):
            key, _, note = due
            timestamp_ms, encoded, old = _decode(note)
            value = Tombstone if encoded is None else self._serde.decode(encoded)
            flushed.updates.append((key, value, timestamp_ms, encoded, old))
