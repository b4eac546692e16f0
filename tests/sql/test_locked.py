"""The console's queries reach no file and no address, and keep to their limits."""

import socket
from contextlib import closing

import duckdb
import pytest

from flowlog.errors import FlowlogError
from flowlog.sql.locked import Limits, run_locked
from tests.frames.logs import cluster_of, write
from tests.sql.asking import asking

FORBIDDEN = [
    "from '{file}'",
    "from read_text('{file}')",
    "from glob('{folder}/*')",
    "describe from read_csv('{file}')",
    "from query('from read_csv(''{file}'')')",
    "from read_csv('{url}/a.csv')",
    "from '{url}/a.parquet'",
    "copy (select 1) to '{folder}/new.csv'",
    "export database '{folder}/new'",
    "attach '{folder}/new.db'",
    "install httpfs from '{url}'",
    "load '{file}'",
    "set enable_external_access = true",
    "set memory_limit = '100GB'",
    "from enable_logging(storage = 'file', storage_path = '{folder}/new')",
]
ALSO_REFUSED = [
    "select current_setting('http_proxy')",
    "from pg_catalog.pg_settings",
    "from duckdb_settings()",
    "create table t (a int)",
    "select 1; select 2",
]


@pytest.fixture
def places(tmp_path):
    """A file, and a port of this test. Neither may be touched."""
    (file := tmp_path / "secret.csv").write_text("a\n1\n")
    with closing(socket.create_server(("127.0.0.1", 0))) as server:
        yield {
            "file": file,
            "folder": tmp_path,
            "url": f"http://127.0.0.1:{server.getsockname()[1]}",
        }
        server.setblocking(False)
        with pytest.raises(BlockingIOError):
            server.accept()
    assert list(tmp_path.iterdir()) == [file]


def test_only_a_query_over_topics_is_run(flowlog_broker, places):
    with asking(cluster_of(flowlog_broker), is_locked=True) as ask:
        for text in FORBIDDEN + ALSO_REFUSED:
            with (
                pytest.raises(FlowlogError) as raised,
                ask.session.query(text.format(**places)) as query,
                query.run("text"),
            ):
                pass
            assert raised.value.code == "SQL_REFUSED", (text, raised.value)


def test_the_settings_alone_deny_files_and_addresses(flowlog_broker, places):
    with asking(cluster_of(flowlog_broker), is_locked=True) as ask:
        for text in FORBIDDEN:
            with pytest.raises(duckdb.Error, match=r"(?i)disabled|locked"):
                ask.session.connection.execute(text.format(**places)).fetchall()


@pytest.mark.thorough
def test_an_answer_has_the_first_rows_as_text(flowlog_broker, flowlog_topic):
    topic = flowlog_topic()
    write(flowlog_broker, topic, [{"n": 2**62}, {"n": None}, {"n": 3}, {"n": 4}])
    text = f'select n from "{topic}" where _offset < 3 order by _offset'
    answer = run_locked(cluster_of(flowlog_broker).settings, text, Limits(seconds=120, rows=2))
    assert (answer.columns, answer.rows) == ([("n", "BIGINT")], [[str(2**62)], [None]])
    assert (answer.is_cut, answer.read_count) == (True, 3)


ENDLESS = "select sum(hash(range)) from range(1e15::bigint)"


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("text", "limits", "is_cancelled", "message"),
    [
        (ENDLESS, Limits(seconds=0.5), False, "took over 0.5 s"),
        (ENDLESS, Limits(seconds=120), True, "cancelled"),
        ("select len(repeat('x', 1e9::int))", Limits(120, memory_bytes=256 << 20), False, "memory"),
    ],
)
def test_a_query_ends_at_its_limits(flowlog_broker, text, limits, is_cancelled, message):
    with pytest.raises(FlowlogError, match=message) as raised:
        run_locked(cluster_of(flowlog_broker).settings, text, limits, None, lambda: is_cancelled)
    assert raised.value.code == "SQL_LIMIT"


def test_a_line_with_a_latin_1_byte_is_read_without_options(flowlog_broker, flowlog_topic):
    """The console and the PostgreSQL port have none."""
    topic = flowlog_topic()
    write(flowlog_broker, topic, [b"tea", b"caf\xe9", b"milk"])
    with asking(cluster_of(flowlog_broker), is_locked=True) as ask:
        assert ask(f"select value from \"{topic}\" where value like 'c%'") == [("caf\\xe9",)]
