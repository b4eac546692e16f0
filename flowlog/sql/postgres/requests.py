"""`flowlog sql --listen`. Requests to a locked child process, and the replies: a heading, rows, and
then warnings.

A *locked child* is a child process that runs queries within limits, with no access to files.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

import msgspec

from .errors import PgError, SqlState
from .variables import is_postgres


@dataclass(frozen=True, slots=True)
class StatementRequest:
    """A PostgreSQL client's statement, with its parameters and settings, for the child to run.

    parameter_types: an OID for each parameter, or 0 if the statement is to decide.
    values: each as the client sent it, and whether it is binary. None asks only for the heading.
    formats: of the result's columns; see `are_binary`.
    """

    text: str
    variables: Mapping[str, str]
    parameter_types: Sequence[int] = ()
    values: Sequence[tuple[bytes | None, bool]] | None = None
    formats: Sequence[int] = ()
    samples_all: bool = False

    @property
    def is_postgres(self) -> bool:
        return is_postgres(self.variables)


class PgColumn(msgspec.Struct, frozen=True):
    """A column of a result, as a RowDescription message gives it."""

    name: str
    oid: int
    size_bytes: int = -1
    modifier: int = -1


class ResultHeading(msgspec.Struct, frozen=True, tag=True):
    """The first reply to a statement: its columns, and the types of its parameters."""

    columns: list[PgColumn]
    parameter_types: list[int]
    reads_records: bool = False
    """Whether the statement reads a topic or a table."""
    column_types: dict[str, int] = {}
    """An OID by the full name of each column of a topic or table that the result lists or sends."""


class DataRows(msgspec.Struct, frozen=True, tag=True):
    """Some rows of a result, each encoded as a DataRow message."""

    messages: list[bytes]


class ResultWarning(msgspec.Struct, frozen=True, tag=True):
    """A warning that the client gets as a notice."""

    text: str


class ResultFailure(msgspec.Struct, frozen=True, tag=True):
    """A reply that carries a statement's error (`PgError`) from the child to the server."""

    state: SqlState
    message: str
    hint: str


ChildReply = ResultHeading | DataRows | ResultWarning | ResultFailure


def are_binary(formats: Sequence[int], count: int) -> list[bool]:
    """Whether each value is binary.

    A client sends no format for text, or one for all values, or one for each.
    """
    if len(formats) not in (0, 1, count) or not set(formats) <= {0, 1}:
        raise PgError(SqlState.PROTOCOL_VIOLATION, f"the format codes do not fit {count} values")
    return list(map(bool, formats)) if len(formats) == count else [any(formats)] * count
