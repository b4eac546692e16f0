"""`fl.agg`, which combines aggregates as named *columns*, and compiles them for a type of values.

`fl.agg(n=fl.count(), mean=fl.mean("ms"), p95=fl.quantile("ms", 0.95))`

An aggregation's state is plain data; its result is computed from the state when it is emitted or
queried. Columns share state where they can, as two quantiles of one field do.
A value that is None does not count, except in `fl.count()`.

This module knows no aggregate by name: each is a subclass of `Column`, in `columns`.
"""

from __future__ import annotations

import typing
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, overload

import msgspec

from flowlog.errors import ConfigError
from flowlog.schema.class_fields import FILLED
from flowlog.streams.column_functions import column_function
from flowlog.streams.functions.signatures import signature_of
from flowlog.streams.operators.changing_rows.group_table import SortedColumn
from flowlog.streams.operators.group_fold import GroupFold, GroupInput
from flowlog.streams.serdes.exact import proof_for
from flowlog.streams.serdes.numbers import json_decoder
from flowlog.streams.serdes.packed import packer, unpacker
from flowlog.streams.serdes.resolve import serde_for, without_none
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.serdes.typed_json import field_types, may_hold_datetimes

from .code import generate, storable_classes
from .column import Column as Column
from .inputs import Input, Inputs
from .inputs import Of as Of
from .state import NO_COLUMNS as NO_COLUMNS
from .state import StateBuilder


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
        return _Compiler(self, value_type, row_type, subtracts=subtracts).compile()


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
    needs_time: an update takes the record's time in ms too.
    keeps_latest, needs_order: it is true of a column; see `Column`.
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


class _Compiler:
    """Makes the `ReadyAggregation` of an aggregation, from what each of its columns declares."""

    def __init__(
        self, aggregation: Aggregation[Any], value_type: Any, row_type: Any, *, subtracts: bool
    ) -> None:
        self._columns = aggregation.columns
        self._into = aggregation.into
        self._is_single = aggregation.is_single
        self._inputs = Inputs(value_type, row_type)
        self._state = StateBuilder(subtracts=subtracts, has_result_class=self._into is not None)
        self._values: dict[str, Input] = {}
        """Each column's input, by the column's name."""

    def compile(self) -> ReadyAggregation:
        result = self._result_code({name: self._add_column(name) for name in self._columns})
        functions = generate(self._inputs, self._state, result)
        state_serde = self._state_serde()
        self._check_few_values()
        columns = self._columns.values()
        options = [(column.level, column.size, column.scale) for column in columns]
        return ReadyAggregation(
            state_serde=state_serde,
            result_serde=self._result_serde(),
            init=state_serde.type,
            update=functions["update"],
            checked_update=partial(functions["checked"], state_serde.type),
            merge=functions["merge"],
            result=functions["result"],
            formula=repr((result, options)),
            merges_exactly=self._merges_exactly,
            needs_time=self._needs_time,
            keeps_latest=any(column.keeps_latest for column in columns),
            needs_order=any(column.needs_order for column in columns),
            cannot_undo=tuple(
                f"{name}=fl.{column.kind}()"
                for name, column in self._columns.items()
                if not column.can_subtract
            ),
            needs_a_value=self._needs_a_value(),
            sorted_columns=tuple(self._state.sorted_columns.values()),
            inputs={name: column.of for name, column in self._columns.items()},
            in_groups=self._in_groups(functions["update_group"]),
            key_field=self._state.key_field,
            _subtract=functions["subtract"],
        )

    def _add_column(self, name: str) -> str:
        """Add a column's fields to the state; return the expression of its result."""
        column = self._columns[name]
        values = self._inputs.add(name, column.of)
        self._values[name] = values
        column.check(values)
        return column.compile(values, self._state)

    def _result_code(self, results: Mapping[str, str]) -> str:
        """The expression of the whole result, from those of the columns."""
        if self._is_single:
            [result] = results.values()
            return result
        if self._into is None:
            return "{" + ", ".join(f"{name!r}: {code}" for name, code in results.items()) + "}"
        _check_takes(self._into, self._columns)
        self._state.constants["into"] = self._into
        return "into(" + ", ".join(f"{name}={code}" for name, code in results.items()) + ")"

    @property
    def _merges_exactly(self) -> bool:
        return all(field.part.is_exact for field in self._state.fields.values())

    @property
    def _needs_time(self) -> bool:
        return any(column.needs_time for column in self._columns.values())

    def _in_groups(self, update: Callable[..., Any]) -> GroupFold | None:
        if self._needs_time:
            return None
        group_inputs = []
        can_combine = self._merges_exactly
        for of, values in self._inputs.distinct.items():
            if (function := column_function(of, values.record_type)) is None:
                return None
            parts = self._state.parts_of(values)
            needs_records = any(part.needs_records for part in parts)
            group_input = GroupInput(
                function, storable_classes(values), proof_for(values.type), needs_records
            )
            group_inputs.append(group_input)
            can_combine &= group_input.is_comparable or not any(part.compares for part in parts)
        return GroupFold(update, group_inputs, can_combine)

    def _needs_a_value(self) -> tuple[str, ...]:
        """The columns that are None once all values are subtracted, and must not be."""
        return tuple(
            name
            for name, column in self._columns.items()
            if column.can_subtract and column.min_values > 0 and not self._allows_none(name)
        )

    def _check_few_values(self) -> None:
        """Raise ConfigError if the result of a key's first value would have a None that it cannot hold."""
        for name, column in self._columns.items():
            if column.min_values <= 1 or self._allows_none(name):
                continue
            problem = f"is None for fewer than {column.min_values} values"
            if self._is_single:
                raise ConfigError(
                    f"fl.{column.kind}() {problem}, and a row cannot be None",
                    hint=f"name it, as in fl.agg({column.kind}=fl.{column.kind}(...))",
                )
            raise ConfigError(f"{name} {problem}", hint=f"declare it as {name}: float | None")

    def _allows_none(self, name: str) -> bool:
        """Whether a result may have None in this column."""
        if self._is_single:
            return False
        declared = field_types(self._into).get(name, Any)
        return declared is Any or without_none(declared) != declared

    def _state_serde(self) -> Serde[Any]:
        fields = self._state.fields
        state = msgspec.defstruct(
            "Aggregated",
            [(field.name, field.part.type, field.part.default) for field in fields.values()],
            rename={field.name: label for label, field in fields.items()},
            gc=False,  # Nothing in a state refers back to it.
        )
        try:
            decode = unpacker(state)
        except TypeError as error:
            raise ConfigError(f"fl.agg(): {error}") from None
        described = ",".join(f"{field.name}={label}" for label, field in fields.items())
        encode = packer(has_datetimes=may_hold_datetimes(state))
        return Serde(f"agg:{described}", state, encode, decode, "agg", needs_check=True)

    def _result_serde(self) -> Serde[Any]:
        if not self._is_single:
            return serde_for(self._into) if self._into else self._dict_serde()
        [(name, column)] = self._columns.items()
        values = self._values[name]
        if column.min_values > 0 and values.is_optional:
            raise ConfigError(
                f"fl.{column.kind}() is None for a key whose values are all None, and a row cannot be None",
                hint=f"name it, as in fl.agg({column.kind}=fl.{column.kind}(...))",
            )
        return serde_for(without_none(column.declared_type(values)))

    def _dict_serde(self) -> Serde[Any]:
        """The serde of results that are dicts.

        It reads them by their columns' types, because in JSON a Decimal or a datetime is text.
        """
        decoded = {}
        declared = {}
        for name, column in self._columns.items():
            values = self._values[name]
            decoded[name] = column.decoded_type(values)
            declared[name] = column.declared_type(values)
            if values.is_generic and column.fixed_type is None:
                declared[name] = typing.Annotated[declared[name], FILLED]  # See `is_generic`.
        typed = typing.TypedDict("typed", decoded, total=False)  # type: ignore[misc]  # made at run time
        row = typing.TypedDict("row", declared)  # type: ignore[misc]  # made at run time
        return replace(serde_for(dict[str, Any]), decode=json_decoder(typed), row_type=row)


def _check_takes(into: Callable[..., Any], columns: Mapping[str, Column]) -> None:
    """Check that the class accepts the columns as keyword arguments."""
    try:
        signature_of(into).bind(**dict.fromkeys(columns))
    except TypeError as error:
        name = getattr(into, "__name__", str(into))
        raise ConfigError(f"{name} does not take the aggregates: {error}") from None
