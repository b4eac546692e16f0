"""Converts a decoded value, such as JSON, to its column's type, without the class that wrote it.

A value is read exactly, or the functions raise one of `MISFITS`.
"""

from __future__ import annotations

import json
import re
from base64 import b64decode
from collections.abc import Callable, Iterator
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from functools import partial
from math import isfinite
from typing import Any, Final
from uuid import UUID

import msgspec

from . import spellings
from .model import DECIMAL_PRECISION, SCALAR_CLASSES, UNKNOWN_DEFAULT, DataField, DataType

MISFITS: Final = TypeError, ValueError, ArithmeticError, msgspec.ValidationError
EXACT_IN_DOUBLE: Final = 2**53
INTEGER_PATTERN: Final = "-?[1-9][0-9]*|0"

_NUMBER: Final = re.compile(r"[-+]?(\d+\.?\d*|\.\d+)([eE][-+]?\d+)?", re.ASCII)
_YEARS: Final = re.compile(r"P(\d+)Y(?:(\d+)D)?")
"""pydantic writes 365 days as a year."""
_BYTES: Final[dict[str, Callable[[str], bytes]]] = {
    "": partial(b64decode, validate=True),
    "base64": partial(b64decode, altchars=b"-_", validate=True),
    "utf8": str.encode,
    "hex": bytes.fromhex,
}


def read_scalar(described: DataType, value: Any) -> Any:
    """The value, which is not None, as an instance of its kind's class."""
    kind = described.kind
    if type(value) is str and kind != "text":
        value = _from_text(described, value)
    if kind == "float" and type(value) in (int, Decimal):
        return _float(described, value)
    if kind == "decimal" and type(value) in (int, float, Decimal):
        return _decimal(described, Decimal(str(value)))
    if kind == "datetime" and type(value) is date:
        value = datetime.combine(value, time())
    fits = type(value) is SCALAR_CLASSES.get(kind)
    if fits and kind == "int":
        least = 0 if described.is_unsigned and described.bits == 64 else -(2**63)
        fits = least <= value < least + 2**64
    elif fits and kind == "datetime":
        fits = described.has_zone in (None, value.tzinfo is not None)
    elif fits and kind == "time":
        fits = value.tzinfo is None
    elif fits and kind == "duration":
        fits = abs(value) < timedelta(microseconds=2**63)
    if not fits:
        raise ValueError(f"the value is no {kind}")
    return value


def _from_text(described: DataType, text: str) -> Any:
    """Text that does not spell such a value is returned as it is."""
    match described.kind:
        case "date" | "datetime" | "time" if spellings.has_nanoseconds(text) or text.isdigit():
            return text
        case "date" | "datetime" if not spellings.has_short_year(text):
            readings = spellings.date_readings(text)
            if moment := readings.get(spellings.ANY) or readings.get(described.spelling):
                return moment if spellings.has_clock(text) else moment.date()
        case "time":
            return spellings.time_of(text)
        case _ if described.is_inferred:  # Only a declaration makes a number of a string.
            return text
        case "int" if re.fullmatch(INTEGER_PATTERN, text):
            return int(text)
        case "decimal" | "float" if _NUMBER.fullmatch(text) or spellings.not_finite(text):
            return Decimal(text)
        case "bool":
            return {"true": True, "false": False}.get(text, text)
        case "bytes" if described.spelling in _BYTES:
            return _BYTES[described.spelling](text)
        case "uuid":
            return msgspec.convert(text, UUID)
        case "duration":
            text = _YEARS.sub(lambda found: f"P{int(found[1]) * 365 + int(found[2] or 0)}D", text)
            return msgspec.convert(text, timedelta)
    return text


def _float(described: DataType, number: int | Decimal) -> float:
    if isinstance(number, int):
        fits = abs(number) <= EXACT_IN_DOUBLE
    elif described.is_inferred:
        fits = not number.is_finite() or is_printed_double(number)
    else:
        fits = isfinite(number) == number.is_finite()
    if not fits:
        raise ValueError("a float would round the number")
    return float(number)


def is_printed_double(number: Decimal) -> bool:
    """Whether it is a double as C prints it with 17 digits, such as 0.10000000000000001.

    With few digits after the point, such a number is more likely an exact amount.
    """
    _, digits, exponent = number.as_tuple()
    is_amount = isinstance(exponent, int) and -6 <= exponent <= 0
    return len(digits) > 15 and not is_amount and Decimal(f"{float(number):.17g}") == number


def _decimal(described: DataType, number: Decimal) -> Decimal:
    whole, places = digits_of(number)
    scale = places if described.scale is None else described.scale
    if places > scale or whole + scale > (described.precision or DECIMAL_PRECISION):
        raise ValueError("the number has too many digits")
    return Decimal(f"{number:.{scale}f}")  # Arrow's own rescaling overflows for long numbers.


def digits_of(number: Decimal) -> tuple[int, int]:
    """How many digits it needs before the point, and after it."""
    _, digits, exponent = number.as_tuple()
    if isinstance(exponent, str):
        raise ValueError("a column of decimals has only finite numbers")
    zero_count = len(digits) - len(bytes(digits).rstrip(b"\0"))
    return (max(0, len(digits) + exponent), max(0, -exponent - zero_count)) if number else (0, 0)


def as_object(described: DataType, value: Any, load: Callable[[str], Any] = json.loads) -> Any:
    """A record or a map as a dict, with the defaults that its writer left out. Other values stay.

    `load` makes a value of a default's JSON.
    """
    if type(value) is list:
        if described.form == "array" and len(value) <= len(described.fields):
            value = {field.name: part for field, part in zip(described.fields, value, strict=False)}
        elif described.kind == "map" and all(map(_is_pair, value)):  # as from a Parquet file
            return entries if len(entries := dict(value)) == len(value) else value
    if type(value) is dict and described.omits_defaults:
        for field in described.fields:
            if field.default and field.name not in value and _has_tag(field, value, load):
                given = [value[name] for name in field.other_names if name in value]
                value = value | {field.name: given[0] if given else load(field.default)}
    return value


def fills_in(record: DataType, field: DataField) -> bool:
    """Whether the field may be other than null in a value that lacks it; see `as_object`."""
    return field.has_default or (record.omits_defaults and bool(field.other_names))


def _has_tag(field: DataField, record: dict[str, Any], load: Callable[[str], Any]) -> bool:
    return not field.default_tags or any(
        name not in record or record[name] == load(json.dumps(tag, ensure_ascii=False))
        for name, tag in field.default_tags
    )


def has_unknown_defaults(described: DataType) -> bool:
    return any(
        field.default == UNKNOWN_DEFAULT for part in described.walk() for field in part.fields
    )


def unfilled_paths(described: DataType, value: Any) -> Iterator[tuple[str, ...]]:
    """The fields that a value lacks, and whose default is not known."""
    value = as_object(described, value)
    if described.items and type(value) in (list, dict):
        for item in value.values() if type(value) is dict else value:
            yield from unfilled_paths(described.items[-1], item)
    for field in described.fields if type(value) is dict else ():
        if (
            field.name not in value
            and field.default == UNKNOWN_DEFAULT
            and _has_tag(field, value, json.loads)
        ):
            yield (field.name,)
        elif field.type.fields or field.type.items:
            yield from (
                (field.name, *path) for path in unfilled_paths(field.type, value.get(field.name))
            )


def _is_pair(entry: Any) -> bool:
    return type(entry) is list and len(entry) == 2 and isinstance(entry[0], str | int)
