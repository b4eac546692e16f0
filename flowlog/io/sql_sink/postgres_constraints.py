"""SQL sink: finds PostgreSQL's foreign keys to a table, and the constraints that each batch must meet."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import psycopg

from .dialect import ForeignKey, Target

_FOREIGN_KEYS: Final = """
WITH own AS (
    SELECT to_regclass(%(table)s) UNION SELECT relid FROM pg_partition_tree(to_regclass(%(table)s))
)
SELECT relname::text, conrelid::regclass::text,
    ARRAY(SELECT attname::text FROM unnest(conkey) WITH ORDINALITY AS part (number, place)
        JOIN pg_attribute ON attrelid = conrelid AND attnum = number ORDER BY place),
    ARRAY(SELECT attname::text FROM unnest(confkey) WITH ORDINALITY AS part (number, place)
        JOIN pg_attribute ON attrelid = confrelid AND attnum = number ORDER BY place),
    confdeltype NOT IN ('a', 'r'),
    has_schema_privilege(relnamespace, 'USAGE') AND has_table_privilege(conrelid, 'SELECT')
        AND NOT row_security_active(conrelid),
    conrelid IN (TABLE own)
FROM pg_constraint found JOIN pg_class ON pg_class.oid = conrelid
WHERE confrelid IN (TABLE own) AND NOT EXISTS (
    SELECT FROM pg_constraint whole WHERE whole.oid = found.conparentid AND whole.conrelid <> found.conrelid
)
"""
"""A table that is partitioned stands for its partitions, which the user may read only through it."""
_DEFERRABLE: Final = """
WITH staged_tables AS (SELECT to_regclass(name)::oid FROM unnest(%s::text[]) AS name)
SELECT connamespace::regnamespace || '.' || quote_ident(conname),
    bool_or(conrelid <> confrelid AND conrelid IN (TABLE staged_tables) AND confrelid IN (TABLE staged_tables))
FROM pg_constraint
WHERE condeferrable AND conparentid = 0 AND has_schema_privilege(connamespace, 'USAGE')
    AND NOT pg_is_other_temp_schema(connamespace)
GROUP BY 1
"""
"""Each name, and whether it is that of a foreign key between two of the given tables."""


def foreign_keys(driver: psycopg.Connection[Any], target: Target) -> list[ForeignKey]:
    return [ForeignKey(*row) for row in driver.execute(_FOREIGN_KEYS, {"table": target.quoted})]


def batch_constraints(driver: psycopg.Connection[Any], staged_targets: Sequence[Target]) -> str:
    """The deferrable constraints that a batch must meet, for SET CONSTRAINTS; "" if there are none.

    A staged output's sinks write side by side, so a foreign key between their tables holds only at its end.
    """
    tables = sorted({target.quoted for target in staged_targets})
    if len(tables) < 2:
        return "ALL"
    waits = dict(driver.execute(_DEFERRABLE, [tables]).fetchall())
    if not any(waits.values()):
        return "ALL"
    return ", ".join(name for name, is_waiting in waits.items() if not is_waiting)
