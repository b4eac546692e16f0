"""The protocol for sinks whose database table is referenced by foreign keys.

Deleting its rows only to write them again would cascade.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, Protocol, runtime_checkable

from .protocols import SinkWriter

RESET_HEADER: Final = ("flowlog.reset", b"1")
"""Marks a delete that a reset has written, for a row that will probably be computed again."""


@runtime_checkable
class ReferencedWriter(Protocol):
    """An open sink whose target can have foreign keys."""

    def referring_tables(self) -> Sequence[str]:
        """The other tables that have a foreign key to the target."""
        ...


def tables_referring_to(writer: SinkWriter) -> Sequence[str]:
    return writer.referring_tables() if isinstance(writer, ReferencedWriter) else ()
