"""Direct Kafka client: how far one partition is fetched and delivered, and what lies between.

It does no I/O.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass
from math import inf
from typing import Any, Final
from uuid import UUID

from flowlog.client.errors import UNSUPPORTED, ClientError
from flowlog.records.batch import (
    Buffer,
    CorruptBatchError,
    DecompressedTooLargeError,
    RecordBatchView,
)
from flowlog.records.committed import CommittedBatches, OldFormatError, header_and_body
from flowlog.records.native import codec

RECORDS_DAMAGED: Final = "RECORDS_DAMAGED"
NO_EPOCH: Final = -1

TopicPart = tuple[str, int]


@dataclass(frozen=True, slots=True)
class Batch:
    """A fetched batch of committed records. Skip those before `first_offset`.

    It has the form that `codec.Columns.add`, in the C extension, takes.
    """

    header: Buffer
    body: Buffer
    """Uncompressed."""
    first_offset: int
    next_offset: int
    view: RecordBatchView
    """For `iter_records`, which needs no native codec."""


class Cursor:
    """A reader's place in one partition, with the batches that are fetched but not delivered.

    A negative offset stands for one that the leader has yet to name.
    """

    def __init__(self, part: TopicPart, offset: int, *, expanded_bytes_max: int) -> None:
        self.part = part
        self._expanded_bytes_max = expanded_bytes_max
        self.topic_id: UUID | None = None
        self.is_paused = False
        self.high_watermark = -1
        self.confirmed_s = -inf
        """The leader's high watermark was no higher at this time."""
        self.expected_s = inf
        """Since when a response is due."""
        self.missing_s = inf
        """Since when the metadata lacks the partition."""
        self.served_s = -inf
        self.stable_offset = -1
        self.seek(offset)

    def seek(self, offset: int) -> None:
        """Drop what is fetched, and what is on its way."""
        self.position = offset
        """The next offset to deliver."""
        self.fetch_offset = offset
        self.buffered_bytes = 0
        self._batches: deque[RecordBatchView] = deque()
        self._messages: list[Any] = []
        """The rest of a batch that was larger than a poll."""
        self.epoch_starts: dict[int, int] = {}
        self.committed_epoch = NO_EPOCH
        """Of the record before the position, as a commit names it; until the first fetch."""
        self.replica: int | None = None
        """The follower that the leader has named (KIP-392)."""
        self.request: object | None = None
        """The one in flight. The response to any other is ignored."""
        self.retry_s = -inf
        self.error: ClientError | None = None
        """To raise after the records before it."""
        self.lost_offset: int | None = None
        """The offset that was out of range, until its replacement is known."""
        self.forget_end(-inf)

    def forget_end(self, now_s: float) -> None:
        """Report the end again, once a request from now on has found it."""
        self.is_caught_up = False
        """Whether a fetch may wait for new records."""
        self._is_at_end = False
        self._reported_end = -1
        self._ends_from_s = now_s

    @property
    def has_records(self) -> bool:
        return bool(self._batches or self._messages)

    @property
    def last_epoch(self) -> int:
        """The leader epoch of the last batch that was fetched."""
        return next(reversed(self.epoch_starts), NO_EPOCH)

    def epoch_before(self, offset: int) -> int:
        """The leader epoch of the record before this offset, if it was fetched since the last seek."""
        started = [epoch for epoch, start in self.epoch_starts.items() if start < offset]
        return started[-1] if started and offset <= self.fetch_offset else NO_EPOCH

    def add(self, found: CommittedBatches) -> None:
        """Take a partition's share of a response."""
        self._batches.extend(found.batches)
        self.buffered_bytes += sum(batch.size_bytes for batch in found.batches)
        for epoch, offset in found.epoch_starts.items():
            self.epoch_starts.setdefault(epoch, offset)
        if found.next_offset > self.fetch_offset:
            self.high_watermark = max(self.high_watermark, found.next_offset)
            self._is_at_end = False
        self.fetch_offset = found.next_offset
        self.expected_s = inf
        if found.damage is not None:
            self.error = self.damage(found.damage, self.fetch_offset)
        self._skip_to_records()

    def note_ends(self, *, stable_offset: int, high_watermark: int, asked_s: float) -> None:
        """After `add`, take the ends that the leader has named. A follower's may be behind."""
        self.stable_offset = stable_offset
        self.high_watermark = high_watermark
        is_recent = asked_s >= self._ends_from_s
        self.confirmed_s = asked_s
        self.is_caught_up = is_recent and stable_offset <= self.fetch_offset
        self._is_at_end = is_recent and stable_offset == self.fetch_offset

    def common_end(self, epoch: int, end_offset: int) -> int:
        """Up to where the fetched records are in a log in which `epoch` ends at `end_offset`."""
        later = [start for own, start in self.epoch_starts.items() if own > epoch]
        return min(end_offset, self.fetch_offset, *later)

    def damage(self, reason: object, offset: int) -> ClientError:
        if isinstance(reason, OldFormatError):
            text = f"{self.part[0]}-{self.part[1]} has records in a format from before Kafka 0.11"
            return ClientError(text, code=UNSUPPORTED, hint="only librdkafka reads them")
        return ClientError(
            f"{self.part[0]}-{self.part[1]} has records that cannot be read, at offset {offset}:"
            f" {reason}",
            code=RECORDS_DAMAGED,
            hint="flowlog log verify shows what can be recovered; the broker's log shows where to"
            " resume",
        )

    # Delivering

    def take_end(self) -> int | None:
        """The last stable offset, once, when everything before it is delivered."""
        if not self._is_at_end or self.has_records or self._reported_end == self.fetch_offset:
            return None
        self._reported_end = self.fetch_offset
        return self.fetch_offset

    def take_batch(self) -> Batch | None:
        """The next batch; None if there is none, or `error` now says why it cannot be read."""
        assert not self._messages, "a reader takes either batches or messages"
        if not self._batches:
            return None
        view = self._batches[0]
        first_offset = self.position
        if (parts := self._open_next()) is None:
            return None
        self.position = view.next_offset
        self._skip_to_records()
        return Batch(*parts, first_offset, view.next_offset, view)

    def take_messages(self, limit: int) -> list[Any]:
        """Up to `limit` messages; see `take_batch`."""
        messages = self._messages
        while len(messages) < limit and self._batches:
            offset = self._batches[0].base_offset
            if (parts := self._open_next()) is None:
                break
            try:
                codec.read_messages(*parts, *self.part, self.position, messages)
            except ValueError as error:
                self._stop_at(offset, self.damage(error, offset))
        self._messages = messages[limit:]
        del messages[limit:]
        if messages:
            self.position = messages[-1].offset() + 1
        self._skip_to_records()
        return messages

    def _open_next(self) -> tuple[Buffer, Buffer] | None:
        view = self._batches.popleft()
        self.buffered_bytes -= view.size_bytes
        try:
            return header_and_body(view, max_bytes=self._expanded_bytes_max)
        except CorruptBatchError as error:
            failure = self.damage(error, view.base_offset)
        except DecompressedTooLargeError as error:
            failure = ClientError(
                f"cannot read {self.part[0]}-{self.part[1]} at offset {view.base_offset}: {error}",
                code="RECORD_TOO_LARGE",
                hint="raise receive.message.max.bytes of this client (-X), or skip that offset",
            )
        self._stop_at(view.base_offset, failure)
        return None

    def _stop_at(self, offset: int, error: ClientError) -> None:
        """Nothing after an unreadable batch is delivered: the next fetch starts with it."""
        messages = self._messages
        position = self.position
        self.seek(max(offset, position))
        self._messages = messages
        self.position = position
        self.error = error

    def _skip_to_records(self) -> None:
        if not self.has_records:
            self.position = self.fetch_offset
