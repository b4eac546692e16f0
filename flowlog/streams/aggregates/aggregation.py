"""The built-in aggregates, such as `fl.sum`, and the generator of the code that computes them.

`fl.agg` combines them as named *columns*:
`fl.agg(n=fl.count(), mean=fl.mean("ms"), p95=fl.quantile("ms", 0.95))`.

An aggregation's state is plain data; its result is computed from the state when it is emitted or
queried. One function is generated for all columns, so that a record costs one call, and another for
all records of a key in a batch. The source text is our own template; the only user input in it is field names.

Columns share state where they can, as two quantiles of one field do. But each result comes from a
single state field, so that a column added to a running table never combines a new field with an
older one.

A value that is None does not count, except in `fl.count()`.
"""

from __future__ import annotations

import keyword
import re
import typing
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, replace
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from functools import partial, reduce
from math import ceil, log
from operator import add, attrgetter, itemgetter
from types import GenericAlias, UnionType
from typing import Any, Final, NoReturn, overload

import msgspec

from flowlog.errors import ConfigError
from flowlog.schema.annotations import describe, field_annotations
from flowlog.schema.class_fields import FILLED, is_generic
from flowlog.schema.model import DECIMAL_PRECISION, DataType
from flowlog.streams.column_functions import column_function
from flowlog.streams.functions.result_types import column_type
from flowlog.streams.functions.signatures import signature_of
from flowlog.streams.operators.changing_rows.group_table import SortedColumn
from flowlog.streams.operators.group_fold import GroupFold, GroupInput
from flowlog.streams.records import UNSET
from flowlog.streams.serdes.exact import atoms_of, proof_for
from flowlog.streams.serdes.numbers import json_decoder
from flowlog.streams.serdes.packed import packer, unpacker
from flowlog.streams.serdes.probe import picked_type
from flowlog.streams.serdes.resolve import serde_for, without_none
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.serdes.typed_json import (
    field_types,
    is_dict,
    may_hold_datetimes,
    models_in,
    type_name,
    types_in,
)

from . import sketches
from .parts import (
    BINS,
    COUNT,
    REGISTERS,
    REMAINDERS,
    ROW_BINS,
    TALLY,
    Part,
    collect_part,
    decimal_mean,
    distinct_part,
    is_before,
    mean_part,
    not_finite_part,
    one_value_part,
    quantile_functions,
    ranking_part,
    row_total_lines,
    stored_type,
    sum_part,
    timed_part,
)
from .row_sums import add_row
from .sorted_columns import Summarize, distinct_column, extreme_column, summary_column, top_column

Of = str | Callable[[Any], Any]
"""A field of the value, or a function of it."""

_ROUNDED_OFF: Final = "rounded off "
_NOT_FINITE: Final = "not finite "
NO_COLUMNS: Final = (_ROUNDED_OFF, _NOT_FINITE)
"""These begin the names of the state fields that are no columns: a stored state is complete without them."""


@dataclass(frozen=True, slots=True)
class Column:
    """One aggregate of `fl.agg(...)`."""

    kind: str
    of: Of | None = None
    level: float = 0.0
    size: int = 0
    scale: int | None = None

    def __post_init__(self) -> None:
        needs_no_field = self.of is None and self.kind in ("count", "key")
        if not (needs_no_field or isinstance(self.of, str | type) or callable(self.of)):
            raise ConfigError(
                f"{self.of!r} is not the name of one field, or a function of the value",
                hint='as in fl.sum("amount"), or fl.sum(lambda order: order.net + order.tax)',
            )


@dataclass(frozen=True, slots=True, kw_only=True)
class SummaryColumn(Column):
    """A column of a view that is computed from all distinct values.

    Its kind is "summary". The values and the result are bytes.
    """

    summarize: Summarize
    split_at: Callable[[int], int] | None = None
    """For a quantile; see `SortedColumn`."""


GROUP_KEY: Final = Column("key")
"""The encoded key of a group without windows, for a result that includes it. The table sets it."""


def count(of: Of | None = None) -> Column:
    """The number of records; with a field, the number of records that have it."""
    return Column("count", of)


def sum(of: Of) -> Column:
    """The sum; 0 if there are no values."""
    return Column("sum", of)


def mean(of: Of, *, scale: int | None = None) -> Column:
    """The arithmetic mean; None if there are no values, as for min, max, first, last, quantile.

    The mean of decimals is rounded, half to even, to `scale` digits after the point. The default is 18,
    which fits the decimal columns of frames and sinks, or as many as the values have if that is more.

    Raises:
        ConfigError: the scale is not a whole number from 0 to 38.
    """
    if scale is not None and (type(scale) is not int or not 0 <= scale <= DECIMAL_PRECISION):
        raise ConfigError(f"scale={scale!r} is not from 0 to 38", hint='fl.mean("price", scale=2)')
    return Column("mean", of, scale=scale)


def min(of: Of) -> Column:
    """The least value."""
    return Column("min", of)


def max(of: Of) -> Column:
    """The greatest value."""
    return Column("max", of)


def first(of: Of) -> Column:
    """The value that came first: in its partition, and by time among partitions."""
    return Column("first", of)


def last(of: Of) -> Column:
    """The value that came last."""
    return Column("last", of)


def earliest(of: Of) -> Column:
    """The value with the earliest event time, in whatever order they come; among equals, the least."""
    return Column("earliest", of)


def latest(of: Of) -> Column:
    """The value with the latest event time, in whatever order they come; among equals, the greatest."""
    return Column("latest", of)


def collect(of: Of) -> Column:
    """All values in an unbounded list; [] if there are none."""
    return Column("collect", of)


def distinct(of: Of) -> Column:
    """The same as `count_distinct(of, exact=True)`."""
    return Column("distinct", of)


def count_distinct(of: Of, *, exact: bool = False) -> Column:
    """The number of distinct values; 0 if there are none. Over the rows of a table it is always exact.

    Over a stream it is an estimate, in about 4 kB of state at most (HyperLogLog), which needs flowlog's
    extra `sketches`. The standard error is 1.6 %. The same values give the same count, in any order and process.

    Args:
        exact: store all values, and count them exactly.
    """
    return Column("distinct" if exact else "count_distinct", of)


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
    return Column("top", by, size=size)


def quantile(of: Of, level: float) -> Column:
    """The value below which a share of the values lies: 0.5 for the median, 0.95 for the p95.

    Within 1 % of the right value, in a state that stays small (DDSketch).

    Raises:
        ConfigError: the level is not between 0 and 1.
    """
    if not 0 <= level <= 1:
        raise ConfigError(f"quantile {level} is not between 0 and 1", hint="0.95 for the p95")
    return Column("quantile", of, level)


@overload
def agg(**columns: Column) -> Aggregation[dict[str, Any]]: ...
@overload
def agg[R](into: type[R], /, **columns: Column) -> Aggregation[R]: ...
def agg(into: Any = None, /, **columns: Column) -> Aggregation[Any]:
    """Several aggregates at once, for `app.table(..., agg=...)`.

    The table's values are dictionaries, or objects of a class of yours that takes the same names:
    `fl.agg(Stats, n=fl.count(), mean=fl.mean("ms"))`.

    Raises:
        ConfigError: no aggregates, or a class that does not take them.
    """
    if not columns:
        raise ConfigError("agg() without aggregates", hint="fl.agg(n=fl.count())")
    return Aggregation(into, columns)


def aggregation_of(given: object) -> Aggregation[Any]:
    """What an `agg=` stands for. Raises ConfigError unless it is an aggregate, or the result of `agg`."""
    if isinstance(given, Column):
        return Aggregation(None, {given.kind: given}, is_single=True)
    if not isinstance(given, Aggregation):
        raise ConfigError(
            f"agg= takes an aggregate or the result of fl.agg(), not a {type(given).__name__}",
            hint='as in fl.sum("total"), or fl.agg(n=fl.count(), mean=fl.mean("total"))',
        )
    return given


@dataclass(frozen=True, slots=True)
class Aggregation[R]:
    """The named aggregates that `fl.agg` returns. `for_values` compiles them for a value type.

    R is the type of the result.
    is_single: its result is the value of its only column.
    """

    into: Callable[..., R] | None
    columns: Mapping[str, Column]
    is_single: bool = False

    def for_values(
        self, value_type: Any, *, row_type: Any = None, subtracts: bool = False
    ) -> ReadyAggregation:
        """Generate its functions.

        Args:
            row_type: see `Serde.row_type`.
            subtracts: its values are rows, which `undo` takes out again.

        Raises:
            ConfigError: a field is missing from the type, or cannot be summed.
        """
        return _Generator(self, value_type, row_type, subtracts=subtracts).generate()


@dataclass(frozen=True, slots=True)
class ReadyAggregation:
    """The functions of an aggregation over values of one type.

    A function that raises has changed nothing.

    update: adds a value to the state in place and returns the state.
    checked_update: makes an `update` for a step that goes on after a failure. It first passes a value
        that lacks its declared type to a function, as a state, to learn whether it can be stored.
    merge: merges a later state into an earlier one in place and returns the earlier.
    formula: a text that changes when `result` gives other rows for the same states.
    merges_exactly: merging in any order gives the same result as updating.
    needs_time: a column is `earliest` or `latest`, so an update takes the record's time in ms too.
    keeps_latest: a column is `latest`.
    needs_order: a column is `first`, `last` or `collect`.
    cannot_undo: the columns from which `undo` cannot subtract a value.
    needs_a_value: the columns that the result class cannot hold once all values are subtracted.
    sorted_columns: the fields that a `GroupTable` sets, if it `subtracts`.
    inputs: by column, the field or the function that it is of.
    in_groups: None unless it can take its values from columns.
    key_field: the field of the state for `GROUP_KEY`; "" without that column.
    """

    state_serde: Serde[Any]
    result_serde: Serde[Any]
    init: Callable[[], Any]
    update: Callable[..., Any]
    checked_update: Callable[[Callable[[Any], object]], Callable[[Any, Any], Any]]
    merge: Callable[[Any, Any], Any]
    result: Callable[[Any], Any]
    formula: str
    merges_exactly: bool
    needs_time: bool
    keeps_latest: bool
    needs_order: bool
    cannot_undo: tuple[str, ...]
    needs_a_value: tuple[str, ...]
    sorted_columns: tuple[SortedColumn, ...]
    inputs: Mapping[str, Of | None]
    in_groups: GroupFold | None
    key_field: str
    _subtract: Callable[[Any, Any], Any]

    @property
    def readers(self) -> list[Callable[[Any], Any]]:
        """The functions that its columns are of, each once."""
        return [of for of in dict.fromkeys(self.inputs.values()) if callable(of)]

    def undo(self, table: str) -> Callable[[Any, Any], Any]:
        """The function that subtracts a value, needed when aggregating a table's changing rows.

        Raises:
            ConfigError: a column cannot do that.
        """
        if self.cannot_undo:
            raise ConfigError(
                f"{table}: {', '.join(self.cannot_undo)} cannot be undone when a row changes",
                hint="a table's rows have no order of arrival: use fl.top(1, by=...), or a stream",
            )
        if self.needs_a_value:
            raise ConfigError(
                f"{table}: {self.needs_a_value[0]} is None once a group has lost its last row",
                hint=f"declare it as {self.needs_a_value[0]}: float | None, or add drop_empty=True",
            )
        return self._subtract


_TEXT: Final = (str, bytes)
_TIMES: Final = (date, datetime, timedelta)
_KEPT_BY_JSON: Final = (bool, int, float, str)
"""A state needs no type for these. With one, stored windows would have another layout."""
_NUMBERS: Final = ("sum", "mean", "quantile")
_ORDERED: Final = ("first", "last", "collect")
_PLAIN_RESULTS: Final = ("count", "distinct", "count_distinct", "quantile")
_NEVER_NONE: Final = ("count", "sum", "distinct", "count_distinct", "collect", "top")
_SORTED: Final = ("min", "max", "distinct", "count_distinct", "top", "summary")
_UNDOABLE: Final = ("count", "sum", "mean", "quantile", "key", *_SORTED)
_KEY_FIELD: Final = "group_key"
_KEY_PART: Final = Part(bytes, b"")


class _Generator:
    """The code generator that writes the functions of one aggregation."""

    def __init__(
        self, aggregation: Aggregation[Any], value_type: Any, row_type: Any, *, subtracts: bool
    ) -> None:
        self._subtracts = subtracts
        self._row_type = row_type
        self._row_kinds: dict[Of, Any] = {}
        """The types that only `row_type` gives."""
        self._aggregation = aggregation
        self._value_type = value_type
        self._constants: dict[str, Any] = {
            "add_in_order": partial(reduce, add),  # `sum` rounds differently.
        }
        self._reads: dict[Of, tuple[str, Any]] = {}
        self._generic_fields: set[Of] = set()
        self._optional: set[Of] = set()
        self._read_lines: list[str] = []
        self._parts: dict[str, tuple[str, Part, str]] = {}
        self._sorted: dict[str, SortedColumn] = {}

    def generate(self) -> ReadyAggregation:
        columns = self._aggregation.columns
        results = {name: self._column(name, column) for name, column in columns.items()}
        into = self._aggregation.into
        if self._aggregation.is_single:
            [literal] = results.values()
        elif into is None:
            literal = "{" + ", ".join(f"{name!r}: {code}" for name, code in results.items()) + "}"
        else:
            _check_takes(into, columns)
            self._constants["into"] = into
            literal = "into(" + ", ".join(f"{name}={code}" for name, code in results.items()) + ")"
        functions = self._compile(literal)
        state = msgspec.defstruct(
            "Aggregated",
            [(name, part.type, part.default) for name, part, _ in self._parts.values()],
            rename={name: label for label, (name, _, _) in self._parts.items()},
            gc=False,  # Nothing in a state refers back to it.
        )
        try:
            decode = unpacker(state)
        except TypeError as error:
            raise ConfigError(f"fl.agg(): {error}") from None
        described = ",".join(f"{name}={label}" for label, (name, _, _) in self._parts.items())
        encode = packer(has_datetimes=may_hold_datetimes(state))
        return ReadyAggregation(
            state_serde=Serde(f"agg:{described}", state, encode, decode, "agg", needs_check=True),
            result_serde=self._result_serde(),
            init=state,
            update=functions["update"],
            checked_update=partial(functions["checked"], state),
            merge=functions["merge"],
            result=functions["result"],
            formula=repr(
                (
                    literal,
                    [(column.level, column.size, column.scale) for column in columns.values()],
                )
            ),
            merges_exactly=all(part.is_exact for _, part, _ in self._parts.values()),
            needs_time=self._needs_time,
            keeps_latest=any(column.kind == "latest" for column in columns.values()),
            needs_order=any(column.kind in _ORDERED for column in columns.values()),
            cannot_undo=tuple(
                f"{name}=fl.{column.kind}()"
                for name, column in columns.items()
                if column.kind not in _UNDOABLE
            ),
            needs_a_value=self._needs_a_value(),
            sorted_columns=tuple(self._sorted.values()),
            inputs={name: column.of for name, column in columns.items()},
            in_groups=self._in_groups(functions["update_group"]),
            key_field=_KEY_FIELD if _KEY_FIELD in self._parts else "",
            _subtract=functions["subtract"],
        )

    @property
    def _needs_time(self) -> bool:
        return any(
            column.kind in ("earliest", "latest") for column in self._aggregation.columns.values()
        )

    def _in_groups(self, update: Callable[..., Any]) -> GroupFold | None:
        if self._needs_time:
            return None
        inputs, can_combine = [], all(part.is_exact for _, part, _ in self._parts.values())
        for of, (variable, kind) in self._reads.items():
            if (function := column_function(of, self._value_type)) is None:
                return None
            parts = [part for _, part, read in self._parts.values() if read == variable]
            needs_records = any(part.needs_records for part in parts)
            group_input = GroupInput(function, _atoms(kind), proof_for(kind), needs_records)
            inputs.append(group_input)
            can_combine &= group_input.is_comparable or not any(part.compares for part in parts)
        return GroupFold(update, inputs, can_combine)

    def _needs_a_value(self) -> tuple[str, ...]:
        """The columns that are None for no values, although the result class does not allow that."""
        types = field_types(self._aggregation.into)
        if self._aggregation.is_single:
            types = dict.fromkeys(self._aggregation.columns, object)
        return tuple(
            name
            for name, column in self._aggregation.columns.items()
            if column.kind in ("mean", "quantile", "min", "max")
            and types.get(name, Any) is not Any
            and without_none(types[name]) == types[name]
        )

    def _result_serde(self) -> Serde[Any]:
        if self._aggregation.is_single:
            [column] = self._aggregation.columns.values()
            if column.kind not in _NEVER_NONE and column.of in self._optional:
                raise ConfigError(
                    f"fl.{column.kind}() is None for a key whose values are all None, and a row cannot be None",
                    hint=f"name it, as in fl.agg({column.kind}=fl.{column.kind}(...))",
                )
            return serde_for(without_none(self._row_type_of(column)))
        into = self._aggregation.into
        return serde_for(into) if into else self._dict_serde()

    def _dict_serde(self) -> Serde[Any]:
        """The serde of results that are dicts.

        It reads them by their columns' types, because in JSON a Decimal or a datetime is text.
        """
        fields = {name: self._type_of(column) for name, column in self._aggregation.columns.items()}
        typed = typing.TypedDict("typed", fields, total=False)  # type: ignore[misc]  # made at run time
        fields = {
            name: self._row_type_of(column) for name, column in self._aggregation.columns.items()
        }
        for name, column in self._aggregation.columns.items():
            if column.of in self._generic_fields and column.kind not in _PLAIN_RESULTS:
                fields[name] = typing.Annotated[fields[name], FILLED]  # See `is_generic`.
        row = typing.TypedDict("row", fields)  # type: ignore[misc]  # made at run time
        return replace(serde_for(dict[str, Any]), decode=json_decoder(typed), row_type=row)

    # Columns

    def _row_type_of(self, column: Column) -> Any:
        """Like `_type_of`, but it names the types of numbers too."""
        if column.of is None or column.kind in ("count", "distinct", "count_distinct"):
            return int
        kind = self._row_kinds.get(column.of, self._reads[column.of][1])
        base = describe(kind).kind
        if column.kind == "mean" and base == "decimal":
            return typing.Annotated[Decimal | None, DataType("decimal", True, scale=column.scale)]
        if column.kind == "quantile" or (column.kind == "mean" and base != "union"):
            return float | None
        if column.kind == "collect" and isinstance(column.of, str) and kind is not Any:
            return GenericAlias(list, kind)
        if column.kind in ("top", "collect") or kind is Any:
            return self._type_of(column)
        if column.kind == "sum":  # It may exceed the digits and limits that its values declare.
            return {"bool": int, "int": int, "decimal": Decimal}.get(base, kind)
        return kind | None

    def _type_of(self, column: Column) -> Any:
        """The column's result type; Any if JSON preserves the type."""
        if column.kind == "top":
            return collect_part(self._value_type).type
        kind: Any = Any if column.of is None else self._reads[column.of][1]
        if kind in (Any, bool, int, float) or column.kind in _PLAIN_RESULTS:
            return Any
        if column.kind == "collect":
            return collect_part(kind).type
        return (sum_part(kind).type if column.kind in _NUMBERS else kind) | None

    def _column(self, name: str, column: Column) -> str:
        """Add a column's fields to the state; return the expression for its result from `s`."""
        if column == GROUP_KEY:
            return "s." + self._part(_KEY_FIELD, "", _KEY_PART)
        if column.of is None:
            return "s." + self._part("records", "", COUNT)
        variable, kind = self._read(name, column.of)
        label = column.of if isinstance(column.of, str) else f"({name})"
        if column.kind in _NUMBERS and kind in _TEXT:
            raise ConfigError(f"{name}: {label} is text and has no {column.kind}")
        if column.kind in _NUMBERS and kind in _TIMES:
            raise ConfigError(
                f"{name}: {label} is a {kind.__name__} and has no {column.kind}",
                hint="pass a function that gives a number, such as its total_seconds() or timestamp()",
            )
        if column.kind != "count" and models_in(kind):
            raise ConfigError(
                f"{name}: {label} is a pydantic model, which fl.agg cannot store",
                hint="aggregate its fields, or write a function for app.table",
            )
        if self._subtracts and column.kind in _SORTED:
            return self._sorted_column(column, column.of, label, kind)
        if isinstance(column, SummaryColumn):
            tally = self._part(f"tally {label}", variable, TALLY)
            self._constants[f"of_{tally}"] = column.summarize
            return f"of_{tally}(sorted(s.{tally}.items()))"
        match column.kind:
            case "count":
                return "s." + self._part(f"count {label}", variable, COUNT)
            case "sum":
                return "s." + self._total("sum", label, variable, kind)
            case "mean":
                mean = self._total("mean", label, variable, kind)
                if describe(kind).column_kind == "decimal":
                    self._constants["decimal_mean"] = decimal_mean
                    return f"decimal_mean(*s.{mean}, {column.scale}) if s.{mean}[0] else None"
                if column.scale is not None:
                    raise ConfigError(
                        f"{name}: scale= is for decimals, and {label} is {type_name(kind)}"
                    )
                return f"s.{mean}[1] / s.{mean}[0] if s.{mean}[0] else None"
            case "quantile":
                bins = self._part(f"bins {label}", variable, ROW_BINS if self._subtracts else BINS)
                self._constants.update(ceil=ceil, log=log, **quantile_functions())
                self._constants.setdefault(f"refuse_{bins}", partial(_refuse_number, name, label))
                return f"quantile_of(s.{bins}, {column.level!r})"
            case "distinct":
                return f"len(s.{self._part(f'distinct {label}', variable, distinct_part(kind))})"
            case "count_distinct":
                return self._count_distinct(name, label, variable, kind)
            case "top":
                return self._top(name, column.size, label, variable, kind)
            case "earliest" | "latest":
                self._constants["is_before"] = is_before
                timed = self._part(
                    f"{column.kind} {label}", variable, timed_part(column.kind, kind)
                )
                return f"s.{timed} and s.{timed}[1]"
            case "collect":
                return f"list(s.{self._part(f'list {label}', variable, collect_part(kind))})"
        return "s." + self._part(
            f"{column.kind} {label}", variable, one_value_part(column.kind, kind)
        )

    def _sorted_column(self, column: Column, of: Of, label: str, kind: Any) -> str:
        """Like `_column`, for a column that needs all values in order.

        Its state field has no code: the table sets it from a sorted list. Distinct counts are exact.
        """
        getter: Callable[[str], Any] = itemgetter if is_dict(self._value_type) else attrgetter
        read, kind = of if callable(of) else getter(of), stored_type(kind)
        if column.kind == "top":
            rows, name = serde_for(self._value_type), f"top {column.size} {label}"
            field = self._part(name, "", Part(ranking_part(kind).type, []))
            self._sorted[name] = top_column(name, field, read, kind, column.size, rows)
            self._constants[f"of_{field}"] = sketches.Top(column.size, rows)
            return f"of_{field}.result(s.{field})"
        if isinstance(column, SummaryColumn):
            field = self._part(name := f"summary {label}", "", Part(bytes | None, None))
            self._sorted[name] = summary_column(
                name, field, read, column.summarize, column.split_at
            )
        elif column.kind in ("min", "max"):
            name = f"{column.kind} {label}"
            field = self._part(name, "", Part(kind if kind is Any else kind | None, None))
            self._sorted[name] = extreme_column(
                name, field, read, kind, is_max=column.kind == "max"
            )
        else:
            field = self._part(name := f"distinct {label}", "", Part(int, 0))
            self._sorted[name] = distinct_column(name, field, read)
        return f"s.{field}"

    def _total(self, which: str, label: str, variable: str, kind: Any) -> str:
        """The state field of a sum or a mean.

        Where rows are subtracted, more fields keep what addition forgets; see `row_sums`.
        """
        part = sum_part(kind) if which == "sum" else mean_part(kind)
        if self._subtracts:
            self._constants["add_row"] = add_row
            rest = ""
            if kind is Any or float in types_in(kind):
                rest = self._part(f"{_ROUNDED_OFF}{which} {label}", variable, REMAINDERS)
            counts = self._part(f"{_NOT_FINITE}{which} {label}", variable, not_finite_part(kind))
            added, subtracted = (row_total_lines(which, rest, counts, sign) for sign in (1, -1))
            part = replace(part, compute=added, undo_compute=subtracted)
        return self._part(f"{which} {label}", variable, part)

    def _count_distinct(self, name: str, label: str, variable: str, kind: Any) -> str:
        if not _may_be(kind, sketches.COUNTABLE):
            raise ConfigError(
                f"{name}: fl.count_distinct cannot count {label}, a {type_name(kind)}",
                hint=sketches.COUNTABLE_HINT,
            )
        self._constants.update(sketches=sketches, estimate=sketches.count_estimator())
        return f"estimate(s.{self._part(f'registers {label}', variable, REGISTERS)})"

    def _top(self, name: str, size: int, label: str, variable: str, kind: Any) -> str:
        if not _may_be(kind, _SCORES):
            raise ConfigError(
                f"{name}: fl.top cannot rank by {label}, a {type_name(kind)}",
                hint="by= takes numbers, text, times and tuples of them",
            )
        if self._aggregation.into is None and models_in(self._value_type):
            raise ConfigError(
                f"{name}: fl.top gives pydantic models, which a dict of results cannot hold",
                hint="name a pydantic model for the results: fl.agg(Best, top=fl.top(...))",
            )
        part = self._part(f"top {size} {label}", variable, ranking_part(kind))
        self._constants[f"of_{part}"] = sketches.Top(size, serde_for(self._value_type))
        return f"of_{part}.result(s.{part})"

    def _part(self, label: str, variable: str, part: Part) -> str:
        """The name of the state field with this label, which is added if it is new."""
        name = re.sub(r"\W+", "_", label, flags=re.ASCII).strip("_")  # Errors show it.
        while any(name == other for other, _, _ in self._parts.values()):
            name += "_"
        return self._parts.setdefault(label, (name, part, variable))[0]

    def _read(self, column: str, of: Of) -> tuple[str, Any]:
        """The variable that holds a field, and its type. It may be None, whatever that type says."""
        if of in self._reads:
            return self._reads[of]
        variable = f"x{len(self._reads)}"
        by_key = is_dict(self._value_type)
        if not isinstance(of, str):
            reader, code = of, f"read_{variable}(v)"
            self._constants[f"read_{variable}"] = of
        elif by_key:
            reader, code = itemgetter(of), f"v[{of!r}]"
        elif of.isidentifier() and not keyword.iskeyword(of):
            reader, code = attrgetter(of), f"v.{of}"
        else:
            raise ConfigError(f"{column}: {of!r} is not a field's name")
        kind = column_type(reader, self._value_type)
        if isinstance(of, str) and (kind is UNSET or is_generic(kind)):
            self._generic_fields.add(of)
            kind = field_annotations(self._value_type).get(of, kind)
        if kind is UNSET:
            if isinstance(of, str) and not by_key:
                field_names = ", ".join(sorted(field_annotations(self._value_type)))
                raise ConfigError(
                    f"{column}: {type_name(self._value_type)} has no field {of!r}",
                    hint=f"name one of {field_names}, or pass a function"
                    if field_names
                    else "pass a function",
                )
            if not isinstance(of, str):
                raise ConfigError(
                    f"{column}: cannot infer the return type of its function",
                    hint="use a function with an annotated result",
                )
            kind = Any
        if kind is Any and (picked := picked_type(reader, self._row_type)) is not None:
            self._generic_fields.add(of)
            self._row_kinds[of] = without_none(picked)
            if self._row_kinds[of] not in _KEPT_BY_JSON:
                kind = picked
        if kind is Any or without_none(kind) != kind:
            self._optional.add(of)
        self._read_lines.append(f"{variable} = {code}")
        self._reads[of] = variable, without_none(kind)
        return self._reads[of]

    # Code

    def _compile(self, result: str) -> dict[str, Callable[..., Any]]:
        check = self._check_line()
        lines = [f"def make({', '.join(self._constants)}):"]
        lines += _function("update(s, v, t=0)", self._update_lines("compute", "store"), "s")
        lines += _function("subtract(s, v)", self._update_lines("undo_compute", "undo_store"), "s")
        lines += _function("update_group(s, group)", self._group_lines(), "s")
        lines += _function("merge(a, b)", self._merge_lines(), "a")
        lines += _function("result(s)", [], result)
        lines += ["    def checked(init, check):"]
        checked = _function(
            "call(s, v, t=0)", self._update_lines("compute", "store", check=check), "s"
        )
        lines += [f"    {line}" for line in checked] + [
            "        return call",
            "    return locals()",
        ]
        namespace: dict[str, Any] = {}
        exec(compile("\n".join(lines), "<flowlog agg>", "exec"), namespace)
        functions: dict[str, Callable[..., Any]] = namespace["make"](**self._constants)
        return functions

    def _check_line(self) -> str:
        """The line of code that checks whether a record's values can be stored.

        It tries a state of this record alone, unless the values that it keeps have their declared
        types.
        """
        kept = {
            variable
            for _, part, variable in self._parts.values()
            if part not in (COUNT, BINS, REGISTERS)
        }
        tests = ["True"]
        for variable, kind in self._reads.values():
            if variable in kept:
                atoms = _atoms(kind)
                self._constants[f"fits_{variable}"] = atoms or proof_for(kind)
                fits = (
                    f"type({variable}) in fits_{variable}"
                    if atoms
                    else f"fits_{variable}({variable})"
                )
                tests.append(f"({fits} or {variable} is None)")
        return f"if not ({' and '.join(tests)}): check(update(init(), v))"

    def _update_lines(self, *steps: str, check: str = "") -> Iterator[str]:
        """The body of an update: first all that may raise, then all that changes the state."""
        yield from self._read_lines
        yield check
        for step in steps:
            for name, part, variable in self._parts.values():
                code = getattr(part, step)
                if not code:
                    continue
                code = code.format(p=name, x=variable)
                if variable:
                    yield f"if {variable} is not None:"
                    yield from ("    " + line for line in code.splitlines())
                else:
                    yield from code.splitlines()

    def _group_lines(self) -> Iterator[str]:
        """Like `_update_lines`, for a group with the columns of `GroupFold.columns`."""
        parts, names = self._parts.values(), ["_", "_", "_", "size"]
        for variable, _ in self._reads.values():
            needs_records = any(part.needs_records and read == variable for _, part, read in parts)
            names += [f"{variable}s", f"{variable}_records"] if needs_records else [f"{variable}s"]
        yield f"{', '.join(names)} = group"
        steps = [(name, part.group_compute, variable) for name, part, variable in parts]
        steps += [
            (name, part.group_store or part.store, variable) for name, part, variable in parts
        ]
        for name, code, variable in steps:
            if code:
                yield f"if {variable}s:" if variable else "if size:"
                lines = code.format(
                    p=name, x=variable, n=f"len({variable}s)" if variable else "size"
                ).splitlines()
                yield from ("    " + line for line in lines)

    def _merge_lines(self) -> Iterator[str]:
        for name, part, _ in self._parts.values():
            yield from part.merge.format(p=name).splitlines()


def _function(head: str, body: Iterator[str] | list[str], result: str) -> list[str]:
    return [
        f"    def {head}:",
        *(f"        {line}" for line in body),
        f"        return {result}",
    ]


_SCORES: Final = (int, float, Decimal, tuple, time, *_TEXT, *_TIMES)


def _may_be(kind: Any, classes: tuple[type, ...]) -> bool:
    """False if a declared type rules out these classes."""
    origin = typing.get_origin(kind) or kind
    if origin in (typing.Union, UnionType):
        return all(_may_be(member, classes) for member in typing.get_args(kind))
    return origin in (Any, object) or not isinstance(origin, type) or issubclass(origin, classes)


def _refuse_number(column: str, field: str, value: Any) -> NoReturn:
    problem = f"{column}: {field} is {value!r:.60}, and a quantile needs finite numbers"
    raise ValueError(f"{problem}; filter such records out") from None


def _atoms(kind: Any) -> frozenset[type] | None:
    """The classes of the values that can be stored without a check."""
    return atoms_of(int | float | str | bool if kind is Any else stored_type(kind))


def _check_takes(into: Callable[..., Any], columns: Mapping[str, Column]) -> None:
    """Check that the class accepts the columns as keyword arguments."""

    try:
        signature_of(into).bind(**dict.fromkeys(columns))
    except TypeError as error:
        name = getattr(into, "__name__", str(into))
        raise ConfigError(f"{name} does not take the aggregates: {error}") from None
