"""`flowlog consume`: prints the records of topics, from given positions or as a member of a group."""

from __future__ import annotations

import os
import re
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, nullcontext
from typing import TYPE_CHECKING, Any, Final

import click

from flowlog.cli.common import options
from flowlog.cli.common.commands import Command
from flowlog.cli.common.exits import ExitCode
from flowlog.cli.common.record_text import record_printer
from flowlog.cli.common.text import bytes_as_text
from flowlog.errors import ConfigError, FlowlogError

from .record_formats import RecordDecoder, decoding_options

if TYPE_CHECKING:
    from flowlog.client.offsets import OffsetRange, Partition
    from flowlog.client.reading.positions import Position
    from flowlog.client.records import ReceivedRecord
    from flowlog.registry.display import Encoding

_REPEATS: Final = "the group's next reader may print some records again"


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
    "--to",
    "stop",
    default=None,
    metavar="POSITION",
    help="Stop before this position; as --from. @TIME is the first record at or after that time.",
)
@click.option(
    "-n", "--count", type=click.IntRange(min=1), metavar="N", help="Stop after N records."
)
@click.option(
    "-e",
    "--exit-at-end",
    is_flag=True,
    help="Read from the start and stop at the current end, as always on a stopped data folder.",
)
@click.option(
    "-g",
    "--group",
    callback=options.replacing("group.id"),
    help="Read as a member of this group; commit what is printed or filtered out.",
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
    "--uncommitted",
    is_flag=True,
    callback=options.replacing("isolation.level"),
    help="Include records of open and aborted transactions.",
)
@click.option(
    "-f",
    "--format",
    "form",
    metavar="FORMAT",
    help="A line per record: %t topic, %p partition, %o offset, %k key, %v value, %h headers,"
    " %s bytes, %T timestamp in ms, %D the same as a date, %%.",
)
@decoding_options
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
    registry: str | None,
    key_format: Encoding | None,
    value_format: Encoding | None,
) -> int:
    """Print records as they arrive, starting at the end by default.

    Prints only the value when piped, and also its origin on a terminal; see -f and -o.
    Avro, Protobuf and JSON Schema records are shown as JSON, which --key and --grep then match.
    With -e or --to, and without -g, the partitions are merged by timestamp.
    Shows committed records only, unless --uncommitted is given. Reads partitions that are added.
    Fails with RECORDS_SKIPPED if records were deleted before it read them.

    With -g, it commits only what it has printed or filtered out, and fails with COMMIT_FAILED if
    its last commit is lost. With -g, use -n rather than `| head`: what was written to a pipe is committed.
    Ctrl-C or SIGTERM stops it and prints the record count and rate.
    """
    from flowlog.client.cluster_logs import ClusterLogs
    from flowlog.client.offsets import partitions_of
    from flowlog.client.reading.consuming import GroupConsumer

    from .consume_loops import Tail, TopicChecks

    chosen = options.current()
    stack = click.get_current_context().with_resource(ExitStack())
    decode = RecordDecoder(stack, registry, key_format, value_format)
    tail = Tail(count, _filter(key, grep), record_printer(chosen, form), decode)
    if group is not None and (start or stop or numbers):
        raise click.UsageError(
            "-g reads from the group's offsets and cannot be used with --from, --to or -p",
        )
    if group == "":
        raise click.UsageError("-g needs the name of a group")
    cluster = chosen.cluster()
    topics = tuple(dict.fromkeys(topics))
    exit_at_end |= chosen.has_stopped_folder()  # Nothing can arrive.
    stop = stop or ("end" if exit_at_end else None)
    watch = TopicChecks(cluster, topics, group=group, follows_growth=not (group or numbers or stop))
    wanted = [part for topic in topics for part in partitions_of(cluster, topic, only=numbers)]
    uncommitted |= cluster.settings.text("isolation.level") == "read_uncommitted"
    member = GroupConsumer(cluster, group=group, committed_only=not uncommitted) if group else None
    try:
        with sigterm_as_ctrl_c(), member or nullcontext():
            if group and member:
                ends = _group_ends(cluster, group, wanted, uncommitted) if exit_at_end else None
                if ends != {}:  # librdkafka can deadlock if it is closed while it joins.
                    member.subscribe(topics)
                    tail.read_in_group(member, watch, ends)
            else:
                first = start or ("start" if stop else "end")
                ranges = ranges_to_read(cluster, wanted, first, stop, uncommitted)
                tail.read(ClusterLogs(cluster, committed_only=not uncommitted), ranges, watch)
    except KeyboardInterrupt:
        sys.stdout.flush()
        chosen.note(tail.summary())
        if member and not tail.is_committed(member):
            chosen.note(f"warning: {_REPEATS}")
        return ExitCode.INTERRUPTED
    finally:
        tail.finish()
    watch.check_ids()
    if member and not tail.is_committed(member):
        raise FlowlogError(
            f"the last commit of group {group!r} was not confirmed",
            code="COMMIT_FAILED",
            hint=_REPEATS,
        )
    tail.check_gaps()
    return ExitCode.OK


@contextmanager
def sigterm_as_ctrl_c() -> Iterator[None]:
    """Treat SIGTERM as Ctrl-C within the block, so that a group's member commits and leaves."""
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    before = signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        yield
    finally:
        signal.signal(signal.SIGTERM, before)


def ranges_to_read(
    cluster: Any, wanted: list[Partition], start: str, stop: str | None, uncommitted: bool
) -> dict[Partition, OffsetRange]:
    """The offsets to read in each partition that has any. Without `stop`, a range has no end."""
    from flowlog.client.bounded import NO_END
    from flowlog.client.offsets import OffsetRange, last_stable_offsets
    from flowlog.client.reading.positions import Anchor, resolve

    first = _position(start)
    if (start, stop, uncommitted) == ("end", None, False):  # Open transactions are still to come.
        starts = last_stable_offsets(cluster, wanted)
    else:
        starts = resolve(cluster, first, wanted)
    for partition, offset in starts.items():
        if first.anchor is Anchor.OFFSET and offset > first.number:
            options.current().note(f"warning: {partition} begins at offset {offset}")
    if stop is None:
        return {part: OffsetRange(offset, NO_END) for part, offset in starts.items()}
    ends = resolve(cluster, _position(stop), wanted)
    if not uncommitted:
        stable = last_stable_offsets(
            cluster, [part for part in wanted if ends[part] > starts[part]]
        )
        warn_of_open_transactions(stable, ends)
        ends = {part: min(ends[part], offset) for part, offset in stable.items()}
    return {
        part: OffsetRange(starts[part], end) for part, end in ends.items() if end > starts[part]
    }


def _group_ends(
    cluster: Any, group: str, wanted: list[Partition], uncommitted: bool
) -> dict[Partition, int]:
    """The ends of the partitions in which the group has something to read."""
    from flowlog.client.groups import committed_offsets
    from flowlog.client.offsets import last_stable_offsets, offset_ranges

    committed = committed_offsets(cluster, group)
    ranges = offset_ranges(cluster, wanted)
    ends = {part: bounds.end for part, bounds in ranges.items()}
    if beyond := [part for part, end in ends.items() if committed.get(part, 0) > end]:
        raise FlowlogError(
            f"group {group!r} is at offset {committed[beyond[0]]} of {beyond[0]}, which ends at {ends[beyond[0]]}",
            code="OFFSET_OUT_OF_RANGE",
            try_command=f"flowlog groups reset {group} -t {beyond[0].topic} --to start",
        )
    if not uncommitted:
        readable = last_stable_offsets(cluster, wanted)
        warn_of_open_transactions(readable, ends)
        ends = readable
    return {
        part: end for part, end in ends.items() if committed.get(part, ranges[part].start) < end
    }


def warn_of_open_transactions(readable: dict[Partition, int], ends: dict[Partition, int]) -> None:
    if short := sorted(part for part, offset in readable.items() if offset < ends[part]):
        options.current().note(
            f"warning: an open transaction hides the last records of {', '.join(map(str, short))}"
        )


def _position(text: str) -> Position:
    from flowlog.base.clock import SystemClock
    from flowlog.client.reading.positions import parse_position

    return parse_position(text, now_ms=SystemClock().now_ms())


def _filter(key: str | None, grep: str | None) -> Callable[[ReceivedRecord], bool]:
    try:
        pattern = None if grep is None else re.compile(grep)
    except re.error as error:
        raise ConfigError(f"--grep {grep!r}: {error}") from None
    wanted_key = None if key is None else os.fsencode(key)

    def wanted(record: ReceivedRecord) -> bool:
        if wanted_key is not None and record.key != wanted_key:
            return False
        return pattern is None or any(
            pattern.search(bytes_as_text(part)) for part in (record.key, record.value)
        )

    return wanted
