"""Runs views that go by event time on seeded records, and compares them with DuckDB."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator
from contextlib import closing, nullcontext
from dataclasses import asdict
from datetime import UTC, datetime
from decimal import Decimal
from functools import cache
from random import Random

import duckdb
import pyarrow as pa

from flowlog.streams.api.table import Table
from flowlog.streams.partitioner import partition_of
from flowlog.testing.checking.results import results_of
from flowlog.testing.checking.runs import _TestedApp
from flowlog.testing.workers import WorkerSimulation
from tests.streams.arrivals import Sent, arranged

START_MS = 1_760_000_040_000
GRACE_MS = 3_000
LAGS = "lagging producers", "lagging partitions"
"""Whole topics, or single partitions, are behind the others by up to ten graces."""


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
    return counted(rows_of(_database().sql(sql)))


def rows_of(result: duckdb.DuckDBPyRelation) -> Iterator[tuple]:
    """Through Arrow, because DuckDB needs pytz for times with a zone."""
    return zip(*(one.to_pylist() for one in result.to_arrow_table().columns), strict=True)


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


def lagged_answer(app, view, records: list[Sent], way: str, seed: int) -> Counter:
    """On simulated workers that fail, because in `app.test()` time waits for no other partition.

    The app needs a long `wait`, so that no partition falls silent. Nothing may be late.
    """
    random, is_table = Random(seed), isinstance(view, Table)
    if not is_table:
        view.to("results")
    tested = _TestedApp(app, random.choice((2, 3) if way == LAGS[1] else (1, 2)), None)
    topics = {one.name: one for one in tested.topology().external_topics}
    records = _lagging(records, tested.partitions if way == LAGS[1] else 1, random)
    with closing(WorkerSimulation(tested, seed)) as simulation:
        size = len(records) // 4 + 1
        for at in range(0, len(records), size):
            simulation.start_workers(2)
            simulation.wait_for_group()
            for name, key, value, time_ms in records[at : at + size]:
                encoded = topics[name].value_serde.encode(value)
                simulation.write(name, (key.encode(), encoded, time_ms, None, None))
            if at == size:
                simulation.fail_next_commit()
            simulation.run_for(0.6)
        simulation.stop_workers()
        simulation.start_workers(1)
        simulation.settle(0.25)
        [end] = [slot.worker.input_end for slot in simulation._slots if slot.worker]
        end.is_requested = True
        for _ in range(1_000):
            if end.is_reached:
                break
            simulation.run_for(0.1)
        assert end.is_reached
        wanted = "table v" if is_table else "topic results"
        found = results_of(simulation, tested.topology()).items()
        return counted(x.decoded.values() for at, rows in found if at.title == wanted for x in rows)


def _lagging(records: list[Sent], partitions: int, random: Random) -> list[Sent]:
    """Within its own partition, each record is still less than the grace behind."""
    lags_ms = defaultdict(lambda: random.choice((0, 2, 4, 10)) * GRACE_MS)

    def arrival_ms(one: Sent) -> float:
        lag_ms = lags_ms[one.topic, partition_of(one.key.encode(), partitions)]
        return one.time_ms + lag_ms + random.random() * GRACE_MS

    return sorted(records, key=arrival_ms)


def counted(rows) -> Counter:
    def plain(value):
        return round(float(value), 6) if isinstance(value, float | Decimal) else value

    return Counter(tuple(map(plain, row)) for row in rows)


def assert_same(found: Counter, wanted: Counter) -> None:
    assert wanted, "the query has no rows, so it tests nothing"
    assert found == wanted, f"it lacks {wanted - found}, and has {found - wanted} too"
