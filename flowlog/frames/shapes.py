"""Finds the Arrow type that holds some Python values exactly, and fits them to it."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from datetime import date, datetime, time
from decimal import Decimal
from math import isfinite
from typing import Any, Final
from uuid import UUID

import msgspec
import pyarrow as pa

from .source import TIME, Mixed

FIELDS_MAX: Final = 200
"""A nested object with more different fields is a map in disguise, and stays JSON."""
DEPTH_MAX: Final = 16
DIGITS_MAX: Final = 38
EXACT_IN_DOUBLE: Final = 2**53

_DAY: Final = r"[1-9][0-9]{3}-[0-9]{2}-[0-9]{2}"
_SECOND: Final = _DAY + r"[T ][0-9]{2}:[0-9]{2}(:[0-9]{2}(\.[0-9]{1,6})?)?"
TIME_PATTERNS: Final = {
    pa.date32(): _DAY,
    pa.timestamp("us"): _SECOND,
    TIME: _SECOND + r"(Z|[+-][0-9]{2}:[0-5][0-9])",
}
"""The text that counts as a date or a time."""

_TIME_TEXTS: Final = [
    (kind, re.compile(pattern).fullmatch)
    for kind, pattern in zip(
        ("date text", "local text", "time text"), TIME_PATTERNS.values(), strict=True
    )
]
_KINDS: Final[dict[type, str]] = {
    bool: "bool",
    bytes: "bytes",
    bytearray: "bytes",
    UUID: "uuid",
    date: "date",
}
_TYPES: Final = [
    (set(), pa.string()),
    ({"bool"}, pa.bool_()),
    ({"int", "long"}, pa.int64()),
    ({"int", "float", "nan"}, pa.float64()),
    ({"date", "date text"}, pa.date32()),
    ({"local", "local text"}, pa.timestamp("us")),
    ({"time", "time text"}, TIME),
    ({"text", "date text", "local text", "time text", "uuid"}, pa.string()),
    ({"bytes"}, pa.binary()),
    ({"clock"}, pa.time64("us")),
]
"""The first that has all kinds of a column's values."""
_NUMBERS: Final = {"int", "long", "huge", "float", "decimal"}
_TYPE_NAMES: Final = {
    **dict.fromkeys(("int", "long", "huge", "float", "decimal", "nan"), "number"),
    **dict.fromkeys(("text", "date text", "local text", "time text", "uuid"), "text"),
    "bool": "boolean",
    "local": "local timestamp",
    "time": "timestamp",
    "clock": "time",
    "other": "object",
}
"""For users. The other kinds go by their own names."""
_WITHOUT_TEXT: Final = {"object", "list", "bytes", "other"}
_encode: Final = msgspec.json.Encoder(decimal_format="number", enc_hook=str).encode

Fit = Callable[[Any], Any]


class Shape:
    """What the values in one place have been so far. It only widens."""

    __slots__ = ("depth", "digits", "fields", "item", "kinds", "scale")

    def __init__(self, depth: int = 0) -> None:
        self.depth = depth
        self.kinds: set[str] = set()
        self.fields: dict[str, Shape] = {}
        self.item: Shape | None = None
        self.digits = self.scale = 0
        """The most digits before the point, and after it."""

    def add(self, value: Any) -> None:
        """Widen it to hold the value."""
        if value is None or "other" in self.kinds:
            return
        held = type(value)
        if held is str:
            self.kinds.add("text" if "text" in self.kinds else _text_kind(value))
        elif held is int:
            is_long = "long" if -(2**63) <= value < 2**63 else "huge"
            self.kinds.add("int" if abs(value) <= EXACT_IN_DOUBLE else is_long)
            self.digits = max(self.digits, len(str(min(abs(value), 10**DIGITS_MAX))))
        elif held is float or held is Decimal:
            self._add_fraction(value)
        elif held is dict or held is list or held is tuple:
            self.kinds.add(self._add_parts(value) if self.depth < DEPTH_MAX else "other")
        elif held is datetime:
            self.kinds.add("time" if value.tzinfo else "local")
        else:
            is_clock = held is time and not value.tzinfo
            self.kinds.add("clock" if is_clock else _KINDS.get(held, "other"))

    def _add_fraction(self, value: float | Decimal) -> None:
        _, digits, exponent = Decimal(str(value)).as_tuple()
        if isinstance(exponent, str):
            self.kinds.add("nan")
            return
        self.kinds.add("float" if isinstance(value, float) else "decimal")
        self.digits = max(self.digits, len(digits) + exponent)
        self.scale = max(self.scale, -exponent)

    def _add_parts(self, value: Any) -> str:
        if not isinstance(value, dict):
            self.item = self.item or Shape(self.depth + 1)
            for one in value:
                self.item.add(one)
            return "list"
        for name, one in value.items():
            if name not in self.fields:
                if len(self.fields) == FIELDS_MAX or not self._is_free(name):
                    return "other"
                self.fields[name] = Shape(self.depth + 1)
            self.fields[name].add(one)
        return "object"

    def _is_free(self, name: Any) -> bool:
        """SQL ignores case, also in a struct."""
        is_name = isinstance(name, str) and name != "" and name.isprintable()
        return is_name and all(name.lower() != one.lower() for one in self.fields)

    def plan(self) -> tuple[Any, Any, Fit | None]:
        """The type; the type as which Arrow can read it from JSON; and what converts a value to it.

        The second is None if Arrow cannot. The third is None if no conversion is needed, and is
        `as_text` for scalars of several types, and `as_json` for values that no other type holds.
        """
        kinds = self.kinds
        for held, kind in _TYPES:
            if kinds <= held:
                return kind, _in_json(kind, kinds), _fit_scalar(kind, kinds)
        if kinds <= _NUMBERS and self.digits + self.scale <= DIGITS_MAX:
            return pa.decimal128(DIGITS_MAX, self.scale), None, lambda one: Decimal(str(one))
        if kinds == {"list"} and self.item:
            kind, in_json, fit = self.item.plan()
            return pa.list_(kind), None if in_json is None else pa.list_(in_json), _fit_list(fit)
        if kinds == {"object"} and self.fields:
            plans = {name: one.plan() for name, one in self.fields.items()}
            parts = [(name, plan[1]) for name, plan in plans.items()]
            return (
                pa.struct([(name, plan[0]) for name, plan in plans.items()]),
                None if any(one is None for _, one in parts) else pa.struct(parts),
                _fit_object({name: plan[2] for name, plan in plans.items() if plan[2]}),
            )
        is_text = len(self._type_names()) > 1 and not kinds & _WITHOUT_TEXT
        return pa.string(), None, as_text if is_text else as_json

    def _type_names(self) -> tuple[str, ...]:
        return tuple(sorted({_TYPE_NAMES.get(kind, kind) for kind in self.kinds}))

    def mixed(self, *path: str | None) -> Iterator[Mixed]:
        """The places in it whose values have several types. `path` is its own."""
        fit = self.plan()[2]
        if fit is as_text or fit is as_json:
            if len(names := self._type_names()) > 1:
                yield Mixed(path, names, is_text=fit is as_text)
            return
        if self.item:
            yield from self.item.mixed(*path, None)
        for name, one in self.fields.items():
            yield from one.mixed(*path, name)

    def signature(self) -> Any:
        """Equal as long as values are converted in the same way, to the same type."""
        kind, _, fit = self.plan()
        if fit is as_json:
            return "JSON"
        if pa.types.is_list(kind) and self.item:
            return [self.item.signature()]
        if pa.types.is_struct(kind):
            return {name: one.signature() for name, one in self.fields.items()}
        return str(kind)


def as_text(value: Any) -> str:
    """A scalar as in JSON, but without quotes, so that 7 and "7" are the same."""
    return value if isinstance(value, str) else as_json(value).strip('"')


def as_json(value: Any) -> str:
    """JSON with every digit. NaN and the infinities are strings."""
    encoded = _encode(value)
    return (_encode(_finite(value)) if b"null" in encoded else encoded).decode()


def _finite(value: Any) -> Any:
    if isinstance(value, dict):
        return {name: _finite(one) for name, one in value.items()}
    if isinstance(value, list | tuple):
        return list(map(_finite, value))
    return str(Decimal(value)) if isinstance(value, float) and not isfinite(value) else value


def _text_kind(text: str) -> str:
    if text[4:5] == "-":
        for kind, matches in _TIME_TEXTS:
            if matches(text):
                try:
                    datetime.fromisoformat(text)
                except ValueError:
                    break
                return kind
    return "text"


def _in_json(kind: Any, kinds: set[str]) -> Any:
    if not kinds:
        return pa.null()
    if kind in TIME_PATTERNS:
        return pa.string()
    return None if kind in (pa.binary(), pa.time64("us")) else kind


def _fit_scalar(kind: Any, kinds: set[str]) -> Fit | None:
    if kind in TIME_PATTERNS:
        parse = date.fromisoformat if kind == pa.date32() else datetime.fromisoformat
        return lambda one: parse(one) if isinstance(one, str) else one
    return str if "uuid" in kinds else float if "nan" in kinds else None


def _fit_list(fit: Fit | None) -> Fit | None:
    if fit is None:
        return None
    return lambda items: [None if one is None else fit(one) for one in items]


def _fit_object(fits: dict[str, Fit]) -> Fit | None:
    def fit(fields: dict[str, Any]) -> dict[str, Any]:
        return {
            name: one if one is None or name not in fits else fits[name](one)
            for name, one in fields.items()
        }

    return fit if fits else None
