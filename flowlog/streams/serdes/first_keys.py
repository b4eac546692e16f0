"""Key serdes for apps begun with version 1 of flowlog's stored-data format ("format 1").

It wrote keys as JSON, so a UUID or a date has quotes.

An app that began with that format keeps its spelling, because a key's bytes also choose its partition
and name its row in other people's topics. A worker learns this from the cluster, after the app's code
is compiled, so these serdes can be switched.
"""

from __future__ import annotations

import typing
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import Any

import msgspec

from flowlog.streams.records import Windowed

from .serde import Serde
from .typed_json import models_in, type_name, types_in
from .windowed import windowed_serde


@dataclass(frozen=True, eq=False)
class TwoSpellings(Serde[Any]):
    """The serde of keys that format 1 spells differently."""

    current: Serde[Any] = field(kw_only=True)
    first: Serde[Any] = field(kw_only=True)
    _chosen: list[Serde[Any]] = field(kw_only=True)
    """One of the two. Compiled code holds `encode` and `decode`, which look here."""

    def choose(self, *, is_first: bool) -> None:
        """Switch to the spelling of format 1, or to the current one. Call it while no task runs."""
        self._chosen[0] = self.first if is_first else self.current
        for name in "name", "format", "needs_check":
            object.__setattr__(self, name, getattr(self._chosen[0], name))


def with_first_spelling(key_type: Any, serde_of: Callable[[Any], Serde[Any]]) -> Serde[Any]:
    """The serde of a key type, as a `TwoSpellings` if format 1 has other bytes for some keys."""
    serde = serde_of(key_type)
    first = _first_serde(key_type, serde_of)
    if first is None:
        return serde
    chosen = [serde]
    return TwoSpellings(
        serde.name,
        serde.type,
        lambda key: chosen[0].encode(key),
        lambda data: chosen[0].decode(data),
        format=serde.format,
        needs_check=serde.needs_check,
        is_immutable=serde.is_immutable,
        current=serde,
        first=first,
        _chosen=chosen,
    )


def _first_serde(key_type: Any, serde_of: Callable[[Any], Serde[Any]]) -> Serde[Any] | None:
    if typing.get_origin(key_type) is Windowed:
        inner = _first_serde(typing.get_args(key_type)[0], serde_of)
        return None if inner is None else windowed_serde(inner)
    serde = serde_of(key_type)
    kind = serde.format
    if kind == "text" or (kind == "str" and key_type is not str):
        return _quoted(serde, key_type)
    if kind != "json":
        return None
    if hasattr(key_type, "model_dump_json"):  # Format 1 has the names of fields, not their aliases.
        differs = float in types_in(key_type) or any(map(_has_alias, models_in(key_type)))
        return replace(serde, encode=_dump_model) if differs else None
    if float in types_in(key_type) and not models_in(key_type):  # It has 5 where a key has no 5.0.
        return replace(serde, encode=msgspec.json.encode)
    return None


def _quoted(serde: Serde[Any], key_type: Any) -> Serde[Any]:
    decode_json = msgspec.json.Decoder(key_type).decode

    def encode(key: Any) -> bytes:
        serde.encode(key)  # It refuses a key of another type.
        return msgspec.json.encode(key)

    def decode(data: bytes) -> Any:
        return decode_json(data) if data.startswith(b'"') else serde.decode(data)

    return Serde(
        f"json:{type_name(key_type)}",
        serde.type,
        encode,
        decode,
        "json",
        needs_check=True,
        is_immutable=True,
    )


def _dump_model(key: Any) -> bytes:
    text: str = key.model_dump_json()
    return text.encode()


def _has_alias(model: Any) -> bool:
    return any(
        model_field.serialization_alias
        for model_field in getattr(model, "model_fields", {}).values()
    )
