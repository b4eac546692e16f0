"""Runs generated views under random changes and crashes. Whenever the app has caught up, DuckDB must agree.

python -m tests.views.against_duckdb --seeds 5000
python -m tests.views.against_duckdb --first 17 --seeds 1 --show      # one seed, with its plan
"""

from __future__ import annotations

import argparse
import sys
import time
from collections import Counter
from dataclasses import astuple
from functools import cache
from random import Random

import duckdb

import flowlog as fl
from flowlog.streams.api.table import Table
from flowlog.views.expressions import UnsupportedSqlError

from .random_queries import STREAMS, TABLES, Queries, Row, random_row

KEYS = ("a", "b", "k1", "k2", "k3", "k4")
NO_EQUALITY = "has no equality"
"""The only refusal that a generated query may meet: a value such as `1` does not read its side."""


@cache
def database() -> duckdb.DuckDBPyConnection:
    return duckdb.connect(config={"threads": 1})


class Run:
    """One seed: a view, and for some seeds a second one that may read it."""

    def __init__(self, seed: int, given: str = "") -> None:
        """`given` replaces the first query. It must give each source an alias that begins with x."""
        self.random = random = Random(seed)
        self.app, queries = fl.App("app"), Queries(random)
        for name in TABLES:
            self.app.table(name, value=Row)
        for name in STREAMS:
            self.app.topic(name, value=Row)
        self.queries, self.views, self.added = {}, {}, {}
        for name in ("v1", "v2")[: 1 if given else random.choice((1, 1, 1, 2))]:
            sql, columns = queries.query(
                depth=random.choice((0, 1, 1, 1, 2)) if name == "v1" else 1
            )
            sql = self.queries[name] = given or sql
            view = self.views[name] = self.app.view(name, sql, keep_streams=True)
            if not isinstance(view, Table):
                view.to(f"{name}-out")
                self.added[name] = []
            queries.names = {name: columns, "t1": queries.names["t1"]} | queries.names
        self.rows = {name: {} for name in (*TABLES, *STREAMS)}
        self.row_count = 0

    def run(self) -> None:
        random = self.random
        with self.app.test(partitions=random.choice((1, 4))) as t:
            self._check(t)
            with t.backlog():
                for name in self.rows:
                    self._send(t, name, random_row(random))
            self._check(t)
            for _ in range(3):
                self._change(t)
                self._check(t)

    def _change(self, t) -> None:
        random, way = self.random, self.random.choice(("backlog", "backlog", "commit", "crash"))
        with t.backlog() if way == "backlog" else t.one_commit():
            for _ in range(random.choice((1, 4, 12, 20))):
                name = random.choice(self.read)
                is_delete = name in TABLES and random.random() < 0.3
                self._send(t, name, None if is_delete else random_row(random))
            if way == "crash":
                t.crash(at=random.choice(("now", "flushed", "committed")))
                t.restart(wipe_state=random.random() < 0.5, records=random.choice((None, 1, 3)))

    @property
    def read(self) -> list[str]:
        return [x for x in self.rows if any(f"{x} x" in sql for sql in self.queries.values())]

    def _send(self, t, name: str, row: Row | None) -> None:
        key, rows = self.random.choice(KEYS), self.rows[name]
        t.send(name, row, key=key)
        if row is None:
            rows.pop(key, None)
        else:
            rows[key if name in TABLES else len(rows)] = (*astuple(row), key)

    def _check(self, t) -> None:
        named = [f"{name} as ({_as_sql(self.rows[name].values())})" for name in self.read]
        for name, view in self.views.items():
            named.append(f"{name} as ({self.queries[name]})")
            expected = database().execute(f"with {', '.join(named)} from {name}").fetchall()
            if isinstance(view, Table):
                rows = [row for _, row in t.table(view).items()]
            else:
                rows = self.added[name] = self.added[name] + [
                    x.value for x in t.read(f"{name}-out")
                ]
            found, wanted = Counter(tuple(row.values()) for row in rows), Counter(expected)
            assert found == wanted, f"{name} lacks {wanted - found}, and has {found - wanted} too"
            self.row_count += len(rows)


def _as_sql(rows) -> str:
    def literal(value: object) -> str:
        return "null" if value is None else f"'{value}'" if isinstance(value, str) else str(value)

    types = (
        "null::bigint id, null::bigint n, null::bigint m, null::varchar word, null::varchar _key"
    )
    values = ", ".join(f"({', '.join(map(literal, row))})" for row in rows)
    return f"select {types} where false" + f" union all from (values {values})" * bool(values)


def run_seed(seed: int, *, show: bool = False) -> str:
    """ "rows" if the views had some, "empty" or "refused". Raises if a view is wrong."""
    try:
        run = Run(seed)
    except UnsupportedSqlError as error:
        if NO_EQUALITY not in str(error):
            raise
        return "refused"
    if show:
        for view in run.app.topology().describe()["views"]:
            print(run.queries[view["name"]], view["plan"], sep="\n")
    try:
        run.run()
    except Exception as error:
        error.add_note(f"seed {seed}: {run.queries}")
        raise
    return "rows" if run.row_count else "empty"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", type=int, default=100)
    parser.add_argument("--first", type=int, default=0)
    parser.add_argument(
        "--show", action="store_true", help="print the plans, and stop at a failure"
    )
    options, outcomes = parser.parse_args(), Counter[str]()
    for seed in range(options.first, options.first + options.seeds):
        try:
            outcomes[run_seed(seed, show=options.show)] += 1
        except Exception as error:
            if options.show:
                raise
            outcomes["failed"] += 1
            print(f"seed {seed}: {error!r:.300}", flush=True)
    print(f"{dict(outcomes)} in {time.process_time():.0f} CPU s")
    return 1 if outcomes["failed"] else 0


if __name__ == "__main__":
    sys.exit(main())
