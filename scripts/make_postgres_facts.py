"""Write what a real PostgreSQL says of its catalogue, for `flowlog sql --listen`.

    source scripts/conda.sh; older_postgres
    .venv-test/bin/python -m scripts.make_postgres_facts

It starts a temporary server, which must have the major version that flowlog announces.
`flowlog/sql/postgres/system_facts.py` describes the file.
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any, Final

import psycopg

from flowlog.sql.postgres.system_facts import FILE_NAME
from flowlog.sql.postgres.types import BY_OID
from flowlog.sql.postgres.variables import MAJOR_VERSION
from tests.servers.postgres import PostgresServer

FILE: Final = Path(__file__).parent.parent / "flowlog" / "sql" / "postgres" / FILE_NAME

# Higher OIDs than 9999 are given out by initdb, and differ between builds.
_TABLES: Final = """
    select relname, case when c.oid < 10000 then c.oid::int end, string_agg(
        attname || ' ' || coalesce(base.typname, t.typname) || case when attnotnull then '!' else '' end,
        ',' order by attnum)
    from pg_class c
    join pg_attribute on attrelid = c.oid and attnum > 0
    join pg_type t on t.oid = atttypid
    left join pg_type base on base.oid = t.typbasetype
    where relnamespace = %s::regnamespace and relkind in ('r', 'v') and relname !~ '^_'
    group by c.oid, relname order by relname
"""
_ROWS: Final = {
    "pg_tablespace": "select * from pg_tablespace where spcname = 'pg_default'",
    "pg_type": "select * from pg_type where oid = any(%(types)s) order by oid",
    "type_sizes": """select oid,
        information_schema._pg_char_octet_length(oid, -1),
        information_schema._pg_numeric_precision(oid, -1),
        information_schema._pg_numeric_precision_radix(oid, -1),
        information_schema._pg_numeric_scale(oid, -1),
        information_schema._pg_datetime_precision(oid, -1)
        from pg_type where oid = any(%(types)s) order by oid""",
    "pg_get_keywords": "select word, catcode, barelabel from pg_get_keywords() order by word",
}


def facts_text(url: str) -> str:
    """The file's text, from the server at this URL."""
    with psycopg.connect(url) as connection:
        if (major := connection.info.server_version // 10_000) != MAJOR_VERSION:
            raise SystemExit(f"this is PostgreSQL {major}, but flowlog announces {MAJOR_VERSION}")
        sections = {
            schema: connection.execute(_TABLES, [schema]).fetchall()
            for schema in ("pg_catalog", "information_schema")
        }
        for name, query in _ROWS.items():
            rows = connection.execute(query, {"types": list(BY_OID)}).fetchall()
            sections[f"rows of {name}"] = rows
    return "{\n" + ",\n".join(_section(*item) for item in sections.items()) + "\n}\n"


def _section(name: str, rows: list[tuple[Any, ...]]) -> str:
    """Each row has a line, so that a diff shows what has changed."""
    lines = ",\n".join(json.dumps(row, separators=(",", ":")) for row in rows)
    return f'"{name}":[\n{lines}\n]'


def main() -> None:
    with PostgresServer() as server:
        FILE.write_text(facts_text(server.url))


if __name__ == "__main__":
    main()
