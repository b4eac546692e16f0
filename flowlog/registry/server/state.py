"""The schema registry's state, and the records that store it.

Keys and values are JSON, as Confluent writes them.

keytype          the key also has    the value; null removes it
SCHEMA           subject, version    subject, version, id, schema, schemaType, references, deleted
CONFIG           subject or null     compatibilityLevel
MODE             subject or null     mode
DELETE_SUBJECT   subject             version: all up to it are soft-deleted. Only read.
CLEAR_SUBJECT    subject             soft-deleted versions are gone. Only read.
NOOP                                 nothing. With the subject flowlog.last-id: the highest id so far
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final, NamedTuple

import msgspec

from flowlog.registry.errors import Refusal, RefusedError
from flowlog.registry.schemas import Reference, Resolved, Schema, SchemaType, resolve

Scope = str | None
"""A subject, or None for the whole registry."""

DEFAULT_LEVEL: Final = "BACKWARD"
DEFAULT_MODE: Final = "READWRITE"

_LAST_ID: Final = "flowlog.last-id"


class Record(NamedTuple):
    """A record of the registry's topic. A value of None removes what its key names."""

    key: bytes
    value: bytes | None


class Version(msgspec.Struct, frozen=True, kw_only=True):
    """One version of a subject."""

    subject: str
    version: int
    id: int
    type: SchemaType = msgspec.field(name="schemaType", default="AVRO")
    references: tuple[Reference, ...] = ()
    text: str = msgspec.field(name="schema")
    deleted: bool = False

    @property
    def schema(self) -> Schema:
        return Schema(self.text, self.type, self.references)


def _record(keytype: str, value: Any, magic: int = 0, **key: Any) -> Record:
    encoded = None if value is None else msgspec.json.encode(value)
    return Record(msgspec.json.encode({"keytype": keytype, **key, "magic": magic}), encoded)


NOOP: Final = _record("NOOP", None)


def version_record(version: Version, *, is_gone: bool = False) -> Record:
    return _record(
        "SCHEMA", None if is_gone else version, 1, subject=version.subject, version=version.version
    )


def level_record(scope: Scope, level: str | None) -> Record:
    return _record("CONFIG", level and {"compatibilityLevel": level}, subject=scope)


def mode_record(scope: Scope, mode: str | None) -> Record:
    return _record("MODE", mode and {"mode": mode}, subject=scope)


def last_id_record(last_id: int) -> Record:
    """The record of the highest id so far.

    Compaction removes deleted schemas. Their ids are in records, and must not be given again.
    """
    return _record("NOOP", {"id": last_id}, subject=_LAST_ID)


class State:
    """The registry's subjects, schemas and settings, in memory. Only `apply` changes it."""

    def __init__(self) -> None:
        self.subjects: dict[str, dict[int, Version]] = {}
        self.by_id: dict[int, Schema] = {}
        self.levels: dict[Scope, str] = {}
        self.modes: dict[Scope, str] = {}
        self.last_id = 0

    def apply(self, record: Record) -> None:
        """Take in a record. Raises ValueError for a record that no registry has written."""
        try:
            key = msgspec.json.decode(record.key, type=dict[str, Any])
            value = None if record.value is None else msgspec.json.decode(record.value)
            self._apply(key["keytype"], key, value)
        except (msgspec.MsgspecError, KeyError, TypeError, AttributeError) as error:
            raise ValueError(f"{type(error).__name__}: {error}") from None

    def _apply(self, keytype: str, key: dict[str, Any], value: Any) -> None:
        subject: Any = key.get("subject")
        if keytype == "SCHEMA" and value is None:
            self._remove(subject, key["version"])
        elif keytype == "SCHEMA":
            self._add(msgspec.convert({k: v for k, v in value.items() if v is not None}, Version))
        elif keytype == "CONFIG":
            _set(self.levels, subject, value and value.get("compatibilityLevel"))
        elif keytype == "MODE":
            _set(self.modes, subject, value and value.get("mode"))
        elif keytype == "NOOP" and subject == _LAST_ID and value:
            self.last_id = max(self.last_id, value["id"])
        elif keytype == "DELETE_SUBJECT" and value:
            for stored in self.versions(subject):
                if stored.version <= value["version"]:
                    self._add(msgspec.structs.replace(stored, deleted=True))
        elif keytype == "CLEAR_SUBJECT" and value:
            for stored in list(self.all_versions(deleted=True)):
                if stored.deleted and subject in (None, stored.subject):
                    self._remove(stored.subject, stored.version)

    def _add(self, stored: Version) -> None:
        self.subjects.setdefault(stored.subject, {})[stored.version] = stored
        self.by_id[stored.id] = stored.schema
        self.last_id = max(self.last_id, stored.id)

    def _remove(self, subject: str, version: int) -> None:
        if (gone := self.subjects.get(subject, {}).pop(version, None)) is None:
            return
        if not self.subjects[subject]:
            del self.subjects[subject]
        if all(stored.id != gone.id for stored in self.all_versions(deleted=True)):
            del self.by_id[gone.id]

    def versions(self, subject: str, *, deleted: bool = False) -> list[Version]:
        """A subject's versions, in order. `deleted` includes the soft-deleted ones."""
        found = sorted(self.subjects.get(subject, {}).items())
        return [stored for _, stored in found if deleted or not stored.deleted]

    def all_versions(self, *, deleted: bool = False) -> Iterator[Version]:
        for subject in sorted(self.subjects):
            yield from self.versions(subject, deleted=deleted)

    def existing(self, subject: str, *, deleted: bool = False) -> list[Version]:
        """Like `versions`. Raises RefusedError if there are none."""
        if found := self.versions(subject, deleted=deleted):
            return found
        raise RefusedError(Refusal.SUBJECT_NOT_FOUND, f"there is no subject {subject!r}")

    def version(self, subject: str, version: int, *, deleted: bool = False) -> Version:
        """One version of a subject. -1 is the latest. Raises RefusedError if there is none."""
        for stored in reversed(self.existing(subject, deleted=deleted)):
            if version in (-1, stored.version):
                return stored
        raise RefusedError(Refusal.VERSION_NOT_FOUND, f"{subject!r} has no version {version}")

    def schema(self, schema_id: int) -> Schema:
        """The schema with this id. Raises RefusedError if there is none."""
        if (found := self.by_id.get(schema_id)) is None:
            raise RefusedError(Refusal.SCHEMA_NOT_FOUND, f"there is no schema {schema_id}")
        return found

    def resolved(self, schema: Schema) -> Resolved:
        """The schema with all that it refers to.

        Raises RefusedError for a reference that leads nowhere.
        """
        return resolve(schema, lambda to: self.version(to.subject, to.version, deleted=True).schema)

    def referring_to(self, target: Version, *, deleted: bool = False) -> list[Version]:
        place = target.subject, target.version
        found = self.all_versions(deleted=deleted)
        return [
            stored
            for stored in found
            if any((r.subject, r.version) == place for r in stored.references)
        ]

    def level(self, scope: Scope) -> str:
        """The compatibility level that applies."""
        return self.levels.get(scope) or self.levels.get(None, DEFAULT_LEVEL)

    def mode(self, scope: Scope) -> str:
        """The mode that applies."""
        common = self.modes.get(None, DEFAULT_MODE)
        return common if common == "READONLY_OVERRIDE" else self.modes.get(scope, common)


def _set(settings: dict[Scope, str], scope: Scope, value: str | None) -> None:
    if value:
        settings[scope] = value
    else:
        settings.pop(scope, None)
