"""`flowlog sql --listen`: the tables, columns and constant rows of a real PostgreSQL's catalogue.

`scripts/make_postgres_facts.py` writes them to a JSON file, which is read at the first use:

    "pg_catalog":      [["pg_am", 2601, "oid oid!,amname name!,..."], ...]
    "rows of pg_type": [[16, "bool", 11, ...], ...]

A schema lists each table's name, OID and columns. A view has no fixed OID. `!` means NOT NULL.
"""

from __future__ import annotations

import json
from functools import cache
from importlib.resources import files
from typing import Any, Final, NamedTuple

FILE_NAME: Final = "system_facts.json"
SCHEMAS: Final = ("pg_catalog", "information_schema")
_FIRST_VIEW_OID: Final = 12_000
_DUCKDB_TYPES: Final = {
    **{name: name for name in ("bool", "int2", "int4", "int8", "float4", "float8")},
    **{name: name for name in ("interval", "timestamptz")},
    **dict.fromkeys(("oid", "xid"), "int8"),
    "int2vector": "int2[]",
    "oidvector": "int8[]",
    "anyarray": "text[]",
    "numeric": "decimal(38, 0)",
}
"""All other types are text, such as `name`, `"char"` and `regproc`."""


class SystemColumn(NamedTuple):
    """A column of the catalogue, with the type that DuckDB has for it."""

    name: str
    duckdb_type: str
    is_required: bool


class SystemTable(NamedTuple):
    """A table or a view of the catalogue. `layout` has its columns as the file writes them."""

    schema: str
    oid: int
    layout: str

    @property
    def columns(self) -> list[SystemColumn]:
        return [
            SystemColumn(name, _duckdb_type(kind.removesuffix("!")), kind.endswith("!"))
            for name, kind in map(str.split, self.layout.split(","))
        ]


@cache
def system_tables() -> dict[str, SystemTable]:
    """The tables by name. No name is in both schemas."""
    listed: list[Any] = [(schema, *row) for schema in SCHEMAS for row in _facts()[schema]]
    return {
        name: SystemTable(schema, oid or number, layout)
        for number, (schema, name, oid, layout) in enumerate(listed, _FIRST_VIEW_OID)
    }


def constant_rows(name: str) -> list[list[Any]]:
    """The rows that are the same in every PostgreSQL. Most tables have none."""
    return _facts().get(f"rows of {name}", [])


@cache
def _facts() -> dict[str, list[list[Any]]]:
    return dict(json.loads(files(__package__).joinpath(FILE_NAME).read_bytes()))


def _duckdb_type(name: str) -> str:
    if name.startswith("_"):
        return f"{_duckdb_type(name[1:])}[]"
    return _DUCKDB_TYPES.get(name, "text")
