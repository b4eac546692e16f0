"""`flowlog produce --format csv`: each row becomes a JSON object."""

from __future__ import annotations

import gzip
import os
import shutil
import sys
import tempfile
import zlib
from collections.abc import Callable, Generator, Iterator, Mapping
from typing import TYPE_CHECKING, Any, BinaryIO, Final, TypeVar

import click

from flowlog.base.text_files import EncodingError, user_path
from flowlog.errors import FlowlogError

from . import options
from .progress import progress
from .text import plural

if TYPE_CHECKING:
    from flowlog.client.records import OutgoingRecord
    from flowlog.io.csv_table import CsvRow

F = TypeVar("F", bound=Callable[..., Any])

SCHEMA_HINT: Final = (
    "a column's type comes from its cells; give the schema's, as in --column id=text"
)

_KINDS: Final = ("text", "number", "bool", "date", "datetime", "time", "json")
_OPTIONS: Final[dict[str, dict[str, Any]]] = {
    "key-column": {"metavar": "NAME", "help": "With csv: the column whose text is the key."},
    "column": {
        "multiple": True,
        "metavar": "NAME=TYPE",
        "help": f"With csv: a column's type: {', '.join(_KINDS)}. The name * is all others.",
    },
    "separator": {"metavar": "CHAR", "help": "With csv, unless the file shows it; \\t is a tab."},
    "decimal": {"metavar": ".|,", "help": "With csv: the decimal mark, unless a column shows it."},
    "dates": {"metavar": "FORM", "help": "With csv: day-first, month-first, or as in %d/%m/%y."},
    "tz": {"metavar": "ZONE", "help": "With csv: the zone of times without one: Europe/Berlin."},
    "header-line": {
        "type": click.IntRange(min=1),
        "metavar": "N",
        "help": "With csv: the header's line.",
    },
    "skip-bad-rows": {
        "is_flag": True,
        "help": "With csv: leave out bad rows, with a warning each.",
    },
}


def csv_options(command: F) -> F:
    """Adds the options that `CsvInput` takes as `given`."""
    for name, settings in reversed(_OPTIONS.items()):
        command = click.option(f"--{name}", **settings)(command)
    return command


def refuse_csv_options(given: Mapping[str, Any]) -> None:
    """Raises UsageError if one is given."""
    for name in _OPTIONS:
        if given[name.replace("-", "_")]:
            raise click.UsageError(f"--{name} needs --format csv")


class CsvInput:
    """Checks a whole file when it is made, so that a bad one writes no record.

    Raises:
        FlowlogError: the file cannot be read, or has a bad row.
    """

    def __init__(
        self,
        path: str,
        given: Mapping[str, Any],
        *,
        encoding: str | None,
        max_bytes: int,
        key: str | None,
    ) -> None:
        from flowlog.io.csv_columns import find_kinds, row_encoder, untyped_columns
        from flowlog.io.csv_table import CsvOptions, CsvTable
        from flowlog.io.files_formats import content_blocks
        from flowlog.streams.windows.calendar import time_zone

        from .record_text import unescape

        if key is not None and given["key_column"] is not None:
            raise click.UsageError("-k and --key-column are mutually exclusive")
        self._fixed_key = None if key is None else os.fsencode(key)
        self._skips = given["skip_bad_rows"]
        self.row_count = 0
        csv = CsvOptions(
            separator=given["separator"] and unescape(given["separator"]),
            encoding=encoding,
            decimal=given["decimal"],
            dates=given["dates"],
            tz=None if given["tz"] is None else time_zone(given["tz"]),
            header_line=given["header_line"],
            max_line_bytes=max_bytes,
            as_flags=True,
        )
        file, name = _seekable(path), "standard input" if path == "-" else path
        try:
            with progress("checking", lambda: self.row_count, None):
                self._table = table = CsvTable(lambda: content_blocks(file), name, csv)
                if table.title_lines:
                    _warn(f"the header is line {table.header_line}; the text above it is left out")
                self._key_at = (
                    None if given["key_column"] is None else self._place(given["key_column"])
                )
                kinds = self._named_kinds(given["column"])
                kinds |= find_kinds(table, kinds.keys(), _warn)
                self._encode = row_encoder(table, untyped_columns(table, kinds))
                for _ in self._encoded(_warn):
                    self.row_count += 1
        except (EOFError, gzip.BadGzipFile, zlib.error) as error:
            raise FlowlogError(f"{name} is damaged: {error}", code="INVALID_CSV") from None
        except EncodingError as error:
            if error.__cause__ is not None:
                error.hint = "name the file's encoding, as in --encoding cp1252"
            raise
        if not self.row_count:
            _warn(f"{name} has no rows")

    def records(self, *, repeat: bool) -> Generator[tuple[int, OutgoingRecord], None, None]:
        """Each record with its line. With `repeat`, again and again."""
        from flowlog.client.records import OutgoingRecord

        while self.row_count:
            for row, value in self._encoded(lambda _: None):
                key = (
                    self._fixed_key
                    if self._key_at is None
                    else row.cells[self._key_at].encode() or None
                )
                yield row.line, OutgoingRecord(key, value)
            if not repeat:
                return

    def _encoded(self, warn: Callable[[str], None]) -> Iterator[tuple[CsvRow, bytes]]:
        for row in self._table.rows():
            try:
                yield row, self._encode(row)
            except ValueError as error:
                problem = f"{self._table.name}, line {row.line}: {error}"
                if not self._skips:
                    hint = "correct the line, or give --skip-bad-rows"
                    raise FlowlogError(problem, code="INVALID_CSV", hint=hint) from None
                warn(f"skipped {problem}")

    def _named_kinds(self, pairs: tuple[str, ...]) -> dict[int, str]:
        kinds: dict[int, str] = {}
        for name, _, kind in (pair.rpartition("=") for pair in pairs):
            if not name or kind not in _KINDS:
                raise click.UsageError(f"--column takes NAME=TYPE, with one of {', '.join(_KINDS)}")
            if name == "*":
                kinds = dict.fromkeys(range(len(self._table.names)), kind) | kinds
            else:
                kinds[self._place(name)] = kind
        return kinds

    def _place(self, name: str) -> int:
        from flowlog.io.csv_table import places_of

        names = self._table.names
        if len(places := places_of(name, names)) != 1:
            raise FlowlogError(
                f"{self._table.name} has {plural(len(places), 'column')} named {name!r}",
                code="INVALID_CSV",
                hint=f"it has {', '.join(map(repr, names))}",
            )
        return places[0]


def _warn(text: str) -> None:
    options.current().note(f"warning: {text}")


def _seekable(path: str) -> BinaryIO:
    """The file, open until the command ends. A pipe is copied, because CSV is read more than once."""
    keep = click.get_current_context().with_resource
    stream = sys.stdin.buffer if path == "-" else keep(user_path(path).open("rb"))
    if path != "-" and stream.seekable():
        return stream
    copy = keep(tempfile.TemporaryFile())  # noqa: SIM115  # click closes it
    shutil.copyfileobj(stream, copy)
    copy.flush()
    return copy
