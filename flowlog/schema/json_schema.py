"""Converts between flowlog's `DataType` and JSON Schema, for the schema registry."""

from __future__ import annotations

import json
from dataclasses import replace
from typing import Any, Final

import msgspec

from .class_fields import pydantic_fields, writes_aliases
from .model import ANY_JSON, NULL, DataField, DataType, Expansion, Kind, union_of

_DRAFT_7: Final = "http://json-schema.org/draft-07/schema#"
_DRAFT_2020: Final = "https://json-schema.org/draft/2020-12/schema"
_KINDS: Final[dict[str, Kind]] = {"boolean": "bool", "integer": "int", "number": "float"}
_FORMATS: Final[dict[str, Kind]] = {
    "date-time": "datetime",
    "date": "date",
    "time": "time",
    "duration": "duration",
    "uuid": "uuid",
    "decimal": "decimal",
    "base64": "bytes",
}
"""The `format` or `contentEncoding` of a string."""


def json_schema(described: DataType) -> dict[str, Any]:
    """The JSON Schema of a declared type.

    The library that writes the JSON writes its schema, with constraints that `DataType` lacks.

    Objects are closed: a registry lets only those get a new field.
    """
    annotation = described.annotation
    models = [part.cls for part in described.walk() if pydantic_fields(part.cls) is not None]
    if models:
        from pydantic import TypeAdapter

        by_alias = writes_aliases(models)
        schema = TypeAdapter(annotation).json_schema(mode="serialization", by_alias=by_alias)
    else:
        schema = msgspec.json.schema(annotation)
    definitions = schema.get("$defs", {})
    if root := schema.pop("$ref", None):
        schema |= definitions[name := root.rpartition("/")[2]]
        if json.dumps(root) not in json.dumps(definitions):
            del definitions[name]
    if not definitions:
        schema.pop("$defs", None)
    for definition in schema, *definitions.values():
        if "properties" in definition:
            definition.setdefault("additionalProperties", False)
    return {"$schema": _DRAFT_2020 if '"prefixItems"' in json.dumps(schema) else _DRAFT_7, **schema}


def type_of_json_schema(schema: Any, resolver: Any, within: Expansion | None = None) -> DataType:
    """The type of a valid schema. `resolver` is of the library `referencing`."""
    if not isinstance(schema, dict):
        return ANY_JSON
    within = within or Expansion()
    if id(schema) in within.enclosing:
        is_named = "properties" in schema and "title" in schema
        return DataType("reference", name=schema["title"]) if is_named else ANY_JSON
    if schema.get("type") in ("string", *_KINDS) and "$ref" not in schema:
        return _of_schema(schema, resolver, within)
    return within.expand(id(schema), lambda: _of_schema(schema, resolver, within))


def _of_schema(schema: dict[str, Any], resolver: Any, within: Expansion) -> DataType:
    if "$ref" in schema:
        found = resolver.lookup(schema["$ref"])
        return type_of_json_schema(found.contents, found.resolver, within)

    def inner(part: Any) -> DataType:
        return type_of_json_schema(part, resolver, within)

    names = schema.get("type", "object" if "properties" in schema else [])
    members = schema.get("anyOf") or schema.get("oneOf") or []
    if not names and members:
        return union_of(map(inner, members))
    if parts := schema.get("allOf"):
        return inner(parts[0]) if len(parts) == 1 and not names else ANY_JSON
    if any(
        isinstance(member, dict) and member.keys() & {"properties", "$ref"} for member in members
    ):
        return ANY_JSON  # `properties` does not list all fields.
    values = [schema["const"]] if "const" in schema else schema.get("enum", [])
    symbols = tuple(value for value in values if value is not None)
    if (classes := set(map(type, symbols))) in ({str}, {int}):
        return DataType("text" if str in classes else "int", None in values, symbols=symbols)
    names = [names] if isinstance(names, str) else names
    return union_of(_of_type(name, schema, inner) for name in names) if names else ANY_JSON


def _of_type(name: str, schema: Any, inner: Any) -> DataType:
    if name == "string":
        return DataType(_FORMATS.get(schema.get("format", schema.get("contentEncoding")), "text"))
    if name == "array":
        items = schema.get("prefixItems", schema.get("items"))
        if isinstance(items, list):
            return DataType("tuple", items=tuple(map(inner, items)))
        return DataType("set" if schema.get("uniqueItems") else "list", items=(inner(items),))
    if name != "object":
        return DataType(_KINDS[name]) if name in _KINDS else NULL
    if not schema.get("properties"):
        values = None if "patternProperties" in schema else schema.get("additionalProperties")
        return DataType("map", items=(DataType("text"), inner(values)))
    fields = []
    for label, part in schema["properties"].items():
        field = DataField(label, inner(part), is_required=label in schema.get("required", ()))
        if isinstance(part, dict) and "default" in part:
            fields.append(replace(field, default=json.dumps(part["default"])))
        else:
            fields.append(replace(field, may_be_unset=not field.is_required))
    return DataType("record", name=schema.get("title", ""), fields=tuple(fields))
