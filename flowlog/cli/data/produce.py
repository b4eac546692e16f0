"""`flowlog produce`: writes lines of text, or the rows of CSV, JSON or Parquet, to a topic."""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Callable, Generator, Iterator
from contextlib import closing
from typing import TYPE_CHECKING, Any

import click
from click.core import ParameterSource

from flowlog.base.text_files import (
    BINARY,
    LINE_MAX_BYTES,
    EncodingError,
    check_encoding,
)
from flowlog.base.text_values import parse_size
from flowlog.cli.common import options
from flowlog.cli.common.commands import LocalCommand
from flowlog.cli.common.exits import ExitCode
from flowlog.cli.common.progress import progress
from flowlog.cli.common.text import plural
from flowlog.errors import FlowlogError

from .produce_lines import InputLines, RecordList, detected_format
from .produce_options import ROW_FORMATS, SCHEMA_HINT, check_row_options, row_options
from .record_formats import encoding_options, record_encoder

if TYPE_CHECKING:
    from flowlog.client.producing import Delivery, RecordWriter
    from flowlog.client.records import OutgoingRecord

    from .produce_writer import BatchLoader


class ProduceCommand(LocalCommand):
    """A command that connects to a cluster, but prints no table."""

    connects = True
    prints = False


@click.command("produce", cls=ProduceCommand)
@click.argument("topic")
@click.argument(
    "file", default="-", type=click.Path(dir_okay=False, allow_dash=True), metavar="[FILE|-]"
)
@click.option("-k", "--key", help="The key of every record.")
@click.option("-K", "--key-separator", metavar="SEP", help="Each line is KEY SEP VALUE.")
@click.option(
    "-H",
    "--header",
    "headers",
    multiple=True,
    metavar="KEY=VALUE",
    help="A header of every record.",
)
@click.option("-p", "--partition", type=click.IntRange(min=0), help="Write to this partition.")
@click.option(
    "--format",
    "form",
    type=click.Choice(["lines", "jsonl", *ROW_FORMATS]),
    default="lines",
    show_default=True,
    help="jsonl is what consume -o jsonl writes. csv, parquet and json (an array, or JSON Lines) make a JSON value of each row.",
)
@click.option(
    "--tombstone",
    is_flag=True,
    help="Records without a value: one for -k, else one per line, the line being the key.",
)
@click.option(
    "--rate",
    type=click.FloatRange(min=0, min_open=True),
    metavar="N",
    help="At most N records a second.",
)
@click.option(
    "--count",
    type=click.IntRange(min=1),
    metavar="N",
    help="Stop after N records; a shorter FILE is read again.",
)
@click.option(
    "--encoding",
    metavar="NAME",
    help="As cp1252; binary keeps the bytes. UTF-8, UTF-16 and UTF-32 are detected.",
)
@click.option(
    "--blank-lines",
    type=click.Choice(["skip", "keep"]),
    help="By default they are empty records only between lines of plain text.",
)
@click.option(
    "--timestamp-unit",
    type=click.Choice(["s", "ms", "us", "ns"]),
    help="With jsonl: the unit of the numbers in timestamp_ms.",
)
@click.option("--max-line-size", metavar="SIZE", help="Refuse longer lines (default 32MiB).")
@row_options
@encoding_options
def command(
    topic: str,
    file: str,
    key: str | None,
    key_separator: str | None,
    headers: tuple[str, ...],
    partition: int | None,
    form: str,
    tombstone: bool,
    rate: float | None,
    count: int | None,
    encoding: str | None,
    blank_lines: str | None,
    timestamp_unit: str | None,
    max_line_size: str | None,
    **formats: Any,
) -> int:
    """Write lines of FILE or standard input to TOPIC as records.

    Text is stored as UTF-8. Lines in an unknown encoding keep their bytes, with a warning. The topic
    must exist. Exits with 1 if any record could not be written; -v prints where each one went.

    A jsonl line has `value` or `value_base64` (null is a tombstone), and may have `key` or
    `key_base64`, `headers` and `timestamp_ms`. `topic`, `partition` and `offset`, which consume
    writes, are accepted too. Other fields are refused.

    Any input may be gzipped. A Parquet FILE, and a .json FILE with an array of objects, need no
    --format. With csv, json and parquet, the input is checked to its end before anything is written.
    A CSV column is a number, a date, a time or a truth value if all its cells are. Leading zeros and
    long ids keep it text, with a warning.
    """
    from flowlog.cli.common.record_text import parse_header, unescape
    from flowlog.client.configs import settings_of
    from flowlog.client.producing import RecordWriter

    from .produce_writer import BatchLoader, batch_limit, can_write_batches, record_limit

    chosen = options.current()
    common = tuple(parse_header(text) for text in headers)
    is_split = key_separator is not None or tombstone
    is_default = click.get_current_context().get_parameter_source("form") is ParameterSource.DEFAULT
    if is_default and not is_split and encoding != BINARY:
        form = detected_format(file, encoding)
    check_row_options(formats, form, key)
    convert = _converter(
        form=form, key=key, separator=key_separator, tombstone=tombstone, unit=timestamp_unit
    )
    keep_invalid = encoding is None and form == "lines"
    if encoding not in (None, BINARY):
        check_encoding(encoding or "")
    elif encoding is None and "\0" in unescape(key_separator or ""):
        encoding = "utf-8"  # These zero bytes are no sign of UTF-16.
    if form == "jsonl" or is_split:
        blank_lines = blank_lines or "skip"
    max_bytes = LINE_MAX_BYTES if max_line_size is None else parse_size(max_line_size)
    source = InputLines(
        file,
        encoding=encoding,
        keep_invalid=keep_invalid,
        blank_lines=blank_lines,
        max_bytes=max_bytes,
    )
    chosen.defaults += _size_properties(max_bytes)
    _save_address_space()
    cluster = chosen.cluster()
    partitions = cluster.partitions_of(topic)
    encode, value_type = record_encoder(
        topic, formats, value_hint=SCHEMA_HINT if form == "csv" else ""
    )
    # Lines from a pipe may come slowly, and only librdkafka sends while the command waits for them.
    is_bulk = form in ROW_FORMATS or (
        form == "lines" and source.is_file and not (is_split or encode)
    )
    limit_bytes = batch_limit(cluster, settings_of(cluster, topic)) if is_bulk else None
    fixed_key = None if key is None else os.fsencode(key)
    total = count
    if form in ROW_FORMATS:
        from flowlog.frames.published import PublishedTypes

        from .produce_rows import CheckedRows, RecordRules, reading_options

        record_bytes = limit_bytes and record_limit(limit_bytes, common)
        rules = RecordRules(
            topic=topic,
            key=fixed_key,
            encode=encode,
            value_type=value_type,
            declared=PublishedTypes(cluster).json_fields(topic)
            if form == "csv" and not encode
            else {},
            limit_bytes=record_bytes,
        )
        try:
            rows = CheckedRows(
                file, form, formats, reading_options(formats, encoding, max_bytes), rules
            )
        except FlowlogError as error:
            error.hint = _hint(error)
            raise
        rows.publish_type(cluster)
        lists = rows.records(repeat=count is not None)
        total = count or rows.row_count
        records = _as_they_are(lists)
    else:
        is_single = tombstone and key is not None
        lists = _one_line() if is_single else source.records(fixed_key, repeat=count is not None)
        records = _converted(lists, convert, encode)
    writer: BatchLoader | RecordWriter
    is_one_by_one = rate or chosen.verbosity or partition not in (None, *partitions)
    if limit_bytes and not is_one_by_one and can_write_batches(cluster):
        writer = BatchLoader(cluster, topic, limit_bytes, common, partition)
    else:
        writer = RecordWriter(cluster, topic, on_delivery=_printer(chosen))
    is_typed = file == "-" and sys.stdin.isatty()
    shown = progress(
        f"writing {topic}", lambda: writer.delivered_count, total, is_wanted=not is_typed
    )
    try:
        with shown, writer, closing(lists):
            if isinstance(writer, BatchLoader):
                writer.load(lists, count)
            else:
                pace = _Pace(rate, writer.wait)
                for written_count, record in enumerate(records, start=1):
                    writer.write(_completed(record, common, partition))
                    if written_count == count:
                        break
                    pace.keep(written_count)
    except KeyboardInterrupt:
        _report(chosen, topic, writer)
        raise
    except FlowlogError as error:
        raise _stopped(error, writer) from None
    if source.skipped_count:
        chosen.note(f"skipped {plural(source.skipped_count, 'blank line')}")
    return _report(chosen, topic, writer)


def _as_they_are(lists: Iterator[RecordList]) -> Iterator[OutgoingRecord]:
    from flowlog.client.records import OutgoingRecord

    for _, keys, values in lists:
        yield from map(OutgoingRecord, keys, values)


def _converted(
    lists: Iterator[RecordList],
    convert: Callable[[bytes], OutgoingRecord],
    encode: Callable[[OutgoingRecord], OutgoingRecord] | None,
) -> Iterator[OutgoingRecord]:
    for numbers, _, lines in lists:
        for number, line in zip(numbers, lines, strict=True):
            record = _at_line(convert, line, number)
            if encode is not None:
                record = _at_line(encode, record, number)
            yield record


def _size_properties(line_max_bytes: int) -> list[str]:
    """Let the topic decide how large a record may be, and bound the memory of the send queue."""
    record_max_bytes = min(max(line_max_bytes, LINE_MAX_BYTES) + 2**20, 10**9)
    return [
        f"message.max.bytes={record_max_bytes}",
        f"queue.buffering.max.kbytes={record_max_bytes // 1024 + 1}",
    ]


def _save_address_space() -> None:
    """Under `ulimit -v`, share one malloc arena: glibc reserves 64 MB for each client thread's."""
    if sys.platform != "linux":
        return
    import resource

    if resource.getrlimit(resource.RLIMIT_AS)[0] != resource.RLIM_INFINITY:
        import ctypes

        if mallopt := getattr(ctypes.CDLL(None), "mallopt", None):
            mallopt(-8, 1)  # M_ARENA_MAX


def _hint(error: FlowlogError) -> str:
    """The hint of a reader's error, with this command's options."""
    if isinstance(error, EncodingError) and isinstance(error.__cause__, UnicodeError):
        return "name the file's encoding, as in --encoding cp1252"
    if isinstance(error, EncodingError) and "a Parquet file" in str(error):
        return "give --format parquet"
    return error.hint + (", or raise --max-line-size" if error.code == "LINE_TOO_LONG" else "")


def _stopped(error: FlowlogError, writer: BatchLoader | RecordWriter) -> FlowlogError:
    """The error of a bad line, with what became of the lines before it."""
    failed = (
        f", {writer.failed_count:,} failed: {writer.first_error}" if writer.failed_count else ""
    )
    return FlowlogError(
        f"{error}; {plural(writer.delivered_count, 'record')} written before it{failed}",
        code=error.code,
        hint=_hint(error),
        try_command=error.try_command,
    )


def _converter(
    *, form: str, key: str | None, separator: str | None, tombstone: bool, unit: str | None
) -> Callable[[bytes], OutgoingRecord]:
    """How a line becomes a record."""
    from flowlog.cli.common.record_text import parse_json_record, unescape
    from flowlog.client.records import OutgoingRecord

    if form == "jsonl":
        if key is not None or separator is not None or tombstone:
            raise click.UsageError("-k, -K and --tombstone cannot be used with --format jsonl")
        return lambda line: parse_json_record(line.decode(), timestamp_unit=unit)
    if unit is not None:
        raise click.UsageError("--timestamp-unit needs --format jsonl")
    if form in ROW_FORMATS and (separator is not None or tombstone):
        raise click.UsageError(
            f"-K and --tombstone cannot be used with --format {form}; see --key-column"
        )
    fixed_key = None if key is None else os.fsencode(key)
    if tombstone and separator is not None:
        raise click.UsageError("-K cannot be used with --tombstone: the whole line is the key")
    if tombstone:
        return lambda line: OutgoingRecord(fixed_key if fixed_key is not None else line, None)
    if separator is None:
        return lambda line: OutgoingRecord(fixed_key, line)
    if fixed_key is not None:
        raise click.UsageError("-k and -K are mutually exclusive")
    return _splitter(os.fsencode(unescape(separator)))


def _splitter(separator: bytes) -> Callable[[bytes], OutgoingRecord]:
    from flowlog.client.records import OutgoingRecord

    if not separator:
        raise click.UsageError("-K needs a separator")

    def split(line: bytes) -> OutgoingRecord:
        key, found, value = line.partition(separator)
        if not found:
            raise FlowlogError(
                f"no separator {os.fsdecode(separator)!r} in the line", code="INVALID_RECORD"
            )
        return OutgoingRecord(key, value)

    return split


def _at_line[T](convert: Callable[[T], OutgoingRecord], given: T, number: int) -> OutgoingRecord:
    try:
        return convert(given)
    except UnicodeDecodeError:
        raise FlowlogError(f"line {number}: not UTF-8", code="INVALID_RECORD") from None
    except MemoryError:
        size = f"its {len(given):,} bytes" if isinstance(given, bytes) else "it"
        raise FlowlogError(
            f"line {number}: not enough memory to parse {size}",
            code="INVALID_RECORD",
            hint="to write lines as they are, leave out --format",
        ) from None
    except FlowlogError as error:
        raise FlowlogError(f"line {number}: {error}", code=error.code, hint=error.hint) from None


def _completed(
    record: OutgoingRecord, headers: tuple[tuple[str, bytes], ...], partition: int | None
) -> OutgoingRecord:
    from dataclasses import replace

    if not headers and partition is None:
        return record
    return replace(record, headers=(*record.headers, *headers), partition=partition)


def _one_line() -> Generator[RecordList]:
    yield RecordList([1], [None], [b""])


class _Pace:
    """A rate limiter for `flowlog produce`, which waits until the next record is due.

    It measures from the first record, so that errors do not add up.
    """

    def __init__(self, rate: float | None, wait: Callable[[float], None]) -> None:
        self._rate = rate
        self._wait = wait
        self._start = time.monotonic()

    def keep(self, written_count: int) -> None:
        if self._rate is None:
            return
        due = self._start + written_count / self._rate
        while (left_s := due - time.monotonic()) > 0:
            self._wait(left_s)


def _printer(chosen: options.Options) -> Callable[[Delivery], None] | None:
    if not chosen.verbosity:
        return None

    def show(delivery: Delivery) -> None:
        if delivery.error is None:
            print(f"{delivery.partition}:{delivery.offset}")

    return show


def _report(chosen: options.Options, topic: str, writer: Any) -> int:
    if writer.failed_count:
        error = writer.first_error
        raise FlowlogError(
            f"{plural(writer.failed_count, 'record')} not written to {topic!r}, "
            f"{writer.delivered_count:,} written; first: {error}",
            code=error.code,
            hint=error.hint,
        )
    if sys.stderr.isatty():
        chosen.note(f"{plural(writer.delivered_count, 'record')} written to {topic}")
    return ExitCode.OK
