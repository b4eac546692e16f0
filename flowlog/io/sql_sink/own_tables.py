"""SQL sink: defines the bookkeeping tables that it keeps in the user's database.

They hold Kafka offsets, the app's spellings of keys that the database may find equal, and the
records that wait for a unique value to become free. They are stored formats.
"""

from __future__ import annotations

from typing import Any, Final

import sqlalchemy as sa

OFFSETS_TABLE: Final = "flowlog_offsets"
KEYS_TABLE: Final = "flowlog_keys"
POSTPONED_TABLE: Final = "flowlog_postponed"
_DIGESTS_PER_QUERY: Final = 900
"""SQLite before 3.32 takes 999 parameters."""


def _text(length: int) -> sa.Text:
    """A type for text. MySQL indexes only text of a limited length, and ignores case by default."""
    return sa.Text().with_variant(sa.String(length, collation="utf8mb4_bin"), "mysql")


def offsets_table(schema: str | None) -> sa.Table:
    return sa.Table(
        OFFSETS_TABLE,
        sa.MetaData(schema),
        sa.Column("sink", _text(600), primary_key=True),
        sa.Column("table_name", _text(64), primary_key=True),
        sa.Column("partition", sa.Integer, primary_key=True, autoincrement=False),
        sa.Column("next_offset", sa.BigInteger, nullable=False),
    )


def keys_table(schema: str | None) -> sa.Table:
    return sa.Table(
        KEYS_TABLE,
        sa.MetaData(schema),
        sa.Column("digest", _text(32), primary_key=True),
        sa.Column("table_name", _text(64), nullable=False),
        sa.Column("spelling", _text(8000), nullable=False),
    )


def postponed_table(schema: str | None) -> sa.Table:
    return sa.Table(
        POSTPONED_TABLE,
        sa.MetaData(schema),
        sa.Column("digest", _text(32), primary_key=True),
        sa.Column("sink", _text(600), nullable=False),
        sa.Column("table_name", _text(64), nullable=False),
        sa.Column("partition", sa.Integer, nullable=False),
        sa.Column("next_offset", sa.BigInteger, nullable=False),
        sa.Column("record", sa.LargeBinary(1 << 30), nullable=False),
    )


def exists(connection: sa.Connection, table: sa.Table) -> bool:
    return sa.inspect(connection).has_table(table.name, table.schema)


def with_digests(table: sa.Table, digests: list[str]) -> list[sa.ColumnElement[Any]]:
    """Conditions that together match these digests, each short enough for one statement."""
    starts = range(0, len(digests), _DIGESTS_PER_QUERY)
    return [table.c.digest.in_(digests[start : start + _DIGESTS_PER_QUERY]) for start in starts]
