"""SQL queries: the topics and tables that the names in a statement stand for."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from contextlib import ExitStack
from dataclasses import dataclass, field
from difflib import get_close_matches
from functools import cache, cached_property
from typing import Final

import duckdb

from flowlog.client.access.people import Actor
from flowlog.client.cluster import Cluster
from flowlog.client.errors import NOT_ALLOWED
from flowlog.errors import FlowlogError
from flowlog.frames.app_table import AppTable
from flowlog.frames.known import KnownTopics
from flowlog.frames.published import PublishedTypes
from flowlog.frames.records import TopicOptions
from flowlog.frames.source import Source, Watch
from flowlog.frames.table_requests import TableRequests
from flowlog.frames.topics import TopicSource, open_topics
from flowlog.registry.display import Decoder
from flowlog.streams.activity.rights import table_right
from flowlog.streams.topology.graph.names import TYPES_SUFFIX, changelog_topic, name_and_version

MAIN: Final = "main"
Place = tuple[str, str]
"""A schema and a name in DuckDB. An app is a schema."""

_PLAIN: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
_NEEDS_WORKER: Final = (
    "SHOW TABLES lists them; the tables of an app need a running worker, and with ACLs"
    " Describe on its group and its input topics, and after a rebuild Read on its topic of versions"
)
_WHERE: Final = re.compile(r"(?i)\bwhere\b")
_DOTTED: Final = re.compile(r'"([\w-]*\.[\w.-]*)"')


def quoted(*names: str) -> str:
    """A name in SQL, with its schema if there are two."""
    return ".".join('"{}"'.format(name.replace('"', '""')) for name in names)


def as_typed(*names: str) -> str:
    """Like `quoted`, without the quotes that plain names do not need."""
    return ".".join(
        name if _PLAIN.fullmatch(name) and name.lower() not in keywords() else quoted(name)
        for name in names
    )


@cache
def keywords() -> frozenset[str]:
    """The words that need quotes as names, in lower case."""
    with duckdb.connect() as connection:
        words = connection.execute("from duckdb_keywords()").fetchall()
    return frozenset(word for word, kind, *_ in words if kind in ("reserved", "type_function"))


@dataclass(frozen=True, slots=True)
class Decoding:
    """The options for decoding topics: each topic's own, or else the common ones."""

    common: TopicOptions = field(default_factory=TopicOptions)
    by_topic: Mapping[str, TopicOptions] = field(default_factory=dict)
    registry: str | None = None


class Catalog:
    """The topics and tables that one statement reads.

    Each is opened when DuckDB first reports its name as unknown.
    """

    def __init__(
        self,
        cluster: Cluster,
        decoding: Decoding,
        schemas: Decoder,
        stack: ExitStack,
        watch: Watch,
        actor: Actor,
        known: KnownTopics,
    ) -> None:
        self._actor = actor
        self._known = known
        self.sources: dict[Place, Source] = {}
        self._cluster = cluster
        self._decoding = decoding
        self._schemas = schemas
        self._stack = stack
        self._watch = watch
        self._published = PublishedTypes(cluster, known)
        self._copies: dict[Place, AppTable] = {}

    @cached_property
    def topic_names(self) -> tuple[str, ...]:
        return self._cluster.topic_names()

    @cached_property
    def _apps(self) -> tuple[dict[Place, tuple[str, str]], dict[str, str]]:
        from flowlog.frames.table_finding import find_tables

        return find_tables(self._cluster)

    @property
    def _workers(self) -> dict[Place, tuple[str, str]]:
        return self._apps[0]

    @property
    def topics(self) -> list[TopicSource]:
        """The topics that are open."""
        return [source for source in self.sources.values() if isinstance(source, TopicSource)]

    def names(self) -> dict[str, str]:
        """Whether it is a topic or a table, for each name as it is typed. None is internal."""
        return {
            (as_typed(place[1]) if kind == "topic" else as_typed(*place)): kind
            for place, kind in self.places().items()
        }

    def places(self) -> dict[Place, str]:
        """Like `names`, by schema and name."""
        topics = {
            (MAIN, name): "topic"
            for name in self.topic_names
            if name[0] != "_" and not name.endswith(TYPES_SUFFIX)
        }
        return topics | {
            place: "table"
            for place, (app, _) in sorted(self._workers.items())
            if self._actor.has(table_right(app, place[1]))
        }

    def running_tables(self) -> list[Place]:
        """The tables of the apps that run, also those that the actor may not read."""
        return list(self._workers)

    def table_named_like(self, topic: str) -> str:
        """An app's table that has the topic's name, as it is typed; "" if there is none."""
        apps = self._published.apps_with_table(topic)
        return as_typed(name_and_version(apps[0]).name, topic) if apps else ""

    def forget_tables(self) -> bool:
        """Have the tables of apps read again. Returns whether there were any."""
        had_tables = bool(self._copies)
        self.sources = {(MAIN, topic.name): topic for topic in self.topics}
        self._copies.clear()
        self._stack.close()
        vars(self).pop("_apps", None)
        return had_tables

    def read_whole_tables(self) -> bool:
        """Give the tables the columns of all their rows. Returns whether any lacked rows."""
        partial = [copy for copy in self._copies.values() if not copy.is_whole]
        for table in partial:
            table.read_whole()
        return bool(partial)

    def sample_both_ends(self) -> bool:
        """Returns whether a topic had only the columns of its last records."""
        return bool([topic for topic in self.topics if topic.sample_both_ends()])

    def open_dotted(self, text: str) -> None:
        """Open topics such as "orders.json", which DuckDB would take for files."""
        for name in dict.fromkeys(_DOTTED.findall(text)):
            if name in self.topic_names:
                self._open_topic(name, text)

    def open(self, schema: str | None, name: str, text: str) -> None:
        """Open one more source that may be the missing one.

        Args:
            schema: None if DuckDB has it, and so does not name it.
            text: the statement.

        Raises:
            FlowlogError: there is none, or several.
        """
        apps = [app for app, _ in self.sources if app != MAIN] if schema is None else [schema]
        for place in self._tables(name, apps) if apps else ():
            if place not in self.sources:
                return self._open_table(place, place)
        if schema is not None or any(_same(place, (MAIN, name)) for place in self.sources):
            raise self._missing(schema, name)
        topics = [topic for topic in self.topic_names if topic.lower() == name.lower()]
        if name in topics or len(topics) == 1:
            return self._open_topic(name if name in topics else topics[0], text)
        tables = [] if topics else self._tables(name, None)
        tables = [
            candidate for candidate in tables if name_and_version(candidate[0]).version == 1
        ] or tables
        if len(tables) == 1:
            return self._open_table((MAIN, name), tables[0])
        if meanings := [*map(as_typed, topics), *(as_typed(*candidate) for candidate in tables)]:
            raise FlowlogError(f"{name} could be {' or '.join(meanings)}", code="SQL_ERROR")
        raise self._missing(None, name)

    def _tables(self, name: str, apps: Iterable[str] | None) -> list[Place]:
        return [
            place
            for place in self._workers
            if any(_same(place, (app, name)) for app in ([place[0]] if apps is None else apps))
        ]

    def _open_topic(self, name: str, text: str) -> None:
        for twin in self.topic_names:
            is_twin = twin != name and twin.lower() == name.lower()
            if is_twin and re.search(rf"(?<![\w.-]){re.escape(twin)}(?![\w-])", text):
                raise FlowlogError(
                    f"one statement cannot name both {name} and {twin}: SQL ignores case",
                    code="SQL_ERROR",
                )
        options = {name: self._decoding.by_topic.get(name, self._decoding.common)}
        known = self._known if _WHERE.search(text) else None
        opened = open_topics(
            self._cluster, options, self._schemas, self._watch, self._published, known
        )
        if name.endswith("-repartition"):
            self._watch.warnings[f"trimmed {name}"] = (
                f"{name} is a repartition topic: its app deletes the records that it has processed"
            )
        elif name.endswith("-changelog"):
            self._watch.warnings[f"changelog {name}"] = (
                f"{name} is a changelog: it has stored states, also earlier ones. For the current"
                " rows, query its table as APP.TABLE; SHOW TABLES lists the tables"
            )
        self.sources[MAIN, name] = opened[name]

    def _open_table(self, place: Place, table: Place) -> None:
        if table not in self._copies:
            app, address = self._workers[table]
            self._actor.require(table_right(app, table[1]))
            requests = TableRequests(self._cluster, address, table[1], self._watch)
            self._copies[table] = AppTable(requests, self._stack, self._watch)
        self.sources[place] = self._copies[table]

    def _view_without_table(self, app: str | None, name: str) -> FlowlogError | None:
        """A view with windows is known by their changelog, also if it is a stream or has no worker."""
        changelog = re.compile(rf"(?i)(.+)-({re.escape(name)})-windows-\d+-changelog")
        for found in filter(None, map(changelog.fullmatch, self.topic_names)):
            owner = name_and_version(found[1]).name
            view = found[2]
            if app is not None and app.lower() != owner.lower():
                continue
            is_table = changelog_topic(found[1], view) in self.topic_names
            return FlowlogError(
                f"view {as_typed(owner, view)} "
                + ("has no worker that answers" if is_table else "is a stream, and not a table"),
                code="SQL_ERROR",
                hint=self._apps[1].get(owner, _NEEDS_WORKER)
                if is_table
                else 'declare it with emit="update", or write it to a topic with .to("NAME") and query that',
            )
        return None

    def _missing(self, app: str | None, name: str) -> FlowlogError:
        if refusal := self._view_without_table(app, name):
            return refusal
        if app is not None:
            name = f"{app}.{name}"
        elif (refusal := self._cluster.missing(name, ())).code == NOT_ALLOWED:
            return refusal
        known = {
            topic: as_typed(topic) for topic in self.topic_names if not topic.endswith("-changelog")
        }
        for place in self._workers:
            known |= dict.fromkeys((place[1], ".".join(place)), as_typed(*place))
        hints = [f"did you mean {known[close]}?" for close in get_close_matches(name, known, n=1)]
        hints += [
            f"the worker of {app_name} cannot be asked for its tables: {problem}"
            for app_name, problem in self._apps[1].items()
            if app is None or app_name.lower() == app.lower()
        ][:1]
        running = {*self._apps[1], *(app_name for app_name, _ in self._workers)}
        if app is not None and app.lower() not in map(str.lower, running):
            hints.append(_NEEDS_WORKER)
        return FlowlogError(
            f"there is no topic or table {name!r}",
            code="SQL_ERROR",
            hint="; ".join(reversed(hints)) or _NEEDS_WORKER,
        )


def _same(first: Place, second: Place) -> bool:
    return [part.lower() for part in first] == [part.lower() for part in second]
