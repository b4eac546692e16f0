"""Stores the records that wait while a step fires many timers, so that the task can commit in between.

Their offsets are committed already. They are *parked* in the step's timer store (its schedule),
under keys that sort after those of the timers:

    0xFF | number, uint32  ->  the record, in MessagePack
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from operator import is_
from typing import Any, Final

import msgspec

from flowlog.streams.operators.rows import Record
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.serdes.stand_ins import whole_value
from flowlog.streams.state.entry import PendingWrites, without_timestamp
from flowlog.streams.state.store import Store
from flowlog.streams.state.stored_message import StoredMessage

from .timers import TimerCause, source_message

PARKED: Final = b"\xff"
"""No timer's name begins with it, because it is no UTF-8."""
RECORD_MAX_BYTES: Final = 500_000


class ParkedMessage(StoredMessage, array_like=True):
    """A copy of the Kafka message that a record came from, while the record waits in a store."""

    erasure_epoch: int
    """See `EpochMessage`."""


class _Parked(msgspec.Struct, array_like=True):
    """The stored form of a record that waits while timers fire.

    is_later: it came after the time that made the timers due.
    """

    is_later: bool
    key: bytes | None
    value: bytes | None
    timestamp_ms: int
    stream_time_ms: int
    headers: list[tuple[str, bytes | None]] | None
    message: ParkedMessage | None
    timer: TimerCause | None


class ParkedRecords:
    """The stored waiting records of one partition of a step with timers."""

    def __init__(
        self,
        store: Store,
        writes: PendingWrites,
        serde: Serde[Any] | None,
        may_park: Callable[[], bool],
    ) -> None:
        """`writes`: the schedule's. `serde`: of the step's input; None if its type is not known."""
        self._store = store
        self._writes = writes
        self._serde = serde
        self._may_park = may_park
        self._records: Sequence[Record] = ()
        """The parked records that are in the store."""

    def load(self) -> tuple[list[Record], list[Record]]:
        """What `replace` was last given."""
        first_and_later: tuple[list[Record], list[Record]] = [], []
        for _, stored in self._store.scan(PARKED, None):
            parked = msgspec.msgpack.decode(without_timestamp(stored), type=_Parked)
            assert self._serde is not None, "only records with a type are parked"
            value = None if parked.value is None else self._serde.decode(parked.value)
            cause = parked.message or parked.timer
            record = (
                parked.key,
                value,
                parked.timestamp_ms,
                cause,
                parked.stream_time_ms,
                parked.headers,
            )
            first_and_later[parked.is_later].append(record)
        self._records = [*first_and_later[0], *first_and_later[1]]
        return first_and_later

    def replace(self, first: Sequence[Record], later: Sequence[Record]) -> bool:
        """Have the next commit store exactly these. Returns False, and changes nothing, if it cannot."""
        records = [*first, *later]
        if len(records) == len(self._records) and all(map(is_, records, self._records)):
            return True
        if records and not self._may_park():
            return False
        try:
            rows = [
                self._encode(record, number >= len(first)) for number, record in enumerate(records)
            ]
        except Exception:  # A serde may raise anything.
            return False
        for number, row in enumerate(rows):
            self._writes.put(_key(number), row, 0, is_new=number >= len(self._records))
        for number in range(len(rows), len(self._records)):
            self._writes.delete(_key(number), 0)
        self._records = records
        return True

    def _encode(self, record: Record, is_later: bool) -> bytes:
        key, value, timestamp_ms, cause, stream_time_ms, headers = record
        if self._serde is None or hasattr(cause, "letter"):  # A replay needs its dead letter.
            raise TypeError("the record could not be read again")
        has_message = source_message(cause) is not None
        erasure_epoch = getattr(cause, "erasure_epoch", 0)
        message = ParkedMessage.of(cause, erasure_epoch) if has_message else None
        encoded = None if value is None else self._serde.encode(whole_value(value))
        timer = None if message else cause
        parked = _Parked(
            is_later, key, encoded, timestamp_ms, stream_time_ms, headers, message, timer
        )
        if len(row := msgspec.msgpack.encode(parked)) > RECORD_MAX_BYTES:
            raise ValueError("the changelog may not take the record")
        msgspec.msgpack.decode(row, type=_Parked)  # Users may give headers of any type.
        return row


def _key(number: int) -> bytes:
    return PARKED + number.to_bytes(4)
