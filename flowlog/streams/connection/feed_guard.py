"""Ends a subscription (feed) to a table or ranking if the subscriber's code does not fit the app.

That code may be older or newer than the version that runs. A table's feed reads the changelog of the
version that is live at its start, and ends with that version: the next one has recomputed the rows.

A table's feed reads the definition log, because compaction could remove a mark in the changelog.

The *definition log* is a topic that records what the stored state depends on in the app's code.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from concurrent.futures import wait
from typing import Any, Final

from flowlog.client.errors import NOT_ALLOWED, ClientError, is_transient
from flowlog.streams.control.logs.control_log import ControlLog
from flowlog.streams.control.logs.stored_views import with_stored_plans
from flowlog.streams.errors import NotHereError, StateError
from flowlog.streams.queries.live_tables import LiveTables
from flowlog.streams.queries.local import ReadOptions
from flowlog.streams.queries.reading import naming_versions
from flowlog.streams.queries.table_listing import window_in
from flowlog.streams.queries.version_tables import OtherVersionTables, VersionTables
from flowlog.streams.topology.graph import wiring
from flowlog.streams.topology.graph.names import definition_topic, name_and_version
from flowlog.streams.topology.graph.nodes import StoreNode
from flowlog.streams.topology.identity.definition import Definition, StoreDefinition, define
from flowlog.streams.topology.upkeep.row_paths import row_types, table_and_parents

from .connection import Connection
from .following import POLL_S

log: Final = logging.getLogger("flowlog.streams.connection")

_INPUT_FACTS: Final = (
    wiring.Input,
    wiring.EmitsEvery,
    wiring.ClosesAfter,
    wiring.ViewSql,
    wiring.ExactRounding,
    wiring.Gathered,
)
"""The facts that say how a table's rows are computed or emitted, and not how they are stored."""


class FeedGuard:
    """A check that a feed's code fits the live version and its row types.

    One thread uses it at a time.
    """

    def __init__(self, connection: Connection, service: LiveTables, table: StoreNode) -> None:
        self._connection = connection
        self._service = service
        self._table = table
        self._types = row_types(table)
        self._tables: VersionTables | None = None
        self._definitions = self._definition_log(connection.topology.app)

    def find_live_version(self) -> str:
        """Choose the version that the feed reads, and return its application id.

        Raises:
            StateError: it has run without the table, or with rows that do not fit the code.
        """
        tables = self._tables = self._service.tables_of(self._service.versions.current())
        self._definitions = self._definition_log(tables.live.app)
        if isinstance(tables, OtherVersionTables) and self._connection.admin.positions(
            tables.live.app
        ):
            self._service.on_live(
                ReadOptions(), lambda live, options: live.prepare(self._table.name, options)
            )
        return tables.live.app

    def check_start(self) -> None:
        """Raises StateError if the stored rows have a later type than the code, or an earlier one."""
        if isinstance(self._tables, OtherVersionTables):
            with naming_versions(self._service, ClientError, NotHereError):
                self._check_other_version(self._tables)
            return
        self.check_types()
        tables = table_and_parents(self._table)
        topology = self._connection.topology
        wanted = {table.name: table.migrations[-1].id for table in tables if table.migrations}
        if not (wanted and self._types):
            return
        positions = self._connection.admin.positions(topology.app)
        known = {definition.id: definition for definition in self._definitions.read().entries}
        sources = with_stored_plans(self._connection.admin, topology).source_topics()
        for last in (position for (topic, _), position in positions.items() if topic in sources):
            used = last.definition
            stores = (known.get(used, Definition()) if isinstance(used, str) else used).stores
            for name in wanted.keys() & stores.keys() & set(last.stores):
                if wanted[name] not in stores[name].retired or any(
                    scan.table == name for scan in last.scans
                ):
                    raise StateError(
                        f"the workers have not finished converting or passing on the rows of {name}",
                        code="STATE_TYPE_CHANGED",
                        hint="run them with this code, wait for app.caught_up(), and start the feed again",
                    )

    def check_types(self, *, waits: bool = True) -> None:
        """Raises StateError if the rows that have arrived so far may be of a later type.

        A worker records its definition before it migrates a row.
        """
        self._read_definitions(waits=waits)
        for name, type_id in self._types:
            stores = [
                definition.stores[name]
                for definition in self._definitions.entries
                if name in definition.stores
            ]
            own = [store for store in stores if store.type_id == type_id]
            retired = set(stores[-1].retired if stores else ())
            if type_id in retired or (own and retired.difference(own[-1].retired)):
                raise StateError(
                    f"table {name} was migrated from the type that this code has"
                    + self._service.version_note(),
                    code="STATE_TYPE_CHANGED",
                    hint="restart this program with the new code",
                )

    def check_ranking(self) -> None:
        """Like `check_types`, for a ranking. The queries of another version check the types themselves."""
        if not self._service.version_note():
            self.check_types(waits=False)

    def check_version(self) -> None:
        """Raises StateError soon after a switch, which leaves the changelog idle. It does not block."""
        assert self._tables is not None
        before = self._tables.live
        live = self._service.versions.last_known()
        if live is not None and live != before:
            name, version = name_and_version(live.app)
            raise StateError(
                f"version {version} of {name} has taken over from version"
                f" {name_and_version(before.app).version}, and has its own rows of table {self._table.name}",
                code="APP_REPLACED",
                hint="start the feed again, with snapshot=True; it then follows the live version",
            )

    def _check_other_version(self, tables: OtherVersionTables) -> None:
        """A changelog has the stored states, so their form must be the code's too."""
        node = self._table
        name = self._table.name
        graph = tables.listing_with(name, ReadOptions()).graph
        entries = [entry for entry in self._definitions.read().entries if entry.id]
        stores = entries[-1].stores if entries else {}
        own = define(self._connection.topology, {}).stores[name]
        if name not in stores or _stored_form(node, stores[name], graph) != _stored_form(
            node, own, tables.own_graph
        ):
            raise tables.misfit_error(
                f"the changes of table {name}",
                "they are stored by another kind of step, or with other columns or windows",
            )
        positions = self._connection.admin.positions(tables.live.app).values()
        if any(scan.migration for position in positions for scan in position.scans):
            raise tables.misfit_error(f"the changes of table {name}", "a migration is under way")
        # The code does not know which tables this one is computed from there.
        self._types = frozenset(
            (name, store.type_id) for name, store in stores.items() if store.type
        )

    def _definition_log(self, app: str) -> ControlLog[Definition]:
        admin = self._connection.admin
        return ControlLog(admin, definition_topic(app), Definition, refuses_hidden=True)

    def _read_definitions(self, *, waits: bool) -> None:
        """Read the definition log to its end. `waits`: whether to wait for a cluster that is away."""
        while self._types:
            try:
                self._definitions.read()
            except ClientError as error:
                if error.code == NOT_ALLOWED:
                    log.warning(
                        "a feed of %s cannot notice a migration: %s", self._table.name, error
                    )
                    self._types = frozenset()
                elif not is_transient(error):
                    raise
                if not waits:
                    return
                wait([self._connection.closed], POLL_S)
                self._connection.check_open()
            else:
                return


def guard_of(connection: Connection | None, table: StoreNode) -> FeedGuard | None:
    """The guard of a feed; None in a test, which runs the subscriber's own code."""
    if connection is None or not isinstance(connection.queries, LiveTables):
        return None
    return FeedGuard(connection, connection.queries, table)


def _stored_form(node: StoreNode, store: StoreDefinition, graph: Mapping[str, Any]) -> object:
    """All that decides how one version's changelog is decoded, apart from the type of its rows.

    Panes and sessions are merged by the feed, which has to close them when the table does.
    """
    steps = (step for part in graph["sub_topologies"] for step in part["steps"])
    kinds = {step["kind"].replace("count", "fold") for step in steps if step["store"] == node.name}
    window = window_in(graph, node.name)
    facts = set(store.wiring)
    if node.panes is None and node.layout.log_form is None:
        window.pop("grace_ms", None)
        facts = {text for text in facts if not any(_is_fact(fact, text) for fact in _INPUT_FACTS)}
    return kinds, window, facts, store.columns, "+lists" in store.form


def _is_fact(kind: type[wiring.Fact], text: str) -> bool:
    return text == kind.form or bool(kind.fields_in(text))
