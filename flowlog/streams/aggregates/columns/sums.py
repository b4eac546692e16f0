"""`fl.sum` and `fl.mean`."""

from __future__ import annotations

from dataclasses import replace
from decimal import Context, Decimal
from functools import partial, reduce
from operator import add
from typing import Annotated, Any, ClassVar, Final

from flowlog.errors import ConfigError
from flowlog.schema.annotations import describe
from flowlog.schema.model import DECIMAL_PRECISION, DECIMAL_SCALE, DataType
from flowlog.streams.aggregates.column import Column
from flowlog.streams.aggregates.inputs import Input, Of
from flowlog.streams.aggregates.state import (
    NOT_FINITE,
    ROUNDED_OFF,
    Part,
    StateBuilder,
)
from flowlog.streams.serdes.typed_json import type_name, types_in

from .row_sums import add_row

_WIDE: Final = Context(prec=100)
_REMAINDERS: Final = Part(list[float], [], store="s.{p} = {p}", undo_store="s.{p} = {p}")
_add_in_order: Final = partial(reduce, add)
"""Python's `sum` rounds floats differently than adding them one by one does."""


def sum(of: Of) -> Column:
    """The sum; 0 if there are no values."""
    return Sum(of)


def mean(of: Of, *, scale: int | None = None) -> Column:
    """The arithmetic mean; None if there are no values, as for min, max, first, last, quantile.

    The mean of decimals is rounded, half to even, to `scale` digits after the point. The default is 18,
    which fits the decimal columns of frames and sinks, or as many as the values have if that is more.

    Raises:
        ConfigError: the scale is not a whole number from 0 to 38.
    """
    if scale is not None and (type(scale) is not int or not 0 <= scale <= DECIMAL_PRECISION):
        raise ConfigError(f"scale={scale!r} is not from 0 to 38", hint='fl.mean("price", scale=2)')
    return Mean(of, scale=scale)


class _Total(Column):
    """An aggregate whose state has the sum of the values."""

    can_subtract = True
    needs_numbers = True
    total: ClassVar[str]
    """The expression of the sum in the part's lines."""

    def decoded_type(self, values: Input) -> Any:
        return Any if values.is_plain else _sum_type(values.type) | None

    def _add_part(self, part: Part, values: Input, state: StateBuilder) -> str:
        """Add the part to the state, and return its name.

        Where rows are subtracted, more fields keep what addition forgets; see `row_sums`.
        """
        label = f"{self.kind} {values.label}"
        state.constants["add_in_order"] = _add_in_order
        if state.subtracts:
            state.constants["add_row"] = add_row
            rest = ""
            if values.type is Any or float in types_in(values.type):
                rest = state.add(ROUNDED_OFF + label, _REMAINDERS, values)
            counts = state.add(NOT_FINITE + label, _not_finite_part(values.type), values)
            part = replace(
                part,
                compute=self._row_lines(rest=rest, counts=counts, sign=1),
                undo_compute=self._row_lines(rest=rest, counts=counts, sign=-1),
            )
        return state.add(label, part, values)

    def _row_lines(self, *, rest: str, counts: str, sign: int) -> str:
        """The code that sets {p} to the sum with a row's value added, or subtracted.

        `rest` and `counts` name the fields for `add_row`. `rest` is "" unless floats are summed.
        """
        total = self.total
        stored = f"{total}, {f's.{rest}' if rest else '[]'}, s.{counts}"
        line = f"{{p}}, {rest or '_'}, {counts} = add_row({stored}, {{x}}, {sign})"
        if rest:
            return line
        # The first case of `add_row`, without the call.
        is_whole = f"type({{x}}) is int is type({total}) and s.{counts} is None"
        whole_total = f"{total} {'+' if sign > 0 else '-'} {{x}}"
        return f"if {is_whole}: {{p}}, {counts} = {whole_total}, None\nelse: {line}"

    def _group_lines(self, values: Input) -> str:
        """The code that sets {p} to the sum with a group's values added."""
        in_order = "{p} = add_in_order({x}s, " + self.total + ")"
        if not _is_whole(values.type):
            return in_order
        return "{p} = sum({x}s, " + self.total + ")\nif type({p}) is float: " + in_order


class Sum(_Total):
    """The sum of the values."""

    kind = "sum"
    min_values = 0
    total = "s.{p}"

    def compile(self, values: Input, state: StateBuilder) -> str:
        part = Part(
            _sum_type(values.type),
            0,
            compute="{p} = s.{p} + {x}",
            store="s.{p} = {p}",
            merge="a.{p} += b.{p}",
            undo_compute="{p} = s.{p} - {x}",
            undo_store="s.{p} = {p}",
            group_compute=self._group_lines(values),
            is_exact=_is_whole(values.type),
        )
        return f"s.{self._add_part(part, values, state)}"

    def declared_type(self, values: Input) -> Any:
        """A sum may exceed the digits and limits that its values declare."""
        declared = values.declared_type
        if declared is Any:
            return self.decoded_type(values)
        return {"bool": int, "int": int, "decimal": Decimal}.get(describe(declared).kind, declared)


class Mean(_Total):
    """The arithmetic mean. Its state is the count and the sum."""

    kind = "mean"
    total = "s.{p}[1]"

    def compile(self, values: Input, state: StateBuilder) -> str:
        part = Part(
            tuple[int, _sum_type(values.type)],  # type: ignore[misc]  # made at run time
            (0, 0),
            compute="{p} = s.{p}[0] + 1, s.{p}[1] + {x}",
            store="s.{p} = {p}",
            merge="a.{p} = a.{p}[0] + b.{p}[0], a.{p}[1] + b.{p}[1]",
            undo_compute="{p} = s.{p}[0] - 1, s.{p}[1] - {x}",
            undo_store="s.{p} = {p}",
            group_compute=self._group_lines(values),
            group_store="s.{p} = s.{p}[0] + {n}, {p}",
            is_exact=_is_whole(values.type),
        )
        field = self._add_part(part, values, state)
        if describe(values.type).column_kind == "decimal":
            state.constants["decimal_mean"] = _decimal_mean
            return f"decimal_mean(*s.{field}, {self.scale}) if s.{field}[0] else None"
        if self.scale is not None:
            raise ConfigError(
                f"{values.column}: scale= is for decimals, and {values.label} is {type_name(values.type)}"
            )
        return f"s.{field}[1] / s.{field}[0] if s.{field}[0] else None"

    def declared_type(self, values: Input) -> Any:
        match describe(values.declared_type).kind:
            case "decimal":
                return Annotated[Decimal | None, DataType("decimal", True, scale=self.scale)]
            case "union":
                return values.declared_type | None
        return float | None

    def _row_lines(self, *, rest: str, counts: str, sign: int) -> str:
        lines = super()._row_lines(rest=rest, counts=counts, sign=sign)
        return f"{lines}\n{{p}} = s.{{p}}[0] + {sign}, {{p}}"


def _is_whole(kind: Any) -> bool:
    """Whether sums are exact. Adding fractions in another order gives another last digit."""
    return kind in (int, bool)


def _sum_type(kind: Any) -> Any:
    return int | float if kind in (int, bool, float, Any) else int | kind


def _not_finite_part(kind: Any) -> Part:
    """The state that counts a sum's NaNs and infinities; see `row_sums.NotFinite`."""
    total = _sum_type(kind)
    return replace(_REMAINDERS, type=tuple[int, int, int, total] | None, default=None)  # type: ignore[valid-type]  # made at run time


def _decimal_mean(count: int, total: Decimal | int, scale: int | None) -> Decimal:
    """A mean with fewer digits than its scale is not padded."""
    total = Decimal(total)
    if not total.is_finite():
        return total
    if scale is None:
        scale = max(DECIMAL_SCALE, -int(total.normalize(_WIDE).as_tuple().exponent))
    quotient = _WIDE.divide(total, count)
    if int(quotient.as_tuple().exponent) >= -scale:
        return quotient
    return _WIDE.quantize(quotient, Decimal(1).scaleb(-scale))
