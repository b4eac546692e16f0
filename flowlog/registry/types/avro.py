"""Schema registry: parses Avro schemas, checks their compatibility, and encodes and decodes values.

fastavro writes and reads, and Apache's library checks compatibility.
"""

from __future__ import annotations

import json
import warnings
from collections.abc import Callable, Iterator
from contextlib import suppress
from datetime import date, datetime, time
from decimal import Decimal
from functools import cached_property
from io import BytesIO
from math import isclose
from typing import Any, Final
from uuid import UUID

import fastavro
import msgspec
from fastavro.read import LOGICAL_READERS

from flowlog.base.extras import require
from flowlog.registry.errors import InvalidSchemaError
from flowlog.registry.json_text import as_json, exact_json
from flowlog.registry.schemas import Resolved
from flowlog.schema.avro import LOGICAL_TYPES, PRIMITIVE_TYPES, type_of_avro
from flowlog.schema.model import SCALAR_CLASSES, DataType

from .avro_unions import BRANCH_KEY, Tags, UnionBranches

LOGICAL_CLASSES: Final = {
    name: SCALAR_CLASSES[described.kind] for name, described in LOGICAL_TYPES.items()
}
_CLASSES: Final = {
    name: SCALAR_CLASSES.get(described.kind) for name, described in PRIMITIVE_TYPES.items()
}
_CONTAINERS: Final = {"array": list, "map": dict, "record": dict, "error": dict}


class Parsed:
    """A parsed Avro schema.

    `schema` is fastavro's form, with the types of its references in place.
    """

    def __init__(self, source: Resolved, tags: Tags | None = None) -> None:
        self.named: dict[str, Any] = {}
        """The named types, by full name."""
        try:
            self._own = json.loads(source.text)
            for text in source.imports.values():
                fastavro.parse_schema(json.loads(text), self.named)
            whole = _defined_once(fastavro.parse_schema(self._own, self.named), self.named, set())
            self.named = {}
            self.schema = fastavro.parse_schema(whole, self.named)
            self._whole = whole
            self._unions = UnionBranches(self.schema, self.named, tags or {})
        except RecursionError:
            raise
        except Exception as error:  # fastavro raises what it meets, such as KeyError
            raise InvalidSchemaError(f"{type(error).__name__}: {error}") from None

    @property
    def identity(self) -> str:
        is_bare = isinstance(self._own, dict) and list(self._own) == ["type"]
        return json.dumps(self._own["type"] if is_bare else self._own, sort_keys=True)

    def stored_text(self) -> str:
        _ = self._apache  # It refuses more than fastavro, as other clients would.
        return json.dumps(self._own, separators=(",", ":"))

    @cached_property
    def _apache(self) -> Any:
        library = require("avro.schema", extra="avro", needed_by="checking an Avro schema")
        try:
            with warnings.catch_warnings(action="ignore"):  # of logical types that it does not know
                return library.parse(json.dumps(self._whole))
        except Exception as error:
            raise InvalidSchemaError(str(error)) from None

    def data_type(self, message: str | None = None) -> DataType:
        return type_of_avro(self.schema, self.named)

    def cannot_read(self, writer: Parsed) -> Iterator[str]:
        reader_schema = self._apache
        writer_schema = writer._apache
        from avro import compatibility

        checker = compatibility.ReaderWriterCompatibilityChecker()
        result = checker.get_compatibility(reader_schema, writer_schema)
        if result.compatibility is not compatibility.SchemaCompatibilityType.compatible:
            kinds = sorted({kind.value.replace("_", " ") for kind in result.incompatibilities})
            yield f"{', '.join(kinds)}: {'; '.join(sorted(result.messages))}"
        for place, written, read in self.pairs(writer):  # The library compares only the bytes.
            before = _meaning(written)
            after = _meaning(read)
            if before and after and before != after:
                yield f"{place} is written as {before} and would be read as {after}"

    def pairs(self, writer: Parsed) -> Iterator[tuple[str, Any, Any]]:
        """Each type in the writer's schema that has a counterpart here: its place, and the two."""
        waiting = [("the value", writer.schema, self.schema)]
        seen = set()
        while waiting:
            place, writtens, reads = waiting.pop()
            for written in writer._branches(writtens):
                if (read := _counterpart(written, self._branches(reads))) is None:
                    continue
                yield place, written, read
                if name := {"array": "items", "map": "values"}.get(written["type"]):
                    waiting.append((place, written[name], read[name]))
                if "fields" in written and (names := (written["name"], read["name"])) not in seen:
                    seen.add(names)
                    types = {field["name"]: field["type"] for field in written["fields"]}
                    for field in read["fields"]:
                        if found := [types[name] for name in _names(field) if name in types]:
                            inner = f"{_names(read)[0]}.{field['name']}"
                            waiting.append((inner, found[0], field["type"]))

    def left_out(self, writer: Parsed) -> Iterator[str]:
        """The writer's fields that are dropped when a record is resolved to this schema."""
        for _, written, read in self.pairs(writer):
            known = {name for field in read.get("fields", ()) for name in _names(field)}
            yield from (f["name"] for f in written.get("fields", ()) if f["name"] not in known)

    def _branches(self, schema: Any) -> list[Any]:
        return [
            self.definition(branch) for branch in (schema if isinstance(schema, list) else [schema])
        ]

    @cached_property
    def _types(self) -> list[Any]:
        return [schema for _, schema, _ in self.pairs(self)]

    @cached_property
    def _has_logical_types(self) -> bool:
        return any(map(_meaning, self._types))

    def definition(self, schema: Any) -> Any:
        """A part of the schema as a dict, or as a list for a union."""
        return self.named.get(schema, {"type": schema}) if isinstance(schema, str) else schema

    def read(
        self,
        data: bytes,
        start: int = 0,
        reader: Parsed | None = None,
        *,
        marks_branches: bool = False,
    ) -> Any:
        """The datum that begins at `start`, resolved to the reader's schema if one is given.

        With `marks_branches`, a dict that would fit several branches of its union names its own.
        """
        stream = BytesIO(data)
        final = reader or self
        stream.seek(start)
        marks = marks_branches and final._unions.are_unclear
        datum = fastavro.schemaless_reader(stream, self.schema, reader and reader.schema, marks)
        if marks:
            datum = final._unions.marked(final.schema, datum)
        if stream.tell() != len(data):
            raise ValueError(f"{len(data) - stream.tell()} bytes follow the Avro value")
        if reader is not None and reader._has_logical_types:
            return reader._completed(reader.schema, datum)
        return datum

    def _completed(self, schema: Any, datum: Any) -> Any:
        """The datum with its defaults, and with logical types in place of plain values.

        fastavro takes a default as JSON spells it, and knows only the writer's logical types.
        """
        kind = type(datum)
        branches = self._branches(schema)
        if len(branches) > 1:
            branches = [branch for branch in branches if _may_hold(branch, datum)]
        if len(branches) != 1:
            return datum
        own = branches[0]
        if kind is dict and "fields" in own:
            return datum | {
                f["name"]: self._completed(f["type"], datum.get(f["name"], f.get("default")))
                for f in own["fields"]
                if f["name"] in datum or "default" in f
            }
        if kind is dict and "values" in own:
            return {
                name: self._completed(own["values"], element) for name, element in datum.items()
            }
        if kind is list and "items" in own:
            return [self._completed(own["items"], element) for element in datum]
        if kind is str and own["type"] in ("bytes", "fixed"):
            datum = datum.encode("latin-1")
        convert = LOGICAL_READERS.get(f"{own['type']}-{own.get('logicalType')}")
        is_plain = type(datum) is _CLASSES.get(own["type"])
        return convert(datum, own, None) if convert and is_plain else datum

    def write(self, datum: Any) -> bytes:
        """The payload. fastavro rounds and converts some values; see `write_exactly`."""
        try:
            return self._write(datum)
        except TypeError, ValueError:  # It cannot write the default of bytes or of a decimal.
            self._check_decimals(self.schema, datum, "value")
            return self._write(self._completed(self.schema, datum))

    def _write(self, datum: Any) -> bytes:
        stream = BytesIO()
        chooses = self._unions.are_unclear
        if chooses:
            datum = self._unions.chosen(self.schema, datum)
        fastavro.schemaless_writer(stream, self.schema, datum, disable_tuple_notation=not chooses)
        return stream.getvalue()

    def _check_decimals(self, schema: Any, datum: Any, path: str) -> None:
        """Raises ValueError for a float or an int in place of a decimal. fastavro asks for bytes."""
        branches = [branch for branch in self._branches(schema) if branch["type"] != "null"]
        if len(branches) > 1:
            branches = [branch for branch in branches if _may_hold(branch, datum)]
        own = branches[0] if len(branches) == 1 else {}
        if own.get("logicalType") == "decimal" and type(datum) in (int, float):
            raise ValueError(
                f"{path} is the {type(datum).__name__} {datum}, but an Avro decimal needs a Decimal,"
                f' as in Decimal("{datum}")'
            ) from None
        types = {field["name"]: field["type"] for field in own.get("fields", ())}
        for name, part in datum.items() if isinstance(datum, dict) else ():
            self._check_decimals(types.get(name, own.get("values", "null")), part, f"{path}.{name}")
        for at, part in enumerate(datum if isinstance(datum, list | tuple) else ()):
            self._check_decimals(own.get("items", "null"), part, f"{path}[{at}]")

    def write_exactly(self, datum: Any) -> bytes:
        """Raises ValueError if the datum would be read back as another."""
        payload = self.write(datum)
        if (back := self.read(payload)) != datum and (loss := next(_losses(datum, back), None)):
            raise ValueError(loss)
        return payload

    def to_json(self, payload: bytes) -> bytes:
        return as_json(self.read(payload, marks_branches=True))

    def json_encoder(self, message: str | None) -> Callable[[bytes], bytes]:
        return lambda text: self.write_exactly(self._datum(self.schema, exact_json(text), "value"))

    def _datum(self, schema: Any, plain: Any, path: str) -> Any:
        """The datum that `to_json` writes as `plain`."""
        schema = self.definition(schema)
        if isinstance(schema, list):
            return self._datum_of_union(schema, plain, path)
        match schema["type"], plain:
            case "record", dict():
                fields = {field["name"]: field for field in schema["fields"]}
                if unknown := plain.keys() - fields.keys():
                    raise ValueError(f"{path} has no field {min(unknown)!r} in the schema")
                if missing := [n for n in fields if n not in plain and "default" not in fields[n]]:
                    raise ValueError(f"{path} lacks the field {missing[0]!r}")
                return {n: self._datum(fields[n]["type"], plain[n], f"{path}.{n}") for n in plain}
            case "array", list():
                return [self._datum(schema["items"], element, f"{path}[]") for element in plain]
            case "map", dict():
                return {n: self._datum(schema["values"], plain[n], f"{path}.{n}") for n in plain}
            case "enum", _ if plain not in schema["symbols"]:
                raise ValueError(f"{path} is not one of {', '.join(schema['symbols'])}")
            case "float" | "double", Decimal() | "NaN" | "Infinity" | "-Infinity":
                return float(plain)
        kind = LOGICAL_CLASSES.get(schema.get("logicalType")) or _CLASSES.get(schema["type"], set)
        try:
            return msgspec.convert(plain, kind)
        except msgspec.ValidationError:
            wanted = schema.get("logicalType", schema["type"])
            raise ValueError(f"{path} is {plain!r:.60}, not of type {wanted}") from None

    def _datum_of_union(self, branches: list[Any], plain: Any, path: str) -> Any:
        if isinstance(plain, dict) and BRANCH_KEY in plain:
            fields = {name: part for name, part in plain.items() if name != BRANCH_KEY}
            for own in self._branches(branches):
                if own.get("name", own["type"]) == plain[BRANCH_KEY]:
                    return plain | self._datum(own, fields, path)
        others = [branch for branch in branches if branch != "null"]
        if len(others) == 1 and plain is not None:
            return self._datum(others[0], plain, path)
        for branch in branches:
            with suppress(ValueError):
                return self._datum(branch, plain, path)
        raise ValueError(f"{path} is {plain!r:.60}, which fits no type of its union")


def _meaning(schema: Any) -> str | None:
    logical = schema.get("logicalType")
    if logical == "decimal":
        return f"a decimal of scale {schema.get('scale', 0)}"
    return logical if logical in LOGICAL_CLASSES else None


def _names(named: Any) -> list[str]:
    """The name and the aliases of a type or a field, without namespaces."""
    return [name.rpartition(".")[2] for name in (named["name"], *named.get("aliases", ()))]


def _counterpart(written: Any, branches: list[Any]) -> Any:
    """The branch that reads the written type, or None. Names count only if there is a choice."""
    found = [branch for branch in branches if branch["type"] == written["type"]]
    if not found and written["type"] == "int":
        found = [branch for branch in branches if branch["type"] == "long"]
    if len(found) > 1 and "name" in written:
        same = [branch for branch in found if branch["name"] == written["name"]]
        found = same or [branch for branch in found if _names(written)[0] in _names(branch)]
    return found[0] if found else None


def _may_hold(branch: Any, datum: Any) -> bool:
    kind = _CONTAINERS.get(branch["type"]) or _CLASSES[branch["type"]]
    if type(datum) is dict and BRANCH_KEY in datum:
        return bool(datum[BRANCH_KEY] == branch.get("name", branch["type"]))
    if type(datum) is dict and "fields" in branch:
        return bool(datum.keys() <= {field["name"] for field in branch["fields"]})
    return type(datum) is kind or (type(datum) is str and kind is bytes)


def _defined_once(schema: Any, named: dict[str, Any], seen: set[str]) -> Any:
    """A parsed schema as plain JSON, with each named type defined where it is first used."""
    if isinstance(schema, str):
        return _defined_once(named[schema], named, seen) if schema in named else schema
    if isinstance(schema, list):
        return [_defined_once(branch, named, seen) for branch in schema]
    own = {name: part for name, part in schema.items() if not name.startswith("__")}
    if own["type"] in ("record", "error", "enum", "fixed"):
        if own["name"] in seen:
            return own["name"]
        seen.add(own["name"])
    for name in own.keys() & {"items", "values"}:
        own[name] = _defined_once(own[name], named, seen)
    if "fields" in own:
        own["fields"] = [
            {**f, "type": _defined_once(f["type"], named, seen)} for f in own["fields"]
        ]
    return own


def _losses(before: Any, after: Any, path: str = "value") -> Iterator[str]:
    """Where a datum differs after it was written and read back.

    A default may fill a field, and a float of 32 bits is rounded as its schema says.
    """
    if isinstance(before, dict) and isinstance(after, dict):
        for name, part in before.items():
            if name in after:
                yield from _losses(part, after[name], f"{path}.{name}")
            elif name != BRANCH_KEY:
                yield f"{path}.{name} is not in the schema"
    elif isinstance(before, list | tuple) and isinstance(after, list):
        for at, pair in enumerate(zip(before, after, strict=True)):
            yield from _losses(*pair, f"{path}[{at}]")
    elif not _is_same(before, after):
        is_naive = isinstance(before, datetime) and before.tzinfo is None
        advice = "; give it a time zone" if is_naive else ""
        yield f"{path} is {before!r:.80} and would be read back as {after!r:.80}{advice}"


def _is_same(before: Any, after: Any) -> bool:
    if isinstance(before, float) and isinstance(after, float):
        return before != before or isclose(before, after, rel_tol=2**-23)
    if isinstance(after, datetime) and after.tzinfo:
        if isinstance(before, datetime):  # `==` knows no repeated hour.
            return before.utcoffset() is not None and before.astimezone(after.tzinfo) == after
        return type(before) is int
    if isinstance(after, UUID):
        return str(before) == str(after)
    return bool(before == after) or (type(before) is int and isinstance(after, date | time))
