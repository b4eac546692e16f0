"""`fl.top`."""

from __future__ import annotations

from bisect import insort
from datetime import date, time, timedelta
from decimal import Decimal
from functools import partial
from heapq import nlargest
from itertools import chain, islice, repeat
from types import GenericAlias
from typing import Any

from flowlog.errors import ConfigError
from flowlog.streams.aggregates.column import Column
from flowlog.streams.aggregates.inputs import Input, Of
from flowlog.streams.aggregates.state import (
    Part,
    StateBuilder,
    stored_type,
)
from flowlog.streams.operators.changing_rows.group_table import SortedColumn
from flowlog.streams.operators.changing_rows.sorted_rows import Counted
from flowlog.streams.serdes.resolve import serde_for
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.serdes.typed_json import models_in, type_name
from flowlog.streams.state.index_values import END, descending, encode_value

from .sorted_values import value_codec

Ranking = list[tuple[Any, bytes]]
"""Scores and encoded values, lowest first. Equal scores are ordered by those bytes."""


def top(size: int, *, by: Of) -> Column:
    """The `size` values whose `by` is greatest, as a list that begins with the greatest.

    Each record counts on its own. Among equals, the values' bytes decide, and not their order.

    Raises:
        ConfigError: the size is not a positive whole number.
    """
    if type(size) is not int or size < 1:
        raise ConfigError(f"top({size!r}) needs a size of 1 or more", hint='fl.top(5, by="views")')
    if not (isinstance(by, str) or callable(by)):
        raise ConfigError(f"by={by!r} is not a field or a function", hint='fl.top(5, by="views")')
    return Top(by, size=size)


class Top(Column):
    """The records with the highest scores. Its input is the score, and its state a `Ranking`."""

    kind = "top"
    min_values = 0
    can_subtract = True

    def compile(self, values: Input, state: StateBuilder) -> str:
        label = f"top {self.size} {values.label}"
        ranking_type = GenericAlias(list, _entry_type(values))
        if state.subtracts:
            part = Part(ranking_type, [])
            field = state.add_sorted(label, part, partial(self._sorted_column, values))
        else:
            _check_can_rank(values, state)
            part = Part(
                ranking_type,
                [],
                compute="{p} = of_{p}.add(s.{p}, {x}, v)",
                store="s.{p} = {p}",
                merge="a.{p} = of_{p}.merge(a.{p}, b.{p})",
                group_compute="{p} = of_{p}.add_group(s.{p}, {x}s, {x}_records)",
                needs_records=True,
                compares=True,
            )
            field = state.add(label, part, values)
        state.constants[f"of_{field}"] = Ranker(self.size, serde_for(values.record_type))
        return f"of_{field}.result(s.{field})"

    def decoded_type(self, values: Input) -> Any:
        return GenericAlias(list, stored_type(values.record_type))

    def declared_type(self, values: Input) -> Any:
        return self.decoded_type(values)

    def _sorted_column(self, values: Input, label: str, field: str) -> SortedColumn:
        """Among equal scores, the row with the greatest identity is first."""
        rows = serde_for(values.record_type)
        encode, decode = value_codec(_entry_type(values))
        read = values.read
        size = self.size

        def entry_of(row: Any, identity: bytes) -> tuple[bytes, bytes] | None:
            if (score := read(row)) is None or score != score:
                return None
            order = descending(encode_value(score) + END + encode_value(identity))
            return order, encode((score, rows.encode(row)))

        def value_of(first: list[Counted]) -> Ranking:
            copies = chain.from_iterable(repeat(decode(entry.row), entry.count) for entry in first)
            return list(islice(copies, size))[::-1]

        return SortedColumn(label, field, entry_of, value_of, size)


def _entry_type(values: Input) -> Any:
    return GenericAlias(tuple, (stored_type(values.type), bytes))


def _check_can_rank(values: Input, state: StateBuilder) -> None:
    if not values.may_be(int, float, Decimal, str, bytes, date, time, timedelta, tuple):
        raise ConfigError(
            f"{values.column}: fl.top cannot rank by {values.label}, a {type_name(values.type)}",
            hint="by= takes numbers, text, times and tuples of them",
        )
    if not state.has_result_class and models_in(values.record_type):
        raise ConfigError(
            f"{values.column}: fl.top gives pydantic models, which a dict of results cannot hold",
            hint="name a pydantic model for the results: fl.agg(Best, top=fl.top(...))",
        )


class Ranker:
    """The implementation of one `fl.top`, which keeps the `size` values with the highest scores.

    Its methods update, merge and read the state, a `Ranking`. Values are kept encoded, so no other
    step can change them.
    """

    def __init__(self, size: int, serde: Serde[Any]) -> None:
        self._size = size
        self._serde = serde

    def add(self, ranking: Ranking, score: Any, value: Any) -> Ranking:
        """The ranking with one more value; the given one is not changed."""
        if score != score or (len(ranking) == self._size and score < ranking[0][0]):
            return ranking
        ranking = ranking.copy()
        insort(ranking, (score, self._serde.encode(value)))
        return ranking[-self._size :]

    def add_group(self, ranking: Ranking, scores: list[Any], records: list[Any]) -> Ranking:
        """Like `add`. Each record is a decoder and its bytes; only the best are decoded."""
        lowest = nlargest(self._size, scores)[-1]
        if len(ranking) == self._size:
            lowest = max(lowest, ranking[0][0])
        for score, (decode, encoded) in zip(scores, records, strict=True):
            if score >= lowest:
                ranking = self.add(ranking, score, decode(encoded))
        return ranking

    def merge(self, first: Ranking, second: Ranking) -> Ranking:
        """The best of both."""
        return sorted(first + second)[-self._size :]

    def result(self, ranking: Ranking) -> list[Any]:
        """The values, highest score first."""
        return [self._serde.decode(encoded) for _, encoded in reversed(ranking)]
