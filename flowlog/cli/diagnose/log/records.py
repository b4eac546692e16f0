"""Turns the records in log files into rows for `flowlog log dump`: raw, or decoded for internal topics.

It also reads the list of topics from the metadata log, for `flowlog log verify`.
"""

from __future__ import annotations

import base64
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, Final
from uuid import UUID

from flowlog.broker.controller.control_records import NAMES, decode_control_record
from flowlog.broker.controller.image import MetadataImage, ResourceType
from flowlog.broker.controller.metadata_log import TOPIC_ID, replay
from flowlog.broker.controller.records import decode_record
from flowlog.broker.controller.snapshot import decode_snapshot, find_snapshots
from flowlog.broker.groups.records.codec import decode
from flowlog.broker.groups.records.types import GroupRecord, OffsetRecord
from flowlog.broker.shard_runtime.machine import CoordinatorRecord
from flowlog.broker.storage.files.file_system import ReadableFile, ReadableFiles, read_file
from flowlog.broker.storage.files.names import LOG, directory_name
from flowlog.broker.storage.inspect.findings import TopicFacts
from flowlog.broker.storage.lenient_scan import ScannedBatch, scan, whole_batch
from flowlog.cli.common.record_text import json_bytes
from flowlog.cli.common.text import printable
from flowlog.client.reading.positions import format_time
from flowlog.errors import FlowlogError
from flowlog.records.batch import RecordBatchView, add_to_sequence
from flowlog.records.markers import KEY, VALUE, ControlType
from flowlog.records.record import Record, iter_records

MAX_DECOMPRESSED_BYTES: Final = 1 << 30

Decoder = Callable[[Record], Mapping[str, Any]]


def record_rows(batch: RecordBatchView, decoder: Decoder | None) -> Iterator[dict[str, Any]]:
    """The records of a whole batch.

    Raises:
        CorruptBatchError, DecompressedTooLargeError: the records cannot be decoded.
    """
    meaning = decode_control if batch.is_control else decoder
    for record in iter_records(batch, max_decompressed_bytes=MAX_DECOMPRESSED_BYTES):
        row: dict[str, Any] = {
            "kind": "record",
            "offset": record.offset,
            "sequence": _sequence(batch, record),
            "timestamp_ms": record.timestamp_ms,
            **json_bytes("key", record.key),
            **json_bytes("value", record.value),
            "headers": [
                {"name": name, **json_bytes("value", value)} for name, value in record.headers
            ],
        }
        if meaning is not None:
            row["decoded"] = dict(meaning(record))
        yield row


def _sequence(batch: RecordBatchView, record: Record) -> int:
    if batch.base_sequence < 0:
        return -1
    return add_to_sequence(batch.base_sequence, record.offset - batch.base_offset)


def record_line(row: Mapping[str, Any]) -> str:
    """A readable record: offset, time, then key, value and headers, or the decoded fields."""
    start = f"  {row['offset']}  {format_time(row['timestamp_ms']) or '-'}"
    if "decoded" in row:
        return f"{start}  {_pairs(row['decoded'])}"
    parts = [_shown_field(row, "key"), _shown_field(row, "value")]
    parts += [
        f"{printable(header['name'])}: {_shown_field(header, 'value')}" for header in row["headers"]
    ]
    return "  ".join([start, *parts])


def _shown_field(row: Mapping[str, Any], name: str) -> str:
    encoded = row.get(f"{name}_base64")
    if encoded is not None:
        return shown(base64.b64decode(encoded))
    text = row[name]
    return shown(None if text is None else text.encode())


def shown(data: bytes | None) -> str:
    """Printable text in quotes, any other bytes in hex; a dash for none."""
    if data is None:
        return "-"
    try:
        text = data.decode()
    except UnicodeDecodeError:
        return f"0x{data.hex()}"
    if text.isprintable():
        return f'"{text}"'
    return f"0x{data.hex()}"


def _pairs(decoded: Mapping[str, Any]) -> str:
    return "  ".join(f"{name}={printable(str(value))}" for name, value in decoded.items())


def decode_control(record: Record) -> Mapping[str, Any]:
    """Decode a transaction marker with its coordinator epoch, or a quorum control record."""
    if record.key is None or len(record.key) < KEY.size:
        return {"type": "unreadable"}
    _version, number = KEY.unpack_from(record.key)
    if number in NAMES:
        return _of_metadata(lambda: decode_control_record(record.key, record.value))
    if number not in (ControlType.ABORT, ControlType.COMMIT):
        return {"type": f"control-{number}"}
    decoded: dict[str, Any] = {"type": ControlType(number).name.lower()}
    if record.value is not None and len(record.value) >= VALUE.size:
        decoded["coordinator_epoch"] = VALUE.unpack_from(record.value)[1]
    return decoded


def decode_offsets(record: Record) -> Mapping[str, Any]:
    """A record of `__consumer_offsets`."""
    try:
        decoded = decode(CoordinatorRecord(record.key or b"", record.value))
    except ValueError as error:
        return {"type": "unreadable", "reason": str(error)}
    if decoded is None:
        return {"type": "other", "key": (record.key or b"").hex()}
    if isinstance(decoded, GroupRecord):
        return {"type": "group", "group": decoded.group_id, **_group(decoded)}
    if not isinstance(decoded, OffsetRecord):
        return _part_of_group(decoded)
    head = {
        "type": "offset",
        "group": decoded.group_id,
        "topic": decoded.topic,
        "partition": decoded.partition,
    }
    if decoded.committed is None:
        return {**head, "offset": None}
    committed = decoded.committed
    return {
        **head,
        "offset": committed.offset,
        "leader_epoch": committed.leader_epoch,
        "metadata": committed.metadata,
        "commit_timestamp_ms": committed.commit_timestamp_ms,
    }


def _part_of_group(decoded: Any) -> Mapping[str, Any]:
    """The type and fields of a consumer group or share group record."""
    fields: dict[str, Any] = decoded._asdict()
    group = fields.pop("group_id")
    return {
        "type": _kind(decoded),
        "group": group,
        **{name: value and str(value) for name, value in fields.items()},
    }


def _kind(record: object) -> str:
    """The record's type, derived from its class name."""
    return re.sub(r"(?<!^)(?=[A-Z])", "-", type(record).__name__.removesuffix("Record")).lower()


def _group(decoded: GroupRecord) -> Mapping[str, Any]:
    stored = decoded.stored
    if stored is None:
        return {"generation": None}
    return {
        "generation": stored.generation_id,
        "protocol_type": stored.protocol_type,
        "protocol": stored.protocol_name,
        "leader": stored.leader_id,
        "members": [member.member_id for member in stored.members],
    }


def decode_metadata(record: Record) -> Mapping[str, Any]:
    """A record of the metadata log."""
    return _of_metadata(lambda: decode_record(record.value or b""))


def _of_metadata(decode: Callable[[], object]) -> Mapping[str, Any]:
    import msgspec

    try:
        decoded = decode()
    except (FlowlogError, OSError) as error:
        return {"type": "unreadable", "reason": str(error)}
    built = msgspec.to_builtins(decoded)
    assert isinstance(built, dict), built
    return {"type": _kind(decoded), **built}


def read_topics(files: ReadableFiles, data_directory: str) -> dict[UUID, TopicFacts] | None:
    """Every topic that exists, by id; None if there is no metadata log that can be read."""
    folder = f"{data_directory}/{directory_name(TOPIC_ID, 0)}"
    try:
        names = sorted(entry.name for entry in files.list_dir(folder))
        image = _snapshot_image(files, folder, names)
        for name in names:
            if name.endswith(LOG):
                file = files.open(f"{folder}/{name}")
                try:
                    replay(image, _good_batches(file))
                finally:
                    file.close()
    except OSError, FlowlogError, LookupError:
        return None  # The damage is reported when the metadata log itself is verified.
    return {topic_id: _facts(image, topic.name) for topic_id, topic in image.topics_by_id.items()}


def _snapshot_image(files: ReadableFiles, folder: str, names: Iterable[str]) -> MetadataImage:
    """The image in the newest snapshot, to replay the log onto; empty without a snapshot."""
    newest = max(find_snapshots(names), default=None)
    if newest is None:
        return MetadataImage()
    return decode_snapshot(newest, read_file(files, f"{folder}/{newest.file_name}")).image()


def _good_batches(file: ReadableFile) -> Iterator[RecordBatchView]:
    for scanned in scan(file, file.size_bytes()):
        if not isinstance(scanned, ScannedBatch) or not scanned.crc_ok:
            return
        yield whole_batch(file, scanned)


def _facts(image: MetadataImage, name: str) -> TopicFacts:
    brokers = image.overrides(ResourceType.BROKER, "").get("log.cleanup.policy", "")
    policy = image.overrides(ResourceType.TOPIC, name).get("cleanup.policy", brokers)
    return TopicFacts(name, is_compacted="compact" in policy)
