"""The Avro schema of a Python type."""

from __future__ import annotations

import re
import types
import typing
from collections.abc import Mapping, Sequence, Set
from datetime import date, datetime, time
from decimal import Decimal
from enum import Enum
from typing import Any, Final
from uuid import UUID

from fastavro.write import LOGICAL_WRITERS

from flowlog.errors import ConfigError
from flowlog.streams.records import UNSET
from flowlog.streams.serdes.typed_json import models_in, type_name, writes_aliases

from .classes import Field, Scale, bare, branches_of, dumper, fields_of, scale_of

PRECISION: Final = 38
DEFAULT_SCALE: Final = 9

_NAME: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
_SIMPLE: Final[dict[Any, Any]] = {
    None: "null",
    types.NoneType: "null",
    bool: "boolean",
    int: "long",
    float: "double",
    str: "string",
    bytes: "bytes",
    UUID: {"type": "string", "logicalType": "uuid"},
    date: {"type": "int", "logicalType": "date"},
    time: {"type": "long", "logicalType": "time-micros"},
}
_EMPTY: Final[dict[Any, Any]] = {list: [], set: [], frozenset: [], tuple: [], dict: {}}


def schema_of(kind: Any, scale: Scale | None) -> Any:
    """Raises ConfigError for a type that Avro cannot hold."""
    return _Deriver(scale, writes_aliases(models_in(kind))).derive(kind, type_name(kind))


class _Deriver:
    def __init__(self, scale: Scale | None, by_alias: bool) -> None:
        self._scale = scale
        self._by_alias = by_alias
        self._owners: dict[str, Any] = {}
        """What each named type stands for."""
        self._records: dict[str, Any] = {}

    def derive(self, hint: Any, path: str) -> Any:
        """`path` is Class.field."""
        kind = bare(hint)
        origin, arguments = typing.get_origin(kind), typing.get_args(kind)
        if len(branches := branches_of(kind)) > 1:
            return self._union(branches, path)
        if kind is datetime:
            is_local = "NaiveDatetime" in repr(hint) or "tz=False" in repr(hint)
            return {"type": "long", "logicalType": "local-" * is_local + "timestamp-micros"}
        if kind is Decimal:
            scale = scale_of(self._scale, path.rpartition(".")[2])
            sizes = {"precision": PRECISION, "scale": DEFAULT_SCALE if scale is None else scale}
            return {"type": "bytes", "logicalType": "decimal", **sizes}
        if origin is None and kind in _SIMPLE:
            return _SIMPLE[kind]
        if origin is typing.Literal:
            return self._choice(arguments, path.replace(".", "_"), kind, path)
        if isinstance(kind, type) and issubclass(kind, Enum):
            return self._choice([one.value for one in kind], kind.__name__, kind, path)
        is_list = origin in (list, set, frozenset, Sequence, Set) and arguments
        if is_list or (origin is tuple and arguments[1:] == (...,)):
            return {"type": "array", "items": self.derive(arguments[0], path)}
        if origin in (dict, Mapping) and arguments and bare(arguments[0]) in (str, int):
            return {"type": "map", "values": self.derive(arguments[1], path)}
        fields = fields_of(kind, by_alias=self._by_alias)
        if fields is None or getattr(getattr(kind, "__struct_config__", None), "array_like", False):
            raise _refused(path, f"{type_name(kind)} has no Avro type")
        return self._record(kind, fields, path)

    def _union(self, branches: Sequence[Any], path: str) -> list[Any]:
        schemas = [self.derive(one, path) for one in branches]
        names = [one if isinstance(one, str) else one.get("name", one["type"]) for one in schemas]
        if len(set(names)) < len(names):
            raise _refused(path, "two types of its union are the same in Avro")
        return sorted(schemas, key=lambda one: one != "null")

    def _choice(self, values: Sequence[Any], name: str, owner: Any, path: str) -> Any:
        if all(type(value) is int for value in values):
            return "long"
        if not all(type(value) is str for value in values):
            raise _refused(path, "its values are neither all text nor all integers")
        if not all(map(_NAME.fullmatch, [name, *values])):
            return "string"
        is_new = self._claim(name, owner, path)
        return {"type": "enum", "name": name, "symbols": list(values)} if is_new else name

    def _record(self, kind: Any, fields: list[Field], path: str) -> Any:
        name = kind.__name__
        if not self._claim(name, kind, path):
            return name
        record = self._records[name] = {"type": "record", "name": name, "fields": []}
        for field in fields:
            if not (_NAME.fullmatch(name) and _NAME.fullmatch(field.name)):
                raise _refused(f"{name}.{field.name}", "Avro's names have only A-Z, a-z, 0-9 and _")
            record["fields"].append(self._field(field, f"{name}.{field.name}"))
        return record

    def _claim(self, name: str, owner: Any, path: str) -> bool:
        """Whether the name is new."""
        is_new = name not in self._owners
        if self._owners.setdefault(name, owner) != owner:
            raise _refused(path, f"two types are named {name}")
        return is_new

    def _field(self, field: Field, path: str) -> dict[str, Any]:
        """A union's default must be of its first type."""
        schema, default = self.derive(field.type, path), self._default(field)
        if default is UNSET:
            return {"name": field.name, "type": schema}
        if not isinstance(schema, list):
            return {"name": field.name, "type": schema, "default": self._as_json(schema, default)}
        own = _SIMPLE.get(type(default))
        schema = sorted(schema, key=lambda one: (one != own, one == "null"))
        return {"name": field.name, "type": schema, "default": self._as_json(schema[0], default)}

    def _default(self, field: Field) -> Any:
        """A factory such as `uuid4` has no one value, and would give each start a new schema."""
        if field.default is not UNSET:
            return None if field.default is None else dumper(field.type)(field.default)
        if (fields := fields_of(field.factory, by_alias=self._by_alias)) is not None:
            defaults = {one.name: self._default(one) for one in fields}
            return UNSET if any(one is UNSET for one in defaults.values()) else defaults
        return _EMPTY.get(field.factory, UNSET)

    def _as_json(self, schema: Any, datum: Any) -> Any:
        """A default in Avro's JSON encoding."""
        schema = self._records.get(schema, schema) if isinstance(schema, str) else schema
        if isinstance(schema, list):
            return self._as_json(schema[0], datum)
        if isinstance(schema, dict) and "logicalType" in schema:
            datum = LOGICAL_WRITERS[f"{schema['type']}-{schema['logicalType']}"](datum, schema)
        if isinstance(datum, dict):
            own = {one["name"]: one["type"] for one in schema.get("fields", ())}
            return {n: self._as_json(own.get(n) or schema["values"], datum[n]) for n in datum}
        if isinstance(datum, list | tuple):
            return [self._as_json(schema["items"], one) for one in datum]
        return datum.decode("latin-1") if isinstance(datum, bytes) else datum


def _refused(path: str, reason: str) -> ConfigError:
    return ConfigError(
        f"{path} cannot be written as Avro: {reason}",
        hint="use a class with typed fields, or give the schema: fl.avro(..., schema=text)",
    )
