"""The stored form of the records that wait in an async step at a commit, so that they survive a crash.

They lie in one compacted topic for the whole app, and the commit's `OpenCalls` say where:

    step/input topic/partition/commit number/number  ->  a `StoredCall`, in MessagePack

The number is the record's place in its step's queue. For the result of a message that the task has not
taken yet, it is that message's offset. docs/decisions/0260-calls.md says why this is not a store.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

import msgspec

from flowlog.streams.errors import StateError
from flowlog.streams.operators.steps.parked_records import ParkedMessage
from flowlog.streams.operators.steps.timers import TimerCause
from flowlog.streams.records import UNSET, Rec, Tombstone
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.serdes.stand_ins import whole_value

CALL_MAX_BYTES: Final = 900_000
"""By default, a topic takes no record that is much larger."""

StoredHeaders = list[tuple[str, Any]] | None


class StoredRec(msgspec.Struct, array_like=True):
    """An encoded result of a step, with the key, time and headers that `fl.rec` may set.

    `key` is False if it sets none.
    """

    value: bytes | None
    key: bytes | bool | None
    timestamp_ms: int | None
    headers: StoredHeaders


StoredResult = bytes | StoredRec | bool | None
"""What a function has returned. False stands for `fl.Tombstone`."""


class StoredSend(msgspec.Struct, array_like=True):
    """An encoded record that the user's function has sent to a topic with `ctx.send`."""

    topic: str
    partition: int | None
    key: bytes | None
    value: bytes | None
    timestamp_ms: int
    headers: StoredHeaders


class StoredTimerResult(msgspec.Struct, array_like=True):
    """The cause and times of a result that came from a timer of the record's key."""

    cause: TimerCause
    timestamp_ms: int
    stream_time_ms: int


class StoredRecord(msgspec.Struct, array_like=True):
    """A consumed record that still waits in an async step. See `OpenRecord` for the fields.

    values: the function's arguments; None once it has been called.
    source: the same number for all records of one message. Only one of them need have that message's value.
    """

    key: bytes | None
    values: list[bytes | None] | None
    stream_time_ms: int
    is_ahead: bool
    headers: StoredHeaders
    message: ParkedMessage | None
    timer: TimerCause | None
    group: int
    hold_ms: int
    id: str
    is_done: bool
    wall_ms: int
    source: int | None = None


class StoredCall(msgspec.Struct, array_like=True):
    """The stored state of one async call: its input record, its results and what it has sent.

    It is one row of the topic. `record` is None if the task will read the message again.

    code: a checksum of the step's function. Other code makes the call for such a message again.
    """

    code: int
    timestamp_ms: int
    results: list[tuple[StoredResult, StoredTimerResult | None]]
    sends: list[StoredSend]
    record: StoredRecord | None = None


decode_call: Final = msgspec.msgpack.Decoder(StoredCall).decode


def encode_call(call: StoredCall) -> bytes:
    """Encode a row of the topic.

    Raises ValueError, or an error of msgspec, if the row could not be written and read again.
    """
    encoded = msgspec.msgpack.encode(call)
    if len(encoded) > CALL_MAX_BYTES:
        raise ValueError(f"it has {len(encoded):,} bytes")
    decode_call(encoded)  # Users may give headers of any type.
    return encoded


def share_messages(calls: Mapping[int, StoredCall]) -> dict[int, int]:
    """Give the records of one message the same, whole copy of it.

    Returns, by `source`, the number of the last row that has the message's value.
    """
    records = {number: call.record for number, call in calls.items() if call.record}
    holders = {
        record.source: number
        for number, record in records.items()
        if record.source is not None and record.message and record.message.value() is not None
    }
    for record in records.values():
        if record.source in holders:
            record.message = records[holders[record.source]].message
    return holders


def encode_result(result: Any, keys: Serde[Any], values: Serde[Any]) -> StoredResult:
    """A function's result in its stored form. Raises whatever the serdes do."""
    if result is None:
        return None
    if result is Tombstone:
        return False
    if type(result) is not Rec:
        return values.encode(whole_value(result))
    key: bytes | bool | None = False
    if result.key is not UNSET:
        key = None if result.key is None else keys.encode(result.key)
    is_delete = result.value is None or result.value is Tombstone
    value = None if is_delete else values.encode(whole_value(result.value))
    headers: StoredHeaders = None if result.headers is None else list(result.headers)
    return StoredRec(value, key, result.timestamp_ms, headers)


def decode_result(stored: StoredResult, keys: Serde[Any], values: Serde[Any]) -> Any:
    """The result that `encode_result` stored. Raises whatever the serdes do."""
    if stored is None:
        return None
    if isinstance(stored, bool):
        return Tombstone
    if isinstance(stored, bytes):
        return values.decode(stored)
    key: Any = UNSET
    if not isinstance(stored.key, bool):
        key = None if stored.key is None else keys.decode(stored.key)
    value = None if stored.value is None else values.decode(stored.value)
    headers: Any = stored.headers
    return Rec(value, key, stored.timestamp_ms, headers)


def stranded(message: str) -> StateError:
    """The error for code that could not finish the records that wait."""
    return StateError(
        message,
        code="STEP_CHANGED",
        hint="run the earlier code until it has caught up, and stop it with SIGTERM. To drop the"
        " records, let the step's function return at once for that run",
    )
