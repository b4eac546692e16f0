"""Statements give the same rows and types whether the workers filter or not."""

import os
import random
import threading
from contextlib import ExitStack
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from functools import partial
from types import SimpleNamespace
from uuid import UUID

import msgspec
import pydantic
import pytest

import flowlog as fl
from flowlog.client.cluster import Cluster
from flowlog.client.settings import ClientSettings
from flowlog.errors import FlowlogError
from flowlog.frames import app_table, table_finding
from flowlog.frames.table_requests import TableRequests
from flowlog.sql.catalog import Decoding
from flowlog.sql.postgres import answers
from flowlog.sql.postgres.requests import StatementRequest
from flowlog.sql.session import Session
from flowlog.streams.errors import IndexBuildingError
from flowlog.streams.queries import filtered_rows, open_reads
from flowlog.streams.runtime.serving.http_server import HttpServer
from tests.sql.asking import asking, rows_of
from tests.streams.runtime.serving.test_http_routes import request

ROWS = 60
CITIES = "Oslo", "oslo", "Os", "Zürich", "", "2026-01-01", "Os\0lo", None
NOON = datetime(2026, 1, 1, 12, tzinfo=UTC)


class Home(msgspec.Struct, rename="camel"):
    zip_code: int
    floor: int


@dataclass
class Player:
    city: str | None
    points: int | None
    speed: float
    seen: datetime
    born: date
    id: UUID
    home: Home | None
    level: int


class Price(pydantic.BaseModel):
    amount: Decimal = pydantic.Field(max_digits=25, decimal_places=2)


@dataclass
class Odd:
    """The last rows change the type of each field but `name`, which is not indexed as stored."""

    name: str
    amount: Decimal
    day: str
    seen: datetime | None

    def __post_init__(self):
        self.name = self.name.lower()


@dataclass
class Visit:
    seen: datetime


def player(n):
    return Player(
        CITIES[n % 8],
        None if n % 11 == 5 else n * 7 % 23 - 5,
        n / 10 - 1,
        NOON + timedelta(minutes=n),
        date(1969, 12, 1) + timedelta(n),
        UUID(int=n << 122),
        None if n % 13 == 7 else Home(n % 17, n % 3),
        n % 4,
    )


@pytest.fixture(scope="module")
def game(flowlog_broker):
    app = fl.App("game")
    players = app.table("players", value=Player)
    for fields in "points", "city points", "speed", "seen", "born", "id", "home.zip_code":
        players.index(*fields.split())
    app.table("prices", key=int, value=Price).index("amount")
    app.table("odd", value=Odd).index("name")
    app.table("visits", key=UUID, value=Visit).index("seen")
    moves = app.topic("moves", value=int)
    moves.count(name="hops", window=fl.hopping("10s", every="5s", retention="1d")).top(3)
    moves.count(name="stays", window=fl.session("2s", retention="1d"))
    moves.count(name="brief", window=fl.tumbling("10s", retention="20s"))
    cluster = Cluster(ClientSettings(flowlog_broker.bootstrap))
    with app.test(partitions=2) as t, pytest.MonkeyPatch.context() as patch, asking(cluster) as ask:
        with t.backlog():
            for n in range(ROWS):
                _write(t, n)
        t.send("moves", 0, key="p00", timestamp=69_000)  # This commit deletes the expired windows.
        box = t._worker
        worker = SimpleNamespace(
            **{
                one: getattr(box, one)
                for one in ("topology", "running", "now_ms", "partition_count")
            },
            connectors=SimpleNamespace(endpoints=()),
            query_refusal_reason=lambda: None,
        )
        worker.has_all_rows = threading.Event()
        worker.has_all_rows.set()
        server = HttpServer(worker, box.tables, "127.0.0.1:0", cluster.settings)
        address = server.start()
        found = {("game", node.name): ("game", address) for _, node in box.topology.tables()}
        patch.setattr(table_finding, "find_tables", lambda _: (found, {}))
        patch.setattr(app_table, "SAMPLE_ROWS", 8)
        try:
            yield SimpleNamespace(t=t, ask=ask, tables=box.tables, address=address)
        finally:
            server.stop()


def _write(t, n):
    t.send("players", player(n), key=f"p{n:02}")
    t.send("prices", Price(amount=Decimal(n - 9) / 4), key=n)
    t.send("moves", n, key=f"p{n * n % 7:02}", timestamp=10_000 + n * 1000)
    odd = {"name": f"N{n}", "amount": "1.5", "day": "2026-01-01", "seen": None}
    if n == ROWS - 1:
        odd |= {"amount": "1.505", "day": "never", "seen": "2026-01-01T00:00:00"}
    t.send_raw("odd", msgspec.json.encode(odd), key=b"%02d" % n)
    seen = NOON.replace(tzinfo=None) if n == ROWS - 1 else NOON + timedelta(n)
    key = str(UUID(int=n)).upper() if n == 43 else str(UUID(int=n))
    t.send_raw("visits", msgspec.json.encode(Visit(seen)), key=key.encode())


def run(game, text, **options):
    """The types and rows, and how many rows of tables were copied for them."""
    with game.ask.session.query(text) as query, query.run("text", **options) as result:
        rows = [row for batch in result.batches() for row in rows_of(batch)]
        tables = set(query.catalog.sources.values())
        count = sum(len(page) for table in tables for page in table._copy.entries())
    return (result.types, rows), count


def unpushed(game, text):
    """The answer from all rows of the tables, as the HTTP route for scans gives them."""

    def scan(requests, _filters):
        path = f"/v1/tables/{requests.table}?limit=10000"
        page = requests._ask(path)
        yield page["entries"]
        while page["next"]:
            page = requests._ask(f"{path}&after={page['next']}")
            yield page["entries"]

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(TableRequests, "pages", scan)
        return run(game, text)[0]


def fetched_count(game, text):
    answer, count = run(game, text)
    assert answer == unpushed(game, text), text
    return count


def test_a_key_is_looked_up_also_as_a_bound_parameter(game):
    game.ask.session.connection.execute("set variable wanted = ?", ["p45"])
    assert fetched_count(game, "from game.players where _key = getvariable('wanted')") == 1


def test_the_columns_are_known_from_a_sample(game):
    assert fetched_count(game, "describe game.players") == 10
    assert run(game, "from game.players", rows_max=0)[1] == 10


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("text", "most"),
    [
        ("from game.players where _key in ('p07', 'p50', 'none')", 2),
        ("from game.players where _key like 'p4%' and level = 1", 10),
        ("from game.players where city = 'Oslo' and points > 3", 5),
        ("from game.players where city is null", 7),
        ("from game.players where home.zipCode = 3", 4),
        ("select _key from game.players where home.zipCode = 3", 4),
        ("from game.players where born > '1970-01-27'", 2),
        ("from game.players where seen >= '2026-01-01 13:58+01'", 2),
        (f"from game.players where id = '{UUID(int=50 << 122)}'", 1),
        ("from game.players order by speed desc limit 2 offset 1", 6),
        ("select _key from game.players where city = 'Os' order by points, 1 limit 1", 2),
        ("from game.players order by home.zipCode desc, _key limit 1", 6),
        ("from game.players where _key > 'p30' order by _key limit 2", 4),
        ("from game.players limit 7", 14),
        (
            "from game.players a, game.players b where a._key = 'p59' and b.speed > 4.75 order by all",
            2,
        ),
        ("from game.prices where _key in (9, 10, 11)", 3),
        ("from game.prices where amount < -1.75", 2),
        (f"from game.visits where _key = '{UUID(int=43)}'", 1),
        ("from game.hops where _key = 'p01' and _window_end = to_timestamp(40)", 1),
        ("from game.hops order by _window_start desc, _key limit 1", 4),
        ("from game.hops where _window_start = to_timestamp(40) order by value, _key limit 1", 3),
        ("from game.stays where _window_start > to_timestamp(66)", 3),
    ],
)
def test_workers_send_few_rows(game, text, most):
    assert 0 < fetched_count(game, text) <= most


@pytest.mark.thorough
@pytest.mark.parametrize(
    "text",
    [
        *(f"select {one} from game.odd where _key = '30'" for one in ("amount", "day", "seen")),
        "select typeof(day) from game.odd where _key = '30'",
        "select _key from game.odd where name = 'N30'",
        "from game.visits where seen = '2026-01-01 12:00Z'",
        "from game.players where level = 0 order by speed desc limit 3",
        "from game.players where level + points = 2 order by speed desc limit 3",
        "select _key from game.players order by home.zipCode::varchar desc, 1 limit 3",
        "select _key from game.players where home.zipCode::varchar > '8'",
        "select _key from game.players where id like 'c%'",
        "select count(*) over () from game.players order by speed limit 1",
        "select distinct points from game.players order by 1 limit 6",
        "from (from game.players order by speed limit 9) where points > 3",
        "from game.players where _key = 'p01' and level < (select count(*) - 50 from game.players)",
    ],
)
def test_what_cannot_be_left_to_the_workers_is_still_right(game, text):
    fetched_count(game, text)


TIMES = (
    "to_timestamp(20)",
    "to_timestamp(40.0005)",
    "to_timestamp(55)",
    "'infinity'",
    "'1960-01-01'",
)
KEYS = "'p01'", "'p04'", "'p3'", "'p44'", "'P44'", "''"
WINDOWS = {"_key": KEYS, "_window_start": TIMES, "_window_end": TIMES, "value": ("1", "2", "3")}
CONSTANTS = {
    "players": {
        "_key": KEYS,
        "city": (
            "'Oslo'",
            "'Os'",
            "''",
            "'Zürich'",
            "('Os' || chr(0) || 'lo')",
            "('OSLO' collate nocase)",
        ),
        "points": ("-5", "0", "3", "4", "2.5", "'9'", "17", "null"),
        "speed": ("0", "-0.0", "0.1", "0.10000000000000009", "3.5", "'nan'::double"),
        "seen": ("'2026-01-01 12:30Z'", "timestamp '2026-01-01 12:10'", "'infinity'"),
        "id": (f"'{UUID(int=9 << 122)}'", f"'{UUID(int=40 << 122)}'"),
        "home.zipCode": ("0", "3", "16"),
        "level": ("0", "2"),
    },
    "prices": {"_key": ("2", "10", "11", "45"), "amount": ("-1", "0.25", "0.255", "3e0", "9.5")},
    "hops": WINDOWS,
    "stays": WINDOWS,
}
FORMS = (
    *(f"{{0}} {sign} {{1}}" for sign in ("=", "=", "=", "<", "<=", ">", ">=", "<>")),
    *("{0} in ({1}, {2})", "{0} between {1} and {2}", "({0} < {1} or {0} = {2})", "{0} is null"),
    *("{0} is not null", "({0} is null or {0} > {1})", "{0} is distinct from {1}"),
    *("{0}::varchar > '2'", "{0}::varchar like 'O%'"),
)


def random_statement(chance):
    table = chance.choice([*CONSTANTS, "players", "players"])
    constants = CONSTANTS[table]
    names = chance.sample(list(constants), 2)
    shown = chance.choice(["*", f"_key, {names[0]} as first"])

    def select():
        conditions = [
            chance.choice(FORMS).format(name, *chance.choices(constants[name], k=2))
            for name in chance.choices(names, k=chance.choice([0, 1, 1, 2]))
        ]
        text = f"select {shown} from game.{table} where {' and '.join(['true', *conditions])}"
        if chance.random() < 0.5:
            order = chance.choice(["", "desc", "nulls first", "desc nulls first"])
            ties = "_key desc, _window_start" if constants is WINDOWS else "_key desc"
            text += f" order by {chance.choice(names)} {order}, {ties}"
            text += f" limit {chance.choice([1, 3, 28])} offset {chance.choice([0, 0, 2])}"
        return f"({text})"

    return f"from ({' union all '.join(select() for _ in range(chance.choice([1, 1, 2])))}) order by all"


@pytest.mark.thorough
@pytest.mark.parametrize("seed", range(4 * int(os.environ.get("FLOWLOG_EXAMPLES", "1"))))
def test_random_statements(game, seed, monkeypatch):
    chance = random.Random(seed)
    if seed % 4 == 1:
        monkeypatch.setattr(open_reads, "PAGE_STEPS", 11)
        monkeypatch.setattr(filtered_rows, "COLLECTED_MAX", 10)
    game.ask("set default_collation = nocase" if seed % 4 == 2 else "reset default_collation")
    try:
        for _ in range(15):
            fetched_count(game, random_statement(chance))
    finally:
        game.ask("reset default_collation")


@pytest.fixture
def between_pages(game, monkeypatch):
    """Sets a function that gets each query for a partition's page, and returns the one to run."""
    read = game.tables.read_partition
    monkeypatch.setattr(open_reads, "PAGE_STEPS", 20)
    return lambda change: monkeypatch.setattr(
        game.tables, "read_partition", lambda query, n, options: read(change(query, n), n, options)
    )


def test_a_partition_is_read_at_one_commit(game, between_pages):
    def add_a_row(query, partition):
        if query.begin:
            game.t.send("players", player(0), key="z")
        return query

    between_pages(add_a_row)
    counts = [game.ask("select count(*) from game.players") for _ in range(2)]
    game.t.send("players", None, key="z")
    assert counts == [[(ROWS,)], [(ROWS + 1,)]]


@pytest.mark.parametrize("new_owner", [{"begin": b"unknown"}, {"filtered": None}])
def test_a_read_starts_again_when_a_task_moves(game, between_pages, new_owner):
    moves = [new_owner] * 4
    between_pages(
        lambda query, _: msgspec.structs.replace(
            query, **moves.pop() if moves and query.begin else {}
        )
    )
    with pytest.raises(FlowlogError, match="was interrupted"):
        game.ask("select count(*) from game.players")
    assert (game.ask("select count(*) from game.players"), moves) == ([(ROWS,)], [])


def test_an_index_that_is_being_built_is_not_used(game, monkeypatch):
    def refuse(*_):
        raise IndexBuildingError("it is being built")

    monkeypatch.setattr(filtered_rows, "IndexEntries", refuse)
    assert fetched_count(game, "from game.players where points > 3 limit 2") == ROWS


def test_abandoned_snapshots_are_closed(game, monkeypatch):
    monkeypatch.setattr(open_reads, "PAGE_STEPS", 1)
    monkeypatch.setattr(open_reads, "OPEN_MAX", 1)
    body = msgspec.msgpack.encode({"read": {"id": "gone", "filters": [{}]}})
    assert request(game.address, "/v1/batches/players", body=body)[0] == 200
    assert len(game.tables._open_reads._reads) == 1
    monkeypatch.setattr(open_reads, "IDLE_S", 0)
    game.tables._open_reads._close_abandoned()
    assert not game.tables._open_reads._reads


@pytest.mark.parametrize("body", [1, {"read": {"id": "", "filters": []}, "partition": 2}])
def test_an_invalid_request_is_refused(game, body):
    assert request(game.address, "/v1/batches/players", body=msgspec.msgpack.encode(body))[0] == 400


def stamp(seconds):
    return f"to_timestamp({seconds})"


@pytest.mark.parametrize(
    ("condition", "gaps"),
    [
        ("true", []),
        ("value > 1", []),
        ("epoch(_window_start) > 20", [False]),
        (f"_window_start >= (select {stamp(20)})", [False]),
        (f"_window_start >= {stamp(50)} and epoch(_window_start) > 20", []),
        (f"_window_start >= {stamp(41)}", []),
        (f"_window_end > {stamp(50)}", []),
        (f"_window_start >= {stamp(40)}", [True]),
        (f"_window_end >= {stamp(50)}", [True]),
        (f"_timestamp >= {stamp(20)} and _key = 'p01'", [True]),
    ],
)
def test_a_statement_that_reaches_past_the_retention_is_told(game, condition, gaps):
    """Stream time is 69 s. The window from 40 s on has expired."""
    game.ask(f"select sum(value) from game.brief where {condition}")
    watch = game.ask.query.watch
    assert [gap.is_sure for gap in watch.gaps] == gaps
    assert {gap.text for gap in watch.gaps} <= set(watch.warnings.values())


def test_a_statement_fails_if_all_its_windows_have_expired(game):
    with pytest.raises(FlowlogError, match="past their retention") as caught:
        game.ask(f"from game.brief where _window_start between {stamp(10)} and {stamp(30)}")
    assert caught.value.code == "WINDOWS_EXPIRED"


@pytest.mark.parametrize("dialect", ["duckdb", "postgres"])
def test_a_postgresql_client_gets_an_error_instead_of_a_partial_sum(game, dialect):
    def replies(seconds):
        text = f"select sum(value) from game.brief where _window_start >= {stamp(seconds)}"
        variables = {"timezone": "UTC", "flowlog_dialect": dialect, "search_path": "public"}
        request = StatementRequest(text, variables, values=[])
        with ExitStack() as stack:
            open_session = partial(Session, game.ask.session.cluster, stack, is_locked=True)
            return [type(one).__name__ for one in answers.answer(open_session, Decoding(), request)]

    assert replies(41) == ["ResultHeading", "DataRows"]
    assert replies(40) == ["ResultFailure"]
