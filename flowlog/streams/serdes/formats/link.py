"""An app's access to its schema registry: the one that it names, or one in memory during tests."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from flowlog.base.extras import MissingExtraError
from flowlog.errors import ConfigError
from flowlog.registry.errors import InvalidSchemaError, RegistryError
from flowlog.registry.schemas import Resolved, Schema, SchemaType, resolve
from flowlog.registry.types import parse

if TYPE_CHECKING:
    from flowlog.config.sections import HttpSettings
    from flowlog.registry.client import Registry


class MemoryRegistry:
    """The schema registry of `app.test()`.

    It takes every schema, and a schema's version is its id.
    """

    def __init__(self) -> None:
        self._schemas: list[Schema] = []

    def schema(self, schema_id: int) -> Resolved:
        if not 0 < schema_id <= len(self._schemas):
            raise ValueError(f"the registry has no schema with the id {schema_id}")
        return resolve(
            self._schemas[schema_id - 1], lambda reference: self._schemas[reference.version - 1]
        )

    def register(self, subject: str, schema: Schema, *, may_add: bool = True) -> int:
        if schema not in self._schemas:
            self._schemas.append(schema)
        return self._schemas.index(schema) + 1

    def version_of(self, subject: str, schema: Schema) -> int:
        return self.register(subject, schema)


type AnyRegistry = Registry | MemoryRegistry


class RegistryLink:
    """A lazy reference to an app's schema registry, which tests can replace with one in memory.

    `current` is None until the registry is first needed: the environment is read then.
    """

    def __init__(self, given: str | Registry | None) -> None:
        """Raises ConfigError for anything but a URL or a registry."""
        self.current: AnyRegistry | None = None
        self._given = given
        self._access: HttpSettings | None = None
        if given is not None:
            from flowlog.registry.client import Registry

            if not isinstance(given, str | Registry):
                raise ConfigError(f"registry={given!r}", hint="a URL, or fl.Registry(...)")
            self.current = Registry(given) if isinstance(given, str) else given

    def __getstate__(self) -> dict[str, Any]:
        """The cluster login stays in this process. A worker's process sets its own."""
        return vars(self if self._access is None else RegistryLink(self._given))

    def use_cluster_login(self, access: HttpSettings) -> None:
        """Log in to a registry that is named by a URL as to the cluster.

        The first login stays, because a worker may be using it.
        """
        is_url = isinstance(self._given, str | None) and not isinstance(
            self.current, MemoryRegistry
        )
        has_login = access.cluster_login or access.has_personal_logins
        if is_url and has_login and self._access is None:
            self._access = access
            self.current = None

    def get(self) -> AnyRegistry:
        """The registry to use. Raises RegistryError if none is named."""
        from flowlog.registry.client import VARIABLE, named_registry

        url = self._given if isinstance(self._given, str) else None
        try:
            self.current = self.current or named_registry(url, access=self._access)
        except ConfigError as error:
            raise RegistryError(str(error), code="REGISTRY_MISSING", hint=error.hint) from None
        if self.current is None:
            raise RegistryError(
                "the app has a format that needs a schema registry, and names none",
                code="REGISTRY_MISSING",
                hint=f"set {VARIABLE}, or pass fl.App(..., registry=URL)",
            )
        return self.current

    @contextmanager
    def in_memory(self, memory: MemoryRegistry | None = None) -> Iterator[None]:
        """Use a registry in memory in place of the real one, within the block."""
        before = self.current
        self.current = memory or MemoryRegistry()
        try:
            yield
        finally:
            self.current = before


def writer_schema(registry: AnyRegistry, schema_id: int, kind: SchemaType) -> Any:
    """The `Parsed` schema that a record names.

    Raises:
        ValueError: the record is bad: there is no such schema of that type.
        RegistryError: the schema cannot be had, or cannot be read here.
    """
    if (source := registry.schema(schema_id)).type != kind:
        raise ValueError(f"schema {schema_id} is of type {source.type}, not {kind}")
    try:
        return parse(source)
    except (InvalidSchemaError, MissingExtraError, OSError) as error:
        raise RegistryError(
            f"schema {schema_id} of the registry cannot be read: {error}",
            code="REGISTRY_MISSING",
            hint=getattr(error, "hint", ""),
        ) from None


class Cached[T]:
    """A cache of objects (`T`) that a serde derives from the schema registry.

    An example is a decoder per schema id.

    Another registry starts afresh.
    """

    def __init__(self, link: RegistryLink, make: Callable[[AnyRegistry, Any], T]) -> None:
        self._link = link
        self._make = make
        self._registry: AnyRegistry | None = None
        self._made: dict[Any, T] = {}

    def __reduce__(self) -> tuple[Any, ...]:
        """Compiled schemas cannot be sent to worker processes."""
        return Cached, (self._link, self._make)

    def __call__(self, key: Any = None) -> T:
        if self._registry is not self._link.current or key not in self._made:
            registry = self._link.get()
            if registry is not self._registry:
                self._made = {}
                self._registry = registry
            self._made[key] = self._make(registry, key)
        return self._made[key]
