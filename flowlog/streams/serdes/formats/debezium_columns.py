"""Converts the column values in Debezium's change events, such as decimals and times, to Python.

It follows the column's schema, or else the type of the field in the user's class.
"""

from __future__ import annotations

import logging
from base64 import b64decode, b64encode
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from functools import cache
from typing import Any, Final, Literal

import msgspec

from flowlog.schema.avro import Scale, scale_of
from flowlog.schema.model import ANY_JSON, SCALAR_CLASSES, DataType
from flowlog.streams.serdes.typed_json import is_dict, json_serde, types_in

log: Final = logging.getLogger("flowlog.streams")

Unit = Literal["ms", "us", "ns"]
Column = Mapping[str, Any]
"""A schema of Kafka Connect, with `name`, `parameters` and `items`. Empty if the record has none."""

NANOSECONDS: Final[Mapping[str, int]] = {"ms": 10**6, "us": 10**3, "ns": 1}

_EPOCH: Final = datetime(1970, 1, 1)
_DAY_NS: Final = 86_400 * 10**9
_YEAR_NS: Final = 365 * _DAY_NS
_UNAVAILABLE: Final = "__debezium_unavailable_value"
_PLACEHOLDERS: Final = (
    _UNAVAILABLE,
    _UNAVAILABLE.encode(),
    b64encode(_UNAVAILABLE.encode()).decode(),  # bytea
    list(_UNAVAILABLE.encode()),  # an array of numbers or times
    ["b68a35a7-17ad-35b3-af2a-ae46edb4545a"],  # an array of UUIDs
    {_UNAVAILABLE: _UNAVAILABLE},  # hstore
    f'{{"{_UNAVAILABLE}":"{_UNAVAILABLE}"}}',
)
_ENDS_OF_TIME: Final = tuple(
    (day - _EPOCH).days * _DAY_NS for day in (datetime.min, datetime(9999, 12, 31))
)
"""Tables have them for "always" and "never". In the next finer unit, they are in 1968 and 1978."""


@dataclass(frozen=True)
class Columns:
    """A converter of Debezium's column values to Python values.

    Its fields are the options of `fl.debezium` for records without a schema.
    """

    scale: Scale | None = None
    time_unit: Unit | Mapping[str, Unit] | None = None
    decimal_mode: Literal["precise", "string"] = "precise"

    def convert(self, name: str, value: Any, declared: DataType, column: Column) -> Any:
        """Convert a column's value to its declared type.

        Raises ValueError unless the result is sure to be exact.
        """
        try:
            if value not in _PLACEHOLDERS:
                value = self._convert(name, value, declared, column)
        except (ValueError, ArithmeticError) as error:
            raise ValueError(f"column {name}: {error}") from None
        if value in _PLACEHOLDERS:
            raise ValueError(
                f"column {name}: PostgreSQL has left out its large, unchanged value; set the"
                " table's REPLICA IDENTITY to FULL"
            )
        return value

    def _convert(self, name: str, value: Any, declared: DataType, column: Column) -> Any:
        meaning = column.get("name", "").rpartition(".")[2]
        if isinstance(value, list):
            element_type = (
                declared.items[0] if declared.kind in ("list", "set", "tuple") else ANY_JSON
            )
            return [
                self.convert(name, element, element_type, column.get("items", {}))
                for element in value
            ]
        if value is None:
            return None
        kind: Any = SCALAR_CLASSES.get(declared.kind) or declared.cls or Any
        has_scale = isinstance(self.scale, Mapping) and name in self.scale
        is_decimal = (
            has_scale or meaning.endswith("Decimal") or column.get("logicalType") == "decimal"
        )
        if kind is Decimal or is_decimal or isinstance(value, Decimal):
            number = self._decimal(name, value, column)
            if kind is int and number == int(number):
                return int(number)
            is_float = kind is float or (kind is Any and not is_decimal)
            return float(number) if is_float else str(number) if kind is str else number
        if type(value) is int and kind in (date, datetime, time, timedelta):
            return self._time(name, value, kind, meaning)
        if isinstance(value, str):
            if kind is bytes:
                return b64decode(value, validate=True)
            if declared.kind in ("map", "list", "record", "reference"):
                return _json_reader(declared.annotation)(
                    value.encode()
                )  # A JSON column comes as text.
        if isinstance(value, dict) and is_dict(kind) and column.get("type") != "record":
            return {
                key: float(part) if type(part) is Decimal else part for key, part in value.items()
            }
        return value

    def _decimal(self, name: str, value: Any, column: Column) -> Decimal:
        if isinstance(value, dict):  # A NUMERIC without a scale.
            return _scaled(value["value"], value["scale"])
        if not isinstance(value, str):
            return Decimal(value)
        scale = column.get("parameters", {}).get("scale") if column else scale_of(self.scale, name)
        if (
            (scale is None and column)
            or "." in value
            or (self.decimal_mode == "string" and not column)
        ):
            return Decimal(value)
        if scale is None:
            raise ValueError(
                f'the record does not say where the point of its decimal is; add scale={{"{name}":'
                ' 2} with the column\'s scale, or decimal_mode="string" if the connector has that'
            )
        return _scaled(value, int(scale))

    def _time(self, name: str, number: int, kind: Any, meaning: str) -> Any:
        is_date = meaning == "Date" or (kind is date and not meaning)
        expected_suffix = "Timestamp" if kind is datetime else "Time" if kind is time else ""
        if meaning and (is_date != (kind is date) or not meaning.endswith(expected_suffix)):
            raise ValueError(f"it is a {meaning}, not a {kind.__name__}")
        if is_date:
            return _EPOCH.date() + timedelta(days=number)
        total_ns = number * NANOSECONDS[self._unit(name, number, kind, meaning)]
        if total_ns % 1000:
            raise ValueError(f"a {kind.__name__} has no nanoseconds; make the field an int")
        span = timedelta(microseconds=total_ns // 1000)
        if kind is time and not 0 <= total_ns < _DAY_NS:
            raise ValueError(f"{span} is not a time of day; make the field a timedelta")
        return (
            span if kind is timedelta else (_EPOCH + span).time() if kind is time else _EPOCH + span
        )

    def _unit(self, name: str, number: int, kind: Any, meaning: str) -> str:
        """The unit of a number that stands for a time.

        Without a schema or an option: the unit that puts a timestamp into 1900-1968 or 1971-2199.
        """
        if meaning or not number:
            return {"Micr": "us", "Nano": "ns"}.get(meaning[:4], "ms")
        given = self.time_unit
        if unit := given.get(name) if isinstance(given, Mapping) else given:
            return unit
        for likely, unit_ns in NANOSECONDS.items():
            years = number * unit_ns / _YEAR_NS
            if kind is datetime and -70 <= years < 230 and abs(years) >= 1:
                _warn_of_guess(name, likely)
                return likely
            if any(0 <= number * unit_ns - end_ns <= _DAY_NS for end_ns in _ENDS_OF_TIME):
                break
        raise ValueError(
            f'the record does not say the unit of {number}; add time_unit={{"{name}": "us"}}, or "ms"'
            " for a column with at most three digits after the seconds"
        )


@cache
def _warn_of_guess(column: str, unit: str) -> None:
    log.warning(
        "Debezium's records do not say the unit of the column %s, and flowlog guesses %s. Times near"
        " 1970, or outside 1900 to 2199, may be read wrongly; give the column's unit as time_unit=",
        column,
        unit,
    )


@cache
def _json_reader(kind: Any) -> Callable[[bytes], Any]:
    """The decoder of a JSON column. Without the type, a number would pass through a float."""
    return json_serde(kind).decode if Decimal in types_in(kind) else msgspec.json.decode


def _scaled(unscaled: str | bytes, scale: int) -> Decimal:
    data = b64decode(unscaled, validate=True) if isinstance(unscaled, str) else unscaled
    return Decimal(f"{int.from_bytes(data, signed=True)}E{-scale}")
