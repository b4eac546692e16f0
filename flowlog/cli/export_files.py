"""Writes rows as CSV, JSON Lines or Parquet, to a file that appears whole or not at all."""

from __future__ import annotations

import csv
import gzip
import io
import marshal
import os
import sys
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from datetime import datetime
from decimal import Decimal
from functools import lru_cache
from pathlib import Path
from typing import IO, Any, Final
from uuid import uuid4

import msgspec

from flowlog.base.extras import require
from flowlog.errors import FlowlogError

from .export_rows import NULL, Row, cell_text
from .output import without_formula

COLUMNS_MAX: Final = 16_384  # as many as a spreadsheet has
BATCH_BYTES: Final = 2**23
_CELL_BYTES: Final = 64
"""About what a cell costs in memory, beside its text."""
_KINDS: Final = {**dict.fromkeys(b'"[{', "text"), **dict.fromkeys(b"tf", "bool"), ord("n"): "null"}


@contextmanager
def output_file(path: Path | None) -> Iterator[IO[bytes]]:
    """Standard output for None. A name that ends in .gz is compressed."""
    if path is None:
        yield sys.stdout.buffer
        sys.stdout.buffer.flush()
        return
    with ExitStack() as stack:
        is_device = path.exists() and not path.is_file()
        file: Any = stack.enter_context(path.open("wb") if is_device else _atomic(path.resolve()))
        if path.suffix.lower() == ".gz":
            packed: Any = stack.enter_context(gzip.GzipFile("", "wb", 6, file))
            file = stack.enter_context(io.BufferedWriter(packed))
        yield file


@contextmanager
def _atomic(path: Path) -> Iterator[IO[bytes]]:
    draft = path.with_name(f".flowlog-export-{uuid4().hex[:8]}.tmp")
    try:
        file = draft.open("xb")
    except OSError as error:
        raise OSError(error.errno, error.strerror, str(path)) from None
    try:
        with file:
            with suppress(FileNotFoundError):
                draft.chmod(path.stat().st_mode)
            yield file
            file.flush()
            os.fsync(file.fileno())
        draft.replace(path)
    finally:
        draft.unlink(missing_ok=True)


def json_line(row: Row) -> bytes:
    """The row as a line of JSON Lines."""
    return b"{%b}\n" % b",".join([_json_name(name) + cell for name, cell in row.items()])


@lru_cache(1024)
def _json_name(name: str) -> bytes:
    return msgspec.json.encode(name) + b":"


class Spool:
    """Keeps rows on disk until all columns are known, which CSV and Parquet need first."""

    def __init__(self, stack: ExitStack, folder: Path | None, first: Sequence[str]) -> None:
        """`first`: columns that exist even without rows."""
        self.kinds: dict[str, set[str]] = {name: set() for name in first}
        """The kinds of each column's cells, in the order in which the columns appeared."""
        self.read_count = 0
        self._file = stack.enter_context(tempfile.TemporaryFile(dir=folder))  # noqa: SIM115  # the stack closes it

    def add(self, row: Row) -> None:
        """Raises FlowlogError if there are too many columns."""
        kinds = self.kinds
        for name, cell in row.items():
            if name not in kinds:
                kinds[name] = set()
            kinds[name].add(_KINDS.get(cell[0]) or _number_kind(cell))
        if len(kinds) > COLUMNS_MAX:
            raise FlowlogError(
                f"the values have over {COLUMNS_MAX:,} different fields",
                code="TOO_MANY_COLUMNS",
                hint="export to JSON Lines",
            )
        data = marshal.dumps(row)
        self._file.write(len(data).to_bytes(4) + data)

    def rows(self) -> Iterator[tuple[Row, int]]:
        """Each row, with its size in bytes."""
        self._file.seek(0)
        while size := int.from_bytes(self._file.read(4)):
            self.read_count += 1
            yield marshal.loads(self._file.read(size)), size


def _number_kind(cell: bytes) -> str:
    """An int or a float fits a double, a long fits only an int64, and text fits neither."""
    if cell.lstrip(b"-").isdigit():
        if len(cell) < 16:
            return "int"
        return "long" if len(cell) < 21 and -(2**63) <= int(cell) < 2**63 else "text"
    if cell[-1:] in b"Ny" or (len(cell) < 16 and b"e" not in cell.lower()):  # NaN, Infinity
        return "float"
    with suppress(ArithmeticError):
        if Decimal(repr(float(cell))) == Decimal(cell.decode()):
            return "float"
    return "text"


def write_csv(spool: Spool, file: IO[bytes], *, keeps_formulas: bool, has_mark: bool) -> None:
    """In UTF-8; `has_mark`: with a byte order mark."""
    safe = str if keeps_formulas else without_formula
    out = io.TextIOWrapper(file, "utf-8-sig" if has_mark else "utf-8", newline="")
    try:
        writer, names = csv.writer(out), list(spool.kinds)
        writer.writerows([map(safe, names)] if names else [])
        for row, _ in spool.rows():
            writer.writerow([safe(cell_text(row.get(name, NULL)) or "") for name in names])
    finally:
        out.detach()


def parquet_library() -> Any:
    """Raises MissingExtraError."""
    return require("pyarrow.parquet", extra="parquet", needed_by="an export to Parquet")


def write_parquet(spool: Spool, file: IO[bytes]) -> None:
    """A column has the type that holds all its cells exactly, or else is text."""
    parquet, arrow = parquet_library(), require("pyarrow", extra="parquet", needed_by="Parquet")
    columns = {name: _arrow_type(arrow, name, kinds) for name, kinds in spool.kinds.items()}
    schema = arrow.schema([(name, kind) for name, (kind, _) in columns.items()])
    with parquet.ParquetWriter(file, schema, compression="zstd") as writer:
        for rows in _batches(spool):
            cells = {
                name: [
                    None if (cell := row.get(name, NULL)) == NULL else read(cell) for row in rows
                ]
                for name, (_, read) in columns.items()
            }
            writer.write_table(arrow.table(cells, schema=schema))


def _batches(spool: Spool) -> Iterator[list[Row]]:
    rows, total = [], 0
    for row, size in spool.rows():
        rows.append(row)
        if (total := total + size + _CELL_BYTES * len(spool.kinds)) > BATCH_BYTES:
            yield rows
            rows, total = [], 0
    if rows:
        yield rows


def _arrow_type(arrow: Any, name: str, kinds: set[str]) -> tuple[Any, Callable[[bytes], Any]]:
    kinds = kinds - {"null"}
    if name == "_timestamp" and kinds <= {"text"}:
        return arrow.timestamp("ms", "UTC"), _time_of
    if kinds == {"bool"}:
        return arrow.bool_(), b"true".__eq__
    if kinds and kinds <= {"int", "long"}:
        return arrow.int64(), int
    if kinds and kinds <= {"int", "float"}:
        return arrow.float64(), float
    return arrow.string(), cell_text


def _time_of(cell: bytes) -> datetime | int:
    """A time beyond the year 9999 is a count of milliseconds."""
    text = cell[1:-1].decode()
    return int(text) if text.isdigit() else datetime.fromisoformat(text)
