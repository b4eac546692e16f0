"""SQL sink: upserts rows in an order that a table's other unique indexes accept. It deletes no row.

A row comes after the row that gives up its value. Rows that swap values first get placeholders, which
never outlast the transaction.

For example, with a unique column `email`:

    stored: 1 has a, 2 has b
    wanted: 1 has b, 2 has c    write row 2, then row 1
    wanted: 1 has b, 2 has a    give both a placeholder, then write both
"""

from __future__ import annotations

import random
import re
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import date, timedelta
from decimal import Decimal
from graphlib import CycleError, TopologicalSorter
from typing import Any, Final
from uuid import UUID, uuid4

import sqlalchemy as sa

from flowlog.streams.connectors.protocols import BadRowError

from .dialect import Dialect, Row, Target, listed, look_up

_PLACEHOLDER_BITS: Final = (30, 14, 14, 6, 6, 6)
"""One attempt for each. A column or a check may refuse a placeholder that is far from the value."""


class OrderedUpsert:
    """One attempt to upsert rows, within the connection's transaction.

    It refers to rows by their positions.
    """

    def __init__(
        self, connection: sa.Connection, dialect: Dialect, target: Target, rows: Sequence[Row]
    ) -> None:
        self._connection = connection
        self._dialect = dialect
        self._target = target
        self._rows = rows
        self._indexes = target.other_indexes(dialect.unique_indexes(connection))
        self._stored = self._look_up(target.key_names, target.names)
        self._waiters: dict[int, set[int]] = defaultdict(set)
        """For each row, the rows that want a value that it has now."""
        self._refused: dict[int, str] = {}

    def run(self) -> dict[int, str]:
        """Write the rows that fit. Return the others, with reasons."""
        self._dialect.check_constraints_at_once(self._connection)
        self._refuse(self._find_holders())
        ordered = [position for position in self._acyclic() if position not in self._refused]
        failed = self._write({position: self._rows[position] for position in ordered})
        # Otherwise the order may have been wrong.
        if all(index.is_plain for index in self._indexes):
            self._refuse(failed)
        left = set(range(len(self._rows))) - (set(ordered) - failed.keys())
        while left := left - self._refused.keys():
            if self._swap(
                sorted(left, key=lambda position: (position not in self._stored, position))
            ):
                break
        return self._refused

    def _look_up(self, by: Sequence[str], wanted: Sequence[str]) -> dict[int, Row]:
        places = list(map(self._target.names.index, by))
        values = [[row[place] for place in places] for row in self._rows]
        return look_up(self._connection, self._target, by, values, listed(wanted))

    def _find_holders(self) -> dict[int, str]:
        """Fill `_waiters`. Return the rows that want a value of a row which is not changing."""
        target = self._target
        blocked = {}
        by_key = {
            repr(row[: target.layout.key_count]): position for position, row in self._stored.items()
        }
        for index in self._indexes:
            if not (index.is_plain and set(index.columns) <= set(target.names)):
                continue
            for position, key in self._look_up(index.columns, target.key_names).items():
                if (holder := by_key.get(repr(key))) is None:
                    blocked[position] = (
                        f"the row with the key ({', '.join(map(str, key))}) has the same"
                        f" ({', '.join(index.columns)}), which must be unique"
                    )
                elif holder != position:
                    self._waiters[holder].add(position)
        return blocked

    def _refuse(self, reasons: Mapping[int, str]) -> None:
        """Refuse rows. A refused row keeps its values, so the rows that want them are refused too."""
        self._refused.update(reasons)
        holders = list(reasons)
        while holders:
            for position in self._waiters[holders.pop()]:
                if position not in self._refused:
                    self._refused[position] = (
                        "its unique value is held by a row whose change is refused"
                    )
                    holders.append(position)

    def _acyclic(self) -> Iterator[int]:
        """The rows that need no swap, each after those that it waits for."""
        sorter = TopologicalSorter[int](dict.fromkeys(range(len(self._rows)), ()))
        for holder, waiters in self._waiters.items():
            for position in waiters:
                sorter.add(position, holder)
        with suppress(CycleError):
            sorter.prepare()
        while ready := sorter.get_ready():
            yield from ready
            sorter.done(*ready)

    def _swap(self, positions: Sequence[int]) -> bool:
        """Write rows that wait for each other's values.

        Return False, with nothing written, if a row would keep its placeholder.
        """
        rows = {position: self._rows[position] for position in positions}
        if self._attempt(list(rows.values())) is None:  # A deferrable constraint allows this.
            return True
        with self._connection.begin_nested() as savepoint:
            existing = rows.keys() & self._stored.keys()
            unparked = existing
            for bits in _PLACEHOLDER_BITS:
                unparked = set(
                    self._write({position: self._parked(position, bits) for position in unparked})
                )
            failed = self._write(rows)
            if stuck := failed.keys() & (existing - unparked):
                savepoint.rollback()
        self._refuse({position: failed[position] for position in stuck or failed})
        return not stuck

    def _parked(self, position: int, bits: int) -> Row:
        """The row, with a placeholder in the last changed column of each index."""
        new = self._rows[position]
        old = self._stored[position]
        names = self._target.names
        row = list(new)
        for index in self._indexes:
            places = [
                names.index(name) for name in index.columns if name in self._target.value_names
            ]
            for place in [place for place in places if new[place] != old[place]][-1:]:
                row[place] = _placeholder(new[place], bits)
        return row

    def _write(self, rows: Mapping[int, Row]) -> dict[int, str]:
        """Write in order, and halve what is refused. Return the refused rows, with reasons."""
        if not rows or (reason := self._attempt(list(rows.values()))) is None:
            return {}
        if len(rows) == 1:
            return dict.fromkeys(rows, reason)
        items = list(rows.items())
        half = len(rows) // 2
        return self._write(dict(items[:half])) | self._write(dict(items[half:]))

    def _attempt(self, rows: Sequence[Row]) -> str | None:
        """Write all rows, or write none and return the reason."""
        try:
            with self._connection.begin_nested():
                self._dialect.write(self._connection, rows, ())
        except Exception as error:
            if isinstance(error, BadRowError) or self._dialect.class_of(error) == "bad row":
                return " ".join(str(error).split())
            raise
        return None


def _placeholder(value: Any, bits: int) -> Any:
    """A random value like this one. Never NULL, which a foreign key would cascade for good."""
    distance = 1 + random.getrandbits(bits)
    match value:
        case bool():
            return not value
        case int() | float() | Decimal():
            return value + distance
        case str() if bits == _PLACEHOLDER_BITS[0]:
            return f"{distance:x}{value}"
        case str():
            return re.sub(r"[^\W_]", _similar_character, value, count=bits)
        case bytes():
            return random.randbytes(len(value))
        case UUID():
            return uuid4()
        case date():
            return value + timedelta(days=distance % 10_000) * (1 if value.year < 9000 else -1)
    return value


def _similar_character(match: re.Match[str]) -> str:
    letters = "ABCDEF" if match[0].isupper() else "abcdef"
    return random.choice("0123456789" if match[0].isdigit() else letters)
