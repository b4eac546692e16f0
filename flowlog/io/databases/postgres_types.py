"""SQL that finds a PostgreSQL column's base type, through any number of domains and arrays."""

from __future__ import annotations

from typing import Final

BASE_TYPE: Final = """
LATERAL (
    WITH RECURSIVE layer (id, modifier, is_array, depth) AS (
        SELECT atttypid, atttypmod, false, 0
        UNION ALL
        SELECT CASE t.typtype WHEN 'd' THEN t.typbasetype ELSE t.typelem END,
            CASE t.typtype WHEN 'd' THEN t.typtypmod ELSE modifier END,
            is_array OR t.typtype <> 'd', depth + 1
        FROM layer JOIN pg_type t ON t.oid = id
        WHERE t.typtype = 'd' OR t.typinput = 'array_in'::regproc
    )
    SELECT CASE WHEN is_array THEN t.typarray ELSE id END AS oid,
        CASE t.typtype WHEN 'e' THEN 'enum' ELSE format_type(id, modifier) END
            || CASE WHEN is_array THEN '[]' ELSE '' END AS spelled
    FROM layer JOIN pg_type t ON t.oid = id ORDER BY depth DESC LIMIT 1
) base
"""
"""A subquery for a column's base type.

To be joined to `pg_attribute`. `base.spelled` is what `schema.sql.type_of_postgres` takes.
"""
