"""Runs views that go by event time on seeded records, and compares them with DuckDB."""

from __future__ import annotations

from collections import Counter
from contextlib import nullcontext
from dataclasses import asdict
from datetime import UTC, datetime
from decimal import Decimal
from functools import cache
from random import Random

import duckdb
import pyarrow as pa

from flowlog.streams.api.table import Table
from tests.streams.arrivals import Sent, arranged

START_MS = 1_760_000_040_000
GRACE_MS = 3_000


def moment(ms: float) -> datetime:
    return datetime.fromtimestamp(ms / 1000, UTC)


@cache
def _database() -> duckdb.DuckDBPyConnection:
    database = duckdb.connect(config={"threads": 1})
    database.execute("set timezone = 'UTC'").fetchall()
    return database


def batch_answer(sql: str, records: list[Sent]) -> Counter:
    for topic in {one.topic for one in records}:
        rows = [asdict(one.value) | {"_key": one.key} for one in records if one.topic == topic]
        table = pa.Table.from_pylist(rows)
        _database().register(topic, table if "_key" in sql else table.drop_columns("_key"))
    columns = _database().sql(sql).to_arrow_table().columns
    return counted(zip(*(one.to_pylist() for one in columns), strict=True))


def streamed_answer(app, view, records: list[Sent], way: str, seed: int) -> Counter:
    """Live runs crash twice. Nothing may be late."""
    random, is_table = Random(seed), isinstance(view, Table)
    if not is_table:
        view.to("results")
    records = arranged(records, way, seed, GRACE_MS)
    read = {topic.name for topic in app.topology().external_topics}
    with app.test(partitions=random.choice((1, 3))) as t:
        size = len(records) if way == "backlog" else len(records) // 4 + 1
        for at in range(0, len(records), size):
            with t.backlog() if way == "backlog" else t.one_commit() if at else nullcontext():
                for topic, key, value, time_ms in records[at : at + size]:
                    if topic in read:
                        t.send(topic, value, key=key, timestamp=time_ms)
                if at in (size, 3 * size):
                    t.crash(at=random.choice(("now", "flushed", "committed")))
                    t.restart(wipe_state=random.random() < 0.5)
        t.finish()
        if is_table:
            return counted(row.values() for _, row in t.table(view).items())
        return counted(one.value.values() for one in t.read("results"))


def counted(rows) -> Counter:
    def plain(value):
        return round(float(value), 6) if isinstance(value, float | Decimal) else value

    return Counter(tuple(map(plain, row)) for row in rows)


def assert_same(found: Counter, wanted: Counter) -> None:
    assert wanted, "the query has no rows, so it tests nothing"
    assert found == wanted, f"it lacks {wanted - found}, and has {found - wanted} too"
