"""TPC-H's queries as views. Under updates and deletes, each has DuckDB's answer."""

import re
from dataclasses import make_dataclass
from datetime import date
from decimal import Decimal
from pathlib import Path
from random import Random

import duckdb
import pytest

import flowlog as fl
from tests.views.tpch.tables import SIZES, random_row

_, *_PARTS = re.split(r"-- (q\d+)\n", Path(__file__).with_name("queries.sql").read_text())
QUERIES = dict(zip(_PARTS[::2], _PARTS[1::2], strict=True))
SQL_TYPES = {int: "bigint", str: "varchar", date: "date", Decimal: "decimal(15, 2)"}
FIELDS = {
    table: {name: type(value) for name, value in random_row(Random(0), table, 0).items()}
    for table in SIZES
}
CLASSES = {table: make_dataclass(table, fields.items()) for table, fields in FIELDS.items()}


def declared(sql):
    app, tables = fl.App("tpch"), [one for one in SIZES if re.search(rf"\b{one}\b", sql)]
    for table in tables:
        app.table(table, key=int, value=CLASSES[table])
    return app, app.view("result", sql), tables


def batch_answer(database, sql, tables):
    for table, rows in tables.items():
        columns = ", ".join(f"{name} {SQL_TYPES[kind]}" for name, kind in FIELDS[table].items())
        database.execute(f"create or replace table {table} ({columns})")
        if values := [str(tuple(map(str, row.values()))) for row in rows.values()]:
            database.execute(f"insert into {table} values {', '.join(values)}")
    return database.execute(sql).fetchall()


def comparable(rows):
    """Only floats are rounded. They become text, so that NaN equals itself."""
    rounded = ([f"{x + 0:.11g}" if type(x) is float else x for x in row] for row in rows)
    return sorted(rounded, key=lambda row: [(x is None, x) for x in row])


def run(name, seed, *, partitions, rounds):
    """Returns the different answers that have a value."""
    random, sql, answers = Random(seed), QUERIES[name], set()
    app, view, names = declared(sql)
    tables = {table: {} for table in names}
    changes = [(table, number) for table in names for number in range(SIZES[table])]
    with app.test(partitions=partitions) as t, duckdb.connect(config={"threads": 1}) as database:
        for turn in range(rounds):
            with t.backlog():
                for table, number in random.sample(changes, len(changes) // (3 if turn else 1)):
                    row = tables[table][number] = random_row(random, table, number)
                    may_go = turn == rounds - 1 or SIZES[table] > 3  # Few answers outlast a region.
                    is_delete = turn and may_go and random.random() < 0.2
                    t.send(table, None if is_delete else CLASSES[table](**row), key=number)
                    if is_delete:
                        del tables[table][number]
            expected = comparable(batch_answer(database, sql, tables))
            assert comparable(row.values() for _, row in t.table(view).items()) == expected
            answers |= {repr(expected)} if expected not in ([], [[None]]) else set()
    return answers


@pytest.mark.thorough
@pytest.mark.parametrize("name", QUERIES)
def test_a_query_follows_updates_and_deletes(name):
    assert len(run(name, 0, partitions=1, rounds=4)) > 1


@pytest.mark.slow
@pytest.mark.parametrize("name", QUERIES)
def test_a_query_is_right_in_several_partitions(name):
    assert any([run(name, seed, partitions=3, rounds=6) for seed in (1, 2)])  # noqa: C419
