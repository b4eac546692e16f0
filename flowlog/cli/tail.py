"""The loop of `flowlog consume`: it prints records, and notices when it cannot get all of them."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Iterator
from typing import Final

from flowlog.client.cluster import Cluster
from flowlog.client.consuming import RecordReader
from flowlog.client.errors import TOPIC_NOT_FOUND, ClientError, is_transient
from flowlog.client.offsets import Partition, end_offsets
from flowlog.client.records import ReceivedRecord
from flowlog.client.time_order import TimeOrder
from flowlog.client.topics import TopicIdentity, describe_topics
from flowlog.errors import FlowlogError

from . import options
from .record_text import RecordPrinter
from .text import short_size

_POLL_S: Final = 0.2
CHECK_INTERVAL_S: Final = 5.0


class TopicChecks:
    """Notices what the consumer does not report: deleted, recreated, grown and offline topics."""

    def __init__(
        self, cluster: Cluster, topics: Collection[str], *, group: str | None, follows_growth: bool
    ) -> None:
        """`follows_growth`: assign new partitions to the reader."""
        self._cluster = cluster
        self._topics = topics
        self._group = group
        self._follows_growth = follows_growth
        self._known = describe_topics(cluster, topics)
        self._checked_s = time.monotonic()

    def maybe_check(
        self, reader: RecordReader, awaited: Collection[Partition], *, progress_s: float
    ) -> None:
        """Raises FlowlogError if a topic is gone, or `awaited` partitions are silent and offline."""
        if time.monotonic() < self._checked_s + CHECK_INTERVAL_S:
            return
        if awaited and progress_s < self._checked_s:
            end_offsets(self._cluster, awaited)
        for topic, found in self.check_ids().items():
            if found is None:
                raise ClientError(f"topic {topic!r} was deleted", code=TOPIC_NOT_FOUND)
            added = range(self._known[topic].partition_count, found.partition_count)
            if added and self._follows_growth:
                reader.add_partitions(Partition(topic, number) for number in added)
                self._known[topic] = found
        self._checked_s = time.monotonic()

    def check_ids(self) -> dict[str, TopicIdentity | None]:
        """The topics as they are now; empty in an outage. Raises FlowlogError for a recreated one."""
        try:
            found = describe_topics(self._cluster, self._topics)
        except ClientError as error:
            if is_transient(error):
                return {}
            raise
        for topic, now in found.items():
            if now.topic_id != self._known.setdefault(topic, now).topic_id:
                raise self._recreated(topic)
        return {topic: found.get(topic) for topic in self._topics}

    def _recreated(self, topic: str) -> FlowlogError:
        error = FlowlogError(
            f"topic {topic!r} was deleted and created again while it was read",
            code="TOPIC_RECREATED",
            hint="the output may have records of both topics",
        )
        if self._group is not None:
            error.hint = "reset the group: with offsets of the old topic it would skip records"
            error.try_command = (
                f"flowlog groups reset {self._group} -t {topic} --to start --execute"
            )
        return error


class Tail:
    """Prints records until the count is reached or every partition is at its end."""

    def __init__(
        self,
        count: int | None,
        wanted: Callable[[ReceivedRecord], bool],
        show: RecordPrinter,
        decode: Callable[[ReceivedRecord], ReceivedRecord] = lambda record: record,
    ) -> None:
        self._left = count
        self._wanted = wanted
        self._decode = decode
        self._show = show
        self._started = time.monotonic()
        self._record_count = 0
        self._size_bytes = 0
        self.has_gaps = False
        """Whether offsets were deleted before they were read."""
        self._last_offsets: dict[Partition, int] = {}
        """The offset of the last record read from each partition."""
        self._next_offsets: dict[Partition, int] = {}
        """The offsets to commit after the next flush; they pass transaction markers too."""

    def run(
        self,
        reader: RecordReader,
        watch: TopicChecks,
        ends: dict[Partition, int] | None,
        *,
        by_time: bool = False,
    ) -> None:
        """Print until done; `ends` are exclusive, None reads forever.

        `by_time`: merge the partitions by timestamp, if they have ends.
        Raises as `TopicChecks`.
        """
        open_ends = None if ends is None else dict(ends)
        order = TimeOrder(ends) if by_time and ends is not None and len(ends) > 1 else None
        progress_s = time.monotonic()
        while self._left != 0 and (open_ends is None or open_ends):
            records = self._poll(reader, open_ends)
            if order is not None and open_ends is not None:
                records = _merged(records, order, reader, open_ends)
            self._print(records)
            self._warn_of_gaps(reader)
            if self._next_offsets:
                progress_s = time.monotonic()
                reader.store(self._next_offsets)
                self._next_offsets = {}
            elif open_ends:
                _close_what_others_read(reader, open_ends)
            if self._left != 0 and open_ends != {}:
                watch.maybe_check(reader, open_ends or (), progress_s=progress_s)

    def _warn_of_gaps(self, reader: RecordReader) -> None:
        for (topic, number), offset in reader.log.take_skipped().items():
            self.has_gaps = True
            options.current().note(
                f"warning: {topic}-{number} does not have offset {offset}; reading from its first record"
            )

    def _print(self, records: Iterator[ReceivedRecord]) -> None:
        """Print up to the count, and flush."""
        for record in records:
            if self._left != 0 and self._wanted(shown := self._decode(record)):
                self._show.record(shown)
                if self._left is not None:
                    self._left -= 1
        self._show.flush()

    def _poll(
        self, reader: RecordReader, open_ends: dict[Partition, int] | None
    ) -> Iterator[ReceivedRecord]:
        """The next records below their partition's end; partitions that reach it are taken out."""
        for item in reader.poll(_POLL_S):
            if isinstance(item, Partition):
                # The last offsets may be transaction markers, which are not delivered.
                if open_ends is None or item in open_ends:
                    self._next_offsets[item] = reader.reached_ends[item]
                if open_ends is not None:
                    _close(reader, open_ends, item)
                continue
            partition = Partition(item.topic, item.partition)
            if open_ends is not None:
                end = open_ends.get(partition)
                if end is None:
                    continue
                if item.offset >= end:
                    self._next_offsets[partition] = item.offset
                    _close(reader, open_ends, partition)
                    continue
            if self._left == 0:
                self._next_offsets[partition] = item.offset
                return
            self._record_count += 1
            self._size_bytes += item.size_bytes
            self._last_offsets[partition] = item.offset
            self._next_offsets[partition] = item.offset + 1
            yield item
            if open_ends is not None and item.offset + 1 >= open_ends[partition]:
                _close(reader, open_ends, partition)

    def check_gaps(self) -> None:
        """Raises FlowlogError if offsets were deleted before they were read."""
        if self.has_gaps:
            raise FlowlogError(
                "offsets were deleted before they were read, so records may be missing",
                code="RECORDS_SKIPPED",
                hint="check the topic's retention, and whether it was trimmed",
            )

    def is_committed(self, reader: RecordReader) -> bool:
        """Whether the reader's group is known to be past all records that were read."""
        return all(reader.confirmed.get(p, 0) > last for p, last in self._last_offsets.items())

    def finish(self) -> None:
        """End the output."""
        self._show.close()

    def summary(self) -> str:
        """What was read and how fast, filtered records included."""
        seconds = max(time.monotonic() - self._started, 1e-3)
        rate = self._record_count / seconds
        return (
            f"{self._record_count:,} records, {short_size(self._size_bytes)} "
            f"in {seconds:.1f} s ({rate:,.0f} records/s)"
        )


def _merged(
    polled: Iterator[ReceivedRecord],
    order: TimeOrder,
    reader: RecordReader,
    open_ends: dict[Partition, int],
) -> Iterator[ReceivedRecord]:
    """Add the polled records, yield those that are due, and pause the partitions that are ahead."""
    for record in polled:
        order.add(record)
    yield from order.take(open_ends)
    paused = order.full
    order.update_full()
    for partition in order.full - paused:
        reader.stop_partition(partition)
    for partition in (paused - order.full) & open_ends.keys():
        reader.resume_partition(partition)


def _close(reader: RecordReader, open_ends: dict[Partition, int], partition: Partition) -> None:
    if open_ends.pop(partition, None) is not None:
        reader.stop_partition(partition)


def _close_what_others_read(reader: RecordReader, open_ends: dict[Partition, int]) -> None:
    """Stop waiting for partitions that other members of the group have read to the end."""
    for partition, offset in reader.committed(open_ends).items():
        if offset >= open_ends[partition]:
            del open_ends[partition]
