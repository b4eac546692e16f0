"""The records of `__consumer_offsets`, to and from Kafka's own bytes.

A key starts with its kind: 0 and 1 are a committed offset, 2 a classic group, 3 and above the
parts of the newer kinds of groups. We write the versions that Kafka 4.3 writes and read all that
it reads. Offsets may be written within a producer's transaction, which a marker ends.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final

from flowlog.broker.shard_runtime.machine import CoordinatorMarker, CoordinatorRecord, LogEntry
from flowlog.wire.record_fields import FieldReader

from . import classic, consumer, offsets, share
from .types import GroupRecord, GroupsRecord, OffsetRecord, TransactionalOffset, TransactionEnd


def _encode_offset(record: OffsetRecord) -> CoordinatorRecord:
    key = offsets.encode_key(record.group_id, record.topic, record.partition)
    committed = record.committed
    return CoordinatorRecord(key, None if committed is None else offsets.encode_value(committed))


def _decode_offset(key: FieldReader, value: bytes | None) -> OffsetRecord:
    group_id, topic, partition = offsets.decode_key(key)
    committed = None if value is None else offsets.decode_value(value)
    return OffsetRecord(group_id, topic, partition, committed)


def _encode_group(record: GroupRecord) -> CoordinatorRecord:
    stored = record.stored
    return CoordinatorRecord(
        classic.encode_key(record.group_id),
        None if stored is None else classic.encode_value(stored),
    )


def _decode_group(key: FieldReader, value: bytes | None) -> GroupRecord:
    group_id = key.string()
    return GroupRecord(group_id, None if value is None else classic.decode_value(value))


FORMATS: Final = (*consumer.FORMATS, *share.FORMATS)

_ENCODERS: Final[Mapping[Any, Callable[[Any], CoordinatorRecord]]] = {
    OffsetRecord: _encode_offset,
    GroupRecord: _encode_group,
    **{(layout.record_type, layout.group_kind): layout.encode for layout in FORMATS},
}
_DECODERS: Final[Mapping[int, Callable[[FieldReader, bytes | None], GroupsRecord]]] = {
    **dict.fromkeys(offsets.KEY_VERSIONS, _decode_offset),
    classic.KEY_VERSION: _decode_group,
    **{layout.key_kind: layout.decode for layout in FORMATS},
}
"""Each decoder takes the key, read past its kind, and the value (None for a tombstone)."""


def encode(record: GroupsRecord) -> LogEntry:
    """Raises `ValueError` for a name that is too long for its length field."""
    if isinstance(record, TransactionalOffset):
        return _encode_offset(record.offset)._replace(producer=record.producer)
    if isinstance(record, TransactionEnd):
        return record.marker
    record_type = type(record)
    encoder = _ENCODERS.get(record_type) or _ENCODERS[record_type, record.kind]
    return encoder(record)


def decode(entry: LogEntry) -> GroupsRecord | None:
    """The record; None for a kind that we do not know.

    Raises:
        ValueError: the bytes do not match their version's format.
    """
    if isinstance(entry, CoordinatorMarker):
        return TransactionEnd(entry)
    fields = FieldReader(entry.key)
    decoder = _DECODERS.get(fields.int16())
    if decoder is None:
        return None
    record = decoder(fields, entry.value)
    if entry.producer is not None and entry.value is not None and isinstance(record, OffsetRecord):
        return TransactionalOffset(entry.producer, record)
    return record
