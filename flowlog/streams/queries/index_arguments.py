"""Parses, checks and encodes the values that a user looks up in a table's secondary index.

One of the wrong type would silently match no row.
"""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Sequence
from contextlib import suppress
from datetime import datetime
from decimal import Decimal
from typing import Any, Final

import msgspec

from flowlog.errors import ConfigError
from flowlog.schema.model import ANY_JSON, SCALAR_CLASSES, DataType
from flowlog.streams.state.index_values import NAN, TYPE_NAMES, encode_values, tags_in
from flowlog.streams.topology.graph.indexes import TableIndex, members_of

from .query import Page, Query

_NUMBERS: Final = "int", "float", "decimal"
_TAGS_OF_KIND: Final = {
    **dict.fromkeys(_NUMBERS, b"n"),
    "bool": b"b",
    "text": b"s",
    "bytes": b"r",
    "uuid": b"u",
    "date": b"d",
    "datetime": b"al",
    "time": b"t",
    "duration": b"p",
    "null": b"",
    "json": b"".join(TYPE_NAMES),
}
_JSON_SCALAR: Final = re.compile(r'".*"|null|true|false|-?[0-9][0-9.eE+-]*', re.DOTALL)


def encode_arguments(index: TableIndex, values: Sequence[Any]) -> bytes:
    """The first values of an entry. Raises ConfigError if they do not fit the declared types."""
    try:
        encoded = encode_values(values)
    except TypeError as error:
        raise ConfigError(f"index {index.name}: {error}") from None
    for place, tag in enumerate(tags_in(encoded)):
        kinds = [member.kind for member in members_of(_type_at(index, place))]
        if tag < NAN and not any(tag in _TAGS_OF_KIND[kind] for kind in kinds):
            raise ConfigError(
                f"value {place + 1} of index {index.name} is of type {' or '.join(kinds)},"
                f" but {TYPE_NAMES[tag]} was given"
            )
    return encoded


def check_against_samples(query: Query, pages: Collection[Page]) -> None:
    """For a query without rows: raises ConfigError if the index has values of other types.

    Not all types are declared: a lambda has none, and a `datetime` may or may not have a zone.
    """
    samples = [page.index_tags for page in pages if page.index_tags]
    for place, tag in enumerate(tags_in(query.from_entry) if samples else ()):
        sample_tags = {sample[place : place + 1] for sample in samples}
        if sample_tags == {b""}:
            raise ConfigError(f"too many values were given for index {query.index}")
        if tag < NAN and tag not in sample_tags and (others := sample_tags & TYPE_NAMES.keys()):
            raise ConfigError(
                f"index {query.index} has {TYPE_NAMES[min(others)]} where {TYPE_NAMES[tag]} was"
                " given",
                hint="to look up such a value as text, declare its type: annotate the field or the"
                " function's result",
            )


def argument_from_text(index: TableIndex, place: int, text: str) -> Any:
    """The value that a text in a URL means at this place of the index.

    Unless only text can be there, `null` is None, and text may be in JSON's quotes.

    Raises:
        ConfigError: it is not of the declared type.
    """
    declared = _type_at(index, place)
    if declared.kind == "text" and not declared.is_optional:
        return text
    if text == "null":
        return None
    kinds = sorted((member.kind for member in members_of(declared)), key="text".__eq__)
    for kind in kinds:
        with suppress(ValueError, ArithmeticError, KeyError, msgspec.ValidationError):
            return _parse(kind, text)
    raise ConfigError(
        f"{text[:100]!r} is not a valid value for index {index.name}",
        hint=f"value {place + 1} is of type {' or '.join(kinds)}",
    )


def _parse(kind: Any, text: str) -> Any:
    if kind in ("json", "text"):
        if _JSON_SCALAR.fullmatch(text) and (kind == "json" or text.startswith('"')):
            with suppress(ValueError):
                return json.loads(text)
        return text
    if kind in _NUMBERS:
        return float(text) if kind == "float" else Decimal(text)
    if kind == "bytes":
        return text.encode(errors="surrogateescape")
    if kind == "datetime":
        return datetime.fromisoformat(text)
    return msgspec.convert(text, SCALAR_CLASSES[kind], strict=False)


def _type_at(index: TableIndex, place: int) -> DataType:
    types: list[DataType] = []
    for part in index.parts:
        if place >= len(types) and callable(part.by) and part.types == (ANY_JSON,):
            return ANY_JSON  # The function may return a tuple of any length.
        types += part.types
    if place >= len(types):
        raise ConfigError(
            f"too many values were given for index {index.name}, which has {len(types)}",
            hint="a range applies to the value after those that must be equal",
        )
    return types[place]
