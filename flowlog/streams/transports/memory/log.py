"""A partition of the in-memory test cluster, with open, committed and aborted transactions."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final

from flowlog.streams.ports import (
    OUT_HEADERS,
    OUT_KEY,
    OUT_MESSAGE,
    OUT_TIMESTAMP,
    OUT_VALUE,
    Committed,
    OutRow,
)

CREATE_TIME: Final = 1

# The fields of a log's entry.
_ROW: Final = 0
_TRANSACTION: Final = 1


class Message:
    """A record in an in-memory topic, with the methods that a client's message has."""

    __slots__ = ("_offset", "_partition", "_row", "_topic")

    def __init__(self, topic: str, partition: int, offset: int, row: OutRow) -> None:
        self._topic = topic
        self._partition = partition
        self._offset = offset
        self._row = row

    def topic(self) -> str:
        return self._topic

    def partition(self) -> int:
        return self._partition

    def offset(self) -> int:
        return self._offset

    def key(self) -> bytes | None:
        return self._row[OUT_KEY]

    def value(self) -> bytes | None:
        return self._row[OUT_VALUE]

    def set_value(self, value: bytes) -> None:
        self._row = (self._row[OUT_KEY], value, *self._row[OUT_TIMESTAMP:])

    def timestamp(self) -> tuple[int, int]:
        return CREATE_TIME, self._row[OUT_TIMESTAMP]

    def headers(self) -> list[tuple[str, bytes | None]] | None:
        return list(self._row[OUT_HEADERS]) if self._row[OUT_HEADERS] else None


@dataclass(slots=True, eq=False)
class Transaction:
    """A transaction: the logs that it has written to, and its offsets for one group."""

    started_s: float
    logs: dict[Log, None] = field(default_factory=dict)
    group: str = ""
    offsets: list[Committed] = field(default_factory=list)
    is_aborted: bool = False


class Log:
    """One partition of an in-memory topic, with its records.

    As in Kafka, a transaction ends with a marker, which takes an offset.
    """

    def __init__(self, topic: str, partition: int) -> None:
        self.topic = topic
        self.partition = partition
        self.start_offset = 0
        self.writers: set[str] = set()
        """See `Admin.writers`."""
        self.compacted: set[int] = set()
        """The offsets of the records that compaction has removed."""
        self.written_ms: dict[int, int] = {}
        """By offset, when each record was appended."""
        self._entries: list[tuple[OutRow, Transaction | None] | None] = []
        self._open: dict[Transaction, int] = {}
        """The first offset of each open transaction, oldest first."""

    @property
    def end_offset(self) -> int:
        """The high watermark."""
        return len(self._entries)

    @property
    def stable_offset(self) -> int:
        """Where a reader of committed records stops."""
        return next(iter(self._open.values())) if self._open else len(self._entries)

    def append(self, row: OutRow, transaction: Transaction | None = None, writer: str = "") -> int:
        """Append a row, and return its offset."""
        offset = len(self._entries)
        if transaction is not None and transaction not in self._open:
            self._open[transaction] = offset
            transaction.logs[self] = None
        self.writers.add(writer)
        self._entries.append(((*row[:OUT_MESSAGE], None), transaction))
        return offset

    def end(self, transaction: Transaction) -> None:
        """Write a transaction's marker."""
        del self._open[transaction]
        self._entries.append(None)

    def copy(self) -> Log:
        """A log with the same records at the same offsets, in which open transactions are aborted."""
        copy = Log(self.topic, self.partition)
        copy.start_offset = self.start_offset
        copy.writers = set(self.writers)
        copy._entries = [
            None if entry and entry[_TRANSACTION] in self._open else entry
            for entry in self._entries
        ]
        copy.compacted = set(self.compacted)
        copy.written_ms = dict(self.written_ms)
        copy._entries += [None] * len(self._open)
        return copy

    def first_offset_since(self, time_ms: int, *, counts_writes: bool) -> int:
        """The first record that is not older than a time, or else the stable offset.

        `counts_writes`: a record is no older than its write, whatever its timestamp.
        """
        for offset in range(self.start_offset, self.stable_offset):
            if (entry := self._entries[offset]) is not None:
                written_ms = self.written_ms.get(offset, -1) if counts_writes else -1
                if max(entry[_ROW][OUT_TIMESTAMP], written_ms) >= time_ms:
                    return offset
        return self.stable_offset

    def compact(self, deletes_before: int = 0, end_offset: int = 2**63) -> None:
        """Keep each key's last record below `end_offset`. Deletes below `deletes_before` go too."""
        seen: set[bytes | None] = set()
        for message in reversed(self.read()[0]):
            if (offset := message.offset()) >= end_offset:
                continue
            if message.key() in seen or (message.value() is None and offset < deletes_before):
                self._entries[offset] = None
                self.compacted.add(offset)
            seen.add(message.key())

    def read(self, offset: int = 0, limit: int = 2**31) -> tuple[list[Message], int]:
        """At most `limit` committed records from an offset on, and the offset to read next."""
        messages: list[Message] = []
        offset = max(offset, self.start_offset)
        stable_offset = self.stable_offset
        while offset < stable_offset:
            entry = self._entries[offset]
            if entry is not None and (
                entry[_TRANSACTION] is None or not entry[_TRANSACTION].is_aborted
            ):
                if len(messages) == limit:
                    break
                messages.append(Message(self.topic, self.partition, offset, entry[_ROW]))
            offset += 1
        return messages, offset
