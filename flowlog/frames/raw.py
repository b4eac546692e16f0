"""Committed records as Arrow batches of bytes, by the direct client where it can be used."""

from __future__ import annotations

import struct
import time
from collections.abc import Mapping, Sequence
from contextlib import closing
from typing import Any, Final

import pyarrow as pa

from flowlog.client.cluster import Cluster
from flowlog.client.consuming import RecordReader
from flowlog.client.direct.fetcher import Batch, Fetched, Fetcher
from flowlog.client.direct.settings import unsupported
from flowlog.client.errors import TIMED_OUT, TOPIC_NOT_FOUND, ClientError
from flowlog.client.offsets import OffsetRange, Partition
from flowlog.client.records import ReceivedRecord
from flowlog.errors import FlowlogError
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
_POLL_S: Final = 0.02


def read_raw(
    cluster: Cluster, topic: str, ranges: Mapping[int, OffsetRange], watch: Watch
) -> Batches:
    """Batches of `RAW`, none empty, for ranges that end at or before the last stable offsets.

    Raises:
        FlowlogError: RECORDS_DELETED, RECORDS_DAMAGED, TIMED_OUT, or the cluster's refusal.
    """
    if ranges := {number: one for number, one in ranges.items() if one.record_count > 0}:
        read = _by_librdkafka if codec is None or unsupported(cluster.settings) else _directly
        yield from read(cluster, topic, _Progress(cluster, topic, ranges, watch))


class _Progress:
    """How far each partition has been read. `left` has those that are not complete."""

    def __init__(
        self, cluster: Cluster, topic: str, ranges: Mapping[int, OffsetRange], watch: Watch
    ) -> None:
        self.left = dict(ranges)
        self._topic, self._watch = topic, watch
        self._patience_s = 3 * cluster.timeout_s
        self._waited_s = 0.0

    def advance(self, number: int, next_offset: int) -> None:
        """Everything before this offset has been read."""
        if (old := self.left.get(number)) and next_offset > old.start:
            self._watch.read_count += min(next_offset, old.end) - old.start
            self._waited_s = 0.0
            self.left[number] = OffsetRange(next_offset, old.end)
            if next_offset >= old.end:
                del self.left[number]

    def waited(self, since_s: float, problem: object = None) -> None:
        """Call it after each poll, with its start. Raises TIMED_OUT, or what the watch raises."""
        self._watch.check()
        self._waited_s += min(time.monotonic() - since_s, 1.0)  # The process may have been stopped.
        if self._waited_s > self._patience_s:
            number, left = min(self.left.items())
            raise ClientError(
                f"cannot read {self._topic}-{number} at offset {left.start}:"
                f" {problem or 'no response'}",
                code=TIMED_OUT,
                try_command="flowlog cluster health",
            )

    def deleted(self, number: int) -> FlowlogError:
        """The error for a partition that no longer has the next offset."""
        return FlowlogError(
            f"{self._topic}-{number} lost its records at offset {self.left[number].start} while"
            " they were being read",
            code="RECORDS_DELETED",
            hint="try again; if its retention deletes them, read only later records",
        )


def _directly(cluster: Cluster, topic: str, progress: _Progress) -> Batches:
    collected = _Collector(topic)
    with closing(Fetcher(cluster.settings, timeout_s=cluster.timeout_s)) as fetcher:
        fetcher.assign({(topic, number): one.start for number, one in progress.left.items()})
        while progress.left:
            started_s = time.monotonic()
            fetched = fetcher.poll_batches(_POLL_S, limit_bytes=BATCH_BYTES)
            _raise_losses(fetched, progress)
            progress.waited(started_s, fetcher.brokers.last_error)
            for number, left in list(progress.left.items()):
                collected.add(number, fetched.records.get((topic, number), ()), left.end)
                progress.advance(number, fetcher.position((topic, number)))
                if number not in progress.left:
                    fetcher.unassign([(topic, number)])
            if collected.is_full:
                yield collected.take()
    if collected.count:
        yield collected.take()


def _raise_losses(fetched: Fetched[Batch], progress: _Progress) -> None:
    for jump in fetched.jumps:
        if jump.part[1] in progress.left:
            raise progress.deleted(jump.part[1])
    for error in fetched.errors:
        if error.code == TOPIC_NOT_FOUND:
            raise error


class _Collector:
    """Joins the batches of several partitions, without an object for each record."""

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
        taken, partitions, self._partitions = self._columns.take(), self._partitions, bytearray()
        count, header_count = taken["count"], taken["header_count"]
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
        kind, count, [None if one is None else pa.py_buffer(one) for one in buffers]
    )


def _header_names(names: Any) -> Any:
    try:
        return names.cast(pa.string())
    except pa.ArrowInvalid:
        return pa.array([name.decode(errors="replace") for name in names.to_pylist()])


def _by_librdkafka(cluster: Cluster, topic: str, progress: _Progress) -> Batches:
    records: list[ReceivedRecord] = []
    size_bytes = 0
    with RecordReader(cluster, group=None, committed_only=True) as reader:
        reader.assign({Partition(topic, n): one.start for n, one in progress.left.items()})
        while progress.left:
            started_s = time.monotonic()
            items = list(reader.poll(_POLL_S))
            progress.waited(started_s)
            for _, number in reader.log.take_skipped():
                if number in progress.left:
                    raise progress.deleted(number)
            for item in items:
                if isinstance(item, ReceivedRecord) and (left := progress.left.get(item.partition)):
                    if left.start <= item.offset < left.end:
                        records.append(item)
                        size_bytes += item.size_bytes
                    progress.advance(item.partition, item.offset + 1)
                    if item.partition not in progress.left:
                        reader.stop_partition(Partition(topic, item.partition))
            for partition, end in reader.reached_ends.items():
                progress.advance(partition.number, end)
            if size_bytes >= BATCH_BYTES or len(records) >= BATCH_ROWS:
                yield batch_of(records)
                records, size_bytes = [], 0
    if records:
        yield batch_of(records)


def batch_of(records: Sequence[ReceivedRecord]) -> Any:
    """A batch of `RAW`."""
    columns = {name: [getattr(one, name) for one in records] for name in RAW.names}
    return pa.record_batch(columns, schema=RAW)
