"""Lets a table's sink connector decode rows that were written before the table's type was migrated.

The sink's topic may still hold such rows, so a header says which type a row has.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any, Final

from flowlog.streams.records import Headers

from .migrations import StateMigration, migrating_decoder
from .nodes import StoreNode

MIGRATED_HEADER: Final = "flowlog.migrated"
"""The id of the last migration that a row's writer had; for a join, one header for each table."""


class SupersededRowError(Exception):
    """The error for an unreadable row of a derived table.

    The topic gets its key again when the parent is migrated.
    """


def migrated_headers(table: StoreNode) -> Headers:
    """Empty unless the table has migrations, or is derived from one that has."""
    return [(MIGRATED_HEADER, chain[-1].id.encode()) for chain in _chains(table)]


def sink_decoder(table: StoreNode | None) -> Callable[[bytes, Any], Any] | None:
    """A function of a value and its headers; None if all rows have the current type."""
    if table is None or not _chains(table):
        return None
    return _migrating(table) if table.migrations else _skipping(table)


def _chains(table: StoreNode) -> list[list[StateMigration]]:
    if table.migrations:
        return [table.migrations]
    return [chain for parent in dict.fromkeys(table.tables_read) for chain in _chains(parent)]


def _migrating(table: StoreNode) -> Callable[[bytes, Any], Any]:
    chain = table.migrations
    decoders = [migrating_decoder(table.name, chain[index:]) for index in range(len(chain))]
    decoders.append(lambda values: list(map(table.result_serde.decode, values)))
    after = {
        migration.id.encode(): later for migration, later in zip(chain, decoders[1:], strict=True)
    }

    def decode(value: bytes, headers: Any) -> Any:
        known = after.get(dict(headers).get(MIGRATED_HEADER, b""))
        return (known or decoders[_first_reader(chain, value)])([value])[0]

    return decode


def _first_reader(chain: Sequence[StateMigration], value: bytes) -> int:
    for index, migration in enumerate(chain):
        with suppress(Exception):  # A serde may raise anything on a value of another type.
            migration.old.decode(value)
            return index
    return len(chain)


def _skipping(table: StoreNode) -> Callable[[bytes, Any], Any]:
    current = [id_ for _, id_ in migrated_headers(table)]
    known = {migration.id.encode() for chain in _chains(table) for migration in chain}

    def decode(value: bytes, headers: Any) -> Any:
        try:
            return table.result_serde.decode(value)
        except Exception as error:
            row_ids = [id_ for name, id_ in headers if name == MIGRATED_HEADER]
            # A window that has expired is not written again.
            if row_ids != current and known.issuperset(row_ids) and table.window_of_rows is None:
                raise SupersededRowError from error
            raise

    return decode
