"""`flowlog export`: writes a topic, or an app's table, to a CSV, JSON Lines or Parquet file."""

from __future__ import annotations

import codecs
import os
import shutil
import sys
import tempfile
from contextlib import ExitStack
from itertools import chain
from pathlib import Path
from typing import IO, TYPE_CHECKING, Any, Final

import click

from flowlog.base.csv_lines import Texts, csv_file_lines
from flowlog.base.logs import escaped
from flowlog.base.text_files import user_path
from flowlog.cli.apps.state import http_option
from flowlog.cli.common import options
from flowlog.cli.common.progress import progress
from flowlog.cli.common.text import plural
from flowlog.sql.loading import load_libraries

from .consume import sigterm_as_ctrl_c
from .produce import ProduceCommand
from .record_formats import decoding_options
from .row_files import is_rewritable, output_file

if TYPE_CHECKING:
    from .export_csv import ColumnSpool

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
    from flowlog.base.json_cells import json_lines

    from .export_csv import ColumnSpool
    from .export_sources import TableExport, TopicExport

    path = None if file == "-" else user_path(file)
    form = form or _format_of(file)
    if form != "csv" and (keep_formulas or bom):
        raise click.UsageError("--keep-formulas and --bom are for CSV")
    if given["table"] and any(given[name] for name in _TOPIC_OPTIONS):
        raise click.UsageError("--table exports a whole table, and takes no options for records")
    if form == "parquet":
        load_libraries("an export to Parquet", ["pyarrow.parquet"], extra="parquet")
    is_shown = path is None and sys.stdout.isatty()
    if is_shown and form == "parquet":
        raise click.UsageError("Parquet is not for a terminal; name a FILE")
    with sigterm_as_ctrl_c(), output_file(path) as out, ExitStack() as stack:
        source = (TableExport if given["table"] else TopicExport)(topic, given, stack)
        is_wanted = not (is_shown and form == "jsonl")
        with progress(
            f"reading {topic}", lambda: source.count, source.count_max, is_wanted=is_wanted
        ):
            if form == "jsonl":
                out.writelines(map(json_lines, source.rows()))
            elif form == "csv":
                spool = ColumnSpool(stack.enter_context(_file_beside(path)), source.own_columns)
                for rows in source.rows():
                    spool.add(rows)
                if not source.count:
                    spool.names |= dict.fromkeys(source.declared_columns())
            elif is_rewritable(path):
                source.write_parquet(out)
            else:
                source.write_parquet(draft := stack.enter_context(_file_beside(path)))
                draft.seek(0)
                shutil.copyfileobj(draft, out)
        if form == "csv":
            out.write(codecs.BOM_UTF8 if bom else b"")
            with progress(
                "writing", lambda: spool.read_count, source.count, is_wanted=not is_shown
            ):
                _write_csv(spool, out, keep_formulas)
    for warning in dict.fromkeys(source.warnings):
        options.current().note(escaped(f"warning: {warning}"))
    if path is not None:
        options.current().note(f"{plural(source.count, 'row')} written to {path}")


def _format_of(file: str) -> str:
    from flowlog.io.files_source.formats import format_of

    if form := "jsonl" if file == "-" else format_of(file):
        return form
    raise click.UsageError(f"{file} does not end in .csv, .jsonl or .parquet; give --format")


def _file_beside(path: Path | None) -> IO[bytes]:
    """A temporary file beside `path` if possible, as the system's folder may be in memory."""
    return tempfile.TemporaryFile(
        dir=path.parent if path and os.access(path.parent, os.W_OK) else None
    )


def _write_csv(spool: ColumnSpool, out: IO[bytes], keeps_formulas: bool) -> None:
    header: list[Texts] = [[name] for name in spool.names]
    for columns in chain([header], spool.batches()):
        out.write("".join(csv_file_lines(columns, keeps_formulas=keeps_formulas)).encode())
