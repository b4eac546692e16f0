"""Dashboards and data frame libraries on `--dialect postgres`, with their default settings."""

import re
import struct
import subprocess
import sys
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta

import psycopg
import pytest
import sqlalchemy as sa

from flowlog.client.topics import NewTopic, create_topic, delete_topic
from flowlog.sql.postgres.dialect import statement
from flowlog.sql.postgres.dialect.statement import TranslatedStatement
from tests.frames.logs import START_MS, cluster_of, write
from tests.process import Process
from tests.sql.asking import asking, rows_of
from tests.sql.postgres.dialect.comparing import ROWS, START, postgres_with_rows, write_topics
from tests.sql.postgres.serving import connect, serving

pytestmark = pytest.mark.servers

FIELDS = list(ROWS["requests"][0])
OWN_COLUMNS = ["_key", "_timestamp", "_partition", "_offset", "_headers", "_deleted"]
PLAIN = "select id, ts, day, host, bytes, ms, ok, tags from requests order by id"
SEARCH_PATH = "string_to_array(current_setting('search_path'), ',')"
IS_SEARCHED = f"""quote_ident(table_schema) in (
    select case when trim(part[n]) = '"$user"' then user else trim(part[n]) end
    from generate_series(array_lower({SEARCH_PATH}, 1), array_upper({SEARCH_PATH}, 1)) as n,
        {SEARCH_PATH} part)"""
"""Grafana's query builder finds the schemas on the search path with these constructs."""


@pytest.fixture(scope="module")
def server(flowlog_broker):
    write_topics(flowlog_broker)
    create_topic(cluster_of(flowlog_broker), NewTopic("page-views", 1))
    write(flowlog_broker, "page-views", [{"url": "/"}])
    with serving(cluster_of(flowlog_broker).settings, "postgres") as running:
        yield running


@pytest.fixture(scope="module")
def real():
    with postgres_with_rows() as (real_server, connection):
        connection.url = real_server.url.removesuffix("postgres") + "same"
        yield connection


def url_of(server):
    return server.url.replace("//", "//postgres@")


def test_the_query_builder_of_grafana_lists_tables_and_columns(server):
    def columns(name):
        parts = f"parse_ident('{name}')"
        return dict(
            rows(f"""select quote_ident(column_name) as "column", data_type as "type"
            from information_schema.columns where case when array_length({parts}, 1) = 2
                then quote_ident(table_schema) = ({parts})[1] and quote_ident(table_name) = ({parts})[2]
                else quote_ident(table_name) = '{name}' and {IS_SEARCHED} end""")
        )

    with connect(server) as connection:

        def rows(text):
            return connection.execute(text).fetchall()

        [[version]] = rows("SELECT current_setting('server_version_num')::int/100 as version")
        assert repr(version) == "1500"
        assert rows("select extversion from pg_extension where extname = 'timescaledb'") == []
        own = "not in ('information_schema', 'pg_catalog')"
        assert rows(
            f"select schema_name from information_schema.schemata where schema_name {own}"
        ) == [("public",)]
        assert rows(f"""select case when {IS_SEARCHED} then quote_ident(table_name)
                else quote_ident(table_schema) || '.' || quote_ident(table_name) end as "table"
            from information_schema.tables where quote_ident(table_schema) {own}
            order by case when {IS_SEARCHED} then 0 else 1 end, 1""") == [
            ('"page-views"',),
            ("hosts",),
            ("requests",),
        ]
        assert list(columns('"page-views"')) == ["url", *OWN_COLUMNS]
        found = columns("public.requests")
        assert found == columns("requests")
        assert (found["ts"], found['"userId"']) == ("timestamp with time zone", "bigint")
        escaped = r"select count(*) from pg_namespace where nspname like 'pg\_%'"
        assert rows(escaped) == [(1,)]
        assert rows('select url from "page-views"') == [("/",)]
        assert rows("describe hosts")[0][0] == "host"


def run_translated(session, text):
    with session.query("select 1") as query:
        TranslatedStatement(session.connection, query, text)
        with query.run("typed") as result:
            return [row for batch in result.batches() for row in rows_of(batch)], query


@pytest.mark.parametrize(
    "condition",
    [
        "{} BETWEEN '2024-11-01T00:00:00.123456789Z' AND '2024-11-02T00:00:00Z'",
        "{} > '2024-11-02'::timestamptz - 2 * interval '1 hour' and status / 100 = 2",
        "{} >= to_timestamp(1730419200000 / 1000.0)",
        "{} >= TO_TIMESTAMP('2024-11-01 00:00:00.000000', 'YYYY-MM-DD HH24:MI:SS.US')",
        "{} >= date_trunc('hour', now()) - interval '5 minutes'",
        "{} >= current_date",
    ],
)
def test_a_condition_on_a_time_narrows_the_scan(server, flowlog_broker, condition):
    text = "select floor(extract(epoch from ts) / 60) * 60, avg(bytes) from requests where {} group by 1"
    with asking(cluster_of(flowlog_broker), is_locked=True) as ask:
        for column in "ts", "_timestamp":
            _, query = run_translated(ask.session, text.format(condition.format(column)))
            [scan] = query.needs.scans["main", "requests"]
            [(first_us, _)] = scan.spans(column)
            assert first_us >= (START + timedelta(7)).timestamp() * 1e6
        assert query.watch.read_count < len(ROWS["requests"]) / 2


def test_a_translation_is_kept_until_the_types_change(flowlog_broker, monkeypatch):
    parsed, parse = [], statement.parse
    monkeypatch.setattr(statement, "parse", lambda text: parsed.append(text) or parse(text))
    create_topic(cluster_of(flowlog_broker), NewTopic("_sizes", 1))
    write(flowlog_broker, "_sizes", [{"n": 7}])
    with asking(cluster_of(flowlog_broker), is_locked=True) as ask:

        def halves():
            return run_translated(ask.session, "select n / 2 from _sizes order by 1")[0]

        assert (halves(), halves(), len(parsed)) == ([(3,)], [(3,)], 1)
        write(flowlog_broker, "_sizes", [{"n": 0.5}])
        assert halves() == [(0.25,), (3.5,)]


def test_a_field_or_a_type_that_the_sample_lacks_is_found(server, flowlog_broker):
    import polars as pl

    create_topic(cluster_of(flowlog_broker), NewTopic("_rare", 1))
    values = [{"n": 7}] * 6000
    values[3000] = {"n": 7.5, "cores": 1}
    write(flowlog_broker, "_rare", values)
    with connect(server) as connection:
        for text, answer in {
            "select max(n / 2) from _rare": 3.75,
            "select count(cores) from _rare": 1,
            "select min((select count(cores) from _rare)) from hosts": 1,
        }.items():
            assert connection.execute(text).fetchall() == [(answer,)]
    # It has asked for the type before, and would read the floats as integers.
    with pytest.raises(RuntimeError, match="other columns or types than their sample"):
        pl.read_database_uri("select n from _rare", url_of(server))
    cast = pl.read_database_uri("select n::float8 from _rare", url_of(server))
    assert cast["n"].max() == 7.5


def test_the_types_are_those_of_the_selected_records(server, flowlog_broker):
    create_topic(cluster_of(flowlog_broker), NewTopic("_calls", 1))
    moment = "2024-01-01T10:00:00.123456789+02:00"
    write(flowlog_broker, "_calls", [{"ms": one, "at": moment} for one in ("n/a", 95, 1501)])
    text = f"""select max(ms) / 2 from _calls
        where _timestamp > to_timestamp({START_MS} / 1000.0) and "at" = '{moment}'"""
    with connect(server) as connection:
        assert connection.execute(text).fetchall() == [(750,)]


def test_odd_values_never_make_numbers_or_times_compare_as_text(server, flowlog_broker):
    create_topic(cluster_of(flowlog_broker), NewTopic("_odd", 1))
    times = "", "2024-01-01T13:00:00+02:00", "2024-01-01T12:00:00Z"
    rows = [{"ms": ms, "seen": at} for ms, at in zip(("n/a", 5e-7, 1500), times, strict=True)]
    write(flowlog_broker, "_odd", rows)
    with connect(server) as connection:
        hinted = {}
        for column, text in [
            ("ms", "select max(ms) from _odd"),
            ("ms", "select ms from _odd order by 1"),
            ("ms", "select ms as d from _odd order by d"),
            ("ms", "select min(d) from (select ms d from _odd) x"),
            ("ms", "select sum(ms) from _odd"),
            ("seen", "select count(*) from _odd where seen > '2024-01-01T12:30:00Z'"),
        ]:
            with pytest.raises(psycopg.errors.DatatypeMismatch, match="as text") as caught:
                connection.execute(text)
            hinted[column] = re.search("case .* end", caught.value.diag.message_hint)[0]
        for recent in "", f"where _timestamp > to_timestamp({START_MS // 1000})":
            found = connection.execute(
                f"select min({hinted['ms']}), max({hinted['seen']}) from _odd {recent}"
            )
            assert found.fetchall() == [(5e-7, datetime(2024, 1, 1, 12, tzinfo=UTC))]
        assert len(connection.execute("select ms, seen from _odd order by _offset").fetchall()) == 3
        text = "select sum(nullif(ms, 'n/a')::float8) from _odd where ms <> '1500'"
        assert connection.execute(text).fetchall() == [(5e-7,)]
        assert connection.execute("select count(*) from _odd where ms = 'n/a'").fetchall() == [(1,)]


@pytest.mark.parametrize("engine", ["connectorx", "adbc"])
def test_polars_reads_what_it_reads_from_postgresql(server, real, engine):
    import polars as pl
    from polars.testing import assert_frame_equal

    grouped = "select host, count(*), sum(bytes) from requests group by 1 order by 1"
    for text in PLAIN, grouped, "select id from requests where id < 0":
        ours, theirs = (
            pl.read_database_uri(text, url, engine=engine) for url in (url_of(server), real.url)
        )
        assert_frame_equal(ours, theirs)


def test_pandas_reads_what_it_reads_from_postgresql(server, real, request):
    import pandas as pd

    engines = [sa.create_engine(url) for url in (url_of(server), real.url)]
    for engine in engines:
        request.addfinalizer(engine.dispose)
    mean = "select status, avg(bytes) from requests where host like %(h)s group by 1 order by 1"
    for read in (
        lambda engine: pd.read_sql(PLAIN, engine),
        lambda engine: pd.read_sql(mean, engine, params={"h": r"db\_%"}),
        lambda engine: pd.read_sql("requests", engine)[FIELDS].set_index("id").sort_index(),
        lambda engine: pd.read_sql_table("hosts", engine, schema="public")[["host", "cores"]],
    ):
        pd.testing.assert_frame_equal(*map(read, engines))
    assert len(pd.read_sql(PLAIN, server.url)) == len(ROWS["requests"])


@pytest.mark.parametrize(
    "options", ["", "(format csv, header)", "with csv", "binary", '(FORMAT "binary")']
)
def test_copy_sends_the_bytes_of_postgresql(server, real, options):
    query = r"""select host, cores, e'a\t"b",\n\\' t, '' e, region from hosts order by cores"""

    def copied(connection):
        with connection.cursor().copy(f"copy ({query}) to stdout {options}") as copy:
            return list(map(bytes, copy))

    with connect(server) as connection:
        assert copied(connection) == copied(real)
        with pytest.raises(psycopg.errors.FeatureNotSupported, match="COPY"):
            connection.execute("copy hosts from stdin")


def test_duckdb_never_gets_a_column_in_another_type_than_was_listed(server, flowlog_broker):
    def list_columns(connection):
        connection.execute("select atttypid from pg_attribute where attrelid = 'sizes'::regclass")

    def copied(columns, form='"binary"'):
        text = f'COPY (SELECT {columns} FROM "public"."sizes") TO STDOUT (FORMAT {form})'
        with scanning.cursor().copy(text) as copy:
            return b"".join(copy)

    cluster = cluster_of(flowlog_broker)
    create_topic(cluster, NewTopic("sizes", 1))
    with ExitStack() as stack:
        stack.callback(delete_topic, cluster, "sizes")
        listing, scanning, other = (
            stack.enter_context(connect(server, application_name=name)) for name in ("", "", "psql")
        )
        write(flowlog_broker, "sizes", [{"n": 7, "m": 1}])
        list_columns(listing)
        assert struct.pack("!q", 7) in copied('"n"')
        write(flowlog_broker, "sizes", [{"n": 7.5, "m": 1}])
        list_columns(other)
        with pytest.raises(psycopg.DataError, match="listed as bigint, but is double precision"):
            copied('"n"')
        assert all([copied('"m"'), copied("n::text"), copied('"n"', "binary")])
        list_columns(listing)
        assert struct.pack("!d", 7.5) in copied('"n"')


def test_a_named_cursor_fetches_in_parts(server):
    with connect(server, autocommit=False) as connection, connection.cursor("c") as cursor:
        cursor.execute("select id from requests where id < %s order by 1", [4])
        assert cursor.fetchmany(3) == [(0,), (1,), (2,)]
        assert connection.execute("select count(*) from hosts").fetchall() == [(6,)]
        assert (cursor.fetchall(), cursor.fetchone()) == ([(3,)], None)


def test_postgres_fdw_reads_once_in_a_transaction(server, real):
    real.execute(f"""create extension postgres_fdw; create schema far;
        create server flowlog foreign data wrapper postgres_fdw options (host '127.0.0.1', port '{server.port}');
        create user mapping for postgres server flowlog;
        import foreign schema public limit to (requests, hosts) from server flowlog into far""")
    for text in (
        PLAIN.replace("requests", "{0}.requests where ts > '2024-10-26' and host like 'db%'"),
        "select region, count(*), avg(bytes)::int8 from {0}.requests join {0}.hosts using (host)"
        " where status in (200, 404) group by 1 order by 1",
    ):
        ours, theirs = (real.execute(text.format(one)).fetchall() for one in ("far", "public"))
        assert ours == theirs != []
    with pytest.raises(psycopg.errors.FeatureNotSupported, match="a second query"):
        real.execute("select 1 from far.hosts union all select 1 from far.hosts")


@pytest.mark.parametrize("options", [[], ["--dialect", "postgres"]], ids=["released", "postgres"])
def test_the_command_keeps_the_released_dialect_and_says_so(flowlog_broker, options):
    command = [sys.executable, "-m", "flowlog", "sql", "-b", flowlog_broker.bootstrap]
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
    with Process([*command, "--listen", ":0", *options], **pipes) as process:
        try:
            with psycopg.connect(process.stdout.readline().split()[-1]) as connection:
                [[half]] = connection.execute("select 7 / 2").fetchall()
        finally:
            process.terminate()
        is_told = "add --dialect postgres" in process.stderr.read()
    assert (half, is_told) == ((3, False) if options else (3.5, True))
