"""`flowlog export`: a topic or a table becomes a file."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable
from contextlib import ExitStack
from typing import TYPE_CHECKING, Any, Final

import click

from flowlog.base.text_files import user_path

from . import options
from .consume import read_bounds, sigterm_as_ctrl_c, warn_of_open_transactions
from .produce import ProduceCommand
from .progress import progress
from .record_formats import decoding_options
from .record_text import RecordPrinter
from .state import all_entries, http_option
from .text import plural

if TYPE_CHECKING:
    from flowlog.client.records import ReceivedRecord

    from .export_rows import Row

_TOPIC_OPTIONS: Final = ("start", "stop", "numbers", "values_only", "key_format", "value_format")


@click.command("export", cls=ProduceCommand)
@click.argument("topic")
@click.argument(
    "file", default="-", type=click.Path(dir_okay=False, allow_dash=True), metavar="[FILE|-]"
)
@click.option(
    "--format",
    "form",
    type=click.Choice(["csv", "jsonl", "parquet"]),
    help="By default from FILE's name; jsonl for standard output.",
)
@click.option(
    "--from",
    "start",
    metavar="POSITION",
    help="start (default), -100 (offsets before each end), an offset, @2026-11-22T12:00, @-1h.",
)
@click.option("--to", "stop", metavar="POSITION", help="Stop before this position; as --from.")
@click.option(
    "-p",
    "--partition",
    "numbers",
    type=click.IntRange(min=0),
    multiple=True,
    help="Only this partition.",
)
@click.option("--values-only", is_flag=True, help="Leave out _key, _timestamp and the like.")
@click.option("--keep-formulas", is_flag=True, help="In CSV, put no ' before text such as =1+1.")
@click.option(
    "--bom", is_flag=True, help="Begin CSV with a byte order mark, as Excel wants for UTF-8."
)
@click.option(
    "--table", is_flag=True, help="TOPIC is a table of the app whose worker is at --http."
)
@http_option
@decoding_options
def command(
    topic: str, file: str, form: str | None, keep_formulas: bool, bom: bool, **given: Any
) -> None:
    """Write a topic or a table to a CSV, JSON Lines or Parquet file.

    It writes the committed records up to the current end, merged by timestamp. Each field of a JSON,
    Avro or Protobuf value is a column; any other value is the column `value`. What cannot be decoded
    is kept in _key_base64 or _value_base64, with a warning. FILE is replaced only when the export is
    complete, and is compressed if it ends in .gz.
    """
    from . import export_files as files
    from .export_rows import RECORD_COLUMNS

    path = None if file == "-" else user_path(file)
    form = form or _format_of(file)
    if form != "csv" and (keep_formulas or bom):
        raise click.UsageError("--keep-formulas and --bom are for CSV")
    if given["table"] and any(given[name] for name in _TOPIC_OPTIONS):
        raise click.UsageError("--table exports a whole table, and takes no options for records")
    if form == "parquet":
        files.parquet_library()
    is_shown = path is None and sys.stdout.isatty()
    if is_shown and form == "parquet":
        raise click.UsageError("Parquet is not for a terminal; name a FILE")
    read = _read_table if given["table"] else _read_topic
    with sigterm_as_ctrl_c(), files.output_file(path) as out, ExitStack() as stack:
        if form == "jsonl":
            count = read(topic, given, lambda row: out.write(files.json_line(row)), not is_shown)
        else:
            first = () if given["table"] or given["values_only"] else RECORD_COLUMNS
            # The system's folder for temporary files may be in memory.
            folder = path.parent if path and os.access(path.parent, os.W_OK) else None
            spool = files.Spool(stack, folder, first)
            count = read(topic, given, spool.add, True)
            with progress("writing", lambda: spool.read_count, count, is_wanted=not is_shown):
                if form == "csv":
                    files.write_csv(spool, out, keeps_formulas=keep_formulas, has_mark=bom)
                else:
                    files.write_parquet(spool, out)
    if path is not None:
        options.current().note(f"{plural(count, 'row')} written to {path}")


def _format_of(file: str) -> str:
    from flowlog.io.files_formats import format_of

    if form := "jsonl" if file == "-" else format_of(file):
        return form
    raise click.UsageError(f"{file} does not end in .csv, .jsonl or .parquet; give --format")


def _read_table(
    table: str, given: dict[str, Any], add: Callable[[Row], object], shows: bool
) -> int:
    from .export_rows import entry_row

    count = 0
    with progress(f"reading {table}", lambda: count, None, is_wanted=shows):
        for entry in all_entries(given["http"], table):
            add(entry_row(entry))
            count += 1
    return count


def _read_topic(
    topic: str, given: dict[str, Any], add: Callable[[Row], object], shows: bool
) -> int:
    from flowlog.client.consuming import RecordReader
    from flowlog.client.offsets import partitions_of
    from flowlog.registry.display import open_decoder

    from .export_rows import RecordRows
    from .tail import Tail, TopicChecks

    cluster = options.current().cluster()
    watch = TopicChecks(cluster, [topic], group=None, follows_growth=False)
    wanted = list(partitions_of(cluster, topic, only=given["numbers"]))
    starts, ends = read_bounds(
        cluster, wanted, given["start"] or "start", given["stop"] or "end", False
    )
    assert ends is not None
    with ExitStack() as stack:
        decoder = open_decoder(cluster, stack, given["registry"])
        rows = RecordRows(decoder, given["key_format"], given["value_format"], given["values_only"])
        tail = Tail(None, lambda _: True, _Output(lambda record: add(rows.row_of(record))))
        reader = stack.enter_context(RecordReader(cluster, group=None, committed_only=True))
        reader.assign(starts)
        at_most = sum(end - starts[partition] for partition, end in ends.items())
        with progress(f"reading {topic}", lambda: rows.count, at_most, is_wanted=shows):
            tail.run(reader, watch, ends, by_time=True)
    watch.check_ids()
    tail.check_gaps()
    warn_of_open_transactions(reader.reached_ends, ends)
    for part, count in rows.undecoded_counts.items():
        options.current().note(
            f"warning: {plural(count, part)} could not be decoded; see the column _{part}_base64."
            f" The first is {rows.first_problems[part]}"
        )
    return rows.count


class _Output(RecordPrinter):
    """Takes the records of a `Tail`."""

    def __init__(self, take: Callable[[ReceivedRecord], object]) -> None:
        self._take = take

    def record(self, record: ReceivedRecord) -> None:
        self._take(record)

    def flush(self) -> None:
        """The file is flushed at its end."""
