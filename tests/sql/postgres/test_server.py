"""Parameters, whole results, fresh data and limits."""

import asyncio
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import replace
from decimal import Decimal

import asyncpg
import psycopg
import pytest
from psycopg import errors

from flowlog.errors import ConfigError
from flowlog.sql import locked
from flowlog.sql.postgres import conversation
from flowlog.sql.postgres import server as server_module
from flowlog.sql.postgres.admission import ClientAdmission
from flowlog.sql.postgres.parameters import BoundParameters
from tests.frames.logs import cluster_of, write
from tests.sql.asking import asking
from tests.sql.postgres.serving import ENDLESS, STARTUP, WAIT_S, connect, message, serving
from tests.sql.test_locked import FORBIDDEN
from tests.sql.test_locked import places as places
from tests.waiting import wait_until

pytestmark = pytest.mark.thorough


@pytest.fixture(scope="module")
def settings(flowlog_broker):
    return cluster_of(flowlog_broker).settings


@pytest.fixture(scope="module")
def server(settings):
    with serving(settings) as server:
        yield server


@pytest.fixture
def ask(server):
    with connect(server) as connection:

        def ask(text, *values, **options):
            return connection.execute(text, values or None, **options).fetchall()

        ask.connection = connection
        yield ask


@pytest.fixture
def children(monkeypatch):
    started, start = [], locked.ChildProcess

    def noted(*arguments, **options):
        started.append(start(*arguments, **options))
        return started[-1]

    monkeypatch.setattr(locked, "ChildProcess", noted)
    return started


def with_asyncpg(server, use):
    async def run():
        connection = await asyncpg.connect(server.url)
        try:
            await use(connection)
        finally:
            await connection.close()

    asyncio.run(run())


def test_a_parameter_stays_a_value_and_is_not_rounded(ask):
    text, number = "'); select $2 -- \\", Decimal("1.234567890123456789012345")
    assert ask("select %s, '$1' -- $3", text) == [(text, "$1")]
    assert ask("select %s::numeric, %s::numeric, %s::float", number, 0.12345, 0.123456789012) == [
        (number, Decimal("0.12345"), 0.123456789012)
    ]
    assert ask("select 1.23 = %s, 1.23 = %s", "1.234", "1.230") == [(False, True)]
    same = "select '2024-01-01 00:00:00.123456Z'::timestamptz = %s"
    assert ask(same, "2024-01-01T02:00:00.123456789+02:00") == [(True,)]  # as records are cut
    for value in "1.4", Decimal("0." + "1" * 39):
        with pytest.raises(errors.InvalidTextRepresentation):
            ask("select n from range(3) t(n) where n = %s", value)


def test_a_parameter_narrows_what_is_read(flowlog_broker, flowlog_topic):
    write(flowlog_broker, topic := flowlog_topic(), [{"n": n} for n in range(20)])
    with asking(cluster_of(flowlog_broker), is_locked=True) as ask:
        text = f'select n from "{topic}" where _offset = $1'
        parameters = BoundParameters(ask.session.connection, text, [21])
        parameters.bind([(b"7", False)])
        assert (ask(parameters.text), ask.query.watch.read_count) == ([(7,)], 1)


def test_values_without_a_type_in_postgresql_are_exact_or_an_error(ask):
    nanos, number = "2024-01-01 00:00:00.123456789", "12345678901234567890.123456789"
    text = f"select '{nanos}'::timestamp_ns, {2**127 - 1}, [[1], [2, 3]], null::struct(a int)"
    assert ask(text) == ask(text, binary=True) == [(nanos, 2**127 - 1, [[1], [2, 3]], None)]
    nested = ask.connection.execute(f"select {{'a': {number}}}").pgresult
    assert number in nested.get_value(0, 0).decode()
    with pytest.raises(errors.CharacterNotInRepertoire):
        ask("select 'a' || chr(0) || 'b'")
    assert ask("select encode('a' || chr(0)), %t", b"\\\xff") == [(b"a\0", b"\\\xff")]


def test_the_time_ranges_of_superset_are_read(ask):
    time = "TO_TIMESTAMP('1970-01-01 00:00:01.500000', 'YYYY-MM-DD HH24:MI:SS.US')"
    text = f"select {time} = to_timestamp(1.5), day(TO_DATE('2024-01-02', 'YYYY-MM-DD'))"
    assert ask(text) == [(True, 2)]
    with pytest.raises(psycopg.Error, match="use strptime"):
        ask("select to_date('2024-01-02', 'YYYY-DD-MM')")


def test_a_large_result_is_whole_or_an_error(ask):
    text = (
        "select if(range = {}, error('late'), range), repeat('x', 1000) || range from range(60000)"
    )
    assert [row[0] for row in ask(text.format(-1))] == list(range(60_000))
    with pytest.raises(psycopg.Error, match="late"):
        ask(text.format(59_999))


def test_a_prepared_statement_sees_new_records_and_columns(server, flowlog_broker, flowlog_topic):
    topic = flowlog_topic()

    async def use(connection):
        for value, total in (1, 1), (2, 3), (0.5, 3.5):
            write(flowlog_broker, topic, [{"n": value}])
            assert await connection.fetchval(f'select sum(n) from "{topic}"') == total

    with_asyncpg(server, use)


def test_a_type_that_the_sample_missed_is_described_anew(server, flowlog_broker, flowlog_topic):
    ones = [{"n": 1}] * 3000
    write(flowlog_broker, topic := flowlog_topic(), [*ones, {"n": 1.5}, *ones])

    async def use(connection):
        assert await connection.fetchval(f'select max(n) from "{topic}"') == 1.5

    with_asyncpg(server, use)


def test_a_paused_cursor_holds_no_child_and_is_never_cut_short(server, ask, monkeypatch):
    async def use(connection):
        async with connection.transaction():
            cursor = await connection.cursor("from range(30000)")
            rows = await cursor.fetch(10)
            assert ask("select 2") == [(2,)]
            assert [row[0] for row in rows + await cursor.fetch(40_000)] == list(range(30_000))
            monkeypatch.setattr(conversation, "PARKED_MAX_BYTES", 100_000)
            cursor = await connection.cursor("from range(30000)")
            await cursor.fetch(10)
            assert ask("select 2") == [(2,)]
            with pytest.raises(asyncpg.ProgramLimitExceededError):
                await cursor.fetch(40_000)

    with_asyncpg(server, use)


def test_the_catalogue_has_the_columns_under_any_condition(ask, flowlog_broker, flowlog_topic):
    first, second = flowlog_topic(), flowlog_topic()
    write(flowlog_broker, first, [{"a": 1}])
    write(flowlog_broker, second, [{"b": 1}])
    text = "select column_name from information_schema.columns where ordinal_position = 1 and "
    assert ask(text + "table_name = %s", first) == [("a",)]
    assert sorted(ask(text + "(table_name = %s or column_name = 'b')", first)) == [("a",), ("b",)]
    by_oid = "select attname from pg_attribute where attrelid = %s::regclass and attnum = 1"
    assert ask(by_oid, f'main."{second}"') == [("b",)]
    assert ask("select count(*), current_user from pg_index") == [(0, "postgres")]
    with pytest.raises(errors.UndefinedTable, match="either the catalogue"):
        ask(f'select * from information_schema.tables, "{first}"')


def test_files_addresses_and_changes_are_refused(ask, places):
    in_catalogue = (
        "select * from pg_class, read_text('{file}')",
        "select current_setting('threads')",
    )
    for text in (
        *FORBIDDEN,
        *in_catalogue,
        "create table t (a int)",
        "begin isolation level serializable",
    ):
        with pytest.raises(
            psycopg.Error, match=r"allowed|be read here|not supported|no setting|READ COMM"
        ):
            ask(text.format(**places))


def test_a_statement_ends_by_cancel_and_by_time(server, ask):
    with ThreadPoolExecutor(1) as thread:
        running = thread.submit(ask, ENDLESS)
        wait_until(lambda: ask.connection.cancel_safe() or running.done())
    with pytest.raises(errors.QueryCanceled, match="cancelled"):
        running.result()
    with (
        connect(server, options="-c statement_timeout=100") as hurried,
        pytest.raises(errors.QueryCanceled, match=r"took over 0\.1 s"),
    ):
        hurried.execute(ENDLESS)
    assert ask("select 2") == [(2,)]


@pytest.mark.slow
def test_a_connection_outlives_a_statement_that_needs_too_much_memory(ask):
    with pytest.raises(errors.OutOfMemory):
        ask("select len(repeat('x', 2e9::int))")
    assert ask("select 2") == [(2,)]


def test_idle_connections_have_no_child_and_a_limit(settings, children):
    with ExitStack() as stack, serving(settings, connections=30, queries=4) as server:
        pool = [stack.enter_context(connect(server)) for _ in range(30)]
        assert all(one.execute("select 1").fetchall() == [(1,)] for one in pool)
        assert children == []
        with pytest.raises(psycopg.OperationalError, match="--max-connections"):
            connect(server)
        pool[0].execute("set time zone 'Europe/Oslo'")
        hour = "select hour(timestamptz '2024-01-01 00:00:00+00')"
        assert [one.execute(hour).fetchone()[0] for one in pool[:3]] == [1, 0, 0]
    [child] = children
    assert child.returncode is not None


def test_a_client_that_leaves_or_never_logs_in_holds_nothing(settings, children, monkeypatch):
    with serving(settings) as server:
        with socket.create_connection(("127.0.0.1", server.port), WAIT_S) as client:
            client.sendall(STARTUP + message("Q", ENDLESS))
            wait_until(lambda: children)
        wait_until(lambda: children[0].returncode is not None)
        monkeypatch.setattr(server_module, "LOGIN_S", 0.05)
        with socket.create_connection(("127.0.0.1", server.port), WAIT_S) as client:
            assert client.recv(1) == b""


def test_the_token_is_the_password_until_it_is_replaced(settings, tmp_path):
    (file := tmp_path / "token").write_text(token := "a" * 32)
    guarded = replace(settings, http=replace(settings.http, token_file=str(file)))
    for one in settings, guarded:
        with pytest.raises(ConfigError, match="needs TLS and logins"):
            ClientAdmission(one, is_loopback=False)
    with serving(guarded) as server, connect(server, user="token", password=token) as connection:
        file.write_text("b" * 32)
        with pytest.raises(psycopg.OperationalError, match="no longer valid"):
            connection.execute("select 2")
        with pytest.raises(psycopg.OperationalError, match="authentication failed"):
            connect(server, user="token", password=token)


def test_an_open_parameter_gets_the_type_that_its_place_asks_for(server):
    places = {
        "n + $1": "int8",
        "n::double * $2": "float8",
        "n::decimal(9, 2) * $3": "numeric",
        "now() - $4": "interval",
        "date_trunc($5, now())": "text",
        "n = any($6)": "int8[]",
        "now() between $7 and now()": "timestamptz",
        "$8": "text",
        "$9::timestamp with time zone": "timestamptz",
    }

    async def use(connection):
        statement = await connection.prepare(f"select {', '.join(places)} from range(3) t(n)")
        assert [one.name for one in statement.get_parameters()] == list(places.values())

    with_asyncpg(server, use)


@pytest.mark.parametrize(
    "cast",
    [
        "1.23456789:: /* to */ {}",
        "CAST((1.23456789) AS {})",
        "try_cast('1.23456789' as \"{}\")",
        "{} '1.23456789'",
        "([1.23456789]::{}[])[1]",
        "1.23456789::{} from pg_type limit 1",
    ],
)
def test_a_cast_without_a_precision_does_not_round(ask, cast):
    assert ask("select " + cast.format("float")) == [(1.23456789,)]
    for name in "numeric", "DECIMAL", "dec":
        with pytest.raises(errors.FeatureNotSupported, match="would round"):
            ask("select " + cast.format(name))


def test_other_casts_and_names_like_types_stay(ask):
    assert ask(
        "select 1.23456::numeric(38, 10), round(1.256::float, 2), '::float', typeof(1::real),"
        " cast((select 1 as numeric) as int) as dec"
    ) == [(Decimal("1.23456"), 1.26, "::float", "FLOAT", 1)]
