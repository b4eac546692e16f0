"""Generates queries over three tables and two streams. Any of them has one right answer.

A ranking sorts by all its columns, so only equal rows tie.
"""

from __future__ import annotations

import re
from random import Random

from .random_values import DECIMAL, MOMENT, NUMBER, TEXT, TEXTS, Value, Values

TABLES, STREAMS = ("t1", "t2", "t3"), ("s1", "s2")
FIELDS = [
    *map(Value, ("id", "n", "m")),
    *(Value(name, TEXT) for name in ("word", "_key")),
    Value("price", DECIMAL),
    Value("seen", MOMENT),
]


class Queries(Values):
    """`names` are what FROM may use, each with its columns."""

    def __init__(self, random: Random, *, has_clock: bool = False) -> None:
        super().__init__(random, has_clock=has_clock)
        self.names = dict.fromkeys((*TABLES, *STREAMS), FIELDS)

    def query(self, depth: int) -> tuple[str, list[Value]]:
        """The text, and its columns."""
        if depth and self._chance(0.15):
            sql, columns = self.query(depth - 1)
            name = self._name("w")
            self.names[name] = columns
            first = self._select(depth - 1, named=name)
            del self.names[name]
            return f"with {name} as ({sql}) {first[0]}", first[1]
        if depth and self._chance(0.15):
            kinds = [self._kind() for _ in range(self.random.randint(1, 3))]
            (one, columns), (other, _) = (self._select(depth - 1, kinds=kinds) for _ in range(2))
            way = self._of("union all", "union all", "union", "except", "intersect")
            return f"({one}) {way} ({other})", columns
        return self._select(depth)

    def _select(
        self, depth: int, kinds: list[str] | None = None, named: str = ""
    ) -> tuple[str, list[Value]]:
        source, scope, tests = self._from(depth, named)
        tests += [self._filter(scope, depth) for _ in range(self._of(0, 0, 1, 1, 2))]
        tail = f" where {' and '.join(tests)}" if tests else ""
        if self._chance(0.35):
            scope, grouping = self._grouped(scope)
            tail += grouping
        elif depth and self._chance(0.1):
            scope = [*scope, *[self._subquery_value(scope, depth)] * 3]
        if self._chance(0.15):
            scope, window = self._with_partitions(scope)
            tail += window
        values = [self._value(scope, kind) for kind in kinds] if kinds else self._values(scope)
        columns = [Value(f"c{at}", x.kind) for at, x in enumerate(values)]
        items = ", ".join(f"{x.sql} as {y.sql}" for x, y in zip(values, columns, strict=True))
        sql = f"select {self._of('', '', '', '', 'distinct ')}{items} from {source}{tail}"
        if self._chance(0.2):
            sql, columns = self._with_order(sql, columns, may_add=not kinds)
        return (
            self._ranked(sql, columns, may_add=not kinds) if self._chance(0.25) else (sql, columns)
        )

    def _values(self, scope: list[Value]) -> list[Value]:
        return [self._value(scope, self._kind()) for _ in range(self.random.randint(1, 3))]

    def _grouped(self, scope: list[Value]) -> tuple[list[Value], str]:
        groups = [self._value(scope, self._kind(), 1) for _ in range(self._of(0, 1, 1, 1, 2))]
        groups = [one for one in groups if re.search(r"x\d+\.", one.sql)]
        number, text = self._value(scope, NUMBER).sql, self._value(scope, TEXT).sql
        other = self._value(scope, self._kind())
        aggregates = [
            Value("count(*)"),
            Value(f"count({self._of('', 'distinct ')}{self._of(number, text)})"),
            Value(f"{self._of('sum', 'min', 'max')}({number})"),
            Value(f"sum({number}) filter (where {self._condition(scope)})"),
            Value(f"{self._of('min', 'max')}({text})", TEXT),
            self._of(
                Value(f"sum(distinct {number})"),
                Value(f"(2 * median({number}))::bigint"),
                Value(f"quantile_disc({number}, 0.7)"),
                Value(f"string_agg({text}, '-' order by {number} + 0 desc, {text} || '')", TEXT),
            ),
            self._of(
                Value(f"{self._of('min', 'max', 'any_value')}({other.sql})", other.kind),
                Value(f"quantile_disc({other.sql}, 0.5)", other.kind),
                Value(f"count(distinct {other.sql})"),
                self._decimal_sum(scope),
            ),
            self._of(
                Value(f"round(997 * avg({self._of('', 'distinct ')}{number}) + 1e-6)::bigint"),
                Value(f"round(4 * quantile_cont({number}, 0.25))::bigint"),
                Value(f"count_if({self._condition(scope)})"),
                Value(f"{self._of('bool_and', 'bool_or')}({self._condition(scope)})::bigint"),
                Value(f"{self._of('arg_min', 'arg_max')}({number}, -({number}))"),
            ),
        ]
        keys = ", ".join(x.sql for x in groups)
        if groups and self._chance(0.3):
            first, last = groups[0].sql, groups[-1].sql
            aggregates += [Value(f"grouping({self._of(keys, last)})")] * 2
            keys = self._of(
                f"rollup ({keys})",
                f"cube ({keys})",
                f"{first}, rollup ({last})",
                f"grouping sets (({first}), ({last}){self._of('', ', ()', f', ({keys})')})",
            )
        scope = [*groups, *groups, *aggregates]
        tail = f" group by {keys or '()'}"
        return scope, tail + (f" having {self._condition(scope)}" if self._chance(0.3) else "")

    def _decimal_sum(self, scope: list[Value]) -> Value:
        """A sum that has two digits after the point, as a price has.

        Where a sum with fewer meets a price, as in a UNION, DuckDB rounds the price. A view keeps its digits.
        """
        term = self._column(scope, DECIMAL)
        return Value(f"sum({term})" if term.endswith(".price") else f"sum({term} + 0.00)", DECIMAL)

    def _with_partitions(self, scope: list[Value]) -> tuple[list[Value], str]:
        """Aggregates over whole partitions, and the WINDOW that one of them names."""

        def partition() -> str:
            terms = [self._of(*scope).sql for _ in range(self._of(0, 1, 1, 2))]
            return f"(partition by {', '.join(terms)})" if terms else "()"

        number, text = self._column(scope, NUMBER), self._column(scope, TEXT)
        name = self._name("p")
        values = [
            Value(f"{self._of('sum', 'min', 'count')}({number}) over {partition()}"),
            Value(f"count(*) over {name}"),
            Value(f"round(997 * {number} / nullif(sum({number}) over {name}, 0) + 1e-6)::bigint"),
            Value(f"max({text}) over {self._of(name, partition())}", TEXT),
        ]
        return [*scope, *values, *values], f" window {name} as {partition()}"

    def _with_order(
        self, sql: str, columns: list[Value], *, may_add: bool
    ) -> tuple[str, list[Value]]:
        """Functions with OVER and ORDER BY. Those that tell ties apart share a window of all columns."""
        name, count = self._name("p"), self.random.randint(1, len(columns))
        whole, part = self._window(columns, len(columns)), self._window(columns, count)
        values = [
            self._by_peers(columns, part) if self._chance(0.4) else self._by_place(columns, name)
            for _ in range(self.random.randint(1, 3))
        ]
        added = [Value(self._name("o"), x.kind) for x in values if may_add]
        items = "".join(f", {x.sql} as {y.sql}" for x, y in zip(values, added, strict=False))
        sql = f"select *{items} from ({sql}) window {name} as ({whole})"
        if not may_add or self._chance(0.3):
            rank = f"{self._of('rank', 'dense_rank')}() over ({self._of(whole, part)})"
            sql += f" qualify {rank} {self._of('<=', '<=', '=', '<', '>')} {self._of(1, 2, 3)}"
        return f"select * from ({sql})", [*columns, *added]

    def _window(self, columns: list[Value], count: int) -> str:
        ways = "", " desc", " nulls first", " desc nulls first"
        order = ", ".join(x.sql + self._of(*ways) for x in self.random.sample(columns, count))
        return f"{self._of('', f'partition by {self._of(*columns).sql} ')}order by {order}"

    def _by_peers(self, columns: list[Value], window: str) -> Value:
        frame = self._of("", "", " range unbounded preceding", " range current row")
        return Value(
            self._of(
                f"{self._of('rank', 'dense_rank')}() over ({window})",
                f"round(997 * {self._of('percent_rank', 'cume_dist')}() over ({window}) + 1e-6)::bigint",
                *[f"{self._aggregate(columns)} over ({window}{frame})"] * 2,
            )
        )

    def _by_place(self, columns: list[Value], window: str) -> Value:
        kind = self._kind()
        value, nulls = self._column(columns, kind), self._of("", "", " ignore nulls")
        ends = ["2 preceding", "1 preceding", "current row", "1 following", "3 following"]
        ends = ["unbounded preceding"] * 2 + ends + ["unbounded following"]
        start = self.random.randrange(len(ends) - 1)
        frame = f"({window} rows between {ends[start]} and {self._of(*ends[max(2, start) :])})"
        more = self._of(nulls, f", {self._of(0, 2, 3)}", f", 1, {value}")
        nth = f"nth_value({value}, 2{nulls})" if start < 2 else f"first_value({value})"
        picks = f"first_value({value}{nulls})", f"last_value({value}{nulls})", nth
        return self._of(
            Value(f"{self._of('row_number()', 'ntile(3)')} over {window}"),
            Value(f"{self._of('lag', 'lead')}({value}{more}) over {window}", kind),
            Value(f"{self._of(*picks)} over {self._of(frame, frame, window)}", kind),
            Value(f"{self._aggregate(columns)} over {frame}"),
        )

    def _aggregate(self, columns: list[Value]) -> str:
        number = self._column(columns, NUMBER)
        return self._of(
            "count(*)",
            f"{self._of('sum', 'sum', 'min', 'max', 'count')}({number})",
            f"sum({number}) filter (where {self._condition(columns)})",
        )

    def _subquery_value(self, scope: list[Value], depth: int) -> Value:
        source, inner = self._relation(depth - 1)
        where = f"from {source} where {self._of('true', self._equality(scope, inner))}"
        outer, value = self._column(scope, NUMBER), self._column(inner, NUMBER)
        forms = (
            f"(select {self._of('sum', 'max', 'count')}({value}) {where})",
            f"(select {value} {where} order by 1{self._of('', ' desc')} limit 1)",
            f"(select distinct {value} {where} and {value} = 1)",
            f"({outer} {self._of('', 'not ')}in (select {value} {where}))::bigint",
        )
        return Value(self._of(*forms))

    def _ranked(self, sql: str, columns: list[Value], *, may_add: bool) -> tuple[str, list[Value]]:
        ways = "", " desc", " nulls first", " desc nulls first"
        order = ", ".join(
            x.sql + self._of(*ways) for x in self.random.sample(columns, len(columns))
        )
        size, part = self.random.randint(1, 3), self._of(*columns).sql
        rank = f"row_number() over ({self._of('', f'partition by {part}')} order by {order})"
        if may_add and self._chance(0.4):
            test = self._of(f"r <= {size}", f"r = {size}", f"{size + 1} > r", "r between 2 and 3")
            sql = f"select * from (select *, {rank} as r from ({sql})) where {test}"
            return sql, [*columns, Value("r")]
        return self._of(
            f"{sql} order by {order} limit {size}{self._of('', '', ' offset 1')}",
            f"select * from ({sql}) qualify {rank} <= {size}",
            f"select distinct on ({part}) * from ({sql}) order by {order}",
        ), columns

    def _from(self, depth: int, named: str) -> tuple[str, list[Value], list[str]]:
        """Also the condition of a join by a comma."""
        sql, scope = self._relation(depth, named)
        for _ in range(self._of(0, 0, 1, 1, 2) if depth else 0):
            other, columns = self._relation(depth, named if self._chance(0.7) else "")
            how = self._of("", "", "left", "left", "right", "full", "semi", "anti", ",")
            has_few_rows = self._chance(0.15)
            if has_few_rows:
                other, columns = self._few_rows(other, columns, how)
            on = self._equality(scope, columns)
            if has_few_rows and self._chance(0.5):
                on = self._of("true", on.replace(" = ", " <= "))
            if self._chance(0.3):
                on += f" and {self._condition([*scope, *columns])}"
            if how == ",":
                return f"{sql}, {other}", [*scope, *columns], [on]
            sql += f" {how} join {other} on {on}"
            scope = scope if how in ("semi", "anti") else [*scope, *columns]
        return sql, scope, []

    def _few_rows(self, source: str, columns: list[Value], how: str) -> tuple[str, list[Value]]:
        """A relation that needs no equality to be joined."""
        number, text = self._column(columns, NUMBER), self._column(columns, TEXT)
        forms = [
            f"select max({number}), min({text}) from {source}{self._of('', ' limit 5')}",
            f"select {number}, {text} from {source} order by 1, 2 limit 2",
        ]
        if how not in ("right", "full"):
            rows = (
                f"({self._of(0, 1, 2, 'null::int')}, '{self._of(*TEXTS)}')"
                for _ in range(self.random.randint(1, 4))
            )
            forms += [f"values {', '.join(rows)}"] * 2
        alias = self._name("x")
        sql = f"({self._of(*forms)}) {alias}(n, word)"
        return sql, [Value(f"{alias}.n"), Value(f"{alias}.word", TEXT)]

    def _relation(self, depth: int, named: str = "") -> tuple[str, list[Value]]:
        if not named and depth and self._chance(0.3):
            sql, columns = self.query(depth - 1)
            sql = f"({sql})"
        else:
            sql = named or self._of(*self.names, *(one for one in TABLES if one in self.names))
            columns = self.names[sql]
        alias = self._name("x")
        scope = [Value(f"{alias}.{x.sql}", x.kind) for x in columns]
        if columns is FIELDS:
            scope.append(Value(f"({alias}.doc ->> '{self._of('a', '$.a')}')", TEXT))
        return f"{sql} {alias}", scope

    def _filter(self, scope: list[Value], depth: int) -> str:
        if not depth or self._chance(0.6):
            return self._condition(scope)
        source, inner = self._relation(depth - 1)
        link, negated = self._equality(scope, inner), self._of("", "not ")
        own = f" and {self._condition(inner)}" * self._chance(0.4)
        both = f" and {self._condition([*scope, *inner])}" * self._chance(0.3)
        outer, value = self._column(scope, NUMBER), self._column(inner, NUMBER)
        aggregate = self._of("count(*)", f"sum({value})", f"max({value}) + 1", f"count({value})")
        return self._of(
            f"{negated}exists (select 1 from {source} where {link}{own}{both})",
            f"{outer} {negated}in (select {value} from {source} where {link}{own})",
            f"{outer} {negated}in (select {value} from {source} where true{own})",
            f"{negated}exists (from {source} where true{own})",
            f"{outer} {self._of('<', '=', '>=')} (select {aggregate} from {source} where {link}{own})",
            f"{outer} {self._of('<', '=', '>=')} (select {aggregate} from {source} where true{own})",
            f"({self._condition(scope)} or {negated}exists (from {source} where {link}{own}))",
        )
