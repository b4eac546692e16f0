"""The loops of `flowlog consume`: they print records, and notice when they cannot get all of them."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import closing
from itertools import chain
from math import inf
from typing import Final

from flowlog.cli.common import options
from flowlog.cli.common.record_text import RecordPrinter
from flowlog.cli.common.text import short_size
from flowlog.client.bounded import NO_END, RECORDS_DELETED, BoundedReader, LogAccess
from flowlog.client.cluster import Cluster
from flowlog.client.errors import TOPIC_NOT_FOUND, ClientError, is_transient
from flowlog.client.offsets import OffsetRange, Partition, end_offsets
from flowlog.client.reading.consuming import GroupConsumer
from flowlog.client.reading.time_order import TimeOrder
from flowlog.client.records import ReceivedRecord
from flowlog.client.topics import TopicIdentity, describe_topics
from flowlog.errors import FlowlogError

_POLL_S: Final = 0.05
_GROUP_POLL_S: Final = 0.2
CHECK_INTERVAL_S: Final = 5.0


class TopicChecks:
    """A check for deleted, recreated, grown and offline topics.

    The consumer does not report them.
    """

    def __init__(
        self, cluster: Cluster, topics: Collection[str], *, group: str | None, follows_growth: bool
    ) -> None:
        """`follows_growth`: `maybe_check` returns new partitions."""
        self._cluster = cluster
        self._topics = topics
        self._group = group
        self._follows_growth = follows_growth
        self._known = describe_topics(cluster, topics)
        self._checked_s = time.monotonic()

    def maybe_check(
        self, awaited: Mapping[Partition, int], *, progress_s: float
    ) -> list[Partition]:
        """Return the partitions to read too. `awaited`: the ends that are still to be reached.

        Raises:
            FlowlogError: a topic is gone, or a silent partition is offline or has lost its end.
        """
        if time.monotonic() < self._checked_s + CHECK_INTERVAL_S:
            return []
        added: list[Partition] = []
        for topic, identity in self.check_ids().items():
            if identity is None:
                raise ClientError(f"topic {topic!r} was deleted", code=TOPIC_NOT_FOUND)
            numbers = range(self._known[topic].partition_count, identity.partition_count)
            if numbers and self._follows_growth:
                added += (Partition(topic, number) for number in numbers)
                self._known[topic] = identity
        if awaited and progress_s < self._checked_s:
            ends = end_offsets(self._cluster, awaited)
            if any(ends[partition] < end for partition, end in awaited.items()):
                raise _skipped_error()
        self._checked_s = time.monotonic()
        return added

    def check_ids(self) -> dict[str, TopicIdentity | None]:
        """The topics as they are now; empty in an outage. Raises FlowlogError for a recreated one."""
        try:
            identities = describe_topics(self._cluster, self._topics)
        except ClientError as error:
            if is_transient(error):
                return {}
            raise
        for topic, identity in identities.items():
            if identity.topic_id != self._known.setdefault(topic, identity).topic_id:
                raise self._recreated(topic)
        return {topic: identities.get(topic) for topic in self._topics}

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
    """The printing loop of `flowlog consume`.

    It runs until the count is reached or every partition is at its end.
    """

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

    def read(
        self, logs: LogAccess, ranges: Mapping[Partition, OffsetRange], watch: TopicChecks
    ) -> None:
        """Print these ranges; if they have ends, merged by timestamp. Raises as `TopicChecks`."""
        has_ends = all(bounds.end != NO_END for bounds in ranges.values())
        reader = BoundedReader(
            logs,
            ranges,
            patience_s=inf,
            on_deleted=lambda part, gap: self._note_gap(part, gap.start),
        )
        order = TimeOrder(reader) if has_ends and len(reader.left) > 1 else None
        progress_s = time.monotonic()
        with closing(reader):
            while self._left != 0 and reader.left:
                awaited = {part: bounds.end for part, bounds in reader.left.items() if has_ends}
                if added := watch.maybe_check(awaited, progress_s=progress_s):
                    reader.add(dict.fromkeys(added, OffsetRange(0, NO_END)))
                try:
                    polled = reader.poll(_POLL_S)
                except ClientError as error:
                    if error.code != RECORDS_DELETED:
                        raise
                    watch.check_ids()
                    if has_ends:
                        raise _skipped_error() from None
                    self._follow_truncated(logs, reader, error)
                    continue
                if polled.batches:
                    progress_s = time.monotonic()
                if order:
                    order.add(polled)
                messages = order.take() if order else chain(*polled.batches.values())
                self._print(map(ReceivedRecord.of, messages))

    def _follow_truncated(self, logs: LogAccess, reader: BoundedReader, error: ClientError) -> None:
        """A partition that now ends before the reader's position is read from its first record."""
        self.has_gaps = True
        options.current().note(f"warning: {error}")
        for partition, held in logs.offset_ranges(reader.left).items():
            if held.end < reader.left[partition].start:
                reader.add({partition: OffsetRange(held.start, NO_END)})

    def read_in_group(
        self, reader: GroupConsumer, watch: TopicChecks, ends: dict[Partition, int] | None
    ) -> None:
        """Print until done; `ends` are exclusive, None reads forever. Raises as `TopicChecks`."""
        open_ends = None if ends is None else dict(ends)
        progress_s = time.monotonic()
        while self._left != 0 and (open_ends is None or open_ends):
            watch.maybe_check(open_ends or {}, progress_s=progress_s)
            self._print(self._poll_group(reader, open_ends))
            for part, offset in reader.log.take_skipped().items():
                self._note_gap(Partition(*part), offset)
            if self._next_offsets:
                progress_s = time.monotonic()
                reader.store(self._next_offsets)
                self._next_offsets = {}
            elif open_ends:
                _close_what_others_read(reader, open_ends)

    def _note_gap(self, partition: Partition, offset: int) -> None:
        self.has_gaps = True
        options.current().note(
            f"warning: {partition} does not have offset {offset}; reading from its first record"
        )

    def _print(self, records: Iterator[ReceivedRecord]) -> None:
        """Print up to the count, and flush."""
        for record in records:
            self._record_count += 1
            self._size_bytes += record.size_bytes
            if self._left != 0 and self._wanted(shown := self._decode(record)):
                self._show.record(shown)
                if self._left is not None:
                    self._left -= 1
        self._show.flush()

    def _poll_group(
        self, reader: GroupConsumer, open_ends: dict[Partition, int] | None
    ) -> Iterator[ReceivedRecord]:
        """The next records below their partition's end; partitions that reach it are taken out."""
        for item in reader.poll(_GROUP_POLL_S):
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
            self._last_offsets[partition] = item.offset
            self._next_offsets[partition] = item.offset + 1
            yield item
            if open_ends is not None and item.offset + 1 >= open_ends[partition]:
                _close(reader, open_ends, partition)

    def check_gaps(self) -> None:
        """Raises FlowlogError if offsets were deleted before they were read."""
        if self.has_gaps:
            raise _skipped_error()

    def is_committed(self, reader: GroupConsumer) -> bool:
        """Whether the reader's group is known to be past all records that were read."""
        return all(
            reader.confirmed.get(part, 0) > last for part, last in self._last_offsets.items()
        )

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


def _skipped_error() -> FlowlogError:
    return FlowlogError(
        "offsets were deleted before they were read, so records may be missing",
        code="RECORDS_SKIPPED",
        hint="check the topic's retention, and whether it was trimmed",
    )


def _close(reader: GroupConsumer, open_ends: dict[Partition, int], partition: Partition) -> None:
    if open_ends.pop(partition, None) is not None:
        reader.stop_partition(partition)


def _close_what_others_read(reader: GroupConsumer, open_ends: dict[Partition, int]) -> None:
    """Stop waiting for partitions that other members of the group have read to the end."""
    for partition, offset in reader.committed(open_ends).items():
        if offset >= open_ends[partition]:
            del open_ends[partition]
