"""`flowlog consume`: records become lines."""

from __future__ import annotations

import re
import sys
import time
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any, Final

import click

from flowlog.errors import ConfigError, FlowlogError

from . import options
from .commands import Command
from .exits import ExitCode
from .record_text import RecordPrinter, record_printer
from .text import bytes_as_text, short_size

if TYPE_CHECKING:
    from flowlog.client.consuming import RecordReader
    from flowlog.client.offsets import Partition
    from flowlog.client.positions import Position
    from flowlog.client.records import ReceivedRecord
    from flowlog.client.time_order import TimeOrder


_POLL_S: Final = 0.2


class Tail:
    """Prints records until the count is reached or every partition is at its end."""

    def __init__(
        self, count: int | None, wanted: Callable[[ReceivedRecord], bool], show: RecordPrinter
    ) -> None:
        self._left = count
        self._wanted = wanted
        self._show = show
        self._started = time.monotonic()
        self._record_count = 0
        self._size_bytes = 0
        self._last_offsets: dict[Partition, int] = {}
        """The offset of the last record read from each partition."""
        self._next_offsets: dict[Partition, int] = {}
        """The offsets to commit after the next flush; they pass transaction markers too."""

    def run(
        self, reader: RecordReader, ends: dict[Partition, int] | None, *, by_time: bool = False
    ) -> None:
        """Print until done; `ends` are exclusive, None reads forever.

        `by_time`: merge the partitions by timestamp, if they have ends.
        """
        from flowlog.client.time_order import TimeOrder

        open_ends = None if ends is None else dict(ends)
        order = TimeOrder(ends) if by_time and ends is not None and len(ends) > 1 else None
        while self._left != 0 and (open_ends is None or open_ends):
            records = self._poll(reader, open_ends)
            if order is not None and open_ends is not None:
                records = _merged(records, order, reader, open_ends)
            self._print(records)
            if self._next_offsets:
                reader.store(self._next_offsets)
                self._next_offsets = {}
            elif open_ends:
                _close_what_others_read(reader, open_ends)

    def _print(self, records: Iterator[ReceivedRecord]) -> None:
        """Print and flush. Takes no record from the iterator beyond the count."""
        for record in filter(self._wanted, records):
            self._show.record(record)
            if self._left is not None:
                self._left -= 1
                if self._left == 0:
                    break
        self._show.flush()

    def _poll(
        self, reader: RecordReader, open_ends: dict[Partition, int] | None
    ) -> Iterator[ReceivedRecord]:
        """The next records below their partition's end; partitions that reach it are taken out."""
        from flowlog.client.offsets import Partition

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
            self._record_count += 1
            self._size_bytes += item.size_bytes
            self._last_offsets[partition] = item.offset
            self._next_offsets[partition] = item.offset + 1
            yield item
            if open_ends is not None and item.offset + 1 >= open_ends[partition]:
                _close(reader, open_ends, partition)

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


@click.command("consume", cls=Command)
@click.argument("topics", nargs=-1, required=True, metavar="TOPIC...")
@click.option(
    "--from",
    "start",
    default=None,
    metavar="POSITION",
    help="start, end (default), -100 (offsets before each end), an offset, @2026-11-22T12:00, @-1h.",
)
@click.option(
    "--to", "stop", default=None, metavar="POSITION", help="Stop before this position; as --from."
)
@click.option(
    "-n", "--count", type=click.IntRange(min=1), metavar="N", help="Stop after N records."
)
@click.option(
    "-e", "--exit-at-end", is_flag=True, help="Read from the start and stop at the current end."
)
@click.option(
    "-g", "--group", help="Read as a member of this group; commit what is printed or filtered out."
)
@click.option(
    "-p",
    "--partition",
    "numbers",
    type=click.IntRange(min=0),
    multiple=True,
    help="Only this partition.",
)
@click.option("--key", help="Only records with exactly this key.")
@click.option("--grep", metavar="REGEX", help="Only records whose key or value matches.")
@click.option(
    "--uncommitted", is_flag=True, help="Include records of open and aborted transactions."
)
@click.option(
    "-f",
    "--format",
    "form",
    metavar="FORMAT",
    help="A line per record, as '%t %p %o %k %v'; %h %s %T %D %%.",
)
def command(
    topics: tuple[str, ...],
    start: str | None,
    stop: str | None,
    count: int | None,
    exit_at_end: bool,
    group: str | None,
    numbers: tuple[int, ...],
    key: str | None,
    grep: str | None,
    uncommitted: bool,
    form: str | None,
) -> int:
    """Print records as they arrive, starting at the end by default.

    Prints only the value when piped, and also its origin on a terminal; see -f and -o.
    With -e or --to, and without -g, the partitions are merged by timestamp.
    With -g, use -n rather than `| head`: what was written to a pipe is committed.
    Ctrl-C stops it and prints the record count and rate.
    """
    from flowlog.client.consuming import RecordReader
    from flowlog.client.offsets import partitions_of

    chosen = options.current()
    tail = Tail(count, _filter(key, grep), record_printer(chosen, form))
    if group is not None and (start or stop or numbers):
        raise click.UsageError(
            "-g reads from the group's offsets and cannot be used with --from, --to or -p",
        )
    cluster = chosen.cluster()
    wanted = [p for t in dict.fromkeys(topics) for p in partitions_of(cluster, t, only=numbers)]
    try:
        with RecordReader(cluster, group=group, committed_only=not uncommitted) as reader:
            if group is not None:
                ends = _group_ends(cluster, group, wanted, uncommitted) if exit_at_end else None
                if ends != {}:  # librdkafka can deadlock if it is closed while it joins.
                    reader.subscribe(topics)
                    tail.run(reader, ends)
            else:
                first = start or ("start" if exit_at_end or stop else "end")
                starts, ends = _bounds(
                    cluster, wanted, first, stop or ("end" if exit_at_end else None)
                )
                reader.assign(starts)
                tail.run(reader, ends, by_time=True)
                if ends is not None:
                    _warn_of_open_transactions(reader.reached_ends, ends)
    except KeyboardInterrupt:
        sys.stdout.flush()
        chosen.note(tail.summary())
        return ExitCode.INTERRUPTED
    finally:
        tail.finish()
    if group is not None and not tail.is_committed(reader):
        raise FlowlogError(
            f"the last commit of group {group!r} was not confirmed",
            code="COMMIT_FAILED",
            hint="nothing is lost, but the group's next reader may print some records again",
        )
    return ExitCode.OK


def _bounds(
    cluster: Any, wanted: list[Partition], start: str, stop: str | None
) -> tuple[dict[Partition, int], dict[Partition, int] | None]:
    """Start and end offsets; with `stop`, partitions with nothing to read are omitted."""
    from flowlog.client.positions import resolve

    starts = resolve(cluster, _position(start), wanted)
    if stop is None:
        return starts, None
    ends = resolve(cluster, _position(stop), wanted)
    open_ends = {p: end for p, end in ends.items() if end > starts[p]}
    return {p: starts[p] for p in open_ends}, open_ends


def _group_ends(
    cluster: Any, group: str, wanted: list[Partition], uncommitted: bool
) -> dict[Partition, int]:
    """The ends of the partitions in which the group has something to read."""
    from flowlog.client.group_offsets import first_unread
    from flowlog.client.groups import committed_offsets
    from flowlog.client.offsets import last_stable_offsets, offset_ranges

    committed = committed_offsets(cluster, group)
    ranges = offset_ranges(cluster, wanted)
    ends = {p: bounds.end for p, bounds in ranges.items()}
    if not uncommitted:
        readable = last_stable_offsets(cluster, wanted)
        _warn_of_open_transactions(readable, ends)
        ends = readable
    return {p: end for p, end in ends.items() if first_unread(committed.get(p), ranges[p]) < end}


def _warn_of_open_transactions(readable: dict[Partition, int], ends: dict[Partition, int]) -> None:
    if short := sorted(p for p, offset in readable.items() if offset < ends[p]):
        options.current().note(
            f"warning: an open transaction hides the last records of {', '.join(map(str, short))}"
        )


def _position(text: str) -> Position:
    from flowlog.client.positions import parse_position
    from flowlog.clock import SystemClock

    return parse_position(text, now_ms=SystemClock().now_ms())


def _filter(key: str | None, grep: str | None) -> Callable[[ReceivedRecord], bool]:
    try:
        pattern = None if grep is None else re.compile(grep)
    except re.error as error:
        raise ConfigError(f"--grep {grep!r}: {error}") from None
    wanted_key = None if key is None else key.encode()

    def wanted(record: ReceivedRecord) -> bool:
        if wanted_key is not None and record.key != wanted_key:
            return False
        return pattern is None or any(
            pattern.search(bytes_as_text(part)) for part in (record.key, record.value)
        )

    return wanted
