"""Upserts rows in an order that a table's other unique indexes accept. It deletes no row.

A row comes after the row that gives up its value. Rows that swap values first get placeholders, which
never outlast the transaction.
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

from .dialect import Dialect, Row, Target, look_up

_PLACEHOLDER_BITS: Final = (30, 14, 14, 6, 6, 6)
"""One attempt for each. A column or a check may refuse a placeholder that is far from the value."""


class OrderedUpsert:
    """One attempt, within the connection's transaction. It refers to rows by their positions."""

    def __init__(
        self, connection: sa.Connection, dialect: Dialect, target: Target, rows: Sequence[Row]
    ) -> None:
        self._connection, self._dialect, self._target = connection, dialect, target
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
        ordered = [at for at in self._acyclic() if at not in self._refused]
        failed = self._write({at: self._rows[at] for at in ordered})
        if all(one.is_plain for one in self._indexes):  # Otherwise the order may have been wrong.
            self._refuse(failed)
        left = set(range(len(self._rows))) - (set(ordered) - failed.keys())
        while left := left - self._refused.keys():
            if self._swap(sorted(left, key=lambda at: (at not in self._stored, at))):
                break
        return self._refused

    def _look_up(self, by: Sequence[str], wanted: Sequence[str]) -> dict[int, Row]:
        places = list(map(self._target.names.index, by))
        values = [[row[place] for place in places] for row in self._rows]
        return look_up(self._connection, self._target, by, values, wanted)

    def _find_holders(self) -> dict[int, str]:
        """Fill `_waiters`. Return the rows that want a value of a row which is not changing."""
        target, blocked = self._target, {}
        by_key = {repr(row[: target.layout.key_count]): at for at, row in self._stored.items()}
        for index in self._indexes:
            if not (index.is_plain and set(index.columns) <= set(target.names)):
                continue
            for at, key in self._look_up(index.columns, target.key_names).items():
                if (holder := by_key.get(repr(key))) is None:
                    blocked[at] = (
                        f"the row with the key ({', '.join(map(str, key))}) has the same"
                        f" ({', '.join(index.columns)}), which must be unique"
                    )
                elif holder != at:
                    self._waiters[holder].add(at)
        return blocked

    def _refuse(self, reasons: Mapping[int, str]) -> None:
        """A refused row keeps its values, so the rows that want them are refused too."""
        self._refused.update(reasons)
        holders = list(reasons)
        while holders:
            for at in self._waiters[holders.pop()]:
                if at not in self._refused:
                    self._refused[at] = "its unique value is held by a row whose change is refused"
                    holders.append(at)

    def _acyclic(self) -> Iterator[int]:
        """The rows that need no swap, each after those that it waits for."""
        sorter = TopologicalSorter[int](dict.fromkeys(range(len(self._rows)), ()))
        for holder, waiters in self._waiters.items():
            for at in waiters:
                sorter.add(at, holder)
        with suppress(CycleError):
            sorter.prepare()
        while ready := sorter.get_ready():
            yield from ready
            sorter.done(*ready)

    def _swap(self, positions: Sequence[int]) -> bool:
        """Return False, with nothing written, if a row would keep its placeholder."""
        rows = {at: self._rows[at] for at in positions}
        if self._attempt(list(rows.values())) is None:  # A deferrable constraint allows this.
            return True
        with self._connection.begin_nested() as savepoint:
            existing = rows.keys() & self._stored.keys()
            unparked = existing
            for bits in _PLACEHOLDER_BITS:
                unparked = set(self._write({at: self._parked(at, bits) for at in unparked}))
            failed = self._write(rows)
            if stuck := failed.keys() & (existing - unparked):
                savepoint.rollback()
        self._refuse({at: failed[at] for at in stuck or failed})
        return not stuck

    def _parked(self, at: int, bits: int) -> Row:
        """The row, with a placeholder in the last changed column of each index."""
        new, old, names = self._rows[at], self._stored[at], self._target.names
        row = list(new)
        for index in self._indexes:
            places = [names.index(one) for one in index.columns if one in self._target.value_names]
            for place in [one for one in places if new[one] != old[one]][-1:]:
                row[place] = _placeholder(new[place], bits)
        return row

    def _write(self, rows: Mapping[int, Row]) -> dict[int, str]:
        """Write in order, and halve what is refused. Return the refused rows, with reasons."""
        if not rows or (reason := self._attempt(list(rows.values()))) is None:
            return {}
        if len(rows) == 1:
            return dict.fromkeys(rows, reason)
        items, half = list(rows.items()), len(rows) // 2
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


def _similar_character(found: re.Match[str]) -> str:
    letters = "ABCDEF" if found[0].isupper() else "abcdef"
    return random.choice("0123456789" if found[0].isdigit() else letters)
