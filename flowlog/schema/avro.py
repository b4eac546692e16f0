"""Converts between flowlog's `DataType` and Avro schemas.

A derived schema is stored in users' registries, so the schema of a class must never change.
"""

from __future__ import annotations

import json
import re
from base64 import b64decode
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final

import msgspec

from flowlog.errors import ConfigError

from .annotations import is_message
from .model import (
    DECIMAL_PRECISION,
    NULL,
    SCALAR_CLASSES,
    DataField,
    DataType,
    Expansion,
    Kind,
    union_of,
)

Scale = int | Mapping[str, int]
"""The digits after the point: of all decimals, or by the name of their field."""

DEFAULT_SCALE: Final = 9

PRIMITIVE_TYPES: Final = {
    "null": NULL,
    "boolean": DataType("bool"),
    "int": DataType("int", bits=32),
    "long": DataType("int", bits=64),
    "float": DataType("float", bits=32),
    "double": DataType("float"),
    **dict.fromkeys(("string", "enum"), DataType("text")),
    **dict.fromkeys(("bytes", "fixed"), DataType("bytes")),
}
LOGICAL_TYPES: Final = {
    "decimal": DataType("decimal"),
    "uuid": DataType("uuid"),
    "date": DataType("date"),
    **dict.fromkeys(("time-millis", "time-micros"), DataType("time", has_zone=False)),
    **dict.fromkeys(("timestamp-millis", "timestamp-micros"), DataType("datetime", has_zone=True)),
    "local-timestamp-millis": DataType("datetime", has_zone=False),
    "local-timestamp-micros": DataType("datetime", has_zone=False),
}
_SCHEMAS: Final[dict[Kind, Any]] = {
    "null": "null",
    "bool": "boolean",
    "int": "long",
    "float": "double",
    "text": "string",
    "bytes": "bytes",
    "uuid": {"type": "string", "logicalType": "uuid"},
    "date": {"type": "int", "logicalType": "date"},
    "time": {"type": "long", "logicalType": "time-micros"},
}
_NAME: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")


def scale_of(scale: Scale | None, name: str) -> int | None:
    """The scale of one field."""
    return scale.get(name) if isinstance(scale, Mapping) else scale


def avro_schema(described: DataType, title: str, scale: Scale | None = None) -> Any:
    """The Avro schema of a type.

    `title` names the type. Raises ConfigError for a type that Avro cannot hold.
    """
    return _SchemaWriter(scale).schema(described, title)


def type_of_avro(
    schema: Any, named: Mapping[str, Any], within: Expansion | None = None
) -> DataType:
    """The type of a schema as fastavro has parsed it. `named` has the definitions by full name."""
    within = within or Expansion()
    if isinstance(schema, list):
        return union_of(type_of_avro(branch, named, within) for branch in schema)
    if schema in within.enclosing:
        return DataType("reference", name=schema)
    own = named.get(schema, {"type": schema}) if isinstance(schema, str) else schema
    if logical := LOGICAL_TYPES.get(own.get("logicalType")):
        digits = {"precision": own.get("precision"), "scale": own.get("scale", 0)}
        return replace(logical, **digits) if logical.kind == "decimal" else logical
    match own["type"]:
        case "enum":
            return DataType("text", name=own["name"], symbols=tuple(own["symbols"]))
        case "array":
            return DataType("list", items=(type_of_avro(own["items"], named, within),))
        case "map":
            values = type_of_avro(own["values"], named, within)
            return DataType("map", items=(DataType("text"), values))
        case "record" | "error":
            fields = (_field_of(f, type_of_avro(f["type"], named, within)) for f in own["fields"])
            return within.expand(
                own["name"], lambda: DataType("record", name=own["name"], fields=tuple(fields))
            )
    return PRIMITIVE_TYPES[own["type"]]


def _field_of(field: Any, described: DataType) -> DataField:
    """Avro spells the defaults of bytes and logical types in its own way, so those are left out."""
    default = field.get("default")
    is_plain = default in (None, [], {}) or described.kind in ("bool", "int", "float", "text")
    return DataField(
        field["name"],
        described,
        other_names=tuple(field.get("aliases", ())),
        is_required="default" not in field,
        default=json.dumps(default) if "default" in field and is_plain else None,
    )


class _SchemaWriter:
    """A writer of one type's Avro schema. A named type is defined where it is first used."""

    def __init__(self, scale: Scale | None) -> None:
        self._scale = scale
        self._owners: dict[str, Any] = {}
        """What each named type stands for."""
        self._named: dict[str, Any] = {}

    def schema(self, described: DataType, path: str) -> Any:
        """The schema of a type. `path` is Class.field."""
        members = described.items if described.kind == "union" else [described]
        schemas = [self._member(member, path) for member in members]
        if described.is_optional and described.kind != "null":
            schemas.insert(0, "null")
        schemas = [
            branch for part in schemas for branch in (part if isinstance(part, list) else [part])
        ]
        names = [
            branch if isinstance(branch, str) else branch.get("name", branch["type"])
            for branch in schemas
        ]
        if len(set(names)) < len(names):
            raise _refused(path, "two types of its union are the same in Avro")
        return schemas if len(schemas) > 1 else schemas[0]

    def _member(self, described: DataType, path: str) -> Any:
        match described:
            case DataType("text", symbols=[_, *_]):
                return self._enum(described, path)
            case DataType(kind) if kind in _SCHEMAS:
                return _SCHEMAS[kind]
            case DataType("datetime"):
                local = "local-" if described.has_zone is False else ""
                return {"type": "long", "logicalType": f"{local}timestamp-micros"}
            case DataType("decimal"):
                scale = scale_of(self._scale, path.rpartition(".")[2])
                scale = DEFAULT_SCALE if scale is None else scale
                digits = {"precision": DECIMAL_PRECISION, "scale": scale}
                return {"type": "bytes", "logicalType": "decimal", **digits}
            case DataType("list" | "set" | "tuple"):
                return {"type": "array", "items": self.schema(union_of(described.items), path)}
            case DataType("map", items=[DataType("text" | "int"), values]):
                return {"type": "map", "values": self.schema(values, path)}
            case DataType("record", form="root"):
                return self.schema(described.fields[0].type, path)
            case DataType("record", form="object") if not is_message(described.annotation):
                return self._record(described, path)
            case DataType("reference"):
                return described.name
        hint = described.cls or described.annotation or described.kind
        raise _refused(path, f"{getattr(hint, '__name__', hint)} has no Avro type")

    def _enum(self, described: DataType, path: str) -> Any:
        name = described.name or path.replace(".", "_")
        symbols = list(map(str, described.symbols))
        if not all(map(_NAME.fullmatch, [name, *symbols])):
            return "string"
        if not self._claim(name, set(symbols), path):
            return name
        return self._named.setdefault(name, {"type": "enum", "name": name, "symbols": symbols})

    def _record(self, described: DataType, path: str) -> Any:
        name = described.name or path.replace(".", "_")
        fields = list(described.fields)
        if not self._claim(name, described.cls, path):
            return name
        if described.tag:
            label, tag = described.tag
            kind: Kind = "text" if isinstance(tag, str) else "int"
            fields.insert(0, DataField(label, DataType(kind, symbols=(tag,))))
        record = self._named[name] = {"type": "record", "name": name, "fields": []}
        for field in fields:
            place = f"{name}.{field.stored_name}"
            if not (_NAME.fullmatch(name) and _NAME.fullmatch(field.stored_name)):
                raise _refused(place, "Avro's names have only A-Z, a-z, 0-9 and _")
            if field.may_be_unset and hasattr(described.cls, "__struct_config__"):
                raise _refused(place, "UNSET has no Avro type")
            record["fields"].append({"name": field.stored_name, **self._field(field, place)})
        return record

    def _claim(self, name: str, owner: Any, path: str) -> bool:
        """Whether the name is new."""
        is_new = name not in self._owners
        if self._owners.setdefault(name, owner) != owner:
            raise _refused(path, f"two types are named {name}")
        return is_new

    def _field(self, field: DataField, path: str) -> dict[str, Any]:
        """A field's type and default. A union's default must be of its first type."""
        schema = self.schema(field.type, path)
        if field.default is None:
            return {"type": schema}
        default = json.loads(field.default)
        if isinstance(schema, list):
            kinds = (kind for kind, cls in SCALAR_CLASSES.items() if type(default) is cls)
            own = "null" if default is None else _SCHEMAS.get(next(kinds, "json"))
            schema = sorted(schema, key=lambda branch: (branch != own, branch == "null"))
        for first in schema if isinstance(schema, list) else [schema]:
            with suppress(ValueError, KeyError, msgspec.ValidationError):
                encoded = self._default(first, default)
                if isinstance(schema, list):
                    schema = [first, *(branch for branch in schema if branch is not first)]
                return {"type": schema, "default": encoded}
        raise _refused(path, f"its default {field.default} does not fit its Avro type")

    def _default(self, schema: Any, plain: Any) -> Any:
        """A default in Avro's JSON encoding."""
        if plain is None:
            return None
        if isinstance(schema, list):
            return self._default(next(branch for branch in schema if branch != "null"), plain)
        own = self._named.get(schema, {"type": schema}) if isinstance(schema, str) else schema
        if isinstance(plain, dict):
            types = {field["name"]: field["type"] for field in own.get("fields", ())}
            return {n: self._default(types.get(n) or own["values"], plain[n]) for n in plain}
        if isinstance(plain, list):
            return [self._default(own["items"], element) for element in plain]
        if isinstance(plain, str) and "logicalType" in own:
            from fastavro.write import LOGICAL_WRITERS

            value: Any = msgspec.convert(
                plain, SCALAR_CLASSES[LOGICAL_TYPES[own["logicalType"]].kind]
            )
            plain = LOGICAL_WRITERS[f"{own['type']}-{own['logicalType']}"](value, own)
        elif isinstance(plain, str) and own["type"] == "bytes":
            plain = b64decode(plain)
        elif isinstance(plain, str) and own["type"] not in ("string", "enum"):
            raise ValueError("the default is of another type")
        return plain.decode("latin-1") if isinstance(plain, bytes) else plain


def _refused(path: str, reason: str) -> ConfigError:
    return ConfigError(
        f"{path} cannot be written as Avro: {reason}",
        hint="use a class with typed fields, or give the schema: fl.avro(..., schema=text)",
    )
