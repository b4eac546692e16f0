"""Runs the real texts of TPC-H and TPC-DS as views, under updates and deletes. DuckDB must agree.

python -m tests.views.real_tpc DUCKDB/extension              # DUCKDB is a checkout of DuckDB's repository
python -m tests.views.real_tpc DUCKDB/extension h17 ds64 --seed 3

A query is "right" only if its result had rows, both at first and after changes that altered it.
Otherwise it is "not shown". CI does not run this, as the texts are not ours.
"""

from __future__ import annotations

import argparse
import re
import sys
import time
from collections import Counter
from dataclasses import make_dataclass
from datetime import date
from decimal import Decimal
from pathlib import Path
from random import Random

import duckdb
import sqlglot

import flowlog as fl
from flowlog.views.expressions import SqlType, UnsupportedSqlError, python_type

from .tpch.search import Data, Database, Schema, Search
from .tpch.test_tpch import FIELDS, comparable

KINDS = {int: "bigint", str: "varchar", date: "date", Decimal: "decimal"}


def benchmarks(folder: Path) -> dict[str, tuple[str, Schema]]:
    """The text of each query, and the columns that it may read."""
    tpch = {
        table: {
            name: SqlType(KINDS[kind], False, *((15, 2) if kind is Decimal else ()))
            for name, kind in fields.items()
        }
        for table, fields in FIELDS.items()
    }
    tpcds = {x.stem: _columns(x.read_text()) for x in folder.glob("tpcds/dsdgen/schema/*.sql")}
    found = {}
    for prefix, path, schema in ("h", "tpch/dbgen", tpch), ("ds", "tpcds/dsdgen", tpcds):
        for file in sorted(folder.glob(f"{path}/queries/*.sql")):
            sql = file.read_text().strip().removesuffix(";")
            found[f"{prefix}{int(file.stem.lstrip('q'))}"] = sql, _named_in(sql, schema)
    return found


def _columns(create_table: str) -> dict[str, SqlType]:
    pattern = r"(\w+) (integer|varchar|date|decimal)\b(?:\((\d+),(\d+)\))?( not null)?"
    return {
        name: SqlType(
            kind.replace("integer", "bigint"), not required, *map(int, filter(None, digits))
        )
        for name, kind, *digits, required in re.findall(pattern, create_table)
    }


def _named_in(sql: str, schema: Schema) -> Schema:
    """Each table keeps its first column too, which is its key."""
    words = set(re.findall(r"\w+", sql.lower()))
    return {
        table: {name: x for at, (name, x) in enumerate(columns.items()) if name in words or not at}
        for table, columns in sorted(schema.items())
        if table in words
    }


class Run:
    """One query."""

    def __init__(self, sql: str, schema: Schema, random: Random) -> None:
        self.sql, self.random, self.app = sql, random, fl.App("tpc")
        self.classes = {
            table: make_dataclass(table, [(name, python_type(x)) for name, x in columns.items()])
            for table, columns in schema.items()
        }
        for table, declared in self.classes.items():
            self.app.table(table, key=int, value=declared)
        self.view = self.app.view("result", sql)
        self.database = Database(schema)

    def states(self) -> list[Data] | None:
        """The tables at first, after small changes that alter the result, and after large ones."""
        search = Search(self.sql, self.database, self.random)
        for _ in range(3):
            if (first := search.found(tries=400)) is None:
                return None
            if not (before := self._answer(first)):
                continue
            for share in [0.2] * 5 + [0.1] * 15 + [0.03] * 30:
                second = self._changed(first, share)
                after = self._answer(second)
                is_altered = after and comparable(after) != comparable(before)
                if is_altered and search.shown_by(after) and _has_both(first, second):
                    later = (self._changed(second, 0.3) for _ in range(20))
                    third = next((x for x in later if self._answer(x) is not None), first)
                    return [first, second, third, first]
        return None

    def check(self, states: list[Data], partitions: int) -> list[int]:
        """Returns the number of rows in each result."""
        before, counts = {table: {} for table in self.classes}, []
        with self.app.test(partitions=partitions) as t:
            for data in states:
                changes = [
                    (table, key, rows.get(key))
                    for table, rows in data.items()
                    for key in rows | before[table]
                    if rows.get(key) != before[table].get(key)
                ]
                with t.backlog():
                    for table, key, row in self.random.sample(changes, len(changes)):
                        t.send(table, row and self.classes[table](**row), key=key)
                found = comparable(row.values() for _, row in t.table(self.view).items())
                wanted = comparable(self.database.answer(self.sql, data))
                assert found == wanted, (
                    f"it has {len(found)} rows of {len(wanted)}; it lacks"
                    f" {[x for x in wanted if x not in found]}, and has {[x for x in found if x not in wanted]}"
                )
                before = data
                counts.append(len(found))
        return counts

    def _changed(self, data: Data, share: float) -> Data:
        """A third of the changes are deletes. An update takes some values from another row."""
        random, changed = self.random, {}
        for table, rows in data.items():
            changed[table] = dict(rows)
            for key in [one for one in rows if random.random() < share]:
                other = random.choice([*rows.values()])
                names = random.sample([*other], random.randint(1, len(other)))
                changed[table][key] = rows[key] | {name: other[name] for name in names}
                if random.random() < 1 / 3:
                    del changed[table][key]
        return changed

    def _answer(self, data: Data) -> list[tuple] | None:
        """None if the query fails, or if DuckDB itself has several answers.

        That is so if sums of floats are compared that nearly tie, or if LIMIT cuts between rows that tie.
        """
        try:
            rows = self.database.answer(self.sql, data)
        except duckdb.InvalidInputException, duckdb.DataError:
            return None
        backwards = {x: {-key: one[key] for key in reversed(one)} for x, one in data.items()}
        if len(self.database.answer(self.sql, backwards)) != len(rows):
            return None
        limit = re.search(r"limit\s+(\d+)\s*$", self.sql, re.IGNORECASE)
        if limit and len(rows) == int(limit[1]):
            for way in "asc nulls first", "desc nulls last":
                terms = (f"{at + 1} {way}" for at in range(len(rows[0])))
                query = sqlglot.parse_one(self.sql, read="duckdb").order_by(*terms)
                if comparable(self.database.answer(query.sql("duckdb"), data)) != comparable(rows):
                    return None
        return rows


def _has_both(before: Data, after: Data) -> bool:
    """Whether a row was updated, and one was deleted."""
    pairs = [(row, after[table].get(key)) for table in before for key, row in before[table].items()]
    return {new is None for old, new in pairs if new != old} == {True, False}


def outcome_of(sql: str, schema: Schema, seed: int) -> tuple[str, str]:
    try:
        run = Run(sql, schema, Random(seed))
    except UnsupportedSqlError as error:
        return "refused", str(error)
    if (states := run.states()) is None:
        return "not shown", "no data was found for which it has rows"
    try:
        return "right", f"rows: {run.check(states, partitions=1 + seed % 3)}"
    except Exception as error:
        return "wrong", repr(error)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folder", type=Path, help="the folder `extension` of DuckDB's repository")
    parser.add_argument("names", nargs="*", help="such as h17 or ds64; by default all")
    parser.add_argument("--seed", type=int, default=1, help="chooses the data and the partitions")
    options, outcomes = parser.parse_intermixed_args(), Counter[str]()
    queries = benchmarks(options.folder)
    if not queries or not queries.keys() >= set(options.names):
        parser.error(f"{options.folder} lacks these queries")
    for name in options.names or queries:
        outcome, details = outcome_of(*queries[name], options.seed)
        outcomes[f"{name.rstrip('0123456789')} {outcome}"] += 1
        print(f"{name} {outcome}: {details:.600}", flush=True)
    print(f"{dict(outcomes)} in {time.process_time():.0f} CPU s")
    return 0 if all(one.endswith("right") for one in outcomes) else 1


if __name__ == "__main__":
    sys.exit(main())
