"""`flowlog sql --listen`: the part of PostgreSQL's catalogue that clients read to list schemas,
tables, columns and types.

Each table and function is made in the statement's own session, if the statement uses it. Its name
there starts with `PREFIX`, so that it is never taken for DuckDB's own catalogue.
"""

from __future__ import annotations

import re
import zlib
from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any, Final

from flowlog.errors import FlowlogError
from flowlog.streams.topology.graph.names import name_and_version

from ..catalog import MAIN, as_typed, quoted
from ..session import Query, Session
from .tokens import tokens, unquoted
from .types import BY_OID, pg_type, type_modifier
from .variables import is_postgres

PREFIX: Final = "sys$"
PUBLIC: Final = "public"
"""The schema of the topics in PostgreSQL's dialect."""
SCHEMAS: Final = ("pg_catalog", "information_schema")
_FIRST_OID: Final = 16_384
_USED: Final = re.compile(r"(?i)sys\$(\w+)")

_FILLED: Final = {
    "relations": "attrelid int8, relnamespace int8, table_schema text, table_name text, is_visible bool",
    "fields": "attrelid int8, attnum int2, attname text, atttypid int8, atttypmod int4",
    "types": "oid int8, typname text, sql_name text, typlen int2, typelem int8, typarray int8",
    "pg_settings": "name text, setting text",
}
EMPTY: Final = {
    "pg_am": "oid int8, amname text",
    "pg_attrdef": "oid int8, adrelid int8, adnum int2, adbin text",
    "pg_collation": "oid int8, collname text, collnamespace int8",
    "pg_constraint": "oid int8, conname text, connamespace int8, contype text, conrelid int8,"
    " contypid int8, conindid int8, confrelid int8, conkey int2[], confkey int2[]",
    "pg_description": "objoid int8, classoid int8, objsubid int4, description text",
    "pg_enum": "oid int8, enumtypid int8, enumsortorder real, enumlabel text",
    "pg_index": "indexrelid int8, indrelid int8, indisunique bool, indisprimary bool, indkey int2[]",
    "pg_inherits": "inhrelid int8, inhparent int8, inhseqno int4",
    "pg_range": "rngtypid int8, rngsubtype int8, rngmultitypid int8",
    "pg_tablespace": "oid int8, spcname text",
    **dict.fromkeys(
        (
            *("pg_depend", "pg_extension", "pg_foreign_table", "pg_indexes", "pg_matviews"),
            *("pg_opclass", "pg_policy", "pg_proc", "pg_publication", "pg_publication_namespace"),
            *("pg_publication_rel", "pg_rewrite", "pg_sequence", "pg_statistic_ext", "pg_trigger"),
            *("pg_views", "key_column_usage", "routines", "table_constraints", "views"),
        ),
        "oid int8",
    ),
}
"""What flowlog has none of. The columns are those that clients read through outer joins."""
_VIEWS: Final = {
    "pg_namespace": """select *, 10 nspowner, null::text[] nspacl from (
        select relnamespace oid, table_schema nspname from sys$relations
        union values (11, 'pg_catalog'), (12, 'information_schema'), (2200, sys$current_schema()))""",
    "pg_class": """select attrelid oid, table_name relname, relnamespace, 'r' relkind, 10 relowner,
        'p' relpersistence, 'd' relreplident, 0 relam, 0 reltype, 0 reloftype, 0 reltablespace,
        0 reltoastrelid, 0 relchecks, 0 relpages, -1::real reltuples, false relhasindex,
        false relhasrules, false relhastriggers, false relhassubclass, false relrowsecurity,
        false relforcerowsecurity, false relispartition, null::text relpartbound,
        null::text[] reloptions, null::text[] relacl from sys$relations""",
    "pg_attribute": """select f.*, typlen attlen, false attnotnull, false atthasdef,
        false attisdropped, '' attidentity, '' attgenerated, '' attcompression, 'p' attstorage,
        0 attcollation, -1 attstattarget, (typelem != 0)::int attndims, null::text[] attacl
        from sys$fields f join sys$types t on t.oid = atttypid""",
    "pg_type": """select * exclude (sql_name), 11 typnamespace, 10 typowner, 'b' typtype,
        ',' typdelim, 0 typrelid, 0 typbasetype, -1 typtypmod, 0 typcollation, 0 typndims,
        false typnotnull, null::text typdefault,
        if(typelem = 0, typname || 'in', 'array_in') typinput,
        if(typelem = 0, sys$io_name(typname) || 'recv', 'array_recv') typreceive,
        if(typelem = 0, sys$io_name(typname) || 'send', 'array_send') typsend from sys$types""",
    "pg_database": """select 1 oid, sys$current_database() datname, 10 datdba, 6 as encoding,
        'C' datcollate, 'C' datctype, 'c' datlocprovider, null::text daticulocale,
        true datallowconn, false datistemplate, null::text[] datacl""",
    "pg_roles": "select 10 oid, 'flowlog' rolname",
    "pg_tables": """select table_schema schemaname, table_name tablename, 'flowlog' tableowner
        from sys$relations""",
    "schemata": """select sys$current_database() catalog_name, nspname schema_name,
        'flowlog' schema_owner from sys$pg_namespace""",
    "tables": """select sys$current_database() table_catalog, table_schema, table_name,
        'BASE TABLE' table_type, 'NO' is_insertable_into from sys$relations""",
    "columns": """select sys$current_database() table_catalog, table_schema, table_name,
        attname column_name, attnum::int ordinal_position, null::text column_default,
        'YES' is_nullable, if(typelem = 0, sql_name, 'ARRAY') data_type,
        null::int character_maximum_length, (nullif(atttypmod, -1) - 4) >> 16 numeric_precision,
        (nullif(atttypmod, -1) - 4) & 65535 numeric_scale, 'pg_catalog' udt_schema,
        typname udt_name, 'NO' is_identity, 'NEVER' is_generated
        from sys$relations join sys$fields using (attrelid) join sys$types t on t.oid = atttypid
        order by table_schema, table_name, attnum""",
}
TABLES: Final = {*_VIEWS, *EMPTY, "pg_settings"}
_NO_TEXT: Final = "(a) as null::text, (a, b) as null::text, (a, b, c) as null::text"
_GRANTED: Final = (
    "(a, b) as lower(b) in ('select', 'usage'), (a, b, c) as lower(c) in ('select', 'usage')"
)
KEYWORD_FUNCTIONS: Final = {
    "current_schema": "() as getvariable('schema')",
    "current_catalog": "() as sys$current_database()",
    **dict.fromkeys(
        ("current_user", "session_user", "user"),
        "() as sys$current_setting('session_authorization')",
    ),
}
"""These are also called without parentheses."""
# An argument is used outside the subqueries, whose columns could hide those of the caller.
FUNCTIONS: Final = {
    **KEYWORD_FUNCTIONS,
    "version": """() as 'PostgreSQL ' || sys$current_setting('server_version')
        || ' (flowlog ' || sys$current_setting('flowlog_version') || ')'""",
    "current_database": "() as sys$current_setting('database')",
    "current_schemas": "(a) as if(a, ['pg_catalog'], []) || [sys$current_schema()]",
    "io_name": "(a) as if(regexp_matches(a, '^(date|time|interval|numeric|uuid|json)'), a || '_', a)",
    "current_setting": """(a, b := false) as coalesce(
        getvariable('settings')[lower(a)], if(b, null, error('this server has no setting ' || a)))""",
    "set_config": "(a, b, c) as if(sys$current_setting(a) = b, b, error('use SET to change ' || a))",
    "format_type": """(a, b) as (select map(list(oid), list(sql_name)) from sys$types)[a::int8]
        || if(b > 0, format('({},{})', (b - 4) >> 16, (b - 4) & 65535), '')""",
    "to_regtype": """(a) as coalesce(try_cast(a::text as int8),
        (select map(list(typname), list(oid)) from sys$types)[a::text],
        (select map(list(sql_name), list(oid)) from sys$types)[a::text])""",
    "to_regclass": """(a) as coalesce(try_cast(a::text as int8), (select map(list(n), list(attrelid)) from (
        select [table_schema, table_name] n, attrelid from sys$relations union all
        select [table_name], attrelid from sys$relations where is_visible))[sys$parse_ident(a::text)])""",
    "regclass_name": "(a) as (select map(list(attrelid), list(table_name)) from sys$relations)[a]",
    "pg_table_is_visible": "(a) as list_contains((select list(attrelid) from sys$relations where is_visible), a)",
    "pg_type_is_visible": "(a) as true",
    "pg_collation_is_visible": "(a) as true",
    "pg_is_in_recovery": "() as false",
    "pg_get_userbyid": "(a) as 'flowlog'",
    "pg_encoding_to_char": "(a) as 'UTF8'",
    "has_schema_privilege": _GRANTED,
    "has_table_privilege": _GRANTED,
    "array_lower": "(a, b) as if(len(a) > 0, 1, null)",
    "array_upper": "(a, b) as nullif(len(a), 0)",
    "quote_ident": """(a) as if(regexp_full_match(a, '[a-z_][a-z0-9_]*') and a not in (
        select keyword_name from duckdb_keywords() where keyword_category in ('reserved', 'type_function')
        ), a, '"' || replace(a, '"', '""') || '"')""",
    "parse_ident": """(a) as [if(part[1] = '"', replace(part[2:-2], '""', '"'), lower(part))
        for part in regexp_extract_all(a, '("[^"]*")+|[^.]+')]""",
    **dict.fromkeys(
        (
            *("col_description", "obj_description", "shobj_description", "pg_get_constraintdef"),
            *("pg_get_expr", "pg_get_indexdef", "pg_get_serial_sequence", "pg_get_viewdef"),
            *("pg_size_pretty", "pg_table_size", "pg_total_relation_size"),
        ),
        _NO_TEXT,
    ),
}


def may_use_system(text: str) -> bool:
    """A quick test. `system_queries.translate` decides."""
    before = ""
    for token in tokens(text):
        word = "" if token[0][0] == "'" else unquoted(token[0])
        is_call = (word == "(" and before in FUNCTIONS) or word in KEYWORD_FUNCTIONS.keys() - {
            "user"
        }
        if is_call or word in SCHEMAS or word.startswith("pg_"):
            return True
        before = word
    return False


def used_names(text: str) -> set[str]:
    """The names of the catalogue's tables and functions in a translated statement."""
    return set(map(str.lower, _USED.findall(text)))


class SystemTables:
    """The catalogue for one statement. It lists what SHOW TABLES lists."""

    def __init__(self, session: Session, variables: Mapping[str, str]) -> None:
        self._session, self._connection = session, session.connection
        self._variables = variables
        self._made: set[str] = set()
        self._schema = PUBLIC if is_postgres(variables) else MAIN

    def create(self, text: str) -> None:
        """Make what a translated statement uses. The tables have no rows yet."""
        if not self._made:  # The arguments of a table function cannot have a subquery.
            names, values = list(self._variables), list(self._variables.values())
            self._connection.execute("set variable settings = map(?, ?)", [names, values])
            self._connection.execute("set variable schema = ?", [self._schema])
        for name in sorted(used_names(text)):
            if name in self._made:
                continue
            self._made.add(name)
            if body := FUNCTIONS.get(name):
                self.create(body)
                self._connection.execute(f"create macro {PREFIX}{name}{body}")
            elif body := _VIEWS.get(name):
                self.create(body)
                self._connection.execute(f"create view {PREFIX}{name} as {body}")
            elif body := (_FILLED | EMPTY).get(name):
                self._connection.execute(f"create table {PREFIX}{name} ({body})")

    def fill(self, query: Query, columns_condition: str) -> None:
        """Only the topics and tables that meet the condition are opened to find their columns."""
        self._insert("pg_settings", list(self._variables.items()))
        types = [
            (
                oid,
                kind.name,
                kind.sql_name,
                kind.size_bytes,
                kind.element.oid if kind.element else 0,
                kind.array_oid,
            )
            for oid, kind in BY_OID.items()
        ]
        self._insert("types", types)
        if self._made & {"relations", "fields"}:
            self.create(f"{PREFIX}relations")
            self._insert("relations", _relations(list(query.catalog.places()), self._schema))
        if "fields" in self._made:
            self._fill_columns(query, columns_condition)

    def _fill_columns(self, query: Query, condition: str) -> None:
        text = (
            "select attrelid, table_schema, table_name"
            f" from (select *, table_name relname from {PREFIX}relations) where {condition}"
        )
        with self._session.query(text) as listing, listing.run("typed") as result:
            wanted = [row.values() for batch in result.batches() for row in batch.to_pylist()]
        for oid, shown_schema, name in wanted:
            schema = MAIN if shown_schema == self._schema else shown_schema
            try:
                self._insert("fields", self._columns(oid, quoted(schema, name), query))
            except FlowlogError as error:
                if len(wanted) == 1 or error.code not in ("NOT_ALLOWED", "INVALID_RECORD"):
                    raise
                shown = as_typed(schema, name)
                query.watch.warnings[shown] = f"the columns of {shown} are not listed: {error}"

    def _columns(self, oid: int, name: str, asking: Query) -> list[tuple[Any, ...]]:
        with self._session.query(f"describe {name}") as query, query.run("text") as result:
            rows = [row for batch in result.batches() for row in batch.to_pylist()]
        asking.watch.warnings |= query.watch.warnings
        kinds = {row["column_name"]: self._connection.sqltype(row["column_type"]) for row in rows}
        return [
            (oid, number, column, pg_type(kind).oid, type_modifier(kind))
            for number, (column, kind) in enumerate(kinds.items(), 1)
        ]

    def _insert(self, table: str, rows: Sequence[tuple[Any, ...]]) -> None:
        if rows and table in self._made:
            columns = ", ".join(["unnest(?)"] * len(rows[0]))
            values = list(map(list, zip(*rows, strict=True)))
            self._connection.execute(f"insert into {PREFIX}{table} select {columns}", values)


def _relations(places: list[tuple[str, str]], topic_schema: str) -> list[tuple[Any, ...]]:
    """An app's table is visible if its name alone stands for it."""
    taken: set[int] = set()

    def oid(*names: str) -> int:
        """Derive an OID from the name, since a client passes it from one statement to the next."""
        number = _FIRST_OID + (zlib.crc32(quoted(*names).encode()) >> 2)
        while number in taken:
            number += 1
        taken.add(number)
        return number

    schemas = {name: oid(name) for name in dict(places)} | {MAIN: 2200}
    plain = {name for name in schemas if name_and_version(name)[1] == 1}
    counts = Counter(name.lower() for schema, name in places if schema in plain)
    return [
        (
            oid(schema, name),
            schemas[schema],
            topic_schema if schema == MAIN else schema,
            name,
            schema == MAIN or (schema in plain and counts[name.lower()] == 1),
        )
        for schema, name in places
    ]
