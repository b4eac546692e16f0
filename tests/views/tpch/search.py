"""Finds a few hundred rows for which a given query has a result. Only DuckDB runs here.

Keys have few values, so joins match. The query's other conditions are switched on one after another, from
the innermost. When one empties the result, the columns that it reads get other values, often its own literals.
"""

from __future__ import annotations

from collections import defaultdict
from contextlib import suppress
from datetime import date, timedelta
from decimal import Decimal
from functools import cache
from random import Random

import duckdb
import pyarrow as pa
import sqlglot
from sqlglot import exp

from flowlog.views.expressions import SqlType
from flowlog.views.reading.subqueries import parts_of_and

Schema = dict[str, dict[str, SqlType]]
"""The columns of each table. No two tables have a column of the same name."""
Data = dict[str, dict[int, dict]]
"""The rows of each table, by their keys."""

FACTS = ("sales", "returns", "inventory", "lineitem", "partsupp")
"""The ends of the names of the larger tables. Any other table has the row's number in its first column."""
KEYS = ("_sk", "key", "_number")


class Database:
    """DuckDB, which loads only the tables that have changed."""

    def __init__(self, schema: Schema) -> None:
        self.schema, self.loaded = schema, {}
        self.connection = duckdb.connect(config={"threads": 1})

    def answer(self, sql: str, data: Data) -> list[tuple]:
        for table, columns in self.schema.items():
            if self.loaded.get(table) != (rows := data.get(table, {})):
                self.loaded[table] = rows
                given = {name: [row[name] for row in rows.values()] for name in columns}
                self.connection.register("given", pa.table(given))
                casts = ", ".join(f"{name}::{x.text()} as {name}" for name, x in columns.items())
                self.connection.execute(
                    f"create or replace table {table} as select {casts} from given"
                )
        return self.connection.execute(sql).fetchall()


class Search:
    def __init__(self, sql: str, database: Database, random: Random) -> None:
        self.sql, self.database, self.random = sql, database, random
        self.tree = sqlglot.parse_one(sql, read="duckdb")
        self.types = {x: kind for one in database.schema.values() for x, kind in one.items()}
        self.tables = {x: table for table, one in database.schema.items() for x in one}
        self.aliases = defaultdict(list)
        for one in self.tree.find_all(exp.Alias):
            self.aliases[one.alias.lower()].append(one.this)
        clauses = self.tree.find_all(exp.Where, exp.Having)
        parts = (part for one in clauses for part in parts_of_and(one.this))
        self.conditions = sorted((x for x in parts if not self._is_join(x)), key=lambda x: -x.depth)
        self.text, self.satisfying = cache(self._text), cache(self._satisfying)
        self.literals = defaultdict(list)
        for one in self.tree.find_all(exp.Predicate):
            for name, values in self.satisfying(one).items():
                self.literals[name] += [] if _finds_one_row(one) else values
        self.without_input = set(map(repr, database.answer(sql, {})))

    def found(self, tries: int) -> Data | None:
        """The search begins again whenever a condition has resisted for a while."""
        while tries > 0:
            data, failures = self._first_data(), 0
            level = self._level(data, -1)
            while level <= len(self.conditions) and failures < 60:
                other, tries, failures = self._varied(data, level), tries - 1, failures + 1
                if self._rows(self.text(level), other):
                    data, level, failures = other, self._level(other, level), 0
            if level > len(self.conditions):
                return self._enriched(data)
        return None

    def shown_by(self, rows: list[tuple]) -> list[tuple]:
        """Without the row that a total has even for empty tables."""
        return [row for row in rows if repr(row) not in self.without_input]

    # The query

    def _columns(self, node, seen=()) -> list[str]:
        """The columns of tables that a part of the query reads, also through aliases."""
        found = []
        for name in dict.fromkeys(one.name.lower() for one in node.find_all(exp.Column)):
            found += [name] if name in self.types else []
            for value in () if name in seen else self.aliases[name]:
                found += self._columns(value, (*seen, name))
        return list(dict.fromkeys(found))

    def _is_join(self, node) -> bool:
        sides = node.this, node.args.get("expression")
        return isinstance(node, exp.EQ) and all(isinstance(x, exp.Column) for x in sides)

    def _text(self, level: int) -> str:
        """The query with only so many of its conditions."""
        stand_ins = [(one, one.replace(exp.true())) for one in self.conditions[level:]]
        text = self.tree.sql("duckdb") if stand_ins else self.sql
        for one, stand_in in stand_ins:
            stand_in.replace(one)
        return text

    def _satisfying(self, node) -> dict[str, list]:
        """For a comparison with constants: values of its columns that meet it, or lie at its bounds."""
        tested, *others = node.iter_expressions()
        if others and not tested.find(exp.Column):
            tested, others = others[0], [tested]
        if not others or any(x.find(exp.Column, exp.Query) for x in others):
            return {}
        is_plain = all(x.is_string for x in others)
        select = f"select {', '.join(x.sql('duckdb') for x in others)}"
        values = (
            [x.name for x in others]
            if is_plain
            else self.database.connection.execute(select).fetchall()[0]
        )
        steps = {
            exp.GT: [1, 9],
            exp.LT: [-1, -9],
            exp.GTE: [0, 1],
            exp.LTE: [0, -1],
            exp.NEQ: [0, 1],
        }
        found = defaultdict(list)
        for name in self._columns(tested):
            for value in values:
                for step in steps.get(type(node), [0]):
                    with suppress(ArithmeticError, TypeError, ValueError):
                        found[name].append(_moved(value, step, self.types[name]))
        if isinstance(node, exp.Between):
            for name, ends in found.items():
                ends += [_moved(ends[0], 1, self.types[name])] if ends else []
        return {name: values for name, values in found.items() if values}

    # The data

    def _value(self, name: str):
        random, kind = self.random, self.types[name]
        if kind.nullable and random.random() < 0.03:
            return None
        if self.literals[name] and random.random() < 0.6:
            return random.choice(self.literals[name])
        if name.endswith(KEYS) and kind.is_integer:
            return random.randint(1, 8 if "date" in name else random.choice((2, 3, 3, 4)))
        if kind.kind == "decimal":
            return Decimal(random.randrange(-500, 10 ** random.choice((3, 4, 4)))).scaleb(-2)
        if kind.kind == "date":
            days = [x for one in self.literals.values() for x in one if type(x) is date]
            return random.choice(days or [date(2000, 1, 1)]) + timedelta(random.randint(-4, 4))
        if kind.kind == "varchar":
            return random.choice("abc")
        return random.randint(1, 99 if "quantity" in name or "qty" in name else 4)

    def _first_data(self) -> Data:
        data = {}
        for table, columns in self.database.schema.items():
            numbers = range(1, 37 if table.endswith(FACTS) else 13)
            data[table] = {at: {name: self._value(name) for name in columns} for at in numbers}
            for at in () if table.endswith(FACTS) else numbers:
                data[table][at][next(iter(columns))] = at
        for one in self.conditions:
            data = self._planted(data, one, 0.5)
        return data

    def _with(self, data: Data, name: str, values: list, keys) -> Data:
        table = self.tables[name]
        if not table.endswith(FACTS) and name == next(iter(self.database.schema[table])):
            return data
        rows = {
            key: row | {name: self.random.choice(values)} if key in keys else row
            for key, row in data[table].items()
        }
        return data | {table: rows}

    def _some_keys(self, share: float) -> set[int]:
        return {key for key in range(1, 37) if self.random.random() < share}

    def _planted(self, data: Data, node, share: float, keys=None) -> Data:
        """Some rows get the values that a condition asks for."""
        keys = self._some_keys(share) if keys is None else keys
        if isinstance(node, exp.Or):
            return self._planted(data, self.random.choice([*node.flatten()]), share, keys)
        if isinstance(node, exp.Predicate):
            for name, values in self.satisfying(node).items():
                data = self._with(data, name, values, {1} if _finds_one_row(node) else keys)
        for part in node.iter_expressions():
            data = self._planted(data, part, share, keys)
        return data

    def _varied(self, data: Data, level: int) -> Data:
        """`level` counts the conditions up to the one that fails."""
        random = self.random
        for _ in range(random.randint(1, 4)):
            node = self.conditions[level - 1] if level and random.random() < 0.7 else self.tree
            names, way = self._columns(node) or [*self.types], random.random()
            name, share = random.choice(names), random.choice((0.15, 0.5, 1, 1))
            if way < 0.25 and node is not self.tree:
                data = self._planted(data, node, share)
                continue
            if way < 0.35 and self.tables[name].endswith(FACTS):  # For a count that is too small.
                rows = data[self.tables[name]]
                copies = dict.fromkeys(self._some_keys(0.45), rows[random.choice([*rows])])
                data = data | {self.tables[name]: rows | copies}
                continue
            values = [self._value(name) for _ in range(random.choice((1, 1, 2, 36)))]
            if way > 0.7:
                values = self._near_others(data, name, names, node) or values
            data = self._with(data, name, values, self._some_keys(share))
        return data

    def _near_others(self, data: Data, name: str, names: list[str], node) -> list:
        """Values for a comparison of columns, as in `a = b - 53`."""
        kind = self.types[name]
        other = self.random.choice([x for x in names if self.types[x].kind == kind.kind])
        distances = [
            int(x.name) for x in node.find_all(exp.Literal) if x.is_int and len(x.name) < 3
        ]
        step = self.random.choice([0, 1, *distances]) * self.random.choice((1, -1))
        values = (row[other] for row in data[self.tables[other]].values())
        return [_moved(one, step, kind) for one in values if one is not None]

    # The results

    def _rows(self, sql: str, data: Data) -> list[tuple]:
        try:
            return self.shown_by(self.database.answer(sql, data))
        except duckdb.InvalidInputException, duckdb.DataError:
            return []

    def _level(self, data: Data, passed: int) -> int:
        """A number of conditions with which the result is empty, while it has rows with one less."""
        failed = len(self.conditions) + 1
        level = failed - 1
        while passed + 1 < failed:
            passed, failed = (
                (level, failed) if self._rows(self.text(level), data) else (passed, level)
            )
            level = (passed + failed) // 2
        return failed

    def _enriched(self, data: Data) -> Data:
        """Prefer results with a value in each column, and with several rows."""

        def worth(one: Data) -> tuple[int, int]:
            rows = self._rows(self.sql, one)
            return sum(map(any, zip(*rows, strict=True))), min(len(rows), 12)

        best = worth(data)
        for _ in range(25):
            other = self._varied(data, self.random.randint(0, len(self.conditions)))
            if (found := worth(other)) > best:
                data, best = other, found
        return data


def _finds_one_row(condition) -> bool:
    """Whether it is in a subquery that is used as a value, and that fails if several rows meet it."""
    select = condition.parent_select
    user = select.parent and select.parent.parent
    is_value = isinstance(user, exp.Binary | exp.Between)
    return is_value and not any(one.find(exp.AggFunc) for one in select.expressions)


def _moved(value, step: int, kind: SqlType):
    """A value of this type that lies some steps from the given one."""
    if kind.kind == "varchar":
        return (
            value.replace("%", " ").strip() + "x" * abs(step) if type(value) is str else str(value)
        )
    if kind.kind == "date":
        return date(*map(int, str(value)[:10].split("-"))) + timedelta(step)
    if kind.kind == "decimal":
        found = round(Decimal(value), 2) + Decimal(step).scaleb(-2)
        return found % 10 ** (kind.precision - kind.scale)
    return int(value) + step
