"""Schema registry: Confluent's REST API. The routes are listed in docs/operating/registry.md."""

from __future__ import annotations

import logging
import re
from collections.abc import Callable
from contextlib import nullcontext
from dataclasses import dataclass
from typing import Any, Final
from urllib.parse import unquote

import msgspec
from starlette.datastructures import QueryParams
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import BaseRoute, Route
from starlette.types import Receive, Scope, Send

from flowlog.acls import Operation
from flowlog.base.extras import MissingExtraError
from flowlog.base.logs import RARELY
from flowlog.client.access.people import DeniedError, NeededRight
from flowlog.errors import FlowlogError
from flowlog.registry.client import MEDIA_TYPE
from flowlog.registry.errors import InvalidSchemaError, Refusal, RefusedError
from flowlog.registry.schemas import ID_MAX, Reference, Schema, SchemaType
from flowlog.registry.types import TYPES
from flowlog.web.gate import Caller, caller_of

from . import decisions
from .compatibility import find_equal, parsed, problems, relevant
from .rights import may_see_schema, subject_right, visible_subjects
from .state import State, Version
from .store import Store

log: Final = logging.getLogger("flowlog.registry")

BODY_BYTES_MAX: Final = 900_000
"""A schema must fit into one record."""
PREFIXES: Final = (
    "schemas",
    "subjects",
    "compatibility",
    "config",
    "mode",
    "contexts",
    "associations",
)


class _Submitted(msgspec.Struct, rename="camel"):
    """The body of a request that submits a schema."""

    schema: str
    schema_type: SchemaType | None = None
    references: tuple[Reference, ...] | None = None
    id: int | None = None
    version: int | None = None
    metadata: dict[str, Any] | None = None
    rule_set: dict[str, Any] | None = None

    def as_schema(self) -> Schema:
        if any(any((extra or {}).values()) for extra in (self.metadata, self.rule_set)):
            raise InvalidSchemaError("this registry keeps no metadata and no rules")
        return Schema(self.schema, self.schema_type or "AVRO", self.references or ())


@dataclass(frozen=True)
class _Call:
    """One HTTP request to the registry, with a method that answers it for each route."""

    store: Store
    query: QueryParams
    body: bytes
    caller: Caller

    def submitted(self) -> Schema:
        """The schema in the request's body.

        A reference makes its subject visible, so the caller must see that subject already.
        """
        schema = self.json(_Submitted).as_schema()
        for reference in schema.references:
            self.caller.require(_sees_subject(self, reference.subject))
        return schema

    def listing[T](self, look: Callable[[State, list[Version]], T]) -> T:
        """`look` also gets the versions that are asked for, of the subjects that the caller may see."""
        shown = visible_subjects(self.caller.actor, self.store)
        return self.store.read(
            lambda state: look(
                state, [version for version in self.visible(state) if version.subject in shown]
            )
        )

    def flag(self, name: str) -> bool:
        return self.query.get(name, "").lower() == "true"

    def json[T](self, kind: type[T]) -> T:
        try:
            return msgspec.json.decode(self.body, type=kind)
        except msgspec.ValidationError as error:
            raise RefusedError(
                Refusal.INVALID_SCHEMA, f"the request is not valid: {error}"
            ) from None
        except (msgspec.DecodeError, UnicodeError, RecursionError) as error:
            raise RefusedError(Refusal.BAD_REQUEST, f"the request is not JSON: {error}") from None

    def setting(self, name: str, refusal: Refusal) -> str:
        """The one setting of the body. Others would be ignored, so they are refused."""
        given = {key: value for key, value in self.json(dict[str, Any]).items() if value}
        if given.keys() != {name}:
            raise RefusedError(refusal, f"this registry has only the setting {name!r} here")
        return str(given[name]).upper()

    def page[T](self, items: list[T]) -> list[T]:
        offset, limit = (_number(self.query.get(name, "0")) for name in ("offset", "limit"))
        return items[max(offset, 0) :][: limit if limit > 0 else None]

    def visible(self, state: State) -> list[Version]:
        """The versions that `subjectPrefix`, `deleted` and `deletedOnly` ask for."""
        only = self.flag("deletedOnly")
        prefix = self.query.get("subjectPrefix", "")
        found = state.all_versions(deleted=only or self.flag("deleted"))
        prefix = prefix.removeprefix(":*:")  # any context
        return [
            version
            for version in found
            if version.subject.startswith(prefix) and version.deleted >= only
        ]

    def shown(self, state: State, schema: Schema) -> dict[str, Any]:
        if schema.type == "PROTOBUF" and self.query.get("format") == "serialized":
            file: Any = parsed(state, schema)
            schema = msgspec.structs.replace(schema, text=file.serialized())
        document: dict[str, Any] = msgspec.to_builtins(schema)
        return document

    def document(self, state: State, version: Version) -> dict[str, Any]:
        place = {"subject": version.subject, "version": version.version, "id": version.id}
        return place | self.shown(state, version.schema)

    # Schemas by id

    def schema(self, number: str) -> Any:
        """A known id is served at once, also while the cluster is away."""
        known = self.store.state.by_id.get(schema_id := _number(number))
        if known is not None and (known.type != "PROTOBUF" or not self.query.get("format")):
            return msgspec.to_builtins(known)
        return self.store.read(lambda state: self.shown(state, state.schema(schema_id)))

    def schema_text(self, number: str) -> Response:
        return Response(self.schema(number)["schema"], media_type=MEDIA_TYPE)

    def schema_versions(self, number: str) -> Any:
        def look(state: State, versions: list[Version]) -> Any:
            state.schema(schema_id := _number(number))
            found = (version for version in versions if version.id == schema_id)
            return self.page(
                [{"subject": version.subject, "version": version.version} for version in found]
            )

        return self.listing(look)

    def schema_subjects(self, number: str) -> Any:
        return list(dict.fromkeys(place["subject"] for place in self.schema_versions(number)))

    def schemas(self) -> Any:
        def look(state: State, versions: list[Version]) -> Any:
            found = versions
            if self.flag("latestOnly"):
                found = list({version.subject: version for version in found}.values())
            return [self.document(state, version) for version in self.page(found)]

        return self.listing(look)

    # Subjects

    def subjects(self) -> Any:
        def look(state: State, versions: list[Version]) -> Any:
            names = dict.fromkeys(version.subject for version in versions)
            return self.page(
                [n for n in names if not (self.flag("deletedOnly") and state.versions(n))]
            )

        return self.listing(look)

    def versions(self, subject: str) -> Any:
        only = self.flag("deletedOnly")
        found = self.store.read(lambda s: s.existing(subject, deleted=only or self.flag("deleted")))
        return self.page([stored.version for stored in found if stored.deleted >= only])

    def version(self, subject: str, version: str) -> Any:
        number = _version(version)
        deleted = self.flag("deleted")
        return self.store.read(
            lambda s: self.document(s, s.version(subject, number, deleted=deleted))
        )

    def version_text(self, subject: str, version: str) -> Response:
        return Response(self.version(subject, version)["schema"], media_type=MEDIA_TYPE)

    def referenced_by(self, subject: str, version: str) -> Any:
        number = _version(version)
        users = self.store.read(lambda s: s.referring_to(s.version(subject, number, deleted=True)))
        shown = visible_subjects(
            self.caller.actor, self.store, {referrer.subject for referrer in users}
        )
        return self.page(sorted({referrer.id for referrer in users if referrer.subject in shown}))

    def look_up(self, subject: str) -> Any:
        schema = self.submitted()

        def look(state: State) -> Any:
            found = find_equal(state, schema, state.existing(subject, deleted=self.flag("deleted")))
            if found is None:
                raise RefusedError(
                    Refusal.SCHEMA_NOT_FOUND, f"{subject!r} does not have the schema"
                )
            return self.document(state, found)

        return self.store.read(look)

    def register(self, subject: str) -> Any:
        given = self.json(_Submitted)
        schema = self.submitted()
        schema_id, version = (n if n and n > 0 else None for n in (given.id, given.version))
        if max(schema_id or 0, version or 0) > ID_MAX:
            raise RefusedError(Refusal.INVALID_SCHEMA, f"ids and versions end at {ID_MAX}")
        registered = self.store.change(
            lambda state: decisions.register(
                state, subject, schema, schema_id=schema_id, version=version
            )
        )
        # No text: Confluent's Python client would keep it, and later take it for a serialized descriptor.
        return {"id": registered.id, "version": registered.version}

    def delete_subject(self, subject: str) -> Any:
        permanent = self.flag("permanent")
        return self.store.change(
            lambda s: decisions.delete_subject(s, subject, permanent=permanent)
        )

    def delete_version(self, subject: str, version: str) -> Any:
        number = _version(version)
        permanent = self.flag("permanent")
        return self.store.change(
            lambda state: decisions.delete_version(state, subject, number, permanent=permanent)
        )

    def compatibility(self, subject: str, version: str | None = None) -> Any:
        schema = self.submitted()

        def look(state: State) -> list[str]:
            level = state.level(subject)
            earlier = state.versions(subject)
            if version is not None and (earlier or _version(version) != -1):
                earlier = [state.version(subject, _version(version))]
            return problems(state, schema, relevant(earlier, level), level)

        found = self.store.read(look)
        return {"is_compatible": not found} | ({"messages": found} if self.flag("verbose") else {})

    # Settings

    def level(self, subject: str | None = None) -> Any:
        own, level = self.store.read(lambda state: (subject in state.levels, state.level(subject)))
        if subject is not None and not own and not self.flag("defaultToGlobal"):
            raise RefusedError(Refusal.NO_SUBJECT_LEVEL, f"{subject!r} has no level of its own")
        return {"compatibilityLevel": level}

    def set_level(self, subject: str | None = None) -> Any:
        level = self.setting("compatibility", Refusal.INVALID_LEVEL)
        return {
            "compatibility": self.store.change(lambda s: decisions.set_level(s, subject, level))
        }

    def delete_level(self, subject: str | None = None) -> Any:
        return {
            "compatibilityLevel": self.store.change(lambda s: decisions.set_level(s, subject, None))
        }

    def mode(self, subject: str | None = None) -> Any:
        own, mode = self.store.read(lambda state: (subject in state.modes, state.mode(subject)))
        if subject is not None and not own and not self.flag("defaultToGlobal"):
            raise RefusedError(Refusal.NO_SUBJECT_MODE, f"{subject!r} has no mode of its own")
        return {"mode": mode}

    def set_mode(self, subject: str | None = None) -> Any:
        mode = self.setting("mode", Refusal.INVALID_MODE)
        force = self.flag("force")
        return {
            "mode": self.store.change(lambda s: decisions.set_mode(s, subject, mode, force=force))
        }

    def delete_mode(self, subject: str | None = None) -> Any:
        return {"mode": self.store.change(lambda state: decisions.set_mode(state, subject, None))}


_Rule = Callable[..., NeededRight | None]
"""A rule of `web.gate` that takes the arguments of its route's function."""


def _any_login(_call: _Call) -> None:
    """The rule for constants, and for lists that `_Call.listing` filters."""


def _sees_subject(call: _Call, subject: str | None = None, *_: str) -> NeededRight | None:
    if subject is None or visible_subjects(call.caller.actor, call.store, [subject]):
        return None
    return subject_right(Operation.READ, subject)


def _sees_schema(call: _Call, number: str) -> NeededRight | None:
    is_visible = may_see_schema(call.caller.actor, call.store, _number(number))
    return None if is_visible else subject_right(Operation.READ, None)


def _sets_mode(*_: object) -> NeededRight:
    """The mode IMPORT lets a subject choose ids, which all subjects share."""
    return subject_right(Operation.ALTER_CONFIGS, None)


def _on_subject(operation: Operation) -> _Rule:
    return lambda _call, subject=None, *_: subject_right(operation, subject)


_WRITES: Final = _on_subject(Operation.WRITE)
_DELETES: Final = _on_subject(Operation.DELETE)
_CONFIGURES: Final = _on_subject(Operation.ALTER_CONFIGS)
_ROUTES: Final[dict[str, dict[str, tuple[Callable[..., Any], _Rule]]]] = {
    "schemas": {"GET": (_Call.schemas, _any_login)},
    "schemas/types": {"GET": (lambda _: TYPES, _any_login)},
    "schemas/ids/*": {"GET": (_Call.schema, _sees_schema)},
    "schemas/ids/*/schema": {"GET": (_Call.schema_text, _sees_schema)},
    "schemas/ids/*/subjects": {"GET": (_Call.schema_subjects, _sees_schema)},
    "schemas/ids/*/versions": {"GET": (_Call.schema_versions, _sees_schema)},
    "subjects": {"GET": (_Call.subjects, _any_login)},
    "subjects/*": {
        "POST": (_Call.look_up, _sees_subject),
        "DELETE": (_Call.delete_subject, _DELETES),
    },
    "subjects/*/versions": {
        "GET": (_Call.versions, _sees_subject),
        "POST": (_Call.register, _WRITES),
    },
    "subjects/*/versions/*": {
        "GET": (_Call.version, _sees_subject),
        "DELETE": (_Call.delete_version, _DELETES),
    },
    "subjects/*/versions/*/schema": {"GET": (_Call.version_text, _sees_subject)},
    "subjects/*/versions/*/referencedby": {"GET": (_Call.referenced_by, _sees_subject)},
    "compatibility/subjects/*/versions": {"POST": (_Call.compatibility, _sees_subject)},
    "compatibility/subjects/*/versions/*": {"POST": (_Call.compatibility, _sees_subject)},
    **{
        f"config{rest}": {
            "GET": (_Call.level, _sees_subject),
            "PUT": (_Call.set_level, _CONFIGURES),
            "DELETE": (_Call.delete_level, _CONFIGURES),
        }
        for rest in ("", "/*")
    },
    **{
        f"mode{rest}": {
            "GET": (_Call.mode, _sees_subject),
            "PUT": (_Call.set_mode, _sets_mode),
            "DELETE": (_Call.delete_mode, _sets_mode),
        }
        for rest in ("", "/*")
    },
    "contexts": {"GET": (lambda _: ["."], _any_login)},
}
_PATTERNS: Final = {re.compile(f"/{path.replace('*', '([^/]+)')}/?"): path for path in _ROUTES}


class RegistryApp:
    """The ASGI app that serves the schema registry's REST API.

    It matches the raw path, because a subject may hold an encoded slash.
    """

    def __init__(self, store: Store, *, may_change: bool = True) -> None:
        self._store = store
        self._may_change = may_change

    def routes(self) -> list[BaseRoute]:
        """The registry's routes, for a port that has other routes too."""
        return [
            Route(f"/{prefix}{rest}", self) for prefix in PREFIXES for rest in ("", "/{_:path}")
        ]

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        request = Request(scope, receive)
        try:
            handle, rule, arguments = _handler(
                request.method, scope["raw_path"].decode(errors="replace")
            )
            is_change = request.method in ("PUT", "DELETE") or handle is _Call.register
            if is_change and not self._may_change:
                reason = "this port is open to the network, and takes changes only with FLOWLOG_HTTP_TOKEN set"
                raise RefusedError(403, reason)
            caller = caller_of(scope)
            call = _Call(self._store, request.query_params, await _body(request), caller)
            await caller.admit(lambda _: rule(call, *arguments), {})
            detail = f"{request.method} {scope['path']}?{request.query_params}".rstrip("?")
            with caller.auditing("registry", detail) if is_change else nullcontext():
                answer = await caller.in_thread(lambda: handle(call, *arguments))
            response = answer if isinstance(answer, Response) else _json(answer)
        except (FlowlogError, InvalidSchemaError) as error:
            response = _failure(error)
        await response(scope, receive, send)


def _handler(method: str, path: str) -> tuple[Callable[..., Any], _Rule, list[str]]:
    for pattern, route in _PATTERNS.items():
        if found := pattern.fullmatch(path):
            if (entry := _ROUTES[route].get(method)) is None:
                raise RefusedError(405, f"this path takes {', '.join(_ROUTES[route])}")
            return *entry, [unquote(part) for part in found.groups()]
    raise RefusedError(404, "the registry has no such path")


async def _body(request: Request) -> bytes:
    body = bytearray()
    async for chunk in request.stream():
        body += chunk
        if len(body) > BODY_BYTES_MAX:
            raise RefusedError(Refusal.TOO_LARGE, f"a request has at most {BODY_BYTES_MAX} bytes")
    return bytes(body)


def _failure(error: Exception) -> Response:
    number = int(Refusal.STORE_FAILED)
    message = str(error)
    if isinstance(error, RefusedError):
        number = error.number
    elif isinstance(error, DeniedError):
        number = Refusal.DENIED
        message = f"{error}; {error.hint}"
    elif isinstance(error, InvalidSchemaError):
        number = Refusal.INVALID_SCHEMA
        message = f"the schema is not valid: {error}"
    elif isinstance(error, MissingExtraError):
        number = Refusal.NOT_INSTALLED
        message = f"{error}; on the broker: {error.hint}"
    else:
        log.warning("the schema registry cannot answer: %s", error, extra=RARELY)
    return _json({"error_code": int(number), "message": message}, int(str(int(number))[:3]))


def _json(answer: Any, status: int = 200) -> Response:
    return Response(msgspec.json.encode(answer), status, media_type=MEDIA_TYPE)


def _number(text: str) -> int:
    if not re.fullmatch(r"-?[0-9]{1,10}", text):
        raise RefusedError(Refusal.BAD_REQUEST, f"{text[:50]!r} is not a number")
    return int(text)


def _version(text: str) -> int:
    """The version that a path names; -1 for the latest."""
    if text in ("latest", "-1"):
        return -1
    if not re.fullmatch(r"[1-9][0-9]{0,9}", text):
        raise RefusedError(Refusal.INVALID_VERSION, 'a version is a number from 1, or "latest"')
    return int(text)
