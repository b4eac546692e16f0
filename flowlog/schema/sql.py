"""Maps flowlog's `DataType` to the column types of PostgreSQL, SQLite and MySQL, for connectors.

MariaDB counts as MySQL. PostgreSQL's types are also mapped back.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Final

from .model import ANY_JSON, DataType, Kind

SQLITE_DIGITS: Final = 15
"""SQLite's numbers keep so many digits."""
SQLITE_SCALE: Final = 4
"""A decimal that may have more digits is still a number if it has at most so many places, as amounts
of money do. The sink then stores the rare longer value as text. Any other decimal is text."""
_IN_POSTGRES, _IN_SQLITE, _IN_MYSQL = range(3)
_COLUMN_TYPES: Final[dict[Kind, tuple[str, str, str]]] = {
    "bool": ("BOOLEAN", "BOOLEAN", "BOOLEAN"),
    "int": ("BIGINT", "INTEGER", "BIGINT"),
    "float": ("DOUBLE PRECISION", "REAL", "DOUBLE"),
    "decimal": ("NUMERIC", "TEXT", "DECIMAL(65,30)"),
    "text": ("TEXT", "TEXT", "LONGTEXT"),
    "bytes": ("BYTEA", "BLOB", "LONGBLOB"),
    "uuid": ("UUID", "TEXT", "VARCHAR(36)"),
    "date": ("DATE", "DATE", "DATE"),
    "time": ("TIME", "TIME", "TIME(6)"),
    "datetime": ("TIMESTAMP WITH TIME ZONE", "DATETIME", "DATETIME(6)"),
    "duration": ("INTERVAL", "INTEGER", "BIGINT"),  # in microseconds
    "json": ("JSONB", "TEXT", "JSON"),
}
"""In PostgreSQL, in SQLite, and in MySQL."""
_TEXT: Final = ("text", "character varying")
POSTGRES_HOLDERS: Final[Mapping[Kind, Sequence[str]]] = {
    "int": ("smallint", "integer", "bigint", "numeric"),
    "float": ("double precision", "real", "numeric"),
    "text": (*_TEXT, "character", "citext", "enum", "inet", "cidr", "macaddr", "xml", "interval"),
    "bool": ("boolean",),
    "bytes": ("bytea",),
    "decimal": ("numeric",),
    "date": ("date",),
    "time": ("time without time zone", "time with time zone"),
    "duration": ("interval",),
    "datetime": ("timestamp with time zone", "timestamp without time zone"),
    "uuid": ("uuid", *_TEXT),
    "json": ("json", "jsonb", *_TEXT),
}
"""The columns of an existing table that take each kind."""
_MYSQL_TEXT: Final = ("char", "varchar", "tinytext", "text", "mediumtext", "longtext")
MYSQL_HOLDERS: Final[Mapping[Kind, Sequence[str]]] = {
    "int": ("tinyint", "smallint", "mediumint", "int", "bigint", "decimal"),
    "float": ("double", "decimal"),
    "text": (*_MYSQL_TEXT, "enum"),
    "bool": ("tinyint", "bit"),
    "bytes": ("binary", "varbinary", "tinyblob", "blob", "mediumblob", "longblob"),
    "decimal": ("decimal",),
    "date": ("date",),
    "time": ("time",),
    "duration": ("bigint",),
    "datetime": ("datetime", "timestamp"),
    "uuid": ("uuid", *_MYSQL_TEXT),
    "json": ("json", *_MYSQL_TEXT),
}
_POSTGRES: Final = {
    "boolean": DataType("bool"),
    "smallint": DataType("int", bits=16),
    "integer": DataType("int", bits=32),
    "bigint": DataType("int", bits=64),
    "real": DataType("float", bits=32),
    "double precision": DataType("float"),
    "numeric": DataType("decimal"),
    "bytea": DataType("bytes"),
    "uuid": DataType("uuid"),
    "date": DataType("date"),
    "time without time zone": DataType("time", has_zone=False),
    "time with time zone": DataType("time", has_zone=True),
    "timestamp without time zone": DataType("datetime", has_zone=False),
    "timestamp with time zone": DataType("datetime", has_zone=True),
    "interval": DataType("duration"),
    **dict.fromkeys(("json", "jsonb"), ANY_JSON),
}
_SIZES: Final = re.compile(r"\(([-\d,]+)\)")


def postgres_type(described: DataType) -> str:
    """The type of a new column."""
    match described:
        case DataType("datetime", has_zone=False):
            return "TIMESTAMP WITHOUT TIME ZONE"
        case DataType("time", has_zone=True):
            return "TIME WITH TIME ZONE"
        case DataType("int", bits=64, is_unsigned=True):
            return "NUMERIC(20,0)"
    return _COLUMN_TYPES[described.column_kind][_IN_POSTGRES]


def sqlite_type(described: DataType) -> str:
    """The type of a new column."""
    precision = described.precision or 0
    scale = described.scale or 0
    is_short = precision <= SQLITE_DIGITS or scale <= SQLITE_SCALE
    if precision > 0 and is_short and 0 <= scale <= precision:
        return "NUMERIC"
    return _COLUMN_TYPES[described.column_kind][_IN_SQLITE]


def mysql_type(described: DataType, *, key_length: int | None = None) -> str:
    """The type of a new column. Text and bytes in a primary key need a `key_length`."""
    kind = described.column_kind
    if key_length and kind in ("text", "json", "bytes"):
        return f"{'VARBINARY' if kind == 'bytes' else 'VARCHAR'}({key_length})"
    if (kind, described.bits, described.is_unsigned) == ("int", 64, True):
        return "BIGINT UNSIGNED"
    return _COLUMN_TYPES[kind][_IN_MYSQL]


def split_sizes(spelled: str) -> tuple[str, list[int]]:
    """A column's type without its parentheses, and the numbers in them."""
    found = _SIZES.search(spelled)
    return _SIZES.sub("", spelled), list(map(int, found[1].split(","))) if found else []


def type_of_postgres(spelled: str) -> DataType:
    """The type of a column, as `format_type` spells it. Any other type, such as `inet`, is text."""
    if spelled.endswith("[]"):
        return DataType("list", items=(type_of_postgres(spelled[:-2]).optional(),))
    name, sizes = split_sizes(spelled)
    described = _POSTGRES.get(
        "interval" if name.startswith("interval ") else name, DataType("text")
    )
    if described.kind == "decimal" and sizes:
        return replace(described, precision=sizes[0], scale=[*sizes, 0][1])
    return described
