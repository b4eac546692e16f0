"""Schema registry: checks whether one JSON Schema accepts all that another accepts.

No method decides that for all schemas. Each of the reader's keywords must follow from the writer's by a
rule here, or be the same in both. Whatever is left is reported as a change that cannot be judged.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from dataclasses import dataclass
from fractions import Fraction
from typing import Any, Final

from referencing.exceptions import Unresolvable

STEPS_MAX: Final = 100_000

_TYPES: Final = ("null", "boolean", "integer", "number", "string", "array", "object")
_UPPER: Final = {"maxLength": "string", "maxItems": "array", "maxProperties": "object"}
_LOWER: Final = {"minLength": "string", "minItems": "array", "minProperties": "object"}
_UNJUDGED: Final = (
    ("not",),
    ("if", "then", "else"),
    ("contains", "minContains", "maxContains"),
    ("dependencies",),
    ("dependentRequired",),
    ("dependentSchemas",),
    ("propertyNames",),
)
"""Keywords that must stay as they are. Those of a group act together."""
_WHOLE: Final = frozenset(
    ("unevaluatedProperties", "unevaluatedItems", "$dynamicRef", "$recursiveRef")
)
"""With one of these, the whole schema must stay as it is."""
_NOTES: Final = frozenset(
    (
        *("$schema", "$id", "$anchor", "$comment", "$defs", "definitions", "title", "description"),
        *("default", "examples", "deprecated", "readOnly", "writeOnly", "discriminator"),
    )
)


@dataclass(frozen=True)
class Part:
    """A schema or a part of it, and what resolves the references in it."""

    schema: Any
    resolver: Any

    def of(self, schema: Any) -> Part:
        """A part within this one."""
        return Part(schema, self.resolver)

    def target(self) -> Part:
        """What its `$ref` leads to."""
        found = self.resolver.lookup(self.schema["$ref"])
        return Part(found.contents, found.resolver)

    def without(self, keyword: str) -> Part:
        return self.of({name: value for name, value in self.schema.items() if name != keyword})


def problems(reader: Part, writer: Part) -> Iterator[str]:
    """Why the reader may refuse a value that the writer accepts."""
    try:
        yield from dict.fromkeys(_Comparison().compare(reader, writer, "$"))
    except (RecursionError, Unresolvable, re.error) as error:
        yield f"the change cannot be judged: {error}"


class _Comparison:
    """One comparison of a reader's schema with a writer's, in at most `STEPS_MAX` steps."""

    def __init__(self) -> None:
        self._open: dict[tuple[int, int], str] = {}
        """The pairs under comparison, with their paths."""
        self._step_count = 0

    def compare(self, reader: Part, writer: Part, path: str) -> list[str]:
        """Why the reader may refuse what the writer has at this path.

        A pair that comes again further down in the data is assumed to fit.
        """
        self._step_count += 1
        pair = id(reader.schema), id(writer.schema)
        if self._step_count > STEPS_MAX or self._open.get(pair) == path:
            raise RecursionError("the schemas are too large, or a $ref leads to itself")
        if pair in self._open:
            return []
        self._open[pair] = path
        try:
            return list(self._compare(reader, writer, path))
        finally:
            del self._open[pair]

    def _compare(self, reader: Part, writer: Part, path: str) -> Iterator[str]:
        if reader.schema is True or writer.schema is False:
            return
        if reader.schema is False:
            yield f"{path} is not allowed by the reader"
            return
        writer = writer.of({}) if writer.schema is True else writer
        read = reader.schema
        written = writer.schema
        if not read.keys() - _NOTES or self._is_same(reader, writer, set()):
            return
        if "$ref" in written:  # Some drafts ignore what is beside it, so that promises nothing.
            yield from self.compare(reader, writer.target(), path)
        elif found := _WHOLE & read.keys():
            yield f"{path} has {min(found)}, so its change cannot be judged"
        elif "$ref" in read:
            yield from self.compare(reader.target(), writer, path)
            yield from self.compare(reader.without("$ref"), writer, path)
        elif branches := written.get("anyOf") or written.get("oneOf"):
            found_in = [
                p for branch in branches for p in self.compare(reader, writer.of(branch), path)
            ]
            if found_in and list(self._keywords(reader, writer, path)):
                yield from found_in
        elif all(
            self.compare(reader, writer.of(branch), path) for branch in written.get("allOf", ())
        ):
            yield from self._keywords(reader, writer, path)

    def _keywords(self, reader: Part, writer: Part, path: str) -> Iterator[str]:
        read = reader.schema
        written = writer.schema
        types = _types(written)
        if lost := types - _declared_types(read):
            yield f"{path} may be {' or '.join(sorted(lost))}, which the reader refuses"
        yield from _value_problems(read, written, types, path)
        for branch in read.get("allOf", ()):
            yield from self.compare(reader.of(branch), writer, path)
        yield from self._choice(reader, writer, path)
        if "object" in types:
            yield from self._object(reader, writer, path)
        if "array" in types:
            yield from self._array(reader, writer, path)
        for group in _UNJUDGED:
            own, other = (
                {k: schema[k] for k in group if k in schema} for schema in (read, written)
            )
            if own and not self._is_same(reader.of(own), writer.of(other), set()):
                yield f"{path} has a new or changed {group[0]}, which cannot be judged"

    def _choice(self, reader: Part, writer: Part, path: str) -> Iterator[str]:
        for keyword in {"anyOf", "oneOf"} & reader.schema.keys():
            branches = [reader.of(schema) for schema in reader.schema[keyword]]
            for case in _by_type(writer):
                found = [self.compare(branch, case, path) for branch in branches]
                if all(found):
                    near = [p for b, p in zip(branches, found, strict=True) if _may_meet(b, case)]
                    yield from min(near or found, key=len)
                elif keyword == "oneOf" and sum(_may_meet(schema, case) for schema in branches) > 1:
                    yield f"{path} may fit several branches of oneOf, which cannot be judged"

    def _object(self, reader: Part, writer: Part, path: str) -> Iterator[str]:
        read = reader.schema
        written = writer.schema
        for name in sorted({*read.get("required", ())} - {*written.get("required", ())}):
            yield f"{path}.{name} is required, and the writer may leave it out"
        for name in {**read.get("properties", {}), **written.get("properties", {})}:
            promised = _of_property(writer, name)
            for wanted in _of_property(reader, name):
                found = [self.compare(wanted, promise, f"{path}.{name}") for promise in promised]
                if all(found) and promised[0].schema is True:
                    yield (
                        f"{path}.{name} is new, and the writer may have anything under that name"
                        ' (its schema lacks "additionalProperties": false)'
                    )
                elif all(found):
                    yield from found[0]
        own, other = (schema.get("patternProperties", {}) for schema in (read, written))
        rest = writer.of(written.get("additionalProperties", True))
        if own.keys() != other.keys() and (other or rest.schema is not False):
            yield f"{path} has other patternProperties, which cannot be judged"
        for pattern in own.keys() & other.keys():
            yield from self.compare(reader.of(own[pattern]), writer.of(other[pattern]), f"{path}.*")
        yield from self.compare(
            reader.of(read.get("additionalProperties", True)), rest, f"{path}.*"
        )

    def _array(self, reader: Part, writer: Part, path: str) -> Iterator[str]:
        read = _items(reader.schema)
        written = _items(writer.schema)
        count = max(len(read), len(written))
        for at in range(min(count, int(writer.schema.get("maxItems", count)))):
            own, other = (schemas[min(at, len(schemas) - 1)] for schemas in (read, written))
            yield from self.compare(reader.of(own), writer.of(other), f"{path}[]")
        if reader.schema.get("uniqueItems") and not writer.schema.get("uniqueItems"):
            yield f"{path} may have an item twice, which the reader refuses"

    def _is_same(self, first: Part, second: Part, seen: set[tuple[int, int]]) -> bool:
        """Whether they are equal, and so is all that they refer to."""
        if _text(first.schema) != _text(second.schema):
            return False
        for reference in _references(first.schema):
            own, other = (part.of({"$ref": reference}).target() for part in (first, second))
            if (pair := (id(own.schema), id(other.schema))) not in seen:
                seen.add(pair)
                if not self._is_same(own, other, seen):
                    return False
        return True


def _value_problems(read: Any, written: Any, types: set[str], path: str) -> Iterator[str]:
    if (allowed := _values(read)) is not None:
        given = _values(written)
        if given is None or not given <= allowed:
            value = "any value" if given is None else min(given - allowed)
            yield f"{path} may be {value}, which the reader does not list"
    stricter = [
        *(k for k in _UPPER if _UPPER[k] in types and k in read and not _at_most(written, read, k)),
        *(k for k in _LOWER if _LOWER[k] in types and read.get(k, 0) > written.get(k, 0)),
    ]
    if "string" in types:
        stricter += [k for k in ("pattern", "format") if k in read and read[k] != written.get(k)]
    if "integer" in types:
        for keyword, sign in ("maximum", 1), ("minimum", -1):
            if _bound(written, keyword, sign) > _bound(read, keyword, sign):
                stricter.append(keyword)
        if (step := read.get("multipleOf")) and not _is_multiple(written.get("multipleOf"), step):
            stricter.append("multipleOf")
    yield from (
        f"{path} has a stricter or another {keyword} for the reader" for keyword in stricter
    )


def _at_most(written: Any, read: Any, keyword: str) -> bool:
    return keyword in written and written[keyword] <= read[keyword]


def _is_multiple(number: float | None, step: float) -> bool:
    return number is not None and Fraction(str(number)) % Fraction(str(step)) == 0


def _bound(schema: Any, keyword: str, sign: int) -> tuple[float, bool]:
    """The limit, made an upper one by `sign`, and whether it is included."""
    exclusive = schema.get(f"exclusive{keyword.title()}")
    bounds = [(float("inf"), True)]
    if keyword in schema:
        bounds.append((sign * schema[keyword], exclusive is not True))  # draft 4 has a flag
    if type(exclusive) in (int, float):
        bounds.append((sign * exclusive, False))
    return min(bounds)


def _declared_types(schema: Any) -> set[str]:
    """The types that a schema declares. "number" stands for numbers that are not integers."""
    declared = schema.get("type", _TYPES)
    types = {declared} if isinstance(declared, str) else set(declared)
    return types | {"integer"} if "number" in types else types


def _types(schema: Any) -> set[str]:
    """The types that its values can have."""
    listed = [schema["const"]] if "const" in schema else schema.get("enum")
    if listed is None:
        return _declared_types(schema)
    names = dict(zip((type(None), bool, int, float, str, list, dict), _TYPES, strict=True))
    found = {names[type(value)] for value in listed}
    return _declared_types(schema) & (found | {"integer"} if "number" in found else found)


def _values(schema: Any) -> set[str] | None:
    """All its values as JSON, if it lists them."""
    lists = [schema["enum"]] if "enum" in schema else []
    lists += [[schema["const"]]] if "const" in schema else []
    return set.intersection(*({*map(_text, values)} for values in lists)) if lists else None


def _by_type(part: Part) -> list[Part]:
    declared = part.schema.get("type")
    if not isinstance(declared, list):
        return [part]
    return [part.of({**part.schema, "type": name}) for name in declared]


def _may_meet(first: Part, second: Part) -> bool:
    """False if no value fits both, as their types or a tag show."""
    own = _followed(first)
    other = _followed(second)
    if not (isinstance(own.schema, dict) and isinstance(other.schema, dict)):
        return own.schema is not False and other.schema is not False
    shared = _types(own.schema) & _types(other.schema)
    values = _values(own.schema)
    others = _values(other.schema)
    if shared == {"string"} and values is not None and others is not None:
        return bool(values & others)
    if shared != {"object"}:
        return bool(shared)
    required = {*own.schema.get("required", ()), *other.schema.get("required", ())}
    return all(_may_meet(_of_property(own, n)[0], _of_property(other, n)[0]) for n in required)


def _followed(part: Part) -> Part:
    is_reference = isinstance(part.schema, dict) and "$ref" in part.schema
    return _followed(part.target()) if is_reference else part


def _of_property(part: Part, name: str) -> list[Part]:
    """The schemas that all apply to a property."""
    named = part.schema.get("properties", {})
    patterns = part.schema.get("patternProperties", {})
    found = [named[name]] if name in named else []
    found += [schema for pattern, schema in patterns.items() if re.search(pattern, name)]
    return [part.of(schema) for schema in found or [part.schema.get("additionalProperties", True)]]


def _items(schema: Any) -> list[Any]:
    """The schemas of the first items, then that of all the others."""
    items = schema.get("items", True)
    if isinstance(items, list):
        return [*items, schema.get("additionalItems", True)]
    return [*schema.get("prefixItems", ()), items]


def _references(schema: Any) -> Iterator[str]:
    if isinstance(schema, dict) and isinstance(schema.get("$ref"), str):
        yield schema["$ref"]
    if isinstance(schema, dict | list):
        for part in schema.values() if isinstance(schema, dict) else schema:
            yield from _references(part)


def _text(value: Any) -> str:
    return json.dumps(value, sort_keys=True)
