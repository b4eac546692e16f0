"""`flowlog sql --listen`: parses PostgreSQL's COPY TO STDOUT, DECLARE CURSOR and FETCH.

It also encodes the rows of a COPY as text, CSV or binary, and guards the types of a binary one.
"""

from __future__ import annotations

import re
import struct
import threading
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Final

from . import messages
from .errors import PgError, SqlState
from .messages import MessageFields
from .requests import PgColumn
from .tokens import tokens, unquoted
from .types import BY_OID

LISTED_COLUMNS_MAX: Final = 200_000
_BINARY_START: Final = b"PGCOPY\n\xff\r\n\0" + bytes(8)
_TEXT_ESCAPES: Final = dict(zip(b"\\\b\f\n\r\t\v", b"\\bfnrtv", strict=True))
_OPTIONS: Final = re.compile(
    r"(with )?(?:\( (?:format ['\"]?(?P<form>binary|csv|text)['\"]? )?(, )?(?P<header>header (true |on )?)?\) "
    r"|(?P<old_form>binary |csv )?(?P<old_header>header )?)"
)


@dataclass(frozen=True, slots=True)
class CopyOut:
    """A parsed COPY TO STDOUT statement, which encodes its rows for the client.

    `form` is binary, csv or text. Only DuckDB puts it in double quotes, as `is_from_duckdb` notes.
    """

    query: str
    form: str
    has_header: bool
    is_from_duckdb: bool

    @property
    def formats(self) -> list[int]:
        return [int(self.form == "binary")]

    def start(self, columns: Sequence[PgColumn]) -> bytes:
        """The data that comes before the rows."""
        if self.form == "binary":
            return _BINARY_START
        return self._line([column.name.encode() for column in columns]) if self.has_header else b""

    def row(self, data_row: bytes) -> bytes:
        """From a DataRow message, whose fields are those of a binary row."""
        if self.form == "binary":
            return data_row[5:]
        fields = MessageFields(data_row[5:])
        return self._line([fields.value() for _ in range(fields.count())])

    def end(self) -> bytes:
        return struct.pack("!h", -1) if self.form == "binary" else b""

    def _line(self, cells: Sequence[bytes | None]) -> bytes:
        if self.form == "csv":
            is_end_mark = list(cells) == [b"\\."]
            return b",".join(_csv_cell(cell, is_end_mark) for cell in cells) + b"\n"
        return b"\t".join(map(_text_cell, cells)) + b"\n"


def _csv_cell(cell: bytes | None, needs_quotes: bool) -> bytes:
    if cell is None:
        return b""
    if needs_quotes or not cell or re.search(rb'[,"\r\n]', cell):
        return b'"' + cell.replace(b'"', b'""') + b'"'
    return cell


def _text_cell(cell: bytes | None) -> bytes:
    if cell is None:
        return b"\\N"
    return re.sub(rb"[\\\x08-\r]", lambda match: b"\\%c" % _TEXT_ESCAPES[match[0][0]], cell)


class CopyWriter:
    """A sender of the rows of a COPY.

    ADBC and connectorx expect the start in the first row's message.
    """

    def __init__(self, copy: CopyOut, columns: Sequence[PgColumn]) -> None:
        self._copy = copy
        self._pending = copy.start(columns)
        self.start = messages.copy_start(len(columns), is_binary=copy.form == "binary")
        if copy.has_header:
            self.start = self.start + messages.copy_data(self._pending)
            self._pending = b""

    def row(self, data_row: bytes) -> bytes:
        data = self._pending + self._copy.row(data_row)
        self._pending = b""
        return messages.copy_data(data)

    def end(self) -> bytes:
        data = self._pending + self._copy.end()
        return (messages.copy_data(data) if data else b"") + messages.COPY_DONE


class ListedTypes:
    """The types that the catalogue last listed for columns, for all connections of a server.

    DuckDB lists them once, and then decodes each binary COPY by them, on any of its connections.
    It would take an integer's bytes for a float. Clients are told apart by user and application.
    """

    def __init__(self) -> None:
        self._oids: dict[int, int] = {}
        """By the hash of the client and the column, with the last listed at the end."""
        self._lock = threading.Lock()

    def note(self, variables: Mapping[str, str], types: Mapping[str, int]) -> None:
        with self._lock:
            for column, oid in types.items():
                self._oids.pop(key := _key(variables, column), None)
                self._oids[key] = oid
            for key in list(islice(self._oids, max(0, len(self._oids) - LISTED_COLUMNS_MAX))):
                del self._oids[key]

    def check(self, variables: Mapping[str, str], types: Mapping[str, int]) -> None:
        """Raise `PgError` if a column is about to be sent with another type than was listed."""
        for column, oid in types.items():
            if (listed := self._oids.get(_key(variables, column), oid)) != oid:
                raise PgError(
                    SqlState.BAD_DATA,
                    f"{column} was listed as {BY_OID[listed].sql_name},"
                    f" but is {BY_OID[oid].sql_name} in this query",
                    "run CALL pg_clear_cache() in DuckDB; if that does not help, declare the"
                    " topic's types, or start the server with --sample all",
                )


def _key(variables: Mapping[str, str], column: str) -> int:
    return hash((variables["session_authorization"], variables["application_name"], column))


def read_copy(text: str) -> CopyOut:
    """Parse a COPY statement. Raises `PgError`."""
    found = list(tokens(text))
    words = [token[0].lower() for token in found]
    ends = [n for n in range(2, len(words)) if words[n : n + 2] == ["to", "stdout"]]
    options = (
        _OPTIONS.fullmatch("".join(f"{word} " for word in words[ends[-1] + 2 :])) if ends else None
    )
    if options:
        source = text[found[1].start() : found[ends[-1] - 1].end()]
        form = (options["form"] or options["old_form"] or "text").strip()
        has_header = bool(options["header"] or options["old_header"])
        is_from_duckdb = '"binary"' in options[0]
        if not (has_header and form == "binary"):
            if words[1] == "(" and words[ends[-1] - 1] == ")":
                return CopyOut(source[1:-1], form, has_header, is_from_duckdb)
            if ends[-1] == 2 or (ends[-1] == 4 and words[2] == "."):
                return CopyOut(f"select * from {source}", form, has_header, is_from_duckdb)
    hint = "write COPY (query) TO STDOUT, with no options but FORMAT and HEADER"
    raise PgError(SqlState.NOT_SUPPORTED, "this form of COPY is not supported", hint)


def read_declare(text: str, words: list[str]) -> tuple[str, str]:
    """The cursor's name and its query. Raises `PgError`."""
    end = words.index("for") if "for" in words else 0
    if not re.fullmatch("(no scroll )?cursor( without hold)?", " ".join(words[2:end])):
        hint = "write DECLARE name CURSOR FOR query"
        raise PgError(SqlState.NOT_SUPPORTED, "this form of DECLARE is not supported", hint)
    token = next(match for n, match in enumerate(tokens(text)) if n == end)
    return unquoted(words[1]), text[token.end() :]


def read_fetch(words: list[str]) -> tuple[str, int]:
    """The cursor's name and the number of rows, which is 0 for all. Raises `PgError`."""
    found = re.fullmatch(
        r"fetch( next|( forward)?( all| [1-9][0-9]{0,8})?)( from| in)?", " ".join(words[:-1])
    )
    if found is None:
        hint = "a cursor only moves forward"
        raise PgError(SqlState.NOT_SUPPORTED, "this form of FETCH is not supported", hint)
    return unquoted(words[-1]), 0 if found[3] == " all" else int(found[3] or 1)
