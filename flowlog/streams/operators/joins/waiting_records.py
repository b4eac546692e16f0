"""Queues the stream records of an as-of join, which looks up a table as of each record's time.

They wait for the join's grace period, in case an update of the table arrives late.
A record that is spilled to disk has a copy of its source message with it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, Final

import msgspec

from flowlog.streams.operators.steps.parked_records import ParkedMessage
from flowlog.streams.operators.steps.timers import TimerCause
from flowlog.streams.state.spilled_times import Timed
from flowlog.streams.state.store import Store
from flowlog.streams.state.time_queue import TimeQueue

_SEQUENCE_BYTES: Final = 8

Waiting = tuple[int, int, bytes, bytes, Any]
"""Timestamp in ms, sequence, key, encoded value, and the message (None after a restart)."""

WAITING_TIMESTAMP: Final = 0
WAITING_SEQUENCE: Final = 1
WAITING_KEY: Final = 2
WAITING_VALUE: Final = 3
WAITING_MESSAGE: Final = 4


class _Message(ParkedMessage, array_like=True):
    """A copy of the Kafka message that a waiting record came from, as read back from disk.

    It is written as a `ParkedMessage` when the record is spilled.
    """

    header_pairs: list[tuple[str, Any]]
    """A cluster in memory passes on headers of any type."""


_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(tuple[bytes, _Message | None, TimerCause | None]).decode


class WaitingRecords(TimeQueue[Waiting]):
    """A queue of the records that wait in one partition of an as-of join, by time."""

    def __init__(self, store: Store, may_split_causes: Callable[[], bool]) -> None:
        super().__init__(store, b"r")
        self._may_split_causes = may_split_causes

    def _entry_of(self, item: Waiting) -> Timed:
        timestamp_ms, sequence, key, _, _ = item
        return timestamp_ms, sequence.to_bytes(_SEQUENCE_BYTES) + key

    def _spill(self, items: list[Waiting]) -> Iterator[tuple[Timed, bytes]]:
        shared = set() if self._may_split_causes() else _shared_causes([*self.heap, *items])
        for record in items:
            _, _, _, encoded, cause = record
            if id(cause) in shared or hasattr(cause, "letter"):  # A replay needs its dead letter.
                self.heap.append(record)
            elif cause is None or type(cause) is TimerCause:
                yield self._entry_of(record), _encode((encoded, None, cause))
            else:
                message = ParkedMessage.of(cause, getattr(cause, "erasure_epoch", 0))
                yield self._entry_of(record), _encode((encoded, message, None))

    def _load(self, entry: Timed, value: bytes) -> Waiting:
        timestamp_ms, rest = entry
        sequence = int.from_bytes(rest[:_SEQUENCE_BYTES])
        key = rest[_SEQUENCE_BYTES:]
        encoded, message, timer = _decode(value)
        return timestamp_ms, sequence, key, encoded, message or timer


def _shared_causes(records: list[Waiting]) -> set[int]:
    """By identity, the causes whose copies would make `ctx.id` repeat itself.

    It counts the results of a message within a commit, and those of a timer by identity.
    """
    first: dict[int, Waiting] = {}
    return {
        id(cause)
        for record in records
        if (cause := record[WAITING_MESSAGE]) is not None
        and (other := first.setdefault(id(cause), record)) is not record
        and (other[0] != record[WAITING_TIMESTAMP] or type(cause) is TimerCause)
    }
