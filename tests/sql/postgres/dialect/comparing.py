"""The same rows in topics and in a real PostgreSQL, and the comparison of their answers."""

import json
import math
import random
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from typing import Any

import psycopg
from psycopg.types.json import Json

from flowlog.client.topics import NewTopic, create_topic
from tests.frames.logs import cluster_of, producer_of, send
from tests.servers.postgres import PostgresServer
from tests.sql.postgres.serving import connect, serving

START = datetime(2024, 10, 25, tzinfo=UTC)
"""The records span ten days, in which the clocks of Oslo and of New York go back."""
HOSTS = ["db_1", "db_2", "dbx3", "web-1", "Web-2", "édge", "cache 1"]
PATHS = ["/", "/api/v1/users/17", "/api/v2/orders", "/login", "/static/a.css", "/50%_off", ""]
COLUMNS = {
    "requests": "id int8, ts timestamptz, day date, epoch int8, host text, path text, status int8,"
    ' bytes int8, ms float8, price float8, ok bool, "userId" int8, meta json, tags text[]',
    "hosts": "host text, region text, cores int8",
}


def _request(rng, number):
    def maybe(value):
        return None if rng.random() < 0.1 else value

    moment = START + timedelta(milliseconds=number * 2_880_000 + rng.randrange(2) * 1_234_567)
    status = rng.choice([200, 200, 200, 201, 301, 404, 500, 503])
    return {
        "id": number,
        "ts": moment.isoformat(),
        "day": str(moment.date()),
        "epoch": int(moment.timestamp()),
        "host": maybe(rng.choice(HOSTS)),
        "path": rng.choice(PATHS),
        "status": status,
        "bytes": maybe(rng.choice([0, rng.randrange(5000), rng.randrange(10**10)])),
        "ms": maybe(rng.randrange(16_000) / 8),
        "price": rng.randrange(-500, 10_000) / 100,
        "ok": maybe(status < 400),
        "userId": maybe(rng.randrange(20)),
        "meta": {"city": maybe(rng.choice(["Oslo", "Tromsø"])), "retries": rng.randrange(4)},
        "tags": rng.sample(["a", "b", "c d"], rng.randrange(3)),
    }


_RANDOM = random.Random(1)
ROWS = {
    "requests": [_request(_RANDOM, number) for number in range(300)],
    "hosts": [
        {"host": host, "region": ["eu", "us", None][n % 3], "cores": 2**n}
        for n, host in enumerate([*HOSTS[:5], "idle"])
    ],
}


def _time_of(row):
    return datetime.fromisoformat(row["ts"]) if "ts" in row else START


def write_topics(broker, prefix=""):
    for name, rows in ROWS.items():
        create_topic(
            cluster_of(broker), NewTopic(prefix + name, 1, settings={"retention.ms": "-1"})
        )
        records = [
            {"value": row, "timestamp": round(_time_of(row).timestamp() * 1000)} for row in rows
        ]
        send(producer_of(broker), prefix + name, records)


@contextmanager
def postgres_with_rows():
    """Yields the server and a connection. The table has only `_timestamp` of a topic's own columns."""
    with PostgresServer() as server:
        server.sql("create database same template template0 locale 'C.UTF-8'")
        with connect(server, dbname="same") as connection:
            for name, rows in ROWS.items():
                connection.execute(f"create table {name} ({COLUMNS[name]}, _timestamp timestamptz)")
                with connection.cursor().copy(f"copy {name} from stdin") as copy:
                    for row in rows:
                        cells = [Json(one) if type(one) is dict else one for one in row.values()]
                        copy.write_row([*cells, _time_of(row)])
            connection.execute("analyze; set jit = off")
            yield server, connection


@dataclass
class Outcome:
    """`kind` is same, refused, both failed, or differs."""

    kind: str
    text: str
    detail: Any = None


@dataclass
class Pair:
    server: Any
    real_server: Any
    ours: Any
    real: Any

    def compare(self, text, zone="UTC", values=None):
        """Rows are compared in order, so a query of several rows needs a full ORDER BY."""
        answers = []
        for connection in self.ours, self.real:
            if connection.info.parameter_status("TimeZone") != zone:
                connection.execute(f"set timezone = '{zone}'")
            try:
                answers.append(_answer(connection.execute(text, values, prepare=False).pgresult))
            except psycopg.Error as error:
                answers.append(error)
        ours, real = answers
        if isinstance(ours, psycopg.Error):
            kind = "both failed" if isinstance(real, psycopg.Error) else "refused"
            return Outcome(kind, text, (ours.sqlstate, str(ours), str(real)[:200]))
        if isinstance(real, psycopg.Error):
            return Outcome("differs", text, f"PostgreSQL says: {real}")
        if ours[0] != real[0] or len(ours) != len(real):
            return Outcome("differs", text, (ours[0], real[0], len(ours), len(real)))
        for number, rows in enumerate(zip(ours[1:], real[1:], strict=True)):
            for (name, oid), mine, theirs in zip(ours[0], *rows, strict=True):
                if not _is_same(oid, mine, theirs):
                    return Outcome("differs", text, (zone, number, name, mine, theirs))
        return Outcome("same", text, len(ours) - 1)


@contextmanager
def both_servers(broker):
    write_topics(broker)
    with (
        serving(cluster_of(broker).settings, "postgres") as server,
        connect(server) as ours,
        postgres_with_rows() as (real_server, real),
    ):
        yield Pair(server, real_server, ours, real)


def _answer(result):
    """The names and types, and then the rows as the server has sent them."""
    columns = range(result.nfields)
    return [
        [
            (result.fname(n).decode(), {1043: 25}.get(result.ftype(n), result.ftype(n)))
            for n in columns
        ],
        *([result.get_value(row, n) for n in columns] for row in range(result.ntuples)),
    ]


def _is_same(oid, ours, real):
    """The guide lists what may differ: the last digits of floats and of long fractions, a numeric's
    zeros at the end and its decimals after the 20th, and the spaces in JSON."""
    if ours == real or None in (ours, real):
        return ours == real
    if oid in (700, 701):
        return math.isclose(float(ours), float(real), rel_tol=1e-12, abs_tol=1e-12)
    if oid == 1700:
        mine, theirs = Decimal(ours.decode()), Decimal(real.decode())
        is_long_fraction = theirs % 1 and len(theirs.normalize().as_tuple().digits) >= 16
        allowed = abs(theirs) * Decimal("1e-15") if is_long_fraction else 0
        return abs(mine - theirs) <= max(allowed, Decimal("5e-21"))
    if oid == 114:
        return json.loads(ours) == json.loads(real)
    return False
