"""`flowlog sql --listen`: finds the topic or table that a client's name without a schema means."""

from __future__ import annotations

from collections.abc import Mapping
from functools import cached_property

from flowlog.client.errors import NOT_ALLOWED

from ..catalog import Catalog
from ..session import Session
from .variables import PUBLIC, searched_schemas


class SearchPath:
    """The schemas of a connection's `search_path`, for one statement. Case does not matter."""

    def __init__(self, catalog: Catalog, variables: Mapping[str, str]) -> None:
        self._catalog = catalog
        self._given = searched_schemas(variables["search_path"])

    @cached_property
    def schemas(self) -> list[str]:
        """In order, and spelled as the running apps spell them."""
        if self._given == [PUBLIC]:
            return self._given
        apps = {app.lower(): app for app, _ in self._catalog.running_tables()}
        return [name if name == PUBLIC else apps.get(name.lower(), name) for name in self._given]

    def app_of(self, name: str) -> str | None:
        """The app in which to open this name. None if it means what it does on the default path.

        An app that does not run ends the search, because it may have such a table. Opening the
        table then fails, where a later schema would give other rows than usual.
        """
        if self._given == [PUBLIC]:
            return None
        for schema in self.schemas:
            if schema == PUBLIC:
                if name.lower() in self._topics:
                    return None
            elif (tables := self._tables.get(schema)) is None or name.lower() in tables:
                return schema
        return None if PUBLIC in self.schemas else self.schemas[0]

    @cached_property
    def _topics(self) -> set[str]:
        return set(map(str.lower, self._catalog.topic_names))

    @cached_property
    def _tables(self) -> dict[str, set[str]]:
        by_app: dict[str, set[str]] = {}
        for app, name in self._catalog.running_tables():
            by_app.setdefault(app, set()).add(name.lower())
        return by_app


def may_be_users_table(session: Session, name: str) -> bool:
    """Whether a topic or table has this name, also one that ACLs hide or whose app is stopped."""
    with session.query("select 1") as query:
        catalog = query.catalog
        return (
            name in map(str.lower, catalog.topic_names)
            or any(table.lower() == name for _, table in catalog.running_tables())
            or bool(catalog.table_named_like(name))
            or session.cluster.missing(name, ()).code == NOT_ALLOWED
        )
