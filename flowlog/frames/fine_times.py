"""SQL and dataframes: cuts times with nanoseconds, as Go writes them, to the microseconds that SQL has."""

from __future__ import annotations

import re
from dataclasses import replace
from typing import Any, Final

import pyarrow.compute as pc

from flowlog.schema.model import DataType

_DIGITS: Final = 6
_FINE_TIME: Final = r"^(\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d\.\d{6})\d{1,3}(Z|[-+]\d\d:\d\d|)$"
_cut: Final = re.compile(_FINE_TIME, re.ASCII).sub


def without_nanoseconds(value: Any) -> Any:
    """A decoded value, with each such time in it cut."""
    if isinstance(value, str):
        return _cut(r"\1\2", value)
    if isinstance(value, dict):
        return {name: without_nanoseconds(part) for name, part in value.items()}
    return list(map(without_nanoseconds, value)) if isinstance(value, list) else value


def cutting_nanoseconds(described: DataType) -> DataType:
    """The same type, whose times take text with nanoseconds."""
    if described.kind == "datetime":
        return replace(described, precision=_DIGITS)
    return replace(
        described,
        items=tuple(map(cutting_nanoseconds, described.items)),
        fields=tuple(
            replace(field, type=cutting_nanoseconds(field.type)) for field in described.fields
        ),
    )


def fitted_texts(described: DataType, texts: Any) -> Any:
    """An array of strings, without the digits that the type cuts."""
    if described.kind != "datetime" or described.precision != _DIGITS:
        return texts
    if not pc.any(pc.match_substring_regex(texts, r"\.\d{7}")).as_py():
        return texts
    return pc.replace_substring_regex(texts, _FINE_TIME, r"\1\2")
