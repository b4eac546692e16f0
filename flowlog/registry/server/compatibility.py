"""Schema registry server: checks that a new schema is compatible with a subject's earlier versions.

It also parses the stored schemas, and finds out whether a schema is registered already.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache
from typing import Final

from flowlog.registry.errors import InvalidSchemaError, Refusal, RefusedError
from flowlog.registry.schemas import Resolved, Schema, SchemaType
from flowlog.registry.types import Parsed, parse

from .state import State, Version

LEVELS: Final = (
    "NONE",
    *("BACKWARD", "BACKWARD_TRANSITIVE", "FORWARD", "FORWARD_TRANSITIVE"),
    *("FULL", "FULL_TRANSITIVE"),
)
PARSED_MAX: Final = 1000


def parsed(state: State, schema: Schema) -> Parsed:
    """Parse a schema with its references. Raises InvalidSchemaError or MissingExtraError."""
    try:
        source = state.resolved(schema)
    except RefusedError as error:
        raise InvalidSchemaError(f"a reference leads nowhere: {error}") from None
    return _parse(source.text, source.type, tuple(source.imports.items()))


@lru_cache(PARSED_MAX)
def _parse(text: str, kind: SchemaType, imports: tuple[tuple[str, str], ...]) -> Parsed:
    return parse(Resolved(text, kind, dict(imports)))


def find_equal(state: State, schema: Schema, versions: Sequence[Version]) -> Version | None:
    """The latest of these versions that is the schema, however it is spelled."""
    alike = [
        version
        for version in reversed(versions)
        if version.type == schema.type and set(version.references) == set(schema.references)
    ]
    for version in alike:
        try:
            if version.text == schema.text:
                return version
            other = parsed(state, version.schema).identity
        except InvalidSchemaError:  # Another registry has accepted it.
            continue
        if other == parsed(state, schema).identity:
            return version
    return None


def relevant(versions: Sequence[Version], level: str) -> Sequence[Version]:
    """The versions of a subject that a new one must fit."""
    return versions if level.endswith("_TRANSITIVE") else versions[-1:]


def problems(state: State, schema: Schema, earlier: Sequence[Version], level: str) -> list[str]:
    """Why the schema is not compatible with each of these versions."""
    new = parsed(state, schema)
    found = []
    for previous in () if level == "NONE" else reversed(earlier):
        if previous.type != schema.type:
            found.append(
                f"version {previous.version} is of type {previous.type}, not {schema.type}"
            )
            continue
        try:
            old = parsed(state, previous.schema)
            if not level.startswith("FORWARD"):
                found += [f"reading version {previous.version}: {p}" for p in new.cannot_read(old)]
            if not level.startswith("BACKWARD"):
                found += [f"read by version {previous.version}: {p}" for p in old.cannot_read(new)]
        except (InvalidSchemaError, RecursionError) as error:
            found.append(f"the change from version {previous.version} cannot be judged: {error}")
    return found


def check_compatible(state: State, subject: str, schema: Schema) -> None:
    """Raises RefusedError unless the schema may be the subject's next version."""
    level = state.level(subject)
    if found := problems(state, schema, relevant(state.versions(subject), level), level):
        raise RefusedError(
            Refusal.INCOMPATIBLE,
            f"the schema is incompatible with subject {subject!r} ({level}): {'; '.join(found[:10])}",
        )
