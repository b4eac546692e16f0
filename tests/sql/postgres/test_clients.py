"""Real clients of `flowlog sql --listen` get the answers of `flowlog sql`."""

import asyncio
import csv
import json
import os
import shutil
import subprocess
import sys
from datetime import UTC, date, datetime
from decimal import Decimal
from pathlib import Path
from types import SimpleNamespace
from uuid import UUID

import asyncpg
import psycopg
import pytest
import sqlalchemy as sa

from flowlog.client.topics import NewTopic, create_topic, delete_topic
from flowlog.frames.table_finding import find_tables
from tests.e2e.clients import cache
from tests.e2e.worker_process import WorkerProcess
from tests.frames.logs import cluster_of, write
from tests.process import Process
from tests.servers.postgres import newest_programs_folder, programs_folder
from tests.sql.asking import asking
from tests.sql.postgres.serving import WAIT_S, connect
from tests.waiting import stretched, wait_until

pytestmark = pytest.mark.servers

HERE = Path(__file__).parent
ORDERS = [
    {
        "id": 2**62 + n,
        "note": note,
        "total": f"12345678901234567.{n}5",
        "weight": 0.1 + n,
        "paid": n == 1,
        "day": f"2024-02-2{n}",
        "placed": f"2024-02-2{n}T10:00:00.123456Z",
        "code": str(UUID(int=n)),
        "sizes": list(range(n)),
        "address": {"city": "Tromsø"},
    }
    for n, note in enumerate(["it's; $1 \\ 😀", None, "plain"])
]
FIELDS = list(ORDERS[0])
COLUMNS = [*FIELDS, "_key", "_timestamp", "_partition", "_offset", "_headers", "_deleted"]
QUERY = (
    f"select {', '.join(FIELDS)}, c.value from orders join shop.counts c using (_key)"
    " where total > {} and placed > {} and day > {} order by id"
)
PLAIN = QUERY.format(0, "'1970-01-01'", "'1999-01-01'")
VALUES = Decimal("0.001"), datetime(1970, 1, 1, tzinfo=UTC), date(1999, 1, 1)
in_postgres_dialect = pytest.mark.parametrize("shop", ["postgres"], indirect=True)


@pytest.fixture(scope="module")
def app(flowlog_broker, tmp_path_factory):
    """The `rows` that the session of `flowlog sql` gives for `QUERY`."""
    cluster, folder = cluster_of(flowlog_broker), tmp_path_factory.mktemp("shop")
    create_topic(cluster, NewTopic("orders", 1))
    write(flowlog_broker, "orders", ORDERS)
    worker = WorkerProcess(f"{HERE}/shop.py:app", flowlog_broker.bootstrap, folder, "w", {})
    with asking(cluster) as ask:
        try:
            worker.start()
            wait_until(lambda: worker.running() and ("shop", "counts") in find_tables(cluster)[0])
            wait_until(lambda: len(ask(PLAIN)) == len(ORDERS))
            yield SimpleNamespace(rows=ask(PLAIN), ask=ask)
        finally:
            worker.stop()


@pytest.fixture(scope="module", params=["postgres", "duckdb"])
def shop(flowlog_broker, app, request):
    """Also the server's `url`, and the `schema` of its topics."""
    command = [sys.executable, "-m", "flowlog", "sql", "-b", flowlog_broker.bootstrap]
    command += ["--listen", ":0", "--statement-timeout", f"{WAIT_S}s", "--max-queries", "1"]
    command += ["--dialect", request.param]
    with Process(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            url = process.stdout.readline().split()[-1]
            schema = "public" if request.param == "postgres" else "main"
            yield SimpleNamespace(url=url, schema=schema, **vars(app))
        finally:
            process.terminate()
    assert process.returncode == 0


def from_text(cells):
    """A row of `QUERY` from the text of psql or Java."""
    readers = (
        *(int, str, Decimal, float, lambda text: text in ("t", "true"), date.fromisoformat),
        *(
            datetime.fromisoformat,
            UUID,
            lambda text: json.loads(f"[{text[1:-1]}]"),
            json.loads,
            int,
        ),
    )
    return tuple(
        None if one == "null" else read(one) for read, one in zip(readers, cells, strict=True)
    )


def output_of(*command, **options):
    done = subprocess.run(
        command, capture_output=True, encoding="utf-8", timeout=stretched(600), **options
    )
    assert done.returncode == 0, done.stderr
    return done.stdout.splitlines()


@pytest.mark.parametrize("folder", [programs_folder, newest_programs_folder])
def test_psql_queries_lists_and_describes(shop, folder):
    def psql(text):
        options = "--no-psqlrc", "--csv", "--tuples-only", "--pset=null=null", "--command", text
        return list(csv.reader(output_of(folder() / "psql", *options, shop.url)))

    assert list(map(from_text, psql(PLAIN))) == shop.rows
    names = {name.split(".")[-1].strip('"') for name, _ in shop.ask("show tables")}
    assert {row[1] for row in psql(r"\dt")} == {row[1] for row in psql(r"\d")} == names
    assert psql(r"\dt shop.*") == [["shop", "counts", "table", "flowlog"]]
    types = dict(row[:2] for row in psql(r"\d orders"))
    assert list(types) == COLUMNS
    assert [types[name] for name in FIELDS[3:]] == [
        *("double precision", "boolean", "date", "timestamp with time zone"),
        *("uuid", "bigint[]", "json"),
    ]
    assert psql(r"\d+ shop.counts")[0][:2] == ["value", "bigint"]
    assert [row[0] for row in psql(r"\dn")] == [shop.schema, "shop"]
    assert [row[0] for row in psql(r"\l")] == ["flowlog"]


def test_psycopg_reads_text_and_binary(shop):
    with connect(shop, autocommit=False) as connection:
        for mark, binary in ("%t", False), ("%b", True):
            rows = connection.execute(
                QUERY.format(*[mark] * 3), VALUES, binary=binary, prepare=True
            )
            assert rows.fetchall() == shop.rows
        assert list(connection.cursor().stream(PLAIN)) == shop.rows


def test_asyncpg_reads_through_a_pool_and_a_cursor(shop):
    def use_json(connection):
        codec = {"encoder": json.dumps, "decoder": json.loads}
        return connection.set_type_codec("json", schema="pg_catalog", **codec)

    async def read():
        text = QUERY.format("$1", "$2", "$3")
        async with asyncpg.create_pool(shop.url, init=use_json) as pool:
            assert list(map(tuple, await pool.fetch(text, *VALUES))) == shop.rows
            by_ids = "select note from orders where id = any($1) and note like $2 limit $3"
            assert await pool.fetchval(by_ids, [1, ORDERS[2]["id"]], "pl%", 5) == "plain"
            assert await pool.fetchval("select min(id - $1) from orders", 2**62) == 0
            async with pool.acquire() as connection, connection.transaction():
                rows = connection.cursor(text, *VALUES, prefetch=2)
                assert [tuple(row) async for row in rows] == shop.rows

    asyncio.run(read())


def test_sqlalchemy_reflects_and_pandas_reads(shop, request):
    import pandas as pd

    engine = sa.create_engine(shop.url.replace("postgresql", "postgresql+psycopg"))
    request.addfinalizer(engine.dispose)
    values = dict(zip("abc", VALUES, strict=True))
    frame = pd.read_sql(
        sa.text(QUERY.format(":a", ":b", ":c")), engine, params=values, coerce_float=False
    )
    assert (
        list(frame.astype(object).where(frame.notna(), None).itertuples(False, None)) == shop.rows
    )
    assert sa.inspect(engine).get_table_names("shop") == ["counts"]
    orders = sa.Table("orders", sa.MetaData(), autoload_with=engine)
    assert (orders.columns.keys(), orders.c.total.type.scale) == (COLUMNS, 2)
    chosen = sa.select(orders).where(orders.c.weight == 1.1, orders.c.total > VALUES[0]).limit(5)
    assert list(pd.read_sql(chosen, engine)["id"]) == [ORDERS[1]["id"]]
    assert list(pd.read_sql_table("counts", engine, schema="shop")["value"]) == [1, 1, 1]


def test_the_jdbc_driver_lists_and_reads(shop):
    def build(folder):
        shutil.copytree(HERE / "jdbc", folder, dirs_exist_ok=True)
        fetch = "mvn", "-B", "-q", "dependency:copy-dependencies", "-DoutputDirectory=."
        cache.run(fetch, folder, timeout_s=600)
        cache.run(["javac", "Orders.java"], folder, timeout_s=600)

    try:
        cache.require("java", "javac", "mvn")
        folder = cache.made("jdbc", (HERE / "jdbc").iterdir(), build)
    except cache.UnavailableError as error:
        cache.skip_unless_ci(error)
    options = "-Duser.timezone=Asia/Kathmandu", "-Dfile.encoding=UTF-8", "-Dstdout.encoding=UTF-8"
    program = "-cp", f".{os.pathsep}*", "Orders", f"jdbc:{shop.url}", QUERY.format(*"???")
    program += ("shop",) * (shop.schema == "public")
    found = {}
    for line in output_of("java", *options, *program, cwd=folder):
        label, _, text = line.partition(" ")
        found.setdefault(label, []).append(text)
    assert [from_text(row.split("|")) for row in found["row"]] == shop.rows * 2
    assert {shop.schema, "shop", "orders", "counts"} <= {*found["schema"], *found["table"]}
    assert (found["column"], found.get("key")) == (COLUMNS, None)
    assert (found["right"], found.get("function")) == (["SELECT"], None)
    assert "timestamptz" in found["type"]
    keywords = found["keywords"][0].split(",")
    assert ("ilike" in keywords, "select" in keywords) == (True, False)
    assert ("qualify" in keywords) == (shop.schema == "main")
    if shop.schema == "public":
        assert (found["current"], found["count"]) == (["shop", "public"], ["1"] * 3)


@in_postgres_dialect
def test_duckdb_attaches_lists_and_reads(shop):
    def install(folder):
        pip = sys.executable, "-m", "pip", "install", "--quiet", "--no-compile", "--target=."
        cache.run([*pip, "--requirement", str(requirements)], folder, timeout_s=600)

    requirements = HERE / "duckdb_attach" / "requirements.txt"
    try:
        folder = cache.made("duckdb-postgres", [requirements], install)
    except cache.UnavailableError as error:
        cache.skip_unless_ci(error)
    [extension] = folder.rglob("*.duckdb_extension")
    queries = (
        "select schema || '.' || name from (show all tables) where database = 'far'",
        "select column_name from (describe far.orders)",
        f"select {', '.join(FIELDS)}, 1 from far.orders order by id",
        "select count(*) from far.orders where note > 'j' and day > '2024-01-01' and total > 1.5",
        "select sum(value) from committed.orders join committed.shop.counts using (_key)",
    )
    program = sys.executable, "-P", HERE / "duckdb_attach" / "attach.py", extension, shop.url
    lines = output_of(*program, *queries, env=os.environ | {"PYTHONPATH": str(folder)})
    tables, columns, rows, filtered, joined = map(json.loads, lines)
    assert {"public.orders", "shop.counts"} <= {name for [name] in tables}
    assert [name for [name] in columns] == COLUMNS
    assert [from_text([cell or "null" for cell in row]) for row in rows] == shop.rows
    assert (filtered, joined) == ([["1"]], [["3"]])


@in_postgres_dialect
@pytest.mark.filterwarnings("ignore::DeprecationWarning")  # Ibis uses old options of pandas.
def test_ibis_lists_and_reads(shop, request):
    import ibis

    backend, in_app = ibis.connect(shop.url), ibis.connect(f"{shop.url}/shop")
    request.addfinalizer(backend.disconnect)
    request.addfinalizer(in_app.disconnect)
    assert {"public", "shop"} <= set(backend.list_databases())
    assert "orders" in backend.list_tables()
    assert in_app.list_tables() == backend.list_tables(database="shop") == ["counts"]
    orders = backend.table("orders")
    assert list(orders.columns) == COLUMNS
    joined = orders.join(backend.table("counts", database="shop"), "_key")
    # As with PostgreSQL, Ibis rounds decimals on their way to pandas, and gives Arrow no UUIDs.
    chosen = joined.select(*FIELDS, "value").order_by("id")
    rows = chosen.cast({"code": "string"}).to_pyarrow().to_pylist()
    for row in rows:
        row.update(code=UUID(row["code"]), address=json.loads(row["address"]))
    assert [tuple(row.values()) for row in rows] == shop.rows
    assert list(chosen.execute()["address"]) == [order["address"] for order in ORDERS]
    assert in_app.table("counts").to_pyarrow()["value"].to_pylist() == [1, 1, 1]


@in_postgres_dialect
def test_the_search_path_says_which_table_a_name_means(shop, flowlog_broker, request):
    def first(text):
        return connection.execute(text).fetchone()[0]

    cluster = cluster_of(flowlog_broker)
    create_topic(cluster, NewTopic("counts", 1))
    request.addfinalizer(lambda: delete_topic(cluster, "counts"))
    write(flowlog_broker, "counts", [{"n": 7, "value": 7}])
    visible = """select string_agg(relnamespace::regnamespace::text, ',') from pg_class
        where relname = 'counts' and pg_table_is_visible(oid)"""
    with connect(shop, options="-c search_path=SHOP") as connection:
        assert (first("select current_schema()"), first("select value from counts")) == ("shop", 1)
        assert first("select value from public.counts") == 7
        with pytest.raises(psycopg.errors.UndefinedTable):
            first("select id from orders")
        for path, schema, value, column in (
            ('"shop", public, "$user"', "shop", 1, "value"),
            ("public, shop", "public", 7, "n"),
        ):
            connection.execute(f"set search_path = {path}")
            assert first("show search_path") == path.replace('"shop"', "shop")
            assert (first("select value from counts"), first(visible)) == (value, schema)
            assert (first("describe counts"), first("select count(*) from orders")) == (column, 3)
        connection.execute("set search_path = stopped, public")
        with pytest.raises(psycopg.errors.UndefinedTable, match=r"stopped\.counts"):
            first("select value from counts")
        with connection.transaction():
            assert first("select set_config('search_path', 'shop', true)") == "shop"
            assert first("select value from counts") == 1
        assert first("show search_path") == "stopped, public"


@pytest.mark.slow
@pytest.mark.parametrize("shop", ["duckdb"], indirect=True)
def test_superset_makes_a_dataset_and_the_query_of_a_chart(shop, tmp_path):
    """The variable names a Python with apache-superset 6.1, psycopg2, rich, cachetools and flask-caching 2.3."""
    python = os.environ.get("FLOWLOG_TEST_SUPERSET") or pytest.skip("set FLOWLOG_TEST_SUPERSET")
    variables = os.environ | {"SUPERSET_HOME": str(tmp_path), "SUPERSET_SECRET_KEY": "a" * 42}
    lines = output_of(python, "-P", HERE / "superset_chart.py", shop.url, env=variables)
    assert json.loads(lines[-1]) == [["counts"], sorted(COLUMNS), [1.1, 2.1]]
