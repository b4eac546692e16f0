"""Schema registry: parses JSON Schemas, checks their compatibility, and validates values.

A `$ref` leads into the schema or to a registered reference, never to a URL or a file.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from typing import Any
from urllib.parse import urljoin

import jsonschema
import msgspec
import referencing
from referencing.exceptions import Unresolvable
from referencing.jsonschema import DRAFT7, specification_with

from flowlog.registry.errors import InvalidSchemaError
from flowlog.registry.schemas import Resolved
from flowlog.schema.json_schema import type_of_json_schema
from flowlog.schema.model import DataType

from .json_schema_changes import Part, problems


class Parsed:
    """A JSON Schema; of draft 7 unless `$schema` names another."""

    def __init__(self, source: Resolved) -> None:
        self._own = _load(source.text)
        kind = jsonschema.validators.validator_for(self._own, default=jsonschema.Draft7Validator)
        try:
            kind.check_schema(self._own)
        except jsonschema.SchemaError as error:
            raise InvalidSchemaError(f"{error.json_path}: {error.message:.300}") from None
        dialect = specification_with(kind.ID_OF(kind.META_SCHEMA), default=DRAFT7)
        root = dialect.create_resource(self._own)
        base = root.id() or ""
        imports = {
            name: referencing.Resource.from_contents(_load(text), dialect)
            for name, text in source.imports.items()
        }
        # This registry has no `retrieve`. jsonschema's default one would open URLs.
        known = referencing.Registry().with_resources(
            (uri, resource)
            for name, resource in imports.items()
            for uri in (name, urljoin(base, name))
        )
        self._root = Part(self._own, known.resolver_with_root(root))
        _check_references(root, self._root.resolver)
        self._validator = kind(self._own, registry=known)

    @property
    def identity(self) -> str:
        return json.dumps(self._own, sort_keys=True)

    def stored_text(self) -> str:
        return json.dumps(self._own, separators=(",", ":"))

    def data_type(self, message: str | None = None) -> DataType:
        return type_of_json_schema(self._own, self._root.resolver)

    def cannot_read(self, writer: Parsed) -> Iterator[str]:
        return problems(self._root, writer._root)

    def to_json(self, payload: bytes) -> bytes:
        return msgspec.json.format(payload, indent=-1)

    def json_encoder(self, message: str | None) -> Callable[[bytes], bytes]:
        return self.checked

    def checked(self, text: bytes) -> bytes:
        """Raises ValueError unless the JSON is valid under the schema."""
        errors = self._validator.iter_errors(msgspec.json.decode(text))
        if error := jsonschema.exceptions.best_match(errors):
            raise ValueError(f"{error.json_path}: {error.message:.300}")
        return text


def _load(text: str) -> Any:
    try:
        schema = msgspec.json.decode(text)
    except msgspec.DecodeError as error:
        raise InvalidSchemaError(str(error)) from None
    if not isinstance(schema, dict | bool):
        raise InvalidSchemaError("a JSON Schema is an object, true or false")
    if isinstance(schema, dict) and not isinstance(schema.get("$schema", ""), str):
        raise InvalidSchemaError("$schema is not a string")
    return schema


def _check_references(resource: Any, resolver: Any) -> None:
    target = resource.contents.get("$ref") if isinstance(resource.contents, dict) else None
    if isinstance(target, str):
        try:
            resolver.lookup(target)
        except Unresolvable, ValueError:
            raise InvalidSchemaError(
                f"$ref {target!r} is neither in the schema nor among its references; the registry"
                " fetches no URL or file"
            ) from None
    for inner in resource.subresources():
        _check_references(inner, resolver.in_subresource(inner))
