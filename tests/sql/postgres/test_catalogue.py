"""The catalogue has the tables and columns of a real PostgreSQL, and its answers about a topic.

The queries for DBeaver and Metabase use the tables, columns, functions and constructs of theirs.
"""

from itertools import batched

import psycopg
import pytest

from flowlog.client.topics import NewTopic, create_topic
from flowlog.sql.postgres.system_facts import SCHEMAS
from flowlog.sql.postgres.system_tables import is_empty
from scripts.make_postgres_facts import FILE, facts_text
from tests.frames.logs import cluster_of, write
from tests.servers.postgres import PostgresServer
from tests.sql.postgres.serving import connect, serving

pytestmark = pytest.mark.servers

ROW = {"id": 1, "user": "a", "ms": 0.5, "day": "2024-01-02", "tags": ["x"], "meta": {"a": {"b": 2}}}
TABLE = """create table visits (id int8, "user" text, ms float8, day date, tags text[], meta json,
    _key text, _timestamp timestamptz, _partition int4, _offset int8, _headers json, _deleted bool);
    insert into visits values (1, 'a', 0.5, '2024-01-02', '{x}', '{"a":{"b":2}}');
    create role reader login; grant select on visits to reader"""
VISITS = "'public.visits'::regclass"
DBEAVER = [
    "select current_schema(), session_user",
    "select string_agg(word, ',' order by word) from pg_catalog.pg_get_keywords() where word <> all ('{a,abort}'::text[])",
    "select * from pg_get_keywords() order by word",
    "select reltype from pg_catalog.pg_class where 1 <> 1 limit 1",
    """select datallowconn, datconnlimit, encoding, dattablespace, description from pg_catalog.pg_database d
        left join pg_shdescription on objoid = d.oid and false where datname = current_database() and not datistemplate""",
    "select name, setting, unit from pg_catalog.pg_settings where name = 'standard_conforming_strings'",
    "select rolsuper, rolinherit, rolcanlogin, rolconnlimit, rolconfig from pg_catalog.pg_roles where rolname = session_user",
    "select s.*, pg_tablespace_location(s.oid) place from pg_catalog.pg_tablespace s where spcname = 'pg_default'",
    "select c.oid, c.* from pg_catalog.pg_collation c where collnamespace = 2200",
    """select n.oid, nspname, objsubid from pg_catalog.pg_namespace n left outer join pg_catalog.pg_description
        on objoid = n.oid and objsubid = 1 and classoid = 'pg_namespace'::regclass where n.oid = 'public'::regnamespace""",
    """select t.*, relkind, format_type(nullif(t.typbasetype, 0), t.typtypmod) base from pg_catalog.pg_type t
        left outer join pg_catalog.pg_type e on e.oid = t.typelem left outer join pg_class c on c.oid = t.typrelid
        where t.typname in ('int8', '_text', 'json', 'name') and (e.typcategory is null or e.typcategory <> 'C') order by 1""",
    """select relname, relkind, relpersistence, relispartition, relhassubclass, relrowsecurity, relispopulated,
        reloptions, reltablespace, pg_catalog.pg_get_expr(relpartbound, oid, true), pg_catalog.pg_get_partkeydef(oid)
        from "pg_catalog".pg_class where relnamespace = 2200 and relkind not in ('i', 'c') and relname = 'visits'""",
    f"""select attname, attnum, atttypid, atttypmod, attlen, attndims, attbyval, attalign, attstorage, attnotnull,
        attidentity, attgenerated, attislocal, attinhcount, attcollation, attacl, attfdwoptions, attstattarget,
        pg_catalog.pg_get_expr(adbin, adrelid, true), objid
        from pg_catalog.pg_attribute a inner join pg_catalog.pg_class c on (a.attrelid = c.oid)
        left outer join pg_catalog.pg_attrdef on adrelid = attrelid and adnum = attnum
        left outer join pg_depend on refobjid = attrelid and refobjsubid = attnum and deptype = 'i' and classid = refclassid
        where c.oid = {VISITS} and attnum > 0 and not attisdropped order by attnum""",
    f"""select k.*, "substring"(pg_get_constraintdef(k.oid), 7) body from pg_catalog.pg_constraint k where conrelid = {VISITS}""",
    f"""select i.*, pg_catalog.pg_relation_size(indexrelid) size, pg_catalog.pg_stat_get_numscans(indexrelid) scans,
        pg_catalog.pg_get_expr(indpred, indrelid) from pg_catalog.pg_index i where indrelid = {VISITS}""",
    f"select r.*, pg_get_ruledef(r.oid) from pg_rewrite r where ev_class = {VISITS} and rulename <> '_RETURN'::name",
    f"""select g.*, pronamespace from pg_catalog.pg_trigger g left join pg_catalog.pg_proc p on p.oid = tgfoid
        where tgrelid = {VISITS} and not tgisinternal""",
    f"select i.*, relname from pg_catalog.pg_inherits i, pg_catalog.pg_class c where c.oid = inhrelid and inhparent = {VISITS}",
    "select p.*, pg_catalog.pg_get_expr(proargdefaults, 0) from pg_catalog.pg_proc p where pronamespace = 2200",
    """select e.*, names from pg_catalog.pg_extension e left join (select owner, array_agg(relname) names
        from (select oid as owner, unnest(extconfig) member from pg_extension) m join pg_class on oid = member
        group by owner) g on owner = e.oid where extnamespace = 2200""",
    "select * from pg_default_acl where defaclnamespace = 2200",
    "select * from pg_catalog.pg_policies where tablename = 'visits'",
    """select v.id, v."user", v.tags, v.meta from public.visits as v""",
]
METABASE = [
    """select "c"."relname" as "name", nullif("s"."n_dead_tup", 0) as "rows" from "pg_catalog"."pg_class" as "c"
        left join "pg_stat_user_tables" as "s" on "s"."relname" = "c"."relname" and "s"."schemaname" !~ '^pg_'
        where c.relname in ('visits')""",
    """with rights as (select null as role, tablename as table,
            pg_catalog.has_any_column_privilege(current_user, '"' || schemaname || '"."' || tablename || '"', 'select') as select,
            pg_catalog.has_any_column_privilege(current_user, tablename, 'update') as update,
            pg_catalog.has_table_privilege(current_user, tablename, 'delete') as delete
        from (select schemaname, tablename from pg_catalog.pg_tables union select schemaname, matviewname from pg_catalog.pg_matviews) t
        where tablename = 'visits' and pg_catalog.has_schema_privilege(current_user, schemaname, 'usage'))
        select r.* from rights r""",
    """select FORMAT('"%s".%I', udt_schema, c.column_name) as "type", ordinal_position - 1 as "place", k.column_name is not null as "pk?",
            COL_DESCRIPTION(CAST(CAST(FORMAT('%I.%I', table_schema, c.table_name) AS REGCLASS) AS OID), ordinal_position)
        from information_schema.columns c left join (select u.table_name, column_name from information_schema.table_constraints
            join information_schema.key_column_usage u using (constraint_name) where constraint_type = 'PRIMARY KEY') k
            on k.table_name = c.table_name and k.column_name = c.column_name where c.table_name in ('visits')
        union all select attname, attnum, false, col_description(oid, attnum) from pg_class join pg_attribute on attrelid = oid
        where relkind = 'm' order by "place" asc""",
    "select attname from pg_constraint join pg_attribute on attrelid = conrelid where contype = 'f'::char and attnum = any(conkey)",
    f"""select trim(both '"' from PG_CATALOG.PG_GET_INDEXDEF(indexrelid, n, false)) as "field" from (select indexrelid,
        (INFORMATION_SCHEMA._PG_EXPANDARRAY(indkey))."n" as n from pg_catalog.pg_index where indrelid = {VISITS}) i where n = 1""",
    "select typname from pg_type where oid in (select distinct enumtypid from pg_enum)",
    """select true as "_" from "public"."visits" where 1 <> 1 limit 0""",
    """select substring("public"."visits"."user", 1, 9) as "s", length(cast(meta as text)) from "public"."visits" limit 9""",
]
OTHERS = [
    "select grantee, privilege_type, is_grantable from information_schema.role_table_grants where table_name = 'visits'",
    "select column_name, privilege_type from information_schema.column_privileges where table_name = 'visits' order by 1",
    "select * from pg_timezone_names where name in ('Asia/Kathmandu', 'America/Phoenix') order by 1",
    "select nspname from pg_namespace where oid = pg_my_temp_schema() or pg_is_other_temp_schema(oid)",
    "select 'pg_class'::regclass::oid a, 1247::regclass::text b, 11::regnamespace::text c, to_regclass('nope')::oid d",
    "select has_table_privilege('visits', 'INSERT, SELECT') a, has_column_privilege('visits', 'id', 'update') b",
    "select relname from pg_class where relname operator(pg_catalog.~~) 'visit_' and relkind operator(pg_catalog.=) 'r'",
    "with pg_locks as (select relname from pg_class where relname = 'visits') select * from pg_locks",
    "with pg_class as (select relname from pg_class where relname = 'visits') select * from pg_class",
]


@pytest.fixture(scope="module")
def real_server():
    with PostgresServer() as server:
        server.sql(TABLE)
        yield server


@pytest.fixture(scope="module")
def real(real_server):
    with connect(real_server, user="reader") as connection:
        yield connection


@pytest.fixture(scope="module")
def settings(flowlog_broker):
    cluster = cluster_of(flowlog_broker)
    for name in "visits", "pg_stats", "pg_trigger", "sequences":
        create_topic(cluster, NewTopic(name, 1))
        write(flowlog_broker, name, [ROW])
    return cluster.settings


@pytest.fixture(scope="module")
def ours(settings):
    with (
        serving(settings, "postgres") as server,
        connect(server, user="reader", dbname="postgres") as connection,
    ):
        yield connection


def answer(connection, text, values=None):
    rows = connection.execute(text, values)
    return [column.name for column in rows.description], rows.fetchall()


def test_the_committed_facts_are_those_of_a_real_server(real_server):
    assert FILE.read_text() == facts_text(real_server.url), "run scripts/make_postgres_facts.py"


def test_every_table_has_the_columns_of_postgresql_and_no_null_where_it_has_none(ours, real):
    tables = real.execute(
        """select relnamespace::regnamespace || '.' || relname, array_agg(attname::text order by attnum),
            array_agg(attnotnull order by attnum)
        from pg_class c join pg_attribute on attrelid = c.oid and attnum > 0
        where relnamespace::regnamespace::text = any(%s) and relkind in ('r', 'v') and relname !~ '^_' group by 1""",
        [list(SCHEMAS)],
    ).fetchall()
    assert len(tables) > 200
    empty = [table for table in tables if is_empty(table[0].split(".")[1])]
    for some in batched(empty, 20, strict=False):
        text = f"select * from {', '.join(name for name, _, _ in some)}"
        assert answer(ours, text) == ([name for _, columns, _ in some for name in columns], [])
    unknown = set()
    for table, columns, required in (table for table in tables if table not in empty):
        names, rows = answer(ours, f"select * from {table}")
        assert (names, bool(rows)) == (columns, True), table
        for row in rows:
            cells = zip(names, row, required, strict=True)
            unknown |= {name for name, cell, is_required in cells if is_required and cell is None}
    assert unknown == {"relnatts"}


@pytest.mark.parametrize(
    "queries", [DBEAVER, METABASE, OTHERS], ids=["DBeaver", "Metabase", "others"]
)
def test_the_queries_of_tools_get_the_answers_of_postgresql(ours, real, queries):
    for text in queries:
        assert answer(ours, text) == answer(real, text), text


def test_the_columns_are_described_as_in_postgresql_but_are_not_updatable(ours, real):
    text = "select * from information_schema.columns where table_name = 'visits' order by 5"
    assert answer(ours, text)[1] == [(*row[:-1], "NO") for row in answer(real, text)[1]]


def test_metabase_reads_a_nested_field_by_parameters(ours, real):
    text = "select (meta #>> array[%s, %s]::text[])::bigint as b from visits"
    for keys in ["a", "b"], ["a", "c"], ["a.b", "b"]:
        assert answer(ours, text, keys) == answer(real, text, keys)
    for key in "0", '"', "*", None:
        with pytest.raises(psycopg.errors.FeatureNotSupported, match="JSON key"):
            ours.execute(text, ["a", key])


def test_what_is_not_known_is_null_or_an_error(ours):
    sizes = """select pg_database_size(current_database()), pg_size_pretty(pg_relation_size(c.oid)),
        case when relkind = 'p' then (with recursive parts as (select c.oid part union all
            select inhrelid from pg_inherits join parts on inhparent = part)
            select coalesce(sum(pg_total_relation_size(part)), 0) from parts) else pg_total_relation_size(c.oid) end,
        has_table_privilege('nope', 'select'), has_schema_privilege('nope', 'usage'),
        has_table_privilege('another', c.oid, 'select') from pg_class c where relname = 'visits'"""
    assert answer(ours, sizes)[1] == [(None,) * 6]
    rights = "select relacl from pg_class where relname = 'visits'"
    assert answer(ours, rights)[1] == [(["reader=r/flowlog"],)]
    for call in "pg_size_pretty(1)", "format('%L', relname)", "pg_backend_pid()":
        with pytest.raises(psycopg.Error):
            ours.execute(f"select {call} from pg_class")


@pytest.mark.parametrize("dialect", ["postgres", "duckdb"])
def test_a_topic_keeps_a_name_that_the_catalogue_also_has(settings, dialect):
    counts = {
        "pg_stats": 1,
        "PG_STATS join visits using (id)": 1,
        "sequences": 1,
        "pg_catalog.pg_stats": 0,
        "information_schema.sequences": 0,
        "pg_stats join pg_class on tablename = relname": 0,
        "pg_stat_user_tables": 0,
        "pg_trigger": 0,  # Every release has read this name in the catalogue.
        "main.pg_trigger": 1,
    }
    with serving(settings, dialect) as server, connect(server) as connection:
        found = {name: answer(connection, f"select count(*) from {name}")[1] for name in counts}
        assert found == {name: [(count,)] for name, count in counts.items()}
        columns = (
            "select attname from pg_attribute where attrelid = 'pg_stats'::regclass and attnum = 1"
        )
        assert answer(connection, columns)[1] == [("id",)]
