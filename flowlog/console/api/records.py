"""Web console API. A topic's records: search, live tail, and produce.

Only committed ones, unless asked.
"""

from __future__ import annotations

import json
import re
import shlex
from base64 import b64encode
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from typing import Any, Final

from msgspec import Struct

from flowlog.base.clock import SystemClock
from flowlog.base.text_values import plural
from flowlog.client.bounded import BoundedReader, skip_deleted
from flowlog.client.cluster_logs import ClusterLogs
from flowlog.client.errors import ClientError
from flowlog.client.offsets import (
    OffsetRange,
    Partition,
    end_offsets,
    last_stable_offsets,
    start_offsets,
)
from flowlog.client.producing import Delivery, RecordWriter
from flowlog.client.reading.positions import parse_position, resolve
from flowlog.client.records import OutgoingRecord
from flowlog.client.topics import describe_topic
from flowlog.errors import ConfigError, FlowlogError
from flowlog.web.events import event

from ..context import Context
from ..endpoints import Change, Count, Feed, Limit, Name, PartitionNumber
from ..scanning import Ranges, Scan

TAIL_PAUSE_S: Final = 0.4
TAIL_BUDGET_S: Final = 0.2
TAIL_LIMIT: Final = 100
_CURSOR_PART: Final = re.compile(r"([0-9]{1,9}):([0-9]{1,18})-([0-9]{1,18})")


def search(
    context: Context,
    topic: Name,
    start: str = "",
    partition: PartitionNumber | None = None,
    text: str = "",
    uncommitted: bool = False,
    limit: Limit = 50,
    cursor: str = "",
) -> dict[str, Any]:
    """The newest records first, or from `start` on, which is a position as in `flowlog consume`.

    `next` is the `cursor` of the next page. A page may be short, or empty, and still have one.
    """
    parts, offline = _partitions(context, topic, partition)
    ends = end_offsets(context.cluster, parts)
    starts = start_offsets(context.cluster, parts)
    visible = ends if uncommitted else last_stable_offsets(context.cluster, parts)
    if cursor:
        ranges = _parse_cursor(topic, cursor)
        if away := [part for part in ranges if part not in starts]:
            raise ClientError(f"{away[0]} cannot be read now", code="NOT_READY")
    else:
        position = parse_position(start or "start", now_ms=SystemClock().now_ms())
        firsts = resolve(context.cluster, position, parts)
        ranges = {part: OffsetRange(firsts[part], visible[part]) for part in parts}
    kept = {
        p: OffsetRange(max(offsets.start, starts[p]), min(offsets.end, visible[p]))
        for p, offsets in ranges.items()
    }
    with _scan(context, text, uncommitted, limit, backwards=not start) as scan:
        page = scan.page(kept)
    return {
        "records": page.records,
        "next": _cursor(page.left) or None,
        "scanned": page.scanned_count,
        "offline": offline,
        "held_back": sum(max(0, ends[part] - visible[part]) for part in parts),
    }


def show_record(
    context: Context, topic: Name, partition: PartitionNumber, offset: Count
) -> dict[str, Any]:
    """One record in full, whether or not its transaction was committed."""
    parts, _ = _partitions(context, topic, partition)
    if not parts:
        raise ClientError(f"{topic}-{partition} has no leader", code="NOT_READY")
    part = parts[0]
    cluster = context.cluster
    if start_offsets(cluster, parts)[part] <= offset < end_offsets(cluster, parts)[part]:
        with _scan(context, "", True, 1, backwards=False, whole=True) as scan:
            for record in scan.page({part: OffsetRange(offset, offset + 1)}).records:
                return record
    raise FlowlogError(
        f"{part} has no record at offset {offset}",
        code="NOT_FOUND",
        hint="retention or compaction may have removed it; transaction markers have offsets too",
    )


def tail(
    context: Context,
    topic: Name,
    partition: PartitionNumber | None = None,
    text: str = "",
    uncommitted: bool = False,
    last_id: str = "",
) -> Feed:
    """Follow a topic. The event `records` has the new records, newest first.

    Where more arrive than a person can read, the older ones are left out: `skipped` counts their
    offsets. The first event has no records, and says that the feed has begun.
    """
    parts, offline = _partitions(context, topic, partition)
    read_ends = end_offsets if uncommitted else last_stable_offsets
    seen = read_ends(context.cluster, parts)
    seen |= {p: offsets.end for p, offsets in _parse_cursor(topic, last_id).items() if p in seen}

    def news(records: Sequence[Any], skipped: int) -> bytes:
        place = _cursor({part: OffsetRange(end, end) for part, end in seen.items()})
        content = {"records": records, "skipped": skipped, "offline": offline}
        return f"id: {place}\n".encode() + event("records", content)

    with _scan(context, text, uncommitted, TAIL_LIMIT, backwards=True) as scan:
        yield news([], 0)
        while not context.closing.wait(TAIL_PAUSE_S):
            ends = read_ends(context.cluster, parts)
            page = scan.page({p: OffsetRange(seen[p], ends[p]) for p in parts}, TAIL_BUDGET_S)
            skipped = sum(offsets.record_count for offsets in page.left.values())
            seen = ends
            yield news(page.records, skipped) if page.records or skipped else b""


class Text(Struct, frozen=True, forbid_unknown_fields=True):
    """The bytes of a key, value or header to produce, as `text` or in `base64`."""

    text: str = ""
    base64: bytes | None = None


def _data(given: Text | None) -> bytes | None:
    if given is None:
        return None
    return given.text.encode() if given.base64 is None else given.base64


class Header(Struct, frozen=True, forbid_unknown_fields=True):
    """A header of a record to produce."""

    name: Name
    value: Text | None


def produce(
    context: Context,
    topic: Name,
    value: Text | None,
    key: Text | None = None,
    headers: tuple[Header, ...] = (),
    partition: PartitionNumber | None = None,
) -> Change:
    """Write one record. A `value` of null is a tombstone."""
    _partitions(context, topic, partition)
    pairs = tuple((header.name, _data(header.value)) for header in headers)
    record = OutgoingRecord(_data(key), _data(value), pairs, partition)

    def apply() -> str:
        deliveries: list[Delivery] = []
        with RecordWriter(context.cluster, topic, on_delivery=deliveries.append) as writer:
            writer.write(record)
        [delivery] = deliveries
        if delivery.error is not None:
            raise delivery.error
        return f"Wrote the record to partition {delivery.partition} at offset {delivery.offset}."

    what = (
        "a tombstone"
        if record.value is None
        else f"a record of {plural(len(record.value), 'byte')}"
    )
    return Change(f"This writes {what} to {topic}.", _command(context, topic, record), apply)


def _command(context: Context, topic: str, record: OutgoingRecord) -> str:
    """The command that writes the record. Its JSON line can hold any bytes, and line breaks."""
    fields = {} if record.key is None else _json_field("key", record.key)
    fields |= _json_field("value", record.value)
    if record.headers:
        fields["headers"] = [{"name": n, **_json_field("value", v)} for n, v in record.headers]
    line = json.dumps(fields, ensure_ascii=False)
    options = ["--format", "jsonl", *(() if record.partition is None else ("-p", record.partition))]
    command = context.command("produce", topic, options=options)
    return f"printf '%s\\n' {shlex.quote(line if line.isprintable() else json.dumps(fields))} | {command}"


def _json_field(name: str, data: bytes | None) -> dict[str, Any]:
    try:
        return {name: None if data is None else data.decode()}
    except UnicodeDecodeError:
        return {f"{name}_base64": b64encode(data or b"").decode()}


def _partitions(
    context: Context, topic: str, only: int | None
) -> tuple[list[Partition], list[int]]:
    """The partitions that can be read, and the numbers of those without a leader."""
    existing = describe_topic(context.cluster, topic).partitions
    chosen = [detail for detail in existing if only in (None, detail.number)]
    if not chosen:
        hint = f"it has {len(existing)}, numbered from 0"
        raise ClientError(f"{topic} has no partition {only}", code="PARTITION_NOT_FOUND", hint=hint)
    led = [Partition(topic, detail.number) for detail in chosen if detail.leader is not None]
    return led, [detail.number for detail in chosen if detail.leader is None]


@contextmanager
def _scan(
    context: Context,
    text: str,
    uncommitted: bool,
    limit: int,
    *,
    backwards: bool,
    whole: bool = False,
) -> Iterator[Scan]:
    decoder = context.decoder
    folded = text.casefold()
    logs = ClusterLogs(context.cluster, committed_only=not uncommitted)
    with closing(BoundedReader(logs, {}, on_deleted=skip_deleted)) as reader:
        yield Scan(
            reader,
            lambda record: not folded or decoder.contains(record, folded),
            lambda record: decoder.document(record, whole=whole),
            limit,
            backwards,
        )


def _cursor(ranges: Ranges) -> str:
    return ",".join(
        f"{part.number}:{offsets.start}-{offsets.end}" for part, offsets in ranges.items()
    )


def _parse_cursor(topic: str, text: str) -> Ranges:
    ranges = {}
    for piece in text.split(",") if text else ():
        if (found := _CURSOR_PART.fullmatch(piece)) is None:
            raise ConfigError(f"{text[:100]!r} is not a cursor")
        ranges[Partition(topic, int(found[1]))] = OffsetRange(int(found[2]), int(found[3]))
    return ranges
