"""SQL and dataframes: reads a topic's committed records into Arrow batches, without decoding them.

It uses the *direct* client, flowlog's own Kafka client, where it can.
"""

from __future__ import annotations

import struct
import time
from collections.abc import Mapping, Sequence
from contextlib import closing
from itertools import chain
from typing import Any, Final

import pyarrow as pa
import pyarrow.compute as pc

from flowlog.base.text_files import escaped_text
from flowlog.client.bounded import POLL_S, BoundedReader, ReadBounds
from flowlog.client.cluster import Cluster
from flowlog.client.direct.fetcher import Batch, Fetched, Fetcher
from flowlog.client.direct.settings import unsupported
from flowlog.client.errors import TOPIC_NOT_FOUND, ClientError
from flowlog.client.offsets import OffsetRange, Partition
from flowlog.client.records import parts_of
from flowlog.records.native import codec

from .source import Batches, Watch

HEADERS: Final = pa.list_(pa.struct([("key", pa.string()), ("value", pa.binary())]))
RAW: Final = pa.schema(
    {
        "partition": pa.int32(),
        "offset": pa.int64(),
        "timestamp_ms": pa.int64(),
        "key": pa.large_binary(),
        "value": pa.large_binary(),
        "headers": HEADERS,
    }
)
BATCH_BYTES: Final = 2 << 20
BATCH_ROWS: Final = 50_000
_WATERMARK: Final = r"(?s)^\x00.{12}$"
_SIGNATURE: Final = r"(?s)\x00flw..$"


def read_raw(
    cluster: Cluster, topic: str, ranges: Mapping[int, OffsetRange], watch: Watch
) -> Batches:
    """Batches of `RAW`, none empty, for ranges that end at or before the last stable offsets.

    Raises:
        FlowlogError: RECORDS_DELETED, RECORDS_DAMAGED, TIMED_OUT, or the cluster's refusal.
    """
    left = {
        Partition(topic, number): offsets
        for number, offsets in ranges.items()
        if offsets.record_count > 0
    }
    if not left:
        return
    read = _by_messages if codec is None or unsupported(cluster.settings) else _directly
    with closing(read(cluster, left, watch)) as batches:
        for raw in batches:
            if topic.endswith("-repartition"):
                raw = _without_watermarks(raw)
            elif topic.endswith("-changelog"):  # The task's input offsets are not a row.
                from flowlog.streams.stored.changelog import INPUTS_KEY  # slow to import

                raw = raw.filter(pc.not_equal(raw["key"], INPUTS_KEY).fill_null(True))
            if len(raw):
                yield raw


def _without_watermarks(raw: Any) -> Any:
    """A repartition topic also has what its writers tell its readers; see `progress.watermarks`."""
    is_watermark = pc.and_(raw["key"].is_null(), pc.match_substring_regex(raw["value"], _WATERMARK))
    raw = raw.filter(pc.invert(is_watermark.fill_null(False)))
    values = pc.replace_substring_regex(raw["value"], _SIGNATURE, "")
    return raw.set_column(RAW.names.index("value"), "value", values)


def _left_count(bounds: ReadBounds) -> int:
    return sum(offsets.record_count for offsets in bounds.left.values())


def _directly(cluster: Cluster, ranges: Mapping[Partition, OffsetRange], watch: Watch) -> Batches:
    bounds = ReadBounds(ranges, 3 * cluster.timeout_s, None)
    collected = _Collector(min(ranges).topic)
    with closing(Fetcher(cluster.settings, timeout_s=cluster.timeout_s)) as fetcher:
        fetcher.assign(
            {(part.topic, part.number): offsets.start for part, offsets in ranges.items()}
        )
        while count := _left_count(bounds):
            started_s = time.monotonic()
            fetched = fetcher.poll_batches(POLL_S, limit_bytes=BATCH_BYTES)
            _raise_losses(fetched, bounds)
            watch.check()
            bounds.note_wait(
                time.monotonic() - started_s, fetcher.brokers.last_error or "no response"
            )
            for part, left in list(bounds.left.items()):
                key = part.topic, part.number
                collected.add(part.number, fetched.records.get(key, ()), left.end)
                bounds.advance(part, fetcher.position(key))
                if part not in bounds.left:
                    fetcher.unassign([key])
            watch.read_count += count - _left_count(bounds)
            if collected.is_full:
                yield collected.take()
    if collected.count:
        yield collected.take()


def _raise_losses(fetched: Fetched[Batch], bounds: ReadBounds) -> None:
    for jump in fetched.jumps:
        if (part := Partition(*jump.part)) in bounds.left:
            bounds.note_loss(part, jump.new_offset)
    for error in fetched.errors:
        if error.code == TOPIC_NOT_FOUND:
            raise error


class _Collector:
    """A buffer that joins the batches of several partitions, without an object for each record."""

    def __init__(self, topic: str) -> None:
        self._topic = topic
        self._columns = codec.Columns()
        self._partitions = bytearray()

    @property
    def count(self) -> int:
        return len(self._columns)

    @property
    def is_full(self) -> bool:
        return self.count >= BATCH_ROWS or self._columns.size_bytes >= BATCH_BYTES

    def add(self, number: int, batches: Sequence[Batch], end_offset: int) -> None:
        before = self.count
        for batch in batches:
            try:
                self._columns.add(batch.header, batch.body, batch.first_offset, end_offset)
            except ValueError as error:
                raise ClientError(
                    f"{self._topic}-{number} has records that cannot be read, at offset"
                    f" {batch.first_offset}: {error}",
                    code="RECORDS_DAMAGED",
                ) from None
        self._partitions += struct.pack("=i", number) * (self.count - before)

    def take(self) -> Any:
        taken = self._columns.take()
        partitions = self._partitions
        self._partitions = bytearray()
        count = taken["count"]
        header_count = taken["header_count"]
        names = _array(pa.large_binary(), header_count, *taken["header_names"])
        values = _array(pa.large_binary(), header_count, *taken["header_values"])
        headers = pa.StructArray.from_arrays(
            [_header_names(names), values.cast(pa.binary())], fields=list(HEADERS.value_type)
        )
        starts = _array(pa.int64(), count + 1, None, taken["header_lists"]).cast(pa.int32())
        columns = [
            _array(pa.int32(), count, None, partitions),
            _array(pa.int64(), count, None, taken["offsets"]),
            _array(pa.int64(), count, None, taken["timestamps"]),
            _array(pa.large_binary(), count, *taken["keys"]),
            _array(pa.large_binary(), count, *taken["values"]),
            pa.ListArray.from_arrays(starts, headers),
        ]
        return pa.record_batch(columns, schema=RAW)


def _array(kind: Any, count: int, *buffers: bytes | bytearray | None) -> Any:
    return pa.Array.from_buffers(
        kind, count, [None if buffer is None else pa.py_buffer(buffer) for buffer in buffers]
    )


def _header_names(names: Any) -> Any:
    try:
        return names.cast(pa.string())
    except pa.ArrowInvalid:
        return pa.array([escaped_text(name) for name in names.to_pylist()])


def _by_messages(
    cluster: Cluster, ranges: Mapping[Partition, OffsetRange], watch: Watch
) -> Batches:
    from flowlog.streams.transports.kafka.admin import KafkaAdmin

    with closing(
        BoundedReader(KafkaAdmin(cluster), ranges, patience_s=3 * cluster.timeout_s)
    ) as reader:
        while count := _left_count(reader):
            messages = list(chain(*reader.poll().batches.values()))
            watch.check()
            watch.read_count += count - _left_count(reader)
            if messages:
                yield batch_of(messages)


def batch_of(messages: list[Any]) -> Any:
    """A batch of `RAW`."""
    columns = {name: parts_of(messages, name.removesuffix("_ms")) for name in RAW.names}
    if any(headers := columns["headers"]):
        columns["headers"] = [of_record or () for of_record in headers]
    else:
        starts = pa.nulls(len(messages) + 1, pa.int32()).fill_null(0)
        columns["headers"] = pa.ListArray.from_arrays(starts, pa.nulls(0, HEADERS.value_type))
    return pa.record_batch(columns, schema=RAW)
