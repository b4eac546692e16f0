"""`flowlog sql --listen`: encodes and decodes the messages of PostgreSQL's wire protocol 3.0.

Each is a letter, its length in 4 bytes, and its fields.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Sequence
from typing import Final

from flowlog.base.logs import shortened

from .errors import PgError, SqlState
from .requests import PgColumn, are_binary

int32: Final = struct.Struct("!i").pack
uint16: Final = struct.Struct("!H").pack
_NULL: Final = int32(-1)
_ERROR_MAX: Final = 2000  # characters


class MessageFields:
    """A reader of the fields of a client's message, in order. Each method raises `PgError`."""

    def __init__(self, body: bytes) -> None:
        self.size_bytes = len(body)
        self._body = body
        self._position = 0

    def take(self, size_bytes: int) -> bytes:
        if not 0 <= size_bytes <= len(self._body) - self._position:
            raise PgError(SqlState.PROTOCOL_VIOLATION, "the message ends within a field")
        self._position += size_bytes
        return self._body[self._position - size_bytes : self._position]

    def count(self) -> int:
        return int.from_bytes(self.take(2))

    def integer(self) -> int:
        return int.from_bytes(self.take(4), signed=True)

    def formats(self) -> list[int]:
        return [self.count() for _ in range(self.count())]

    def value(self) -> bytes | None:
        return None if (size_bytes := self.integer()) == -1 else self.take(size_bytes)

    def text(self) -> str:
        data = self.take(self._body.find(0, self._position) - self._position)
        self.take(1)
        try:
            return data.decode()
        except UnicodeDecodeError:
            raise PgError(SqlState.BAD_CHARACTER, "the text is not UTF-8") from None

    def end(self) -> None:
        if self._position != len(self._body):
            raise PgError(SqlState.PROTOCOL_VIOLATION, "the message has bytes after its last field")


def _message(letter: bytes, *fields: bytes) -> bytes:
    body = b"".join(fields)
    return letter + int32(len(body) + 4) + body


def _text(text: str) -> bytes:
    """A NUL in a record's text must not end the field."""
    return text.replace("\0", "\\0").encode(errors="replace") + b"\0"


LOGIN_OK: Final = _message(b"R", int32(0))
PASSWORD_REQUEST: Final = _message(b"R", int32(3))
PARSE_COMPLETE: Final = _message(b"1")
BIND_COMPLETE: Final = _message(b"2")
CLOSE_COMPLETE: Final = _message(b"3")
NO_DATA: Final = _message(b"n")
PORTAL_SUSPENDED: Final = _message(b"s")
COPY_DONE: Final = _message(b"c")


def negotiate_version(version: int, unknown_options: Sequence[str]) -> bytes:
    return _message(b"v", int32(version), int32(len(unknown_options)), *map(_text, unknown_options))


def cancel_key(key: bytes) -> bytes:
    return _message(b"K", key)


def parameter_status(name: str, value: str) -> bytes:
    return _message(b"S", _text(name), _text(value))


def ready(status: bytes) -> bytes:
    return _message(b"Z", status)


def command_complete(tag: str) -> bytes:
    """An empty statement has no tag."""
    return _message(b"C", _text(tag)) if tag else _message(b"I")


def parameter_description(oids: Sequence[int]) -> bytes:
    return _message(b"t", uint16(len(oids)), *map(int32, oids))


def row_description(columns: Sequence[PgColumn], formats: Sequence[int] = ()) -> bytes:
    fields = (
        _text(column.name)
        + struct.pack("!6xihih", column.oid, column.size_bytes, column.modifier, is_binary)
        for column, is_binary in zip(columns, are_binary(formats, len(columns)), strict=True)
    )
    return _message(b"T", uint16(len(columns)), *fields)


def with_lengths(values: Iterable[bytes | None]) -> list[bytes]:
    return [_NULL if value is None else int32(len(value)) + value for value in values]


def data_rows(columns: Sequence[Iterable[bytes | None]]) -> list[bytes]:
    count = uint16(len(columns))
    return [_message(b"D", count, *row) for row in zip(*map(with_lengths, columns), strict=True)]


def copy_start(column_count: int, *, is_binary: bool) -> bytes:
    formats = uint16(is_binary) * column_count
    return _message(b"H", bytes([is_binary]), uint16(column_count), formats)


def copy_data(data: bytes) -> bytes:
    return _message(b"d", data)


def error_response(error: PgError, severity: str = "ERROR") -> bytes:
    fields = severity, severity, error.state, str(error), error.hint, error.routine
    parts = (
        _text(key + shortened(text, _ERROR_MAX))
        for key, text in zip("SVCMHR", fields, strict=True)
        if text
    )
    return _message(b"N" if severity == "WARNING" else b"E", *parts, b"\0")


def warning(text: str) -> bytes:
    return error_response(PgError(SqlState.WARNING, text), "WARNING")
