"""Schema registry server: validates requests to register, delete or configure schemas and subjects.

For each, it decides which records to write to the registry's topic. It does no I/O.

Each function raises RefusedError to refuse.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from flowlog.registry.errors import InvalidSchemaError, Refusal, RefusedError
from flowlog.registry.schemas import ID_MAX, Schema

from .compatibility import LEVELS, check_compatible, find_equal, parsed
from .state import (
    Record,
    Scope,
    State,
    Version,
    last_id_record,
    level_record,
    mode_record,
    version_record,
)

MODES: Final = ("READWRITE", "READONLY", "READONLY_OVERRIDE", "IMPORT")
SUBJECT_LENGTH_MAX: Final = 1000


class Decision(NamedTuple):
    """The records that a request writes, and its answer once they are committed."""

    answer: Any
    records: Sequence[Record] = ()


def register(
    state: State, subject: str, schema: Schema, *, schema_id: int | None, version: int | None
) -> Decision:
    """Add a schema to a subject, unless it is there.

    Answers with the `Version`. An id and a version can be given only in the mode IMPORT.
    """
    _check_subject(subject)
    schema = _with_pinned_references(state, schema)
    own = parsed(state, schema)
    known = find_equal(state, schema, state.versions(subject))
    if known is not None and schema_id in (None, known.id) and version in (None, known.version):
        return Decision(known)
    _check_writable(state, subject)
    schema = replace(schema, text=own.stored_text())
    versions = state.versions(subject, deleted=True)
    following = versions[-1].version + 1 if versions else 1
    if state.mode(subject) == "IMPORT":
        schema = _importable(state, subject, schema, schema_id, version)
    elif schema_id is not None or version not in (None, following):
        raise _not_permitted(
            f"an id or a version can be chosen only in the mode IMPORT of {subject!r}"
        )
    else:
        check_compatible(state, subject, schema)
    new = Version(
        subject=subject,
        version=version or following,
        id=schema_id or _id_for(state, schema),
        type=schema.type,
        references=schema.references,
        text=schema.text,
    )
    return Decision(new, [version_record(new)])


def _check_subject(subject: str) -> None:
    if not 0 < len(subject) <= SUBJECT_LENGTH_MAX or not subject.isprintable():
        reason = f"a subject has 1 to {SUBJECT_LENGTH_MAX} characters, and no control characters"
        raise RefusedError(Refusal.INVALID_SUBJECT, reason)
    if subject.startswith(":."):
        raise RefusedError(Refusal.INVALID_SUBJECT, "this registry has no schema contexts")


def _with_pinned_references(state: State, schema: Schema) -> Schema:
    """The schema, with the latest version's number in each reference to version -1."""
    try:
        versions = [
            state.version(reference.subject, reference.version).version
            for reference in schema.references
        ]
    except RefusedError as error:
        raise InvalidSchemaError(f"a reference leads nowhere: {error}") from None
    pinned = (
        replace(reference, version=at)
        for reference, at in zip(schema.references, versions, strict=True)
    )
    return replace(schema, references=tuple(pinned))


def _id_for(state: State, schema: Schema) -> int:
    """One schema has one id in all subjects."""
    found = next((known for known, other in state.by_id.items() if other == schema), None)
    if found is None and state.last_id >= ID_MAX:
        raise _not_permitted("all schema ids are used up")
    return state.last_id + 1 if found is None else found


def _importable(
    state: State, subject: str, schema: Schema, schema_id: int | None, version: int | None
) -> Schema:
    """The schema, spelled as it is under that id already."""
    if schema_id is None:
        raise _not_permitted(f"{subject!r} is in the mode IMPORT, where a schema needs its id")
    if version in state.subjects.get(subject, {}):
        raise _not_permitted(f"{subject!r} has a version {version} already")
    users = [stored for stored in state.all_versions(deleted=True) if stored.id == schema_id]
    if users and find_equal(state, schema, users) is None:
        raise _not_permitted(f"the id {schema_id} belongs to another schema")
    return users[0].schema if users else schema


def delete_subject(state: State, subject: str, *, permanent: bool) -> Decision:
    """Delete a subject.

    Answers with the numbers of its versions. Its own level and mode go with it.
    """
    versions = state.existing(subject, deleted=True)
    live = state.versions(subject)
    if permanent and live:
        raise RefusedError(Refusal.SUBJECT_NOT_SOFT_DELETED, f"first soft-delete {subject!r}")
    if not permanent and not live:
        raise RefusedError(Refusal.SUBJECT_SOFT_DELETED, f"{subject!r} is soft-deleted already")
    deleted = versions if permanent else live
    return Decision([stored.version for stored in deleted], _deletes(state, deleted, permanent))


def delete_version(state: State, subject: str, version: int, *, permanent: bool) -> Decision:
    """Delete one version of a subject. Answers with its number."""
    target = state.version(subject, version, deleted=permanent or version != -1)
    name = f"version {target.version} of {subject!r}"
    if permanent and not target.deleted:
        raise RefusedError(Refusal.VERSION_NOT_SOFT_DELETED, f"first soft-delete {name}")
    if target.deleted and not permanent:
        raise RefusedError(Refusal.VERSION_SOFT_DELETED, f"{name} is soft-deleted already")
    return Decision(target.version, _deletes(state, [target], permanent))


def _deletes(state: State, versions: Sequence[Version], permanent: bool) -> list[Record]:
    """The records that delete these versions.

    A soft-deleted schema is still read by its id, so it needs its references.
    """
    subject = versions[0].subject
    _check_writable(state, subject)
    for stored in versions:
        if users := [u for u in state.referring_to(stored, deleted=permanent) if u not in versions]:
            raise RefusedError(
                Refusal.REFERENCE_EXISTS,
                f"version {users[0].version} of {users[0].subject!r} refers to version"
                f" {stored.version} of {subject!r}",
            )
    if permanent:
        return [last_id_record(state.last_id), *(version_record(v, is_gone=True) for v in versions)]
    records = [version_record(replace(stored, deleted=True)) for stored in versions]
    if len(versions) == len(state.versions(subject)):
        records += level_record(subject, None), mode_record(subject, None)
    return records


def set_level(state: State, scope: Scope, level: str | None) -> Decision:
    """Set a compatibility level. None removes the scope's own level, and answers with that."""
    _check_writable(state, scope)
    if level is None and scope is not None and scope not in state.levels:
        raise RefusedError(Refusal.SUBJECT_NOT_FOUND, f"{scope!r} has no level of its own")
    if level is not None and level not in LEVELS:
        raise RefusedError(Refusal.INVALID_LEVEL, f"the levels are {', '.join(LEVELS)}")
    return Decision(level or state.level(scope), [level_record(scope, level)])


def set_mode(state: State, scope: Scope, mode: str | None, *, force: bool = False) -> Decision:
    """Like `set_level`."""
    if mode is None and scope is not None and scope not in state.modes:
        raise RefusedError(Refusal.SUBJECT_NOT_FOUND, f"{scope!r} has no mode of its own")
    if mode is not None and mode not in MODES:
        raise RefusedError(Refusal.INVALID_MODE, f"the modes are {', '.join(MODES)}")
    has_schemas = any(scope in (None, stored.subject) for stored in state.all_versions())
    if mode == "IMPORT" and state.mode(scope) != mode and has_schemas and not force:
        raise _not_permitted("there are schemas already; add ?force=true to import beside them")
    return Decision(mode or state.modes.get(scope, MODES[0]), [mode_record(scope, mode)])


def _check_writable(state: State, scope: Scope) -> None:
    if state.mode(scope).startswith("READONLY"):
        raise _not_permitted(f"{'the registry' if scope is None else repr(scope)} is read-only")


def _not_permitted(reason: str) -> RefusedError:
    return RefusedError(Refusal.NOT_PERMITTED, reason)
