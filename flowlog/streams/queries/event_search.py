"""Event sourcing: finds one key's events by the workers' indexes, and beyond those in the topic.

An index only saves reading. If it is missing, behind or of another log, the result is the same.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator
from dataclasses import dataclass
from typing import Any

from flowlog.client.bounded import LogAccess
from flowlog.client.offsets import OffsetRange, Partition
from flowlog.client.reading.picking import RecordPicker
from flowlog.streams.operators.event_sourcing.sealed_events import erasure_epoch_in

from .event_index import EventPlaces, LastEvent, first_place


@dataclass(slots=True)
class EventSearch:
    """The search for one key's events.

    ask: given a partition and a place, returns its worker's entries, and the version of the key's
        state there; None if no worker answers.
    is_erased: whether the key's events of an erasure epoch are erased.
    stored_version: the highest version that a worker has named; None if none has answered.
    has_lost_records: whether a partition that it has read through lacks its first records.
    """

    key: bytes
    logs: LogAccess
    picker: RecordPicker
    ask: Callable[[int, bytes], tuple[EventPlaces, int] | None]
    is_erased: Callable[[int], bool]
    stored_version: int | None = None
    has_lost_records: bool = False

    def messages(self, part: Partition, from_version: int) -> Iterator[Any]:
        """The key's events in a partition, in order. Those before the version may be left out."""
        start = yield from self._indexed(part, from_version)
        if not start:
            start = self.logs.offset_ranges([part])[part].start
            self.has_lost_records |= start > 0
        for message in self.picker.read(part, OffsetRange(start, self._end(part))):
            if message.key() != self.key:
                continue
            if not self.is_erased(erasure_epoch_in(dict(message.headers() or ()))):
                yield message

    def _indexed(self, part: Partition, from_version: int) -> Generator[Any, None, int]:
        """Yield the events that the index knows, and return the offset from which the log must be read."""
        begin = first_place(from_version)
        next_offset = 0
        ends = list[int]()
        while (places := self._places(part, begin)) and places.last:
            ends.append(places.last.offset + 1)
            if (end := ends[0]) > ends[-1]:  # The task has moved to a worker whose index is behind.
                break
            offsets = [
                offset
                for offset, erasure_epoch in places.entries
                if offset < end and not self.is_erased(erasure_epoch)
            ]
            for message in self.picker.pick(part, offsets):
                if message is None or message.key() != self.key:
                    return next_offset
                yield message
                next_offset = message.offset() + 1
            if places.next is None:
                return end
            begin = places.next
        return next_offset

    def _places(self, part: Partition, begin: bytes) -> EventPlaces | None:
        """A worker's index entries; None if none answers, or if its index is of another log.

        That happens on a restored cluster, whose commits name the original's workers.
        """
        if (answer := self.ask(part.number, begin)) is None:
            return None
        places, version = answer
        if (last := places.last) is not None:
            if last.offset >= self._end(part):
                return None
            [message] = self.picker.pick(part, [last.offset])
            if message is None or LastEvent.of(message) != last:
                return None
        self.stored_version = max(version, self.stored_version or 0)
        return places

    def _end(self, part: Partition) -> int:
        return self.logs.stable_offsets([part])[part]
