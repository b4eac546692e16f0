"""Schema registry: lists subjects and their versions, for the web console.

It asks the registry at `FLOWLOG_REGISTRY`, or else reads the cluster's topic of schemas.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from contextlib import closing, contextmanager
from typing import Any, Final

from flowlog.acls import Operation
from flowlog.client.access.people import Actor
from flowlog.client.cluster import Cluster

from .client import Registry, get_from, named_registry, subject_path
from .errors import RefusedError
from .server.rights import of_own_topics, subject_right, visible_subjects
from .server.state import Version
from .server.store import Store

LATEST: Final = -1


class StoredSubjects:
    """The subjects in the cluster's topic of schemas. Deleted versions are left out."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._latest = store.read(
            lambda state: {version.subject: version for version in state.all_versions()}
        )

    def subjects(self) -> list[str]:
        return sorted(self._latest)

    def visible(self, actor: Actor, subjects: Collection[str]) -> set[str]:
        """The subjects among these that the actor may see. The other methods check no rights."""
        return visible_subjects(actor, self._store, subjects)

    def versions(self, subject: str) -> list[int]:
        return [
            version.version for version in self._store.read(lambda state: state.existing(subject))
        ]

    def version(self, subject: str, number: int) -> Version:
        if number == LATEST and subject in self._latest:
            return self._latest[subject]
        return self._store.read(lambda state: state.version(subject, number))

    def level(self, subject: str) -> str | None:
        """The compatibility level that applies."""
        return self._store.read(lambda state: state.level(subject))


class RemoteSubjects:
    """The subjects of a registry, from its REST API. The methods are those of `StoredSubjects`."""

    def __init__(self, registry: Registry) -> None:
        self._registry = registry

    def subjects(self) -> list[str]:
        return sorted(get_from(self._registry, "/subjects", list[str]))

    def visible(self, actor: Actor, subjects: Collection[str]) -> set[str]:
        """The subjects among these that the actor may see.

        The registry may see the process's login, so the actor's topics decide here too.
        """
        sees_all = actor.has(subject_right(Operation.READ, None))
        return set(subjects) if sees_all else of_own_topics(actor, subjects)

    def versions(self, subject: str) -> list[int]:
        return sorted(get_from(self._registry, f"{subject_path(subject)}/versions", list[int]))

    def version(self, subject: str, number: int) -> Version:
        name = "latest" if number == LATEST else number
        return get_from(self._registry, f"{subject_path(subject)}/versions/{name}", Version)

    def level(self, subject: str) -> str | None:
        """The compatibility level that applies.

        None if the registry refuses: reading settings may be a right of its own.
        """
        path = f"{subject_path(subject, 'config')}?defaultToGlobal=true"
        try:
            return get_from(self._registry, path, dict[str, Any]).get("compatibilityLevel")
        except RefusedError:
            return None


@contextmanager
def open_subjects(
    cluster: Cluster, store: Store | None
) -> Iterator[StoredSubjects | RemoteSubjects]:
    """The registry at `FLOWLOG_REGISTRY`, else `store`, else the cluster's. Calls raise `FlowlogError`."""
    if registry := named_registry(timeout_s=cluster.timeout_s, access=cluster.settings.http):
        yield RemoteSubjects(registry)
    elif store is not None:
        yield StoredSubjects(store)
    else:
        with closing(Store(cluster)) as own:
            yield StoredSubjects(own)
