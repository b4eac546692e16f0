"""`flowlog sql --listen`: errors with the SQLSTATE by which PostgreSQL's clients tell them apart."""

from __future__ import annotations

from enum import StrEnum
from typing import Final

from flowlog.errors import FlowlogError

from ..locked import QueryStoppedError


class SqlState(StrEnum):
    """The SQLSTATE codes that this server sends."""

    WARNING = "01000"
    PROTOCOL_VIOLATION = "08P01"
    NOT_SUPPORTED = "0A000"
    BAD_DATA = "22000"
    OUT_OF_RANGE = "22003"
    DIVISION_BY_ZERO = "22012"
    BAD_CHARACTER = "22021"
    BAD_SETTING = "22023"
    BAD_PARAMETER = "22P02"
    READ_ONLY = "25006"
    NO_TRANSACTION = "25P01"
    FAILED_TRANSACTION = "25P02"
    NO_STATEMENT = "26000"
    LOGIN_REFUSED = "28000"
    WRONG_PASSWORD = "28P01"
    NO_PORTAL = "34000"
    NO_SAVEPOINT = "3B001"
    BAD_QUERY = "42000"
    NOT_ALLOWED = "42501"
    SYNTAX = "42601"
    AMBIGUOUS_COLUMN = "42702"
    NO_COLUMN = "42703"
    NO_SETTING = "42704"
    BAD_GROUPING = "42803"
    TYPE_MISMATCH = "42804"
    NO_FUNCTION = "42883"
    NO_TABLE = "42P01"
    DUPLICATE_PORTAL = "42P03"
    DUPLICATE_STATEMENT = "42P05"
    OUT_OF_MEMORY = "53200"
    TOO_MANY_CONNECTIONS = "53300"
    LIMIT = "54000"
    CANCELLED = "57014"
    SHUTDOWN = "57P01"
    SYSTEM = "58000"
    INTERNAL = "XX000"


_BY_CODE: Final = {
    "AUTH_FAILED": SqlState.WRONG_PASSWORD,
    "COLUMNS_CHANGED": SqlState.BAD_DATA,
    "INVALID_RECORD": SqlState.BAD_DATA,
    "NOT_ALLOWED": SqlState.NOT_ALLOWED,
    "SQL_ERROR": SqlState.BAD_QUERY,
    "SQL_LIMIT": SqlState.OUT_OF_MEMORY,
    "SQL_REFUSED": SqlState.NOT_ALLOWED,
    "WINDOWS_EXPIRED": SqlState.BAD_DATA,
}
_BY_MESSAGE: Final = {
    "there is no topic or table": SqlState.NO_TABLE,
    "there is no column": SqlState.NO_COLUMN,
    "syntax error": SqlState.SYNTAX,
    "only one query is allowed": SqlState.READ_ONLY,
}


class PgError(FlowlogError):
    """An error that ends a statement. Drivers recognise some errors by PostgreSQL's `routine`."""

    def __init__(self, state: SqlState, message: str, hint: str = "", routine: str = "") -> None:
        super().__init__(message, code="SQL_ERROR", hint=hint)
        self.state = state
        self.routine = routine


class FatalPgError(PgError):
    """An error that ends the connection."""


def as_pg_error(error: FlowlogError) -> PgError:
    if isinstance(error, PgError):
        return error
    state = _BY_CODE.get(error.code, SqlState.SYSTEM)
    if isinstance(error, QueryStoppedError):
        state = SqlState.CANCELLED
    state = next(
        (named for start, named in _BY_MESSAGE.items() if str(error).startswith(start)), state
    )
    return PgError(state, str(error), error.hint)
