"""Generates rows, and expressions over them. Values come from small sets, so that they match and tie."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from itertools import count
from random import Random

START = datetime(2026, 1, 1, tzinfo=UTC)
"""Where the clock of `app.test()` starts."""
TEXTS = ("a", "b", "", "\\N", "k1")
NUMBER, TEXT, REAL, DECIMAL, DAY, MOMENT = "number", "text", "real", "decimal", "day", "moment"
FIRST_DAY, FIRST_MOMENT = f"date '{START.date()}'", f"timestamptz '{START}'"

LITERALS = {
    NUMBER: ("0", "1", "2"),
    TEXT: tuple(f"'{one}'" for one in TEXTS),
    REAL: ("0.1::real", "1::float"),
    DECIMAL: ("0.5", "1.00"),
    DAY: (FIRST_DAY,),
    MOMENT: (FIRST_MOMENT,),
}
TO_NUMBER = {
    NUMBER: "{}",
    TEXT: "length({})",
    REAL: "round({} * 3)::bigint",
    DECIMAL: "({} * 2)::bigint",
    DAY: f"({{}} - {FIRST_DAY})",
    MOMENT: "extract(day from {})",
}
FROM_NUMBER = {
    NUMBER: "{}",
    TEXT: "cast({} as varchar)",
    REAL: "({}::real / 3)",
    DECIMAL: "({}::int * 0.5)",
    DAY: f"({FIRST_DAY} + {{}}::int)",
    MOMENT: f"({FIRST_MOMENT} + {{}}::int * interval 12 hour)",
}
FORMS = {
    NUMBER: ("({0} + {1})", "({0} - {1})", "({0} * {1})"),
    TEXT: ("({0} || {1})", "({0} || {1})", "upper({0})"),
    REAL: ("({0} + {1})", "({0} * {1})"),
    DECIMAL: ("({0} + {1})", "({0} - {1})", "round({0}, 1)"),
    DAY: ("({0} + 1)", "strptime(strftime({0}, '%d.%m.%Y'), '%d.%m.%Y')::date"),
    MOMENT: ("({0} + interval 12 hour)", "date_trunc('day', {0})"),
}
"""Of a column and a value of the same kind."""


@dataclass
class Row:
    id: int
    n: int | None
    m: int | None
    word: str | None
    price: Decimal | None
    seen: datetime | None
    doc: str | None


COLUMNS = """id bigint, n bigint, m bigint, word varchar, price decimal(9, 2), seen timestamptz,
    doc varchar, _key varchar"""


def random_row(random: Random) -> Row:
    return Row(
        random.randrange(3),
        *random.choices([None, 0, 1, 1, 2, 3], k=2),
        random.choice([None, *TEXTS]),
        random.choice([None, *map(Decimal, ("0.5", "0.50", "1", "1.00", "1.25"))]),
        random.choice([None, *(START + timedelta(hours=12 * x) for x in (-3, -1, 0, 0, 1, 2, 4))]),
        random.choice([None, "{}", '{"a": "a"}', '{"a": "b"}', '{"a": 1}']),
    )


@dataclass(frozen=True)
class Value:
    sql: str
    kind: str = NUMBER


class Values:
    """A `scope` has the columns that an expression may read."""

    def __init__(self, random: Random, *, has_clock: bool) -> None:
        self.random, self._has_clock, self._numbers = random, has_clock, count(1)

    def _kind(self) -> str:
        return self._of(*[NUMBER] * 8, *[TEXT] * 4, REAL, DECIMAL, DAY, MOMENT)

    def _equality(self, left: list[Value], right: list[Value]) -> str:
        kind = self._kind()
        return f"{self._column(left, kind)} = {self._column(right, kind)}"

    def _column(self, scope: list[Value], kind: str) -> str:
        """One that reads a column, whatever kinds the scope has."""
        if fitting := [one for one in scope if one.kind == kind]:
            return self._of(*fitting).sql
        if kind == DAY and any(one.kind == MOMENT for one in scope):
            zone = self._of("", "", " at time zone 'America/Chicago'")
            return f"({self._column(scope, MOMENT)}{zone})::date"
        other = self._of(*scope)
        return FROM_NUMBER[kind].format(TO_NUMBER[other.kind].format(other.sql))

    def _condition(self, scope: list[Value]) -> str:
        kind = self._kind()
        one, other = self._column(scope, kind), self._value(scope, kind, 1).sql
        test = self._of(
            f"{one} {self._of('=', '<>', '<', '>=', '<=')} {other}",
            f"{one} <= {other}",
            f"{one} is {self._of('', 'not ', 'not ')}null",
            f"{one} is distinct from {other}",
        )
        if self._has_clock and self._chance(0.5):
            test = self._by_clock(scope)
        return f"({test} or {self._condition(scope)})" if self._chance(0.25) else f"({test})"

    def _by_clock(self, scope: list[Value]) -> str:
        moment, day = self._column(scope, MOMENT), self._column(scope, DAY)
        way = self._of("<", "<=", ">", ">=")
        return self._of(
            f"{moment} {way} now() - interval {self._of(0, 12, 36)} hour",
            f"now() - {moment} {way} interval 1 day",
            f"{moment} between now() - interval 2 day and now()",
            f"{day} {self._of(way, '=', '<>')} current_date - {self._of(0, 1)}",
        )

    def _value(self, scope: list[Value], kind: str, depth: int = 2) -> Value:
        literal = self._of(*LITERALS[kind])
        if self._chance(0.65):
            return Value(self._column(scope, kind), kind)
        if not depth or self._chance(0.2):
            return Value(literal, kind)
        if self._has_clock and kind == NUMBER and self._chance(0.3):
            return Value(f"(current_date - {self._column(scope, DAY)})")
        one, other = self._column(scope, kind), self._value(scope, kind, depth - 1).sql
        forms = (
            *[self._of(*FORMS[kind]).format(one, other)] * 2,
            f"coalesce({one}, {literal})",
            f"{self._of('nullif', 'nullif', 'greatest')}({one}, {other})",
        )
        return Value(self._of(*forms), kind)

    def _name(self, letter: str) -> str:
        return f"{letter}{next(self._numbers)}"

    def _chance(self, share: float) -> bool:
        return self.random.random() < share

    def _of(self, *choices):
        return self.random.choice(choices)
