"""Random queries give the same answers as DuckDB over the same records from a file.

The topics have aborted transactions, compaction, every compression, and times out of order.
`FLOWLOG_EXAMPLES=20` runs twenty times as many queries.
"""

import json
import os
import random
from collections import Counter
from datetime import UTC, datetime
from uuid import uuid4

import duckdb
import pytest

from flowlog.client import offsets
from flowlog.client.topics import NewTopic, create_topic
from flowlog.frames import raw
from flowlog.testing.broker_process import BrokerProcess
from flowlog.testing.pytest_plugin import BROKER_PROPERTIES
from tests.frames.logs import START_MS, cluster_of, opened, producer_of, send
from tests.sql.asking import asking, rows_of
from tests.waiting import wait_until

pytestmark = pytest.mark.thorough

QUERIES = 25 * int(os.environ.get("FLOWLOG_EXAMPLES", "1"))
CODECS = ("none", "gzip", "snappy", "lz4", "zstd")
COMPACTED = {"cleanup.policy": "compact", "segment.ms": "1", "min.cleanable.dirty.ratio": "0"}
COLUMNS = {
    "n": "BIGINT",
    "price": "DOUBLE",
    "user": "VARCHAR",
    "ok": "BOOLEAN",
    "tags": "VARCHAR[]",
    "geo": "STRUCT(x BIGINT)",
    "day": "DATE",
    "_key": "VARCHAR",
    "_timestamp": "TIMESTAMPTZ",
    "_partition": "INTEGER",
    "_offset": "BIGINT",
    "_deleted": "BOOLEAN",
}


def random_record(rng, step):
    value = {
        "n": rng.choice([rng.randint(-9, 9), rng.randint(-(2**62), 2**62), None]),
        "price": rng.choice([rng.randint(0, 400) / 4, rng.randint(0, 9)]),  # Sums are exact.
        "user": rng.choice(["ada", "bo", "é\n\"'", "", None, *(f"u{n}" for n in range(9))]),
        "ok": rng.random() < 0.5,
        "tags": rng.sample("abc", rng.randint(0, 2)),
        "geo": {"x": rng.randint(0, 3)},
        "day": f"2026-01-0{rng.randint(1, 9)}",
    }
    kept = {name: one for name, one in value.items() if rng.random() < 0.9}
    return {
        "key": f"k{rng.randrange(60)}",
        "value": None if rng.random() < 0.05 else kept,
        "partition": rng.randrange(3),
        "timestamp": START_MS + 100 * step + rng.randint(-150, 150),
    }


def as_row(record):
    own = {f"_{name}": record[name] for name in ("key", "partition", "offset")}
    time = datetime.fromtimestamp(record["timestamp"] / 1000, UTC).isoformat()
    value = record["value"]
    return {**(value or {}), **own, "_timestamp": time, "_deleted": value is None}


def write_topics(broker, rng):
    """The committed records of both topics."""
    committed = {"events": [], "latest": []}
    for number, codec in enumerate(CODECS):
        settings = {"compression.type": codec, "transactional.id": uuid4().hex, "linger.ms": 20}
        (producer := producer_of(broker, **settings)).init_transactions()
        for turn, commits in enumerate(rng.sample([True, True, False], 3)):
            producer.begin_transaction()
            for topic, records in committed.items():
                step = 3 * number + turn
                sent = send(producer, topic, [random_record(rng, step) for _ in range(120)])
                records += sent if commits else []
            (producer.commit_transaction if commits else producer.abort_transaction)()
    return committed


def wait_for_compaction(broker, cluster, records):
    """The records that remain: the last of each key, and later ones that close the segments."""
    parts = offsets.partitions_of(cluster, "latest") + offsets.partitions_of(cluster, "events")
    wait_until(
        lambda: offsets.last_stable_offsets(cluster, parts) == offsets.end_offsets(cluster, parts)
    )
    last = {(one["partition"], one["key"]): one for one in records}
    remaining, producer = list(last.values()), producer_of(broker)

    def is_compacted():
        time_ms = START_MS + 10 * len(remaining) + 2000
        ends = [
            {"key": uuid4().hex, "value": {}, "partition": n, "timestamp": time_ms}
            for n in range(3)
        ]
        remaining.extend(send(producer, "latest", ends))
        with opened(cluster, "latest") as (source, _):
            return sum(map(len, source.raw())) <= len(remaining)

    wait_until(is_compacted)
    return remaining


@pytest.fixture(scope="module")
def world(tmp_path_factory):
    folder = tmp_path_factory.mktemp("world")
    properties = {**BROKER_PROPERTIES, "log.cleaner.backoff.ms": "100"}
    with BrokerProcess(folder / "broker", properties) as broker, duckdb.connect() as files:
        cluster = cluster_of(broker)
        create_topic(cluster, NewTopic("events", 3))
        create_topic(cluster, NewTopic("latest", 3, -1, COMPACTED))
        committed = write_topics(broker, random.Random(0))
        committed["latest"] = wait_for_compaction(broker, cluster, committed["latest"])
        files.execute("set TimeZone = 'UTC'")
        for topic, records in committed.items():
            path = folder / f"{topic}.jsonl"
            path.write_text("".join(json.dumps(as_row(one)) + "\n" for one in records))
            files.execute(f"create view {topic} as from read_json('{path}', columns = {COLUMNS})")
        yield cluster, files


def random_condition(rng, table, depth=0):
    if depth < 2 and rng.random() < 0.5:
        left, right = (random_condition(rng, table, depth + 1) for _ in range(2))
        return f"{rng.choice(['', '', 'not '])}({left} {rng.choice(['and', 'and', 'or'])} {right})"
    sign = rng.choice(["=", "<", "<=", ">", ">=", "<>"])
    time_us = 1000 * (START_MS + rng.randint(-100, 1600)) + rng.choice([0, 0, 500])
    low = rng.randrange(600)
    return f"{table}." + rng.choice(
        [
            f"_offset {sign} {low}",
            f"_offset between {low} and {low + rng.randrange(200)}",
            f"_offset in {tuple(rng.sample(range(600), 8))}",
            f"_offset + 1 {sign} {low}.5",
            f"_partition {sign} {rng.randrange(4)}",
            f"_partition in {tuple(rng.sample(range(4), 2))}",
            *[f"_timestamp {sign} make_timestamptz({time_us})"] * 3,
            f"n {sign} {rng.randint(-9, 9)}",
            f"price {sign} {rng.randrange(100)}",
            rng.choice(["user like 'u%'", "user is null", "ok", "_deleted", "geo.x = 1"]),
            rng.choice(["tags[1] = 'a'", "day > '2026-01-04'", "_key < 'k3'"]),
        ]
    )


def random_query(rng):
    a, b = (rng.choice(["events", "latest"]) for _ in range(2))
    on_a, on_b, also = (random_condition(rng, table) for table in "aba")
    columns = ", ".join(f'a."{name}"' for name in rng.sample(list(COLUMNS), rng.randint(1, 4)))
    group = rng.choice(["a.user", "a._partition", "a.geo.x", "a.day", "len(a.tags)"])
    join = rng.choice(["join", "left join", "full join", "semi join", "anti join"])
    order = "order by a._timestamp desc, a._partition, a._offset"
    return rng.choice(
        [
            f"select {columns} from {a} a where {on_a}",
            f"select count(*) from {a} a where {on_a}",
            f"select {group}, sum(n), sum(price), max(_key) from {a} a where {on_a} group by 1",
            f"select {columns} from {a} a where {on_a} {order} limit 7",
            f"select {columns} from (from {a} a {order} limit 200) a where {on_a}",
            f"select {columns} from {a} a {join} {b} b on a._key = b._key and {on_b} where {on_a}",
            f"select count(*) from {a} a {join} {b} b on a._offset = b._offset and {also} where {on_a}",
            f"select {columns} from {a} a where {on_a} union all select {columns} from {a} a where {also}",
            f"select {columns} from {a} a where _offset in (select _offset + 1 from {b} b where {on_b})",
            f"with c as (from {a} a where {also}) select count(*) from c a join c b using (_key) where {on_a}",
            f"select {columns} from (from {a} a qualify row_number() over (partition by _key {order}) = 1) a"
            f" where {on_a}",
        ]
    )


@pytest.mark.parametrize(("is_direct", "seeds"), [(True, range(QUERIES)), (False, range(-5, 0))])
def test_a_random_query_answers_as_over_a_file(world, monkeypatch, is_direct, seeds):
    cluster, files = world
    if not is_direct:
        monkeypatch.setattr(raw, "codec", None)
    with asking(cluster) as ask:
        everything = [f"select {', '.join(COLUMNS)} from {topic}" for topic in ("events", "latest")]
        for text in everything + [random_query(random.Random(seed)) for seed in seeds]:
            expected = rows_of(files.sql(text).to_arrow_table())
            assert Counter(map(repr, ask(text))) == Counter(map(repr, expected)), text


@pytest.mark.parametrize("column", ["_offset", "_timestamp"])
def test_a_bound_at_a_record_includes_it_or_not(world, column):
    cluster, files = world
    bound = files.sql(f"select quantile_disc({column}, 0.5)::varchar from events").fetchall()[0][0]
    with asking(cluster) as ask:
        for sign in "<", "<=", ">", ">=":
            text = f"select count(*) from events where {column} {sign} '{bound}'"
            assert ask(text) == files.sql(text).fetchall(), text
