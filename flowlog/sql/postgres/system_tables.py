"""`flowlog sql --listen`: the rows and functions of PostgreSQL's catalogue, which clients read to
list schemas, tables, columns and types.

`system_facts` has the tables and their columns. Those that get no rows here are empty.

Each table and function is made in the statement's own session, if the statement uses it. Its name
there starts with `PREFIX`, so that it is never taken for DuckDB's own catalogue.
"""

from __future__ import annotations

import re
import zlib
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime, timedelta
from typing import Any, Final
from zoneinfo import ZoneInfo

from flowlog.errors import FlowlogError
from flowlog.streams.topology.graph.names import name_and_version

from ..catalog import MAIN, as_typed, quoted
from ..session import Query, Session
from .search_path import SearchPath
from .system_facts import SCHEMAS, SystemColumn, constant_rows, system_tables
from .tokens import tokens, unquoted
from .types import BY_OID, pg_type, type_modifier
from .variables import PUBLIC, is_postgres, time_zones

PREFIX: Final = "sys$"
KEYWORDS: Final = "pg_get_keywords"
"""A function that returns rows. Here it is a table."""
_FIRST_OID: Final = 16_384
_USED: Final = re.compile(r"(?i)sys\$(\w+)")
_DUCKDB_KEYWORDS: Final = """select keyword_name, case keyword_category
    when 'reserved' then 'R' when 'type_function' then 'T' else 'U' end, null from duckdb_keywords()"""

_HELPERS: Final = {
    "relations": "attrelid int8, relnamespace int8, table_schema text, table_name text, is_visible bool",
    "fields": "attrelid int8, attnum int2, attname text, atttypid int8, atttypmod int4",
    "own_tables": "oid int8, table_schema text, table_name text",
    "type_names": "oid int8, typname text, sql_name text",
    "type_sizes": "oid int8, octets int4, digits int4, radix int4, scale int4, fraction int4",
    "keywords": "word text, catcode text, barelabel bool",
    "settings": "name text, setting text",
    "time_zones": "name text, abbrev text, offset_s int4, is_dst bool",
}
"""The tables that `SystemTables.fill` fills, from which the views and functions read."""
_GRANT: Final = """'flowlog' grantor, sys$current_user() grantee, 'SELECT' privilege_type,
    'NO' is_grantable"""
_VIEWS: Final = {
    "pg_namespace": """select *, 10 nspowner from (
        select relnamespace oid, table_schema nspname from sys$relations
        union values (11, 'pg_catalog'), (12, 'information_schema'), (2200, getvariable('topics')))""",
    "pg_class": """select attrelid oid, table_name relname, relnamespace, 'r' relkind, 10 relowner,
        'p' relpersistence, 'd' relreplident, true relispopulated, -1 reltuples, null relnatts,
        [regexp_replace(replace(sys$current_user(), '"', '""'), '.*[^[:word:]].*', '"\\0"') || '=r/flowlog'] relacl
        from sys$relations""",
    "pg_attribute": """select f.*, typlen attlen, typbyval attbyval, typalign attalign,
        typstorage attstorage, typcollation attcollation, (typcategory = 'A')::int attndims,
        -1 attstattarget, -1 attcacheoff, true attislocal
        from sys$fields f join sys$pg_type t on t.oid = atttypid""",
    "pg_database": """select 1 oid, sys$current_database() datname, 10 datdba, 6 as encoding,
        'C' datcollate, 'C' datctype, 'c' datlocprovider, true datallowconn, -1 datconnlimit,
        1663 dattablespace""",
    "pg_authid": """select if(rolname = 'flowlog', 10, 16383) oid, rolname, true rolinherit,
        rolname = sys$current_user() rolcanlogin, -1 rolconnlimit
        from (select 'flowlog' rolname union select sys$current_user()) order by oid""",
    "pg_roles": "from sys$pg_authid",
    "pg_user": """select rolname usename, oid usesysid, false usecreatedb, false usesuper,
        false userepl, false usebypassrls from sys$pg_authid where rolcanlogin""",
    "pg_tables": """select table_schema schemaname, table_name tablename, 'flowlog' tableowner,
        false hasindexes, false hasrules, false hastriggers, false rowsecurity from sys$relations""",
    "pg_settings": "from sys$settings",
    "pg_timezone_names": "select name, abbrev, to_seconds(offset_s) utc_offset, is_dst from sys$time_zones",
    KEYWORDS: """select *, map {
            'U': 'unreserved', 'C': 'unreserved (cannot be function or type name)',
            'T': 'reserved (can be function or type name)', 'R': 'reserved'}[catcode] catdesc,
        map {true: 'can be bare label', false: 'requires AS'}[barelabel] baredesc from sys$keywords""",
    "information_schema_catalog_name": "select sys$current_database() catalog_name",
    "enabled_roles": "select sys$current_user() role_name",
    "schemata": """select sys$current_database() catalog_name, nspname schema_name,
        'flowlog' schema_owner from sys$pg_namespace""",
    "tables": """select sys$current_database() table_catalog, table_schema, table_name,
        'BASE TABLE' table_type, 'NO' is_insertable_into, 'NO' is_typed from sys$relations""",
    "columns": """select sys$current_database() table_catalog, table_schema, table_name,
        attname column_name, attnum ordinal_position, attnum dtd_identifier, 'YES' is_nullable,
        if(sql_name like '%[]', 'ARRAY', sql_name) data_type, octets character_octet_length,
        coalesce((nullif(atttypmod, -1) - 4) >> 16, digits) numeric_precision,
        coalesce((nullif(atttypmod, -1) - 4) & 65535, scale) numeric_scale,
        radix numeric_precision_radix, fraction datetime_precision,
        sys$current_database() udt_catalog, 'pg_catalog' udt_schema, typname udt_name,
        'NO' is_self_referencing, 'NO' is_identity, 'NO' identity_cycle, 'NEVER' is_generated,
        'NO' is_updatable
        from sys$relations join sys$fields using (attrelid)
        join sys$type_names t on t.oid = atttypid join sys$type_sizes s on s.oid = atttypid
        order by table_schema, table_name, attnum""",
    **dict.fromkeys(
        ("table_privileges", "role_table_grants"),
        f"select table_catalog, table_schema, table_name, {_GRANT}, 'YES' with_hierarchy from sys$tables",
    ),
    **dict.fromkeys(
        ("column_privileges", "role_column_grants"),
        f"select table_catalog, table_schema, table_name, column_name, {_GRANT} from sys$columns",
    ),
}
"""The rows that describe flowlog. `_default` has the value of a column that a query leaves out."""
COLUMN_TABLES: Final = {
    name for name, body in _VIEWS.items() if re.search(r"sys\$(fields|columns)\b", body)
}
"""The tables with a row for each column of a topic or table."""


def _privilege(find: str, granted: str, *, of_column: bool = False) -> str:
    """A function such as `has_table_privilege`, whose first argument may be a user.

    It is null for an object that `find` does not find, and for another user, whose ACLs are unknown.
    """
    arguments = "a, c, b" if of_column else "a, b"
    test = f"regexp_matches(b, '(?i)(^|,) *({granted}) *(,|$)')"
    result = f"if({find} is null, null, {test})"
    is_known = "u::text in (sys$current_user(), 'flowlog', '10', '16383')"
    return f"({arguments}) as {result}, (u, {arguments}) as if({is_known}, {result}, null)"


def _always_null(kind: str) -> str:
    return ", ".join(f"({names}) as null::{kind}" for names in ("a", "a, b", "a, b, c"))


KEYWORD_FUNCTIONS: Final = {
    "current_schema": "() as getvariable('path')[1]",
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
    "current_schemas": "(a) as if(a, ['pg_catalog'], []) || getvariable('path')",
    "current_setting": """(a, b := false) as coalesce(
        getvariable('settings')[lower(a)], if(b, null, error('this server has no setting ' || a)))""",
    "set_config": "(a, b, c) as if(sys$current_setting(a) = b, b, error('use SET to change ' || a))",
    "format_type": """(a, b) as (select map(list(oid), list(sql_name)) from sys$type_names)[a::int8]
        || if(b > 0, format('({},{})', (b - 4) >> 16, (b - 4) & 65535), '')""",
    "to_regtype": """(a) as coalesce(try_cast(a::text as int8),
        (select map(list(typname), list(oid)) from sys$type_names)[a::text],
        (select map(list(sql_name), list(oid)) from sys$type_names)[a::text])""",
    "to_regclass": """(a) as coalesce(try_cast(a::text as int8), (select map(list(n), list(oid)) from (
        select n, max(oid) oid from (
            select [table_schema, table_name] n, attrelid oid from sys$relations union all
            select [table_name], attrelid from sys$relations where is_visible union all
            select [table_schema, table_name], oid from sys$own_tables union all
            select [table_name], oid from sys$own_tables where table_schema = 'pg_catalog')
        group by n))[sys$parse_ident(a::text)])""",
    "regclass_name": """(a) as (select map(list(oid), list(table_name)) from (
        select attrelid oid, table_name from sys$relations union all
        select oid, table_name from sys$own_tables))[a]""",
    "to_regnamespace": """(a) as coalesce(try_cast(a::text as int8),
        (select map(list([nspname]), list(oid)) from sys$pg_namespace)[sys$parse_ident(a::text)])""",
    "regnamespace_name": "(a) as (select map(list(oid), list(nspname)) from sys$pg_namespace)[a]",
    "pg_table_is_visible": "(a) as list_contains((select list(attrelid) from sys$relations where is_visible), a)",
    "pg_type_is_visible": "(a) as true",
    "pg_collation_is_visible": "(a) as true",
    "pg_is_in_recovery": "() as false",
    "pg_my_temp_schema": "() as 0::int8",
    "pg_is_other_temp_schema": "(a) as false",
    "pg_tablespace_location": "(a) as ''",
    "pg_get_userbyid": "(a) as if(a = 16383, sys$current_user(), 'flowlog')",
    "pg_encoding_to_char": "(a) as 'UTF8'",
    "has_database_privilege": _privilege("a", "connect"),
    "has_schema_privilege": _privilege(
        "coalesce(sys$to_regnamespace(sys$quote_ident(a::text)), try_cast(a::text as int8))",
        "usage",
    ),
    "has_table_privilege": _privilege("sys$to_regclass(a)", "select"),
    "has_any_column_privilege": _privilege("sys$to_regclass(a)", "select"),
    "has_column_privilege": _privilege("sys$to_regclass(a)", "select", of_column=True),
    "has_type_privilege": _privilege("sys$to_regtype(a)", "usage"),
    "pg_size_pretty": """(a) as if(a is null, null::text,
        error('pg_size_pretty of a number is not supported in this query'))""",
    "array_lower": "(a, b) as if(len(a) > 0, 1, null)",
    "array_upper": "(a, b) as nullif(len(a), 0)",
    "quote_ident": """(a) as if(regexp_full_match(a, '[a-z_][a-z0-9_]*') and a not in (
        select word from sys$keywords where catcode != 'U'
        ), a, '"' || replace(a, '"', '""') || '"')""",
    "parse_ident": """(a) as [if(part[1] = '"', replace(part[2:-2], '""', '"'), lower(part))
        for part in regexp_extract_all(a, '("[^"]*")+|[^.]+')]""",
    # flowlog has no comments and no such objects. PostgreSQL also gives null for an unknown OID.
    **dict.fromkeys(
        (
            *("col_description", "obj_description", "shobj_description", "pg_get_constraintdef"),
            *("pg_get_expr", "pg_get_indexdef", "pg_get_serial_sequence", "pg_get_viewdef"),
            *("pg_get_partkeydef", "pg_get_ruledef", "pg_get_triggerdef", "pg_get_functiondef"),
            *("pg_get_function_arguments", "pg_get_function_identity_arguments"),
            "pg_get_function_result",
        ),
        _always_null("text"),
    ),
    **dict.fromkeys(("pg_function_is_visible", "has_function_privilege"), _always_null("bool")),
    # These are not known, and 0 would mislead.
    **dict.fromkeys(
        (
            *("pg_relation_size", "pg_table_size", "pg_indexes_size", "pg_total_relation_size"),
            *("pg_database_size", "pg_tablespace_size", "pg_stat_get_numscans"),
        ),
        _always_null("int8"),
    ),
}


def is_empty(table: str) -> bool:
    """Whether a table of the catalogue never has rows."""
    return table not in _VIEWS and not constant_rows(table)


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
        self._session = session
        self._connection = session.connection
        self._variables = variables
        self._made: set[str] = set()
        self.listed_types: dict[str, int] = {}
        """The OID of each listed column, by its full name."""
        self._schema = PUBLIC if is_postgres(variables) else MAIN

    def create(self, text: str) -> None:
        """Make what a translated statement uses. The tables have no rows yet."""
        if not self._made:  # The arguments of a table function cannot have a subquery.
            names = list(self._variables)
            values = list(self._variables.values())
            self._connection.execute("set variable settings = map(?, ?)", [names, values])
            self._connection.execute(
                f"set variable topics = '{self._schema}'; set variable path = ['{self._schema}']"
            )
        for name in sorted(used_names(text)):
            if name in self._made:
                continue
            self._made.add(name)
            if body := FUNCTIONS.get(name):
                self.create(body)
                self._connection.execute(f"create macro {PREFIX}{name}{body}")
            elif body := _VIEWS.get(name):
                self.create(body)
                self._connection.execute(f"create view {PREFIX}{name} as {self._whole(name, body)}")
            elif body := _HELPERS.get(name) or _definition(name):
                self._connection.execute(f"create table {PREFIX}{name} ({body})")

    def _whole(self, name: str, query: str) -> str:
        """A query with all of the table's columns, in PostgreSQL's order."""
        if name == KEYWORDS:
            return query
        given = self._connection.sql(query).columns
        columns = system_tables()[name].columns
        assert set(given) <= {column.name for column in columns}, (name, given)
        outputs = (
            f"{quoted(column.name) if column.name in given else _default(column)}"
            f"::{column.duckdb_type} as {quoted(column.name)}"
            for column in columns
        )
        return f"select {', '.join(outputs)} from ({query})"

    def fill(self, query: Query, columns_condition: str) -> None:
        """Only the topics and tables that meet the condition are opened to find their columns."""
        path = SearchPath(query.catalog, self._variables)
        if self._made & {"current_schema", "current_schemas"} and self._schema == PUBLIC:
            self._connection.execute("set variable path = ?", [path.schemas])
        if "fields" in self._made:
            self.create(f"{PREFIX}relations")
        if "relations" in self._made:
            places = list(query.catalog.places())
            self._insert("relations", _relations(places, self._schema, path))
        for name in self._made:
            self._insert(name, self._server_rows(name))
        if "fields" in self._made:
            self._fill_columns(query, columns_condition)

    def _server_rows(self, table: str) -> Sequence[Sequence[Any]]:
        """The rows that do not depend on the cluster."""
        match table:
            case "settings":
                return list(self._variables.items())
            case "type_names":
                return [(oid, kind.name, kind.sql_name) for oid, kind in BY_OID.items()]
            case "own_tables":
                return [(own.oid, own.schema, name) for name, own in system_tables().items()]
            case "time_zones":
                return list(_time_zones())
            case "keywords" if self._schema == PUBLIC:
                return constant_rows(KEYWORDS)
            case "keywords":
                return list(self._connection.execute(_DUCKDB_KEYWORDS).fetchall())
        return [] if table in _VIEWS or table in FUNCTIONS else constant_rows(table)

    def _fill_columns(self, query: Query, condition: str) -> None:
        text = (
            "select attrelid, table_schema, table_name"
            f" from (select *, attrelid oid, table_name relname from {PREFIX}relations)"
            f" where {condition}"
        )
        with self._session.query(text) as listing, listing.run("typed") as result:
            wanted = [row.values() for batch in result.batches() for row in batch.to_pylist()]
        for oid, shown_schema, name in wanted:
            schema = MAIN if shown_schema == self._schema else shown_schema
            try:
                self._insert("fields", rows := self._columns(oid, quoted(schema, name), query))
                self.listed_types |= {quoted(schema, name, row[2]): row[3] for row in rows}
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

    def _insert(self, table: str, rows: Sequence[Sequence[Any]]) -> None:
        if rows:
            columns = ", ".join(["unnest(?)"] * len(rows[0]))
            values = list(map(list, zip(*rows, strict=True)))
            self._connection.execute(f"insert into {PREFIX}{table} select {columns}", values)


def _definition(name: str) -> str:
    """The columns for CREATE TABLE; "" if the catalogue has no such table."""
    columns = table.columns if (table := system_tables().get(name)) else []
    return ", ".join(f"{quoted(column.name)} {column.duckdb_type}" for column in columns)


def _default(column: SystemColumn) -> str:
    """The value that means "none". Where null is not allowed, PostgreSQL has 0, false or ''."""
    if not column.is_required:
        return "null"
    return "''" if column.duckdb_type == "text" else "0"


def _time_zones() -> Iterator[tuple[Any, ...]]:
    for name in sorted(time_zones().values()):
        now = datetime.now(ZoneInfo(name))
        yield name, now.tzname(), (now.utcoffset() or timedelta()).total_seconds(), bool(now.dst())


def _relations(
    places: list[tuple[str, str]], topic_schema: str, path: SearchPath
) -> list[tuple[Any, ...]]:
    """A topic or table is visible if its name alone stands for it."""
    taken: set[int] = set()

    def oid(*names: str) -> int:
        """Derive an OID from the name, since a client passes it from one statement to the next."""
        number = _FIRST_OID + (zlib.crc32(quoted(*names).encode()) >> 2)
        while number in taken:
            number += 1
        taken.add(number)
        return number

    schemas = {name: oid(name) for name in dict(places)} | {MAIN: 2200}
    plain = {name for name in schemas if name_and_version(name).version == 1}
    counts = Counter(name.lower() for schema, name in places if schema in plain)

    def is_visible(schema: str, name: str) -> bool:
        if (app := path.app_of(name)) is not None:
            return schema == app
        return schema == MAIN or (schema in plain and counts[name.lower()] == 1)

    return [
        (
            oid(schema, name),
            schemas[schema],
            topic_schema if schema == MAIN else schema,
            name,
            is_visible(schema, name),
        )
        for schema, name in places
    ]
