"""The `->>` operator of SQL views: extracts a JSON field, as the text that DuckDB would give."""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from decimal import Decimal
from math import isfinite
from typing import Any, Final

import msgspec

from .errors import SqlLimitError, SqlValueError, UnsupportedSqlError
from .sql_types import VARCHAR, SqlType
from .tree import Expr, Function, constant

_ESCAPE: Final = re.compile(r"\\u[0-9a-f]{4}|\\.")


class _Object(list[tuple[str, Any]]):
    """A JSON object, as a list of members.

    Of two with one name, the first counts and both are shown.
    """


class _Number(str):
    """A JSON number, spelled as DuckDB shows it."""

    __slots__ = ()


def json_field(document: Expr, path: Sequence[str | int], number: SqlType | None = None) -> Expr:
    """The expression that reads a field of a JSON document as text.

    `document` is text, or a column without a declared type. `path` has names and indexes from 0.

    Args:
        number: the text is to be cast to this type, and must give what the JSON value would.
    """
    if document.type.kind not in ("varchar", "json"):
        raise UnsupportedSqlError(
            f"->> takes text or a dict, and this is {document.type.text()}",
            hint="read a declared field as in address.city",
        )
    is_text = document.type.kind == "varchar"

    def read(given: Any) -> str | None:
        value = _parsed(given if is_text else msgspec.json.encode(given))
        for step in path:
            if isinstance(step, str):
                members = value if type(value) is _Object else ()
                value = next((member for name, member in members if name == step), None)
            else:
                value = value[step] if type(value) is list and step < len(value) else None
        if value is None:
            return None
        if number is not None and type(value) is bool:
            return str(int(value))
        if number is not None and number.is_integer and type(value) is _Number and "." in value:
            return f"{float(value):.0f}"
        text = value if type(value) is str else _as_text(value)
        if not text.isascii() and re.search("[\ud800-\udfff]", text):
            raise SqlValueError(f"{given!r:.80} has half of a character")
        return text

    steps = (f".{json.dumps(step)}" if isinstance(step, str) else f"[{step}]" for step in path)
    shown = constant("$" + "".join(steps))
    name = "json_extract_string" if number is None else "json_extract"
    function = Function(name, "{k}({0})", bound=read, nulls="maybe")
    return function.of([document, shown], VARCHAR)


def _integer(text: str) -> _Number:
    return _Number("0" if text == "-0" else text)


def _fraction(text: str) -> _Number:
    if not isfinite(value := float(text)):
        return _Number(text)
    if value and not 1e-6 <= abs(value) < 1e21:
        return _Number(f"{Decimal(repr(value)):e}".replace("+", ""))
    digits = f"{Decimal(repr(value)):f}"
    return _Number(digits if "." in digits else f"{digits}.0")


_DECODER: Final = json.JSONDecoder(
    object_pairs_hook=_Object, parse_int=_integer, parse_float=_fraction, parse_constant=_Number
)


def _parsed(text: str | bytes) -> Any:
    try:
        return _DECODER.decode(text if isinstance(text, str) else text.decode())
    except ValueError, RecursionError:
        # DuckDB also reads some text that is no JSON, such as a list that ends with a comma.
        raise SqlLimitError(f"{text!r:.80} is not JSON", hint="filter such rows out") from None


def _as_text(value: Any) -> str:
    if type(value) is _Number:
        return str(value)
    if type(value) is _Object:
        return (
            "{" + ",".join(f"{_as_text(name)}:{_as_text(member)}" for name, member in value) + "}"
        )
    if type(value) is list:
        return "[" + ",".join(map(_as_text, value)) + "]"
    text = json.dumps(value, ensure_ascii=False)
    return _ESCAPE.sub(lambda escape: escape[0][:2] + escape[0][2:].upper(), text)
