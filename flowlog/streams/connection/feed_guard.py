"""Ends a subscription (feed) to a table or ranking if the subscriber's code does not fit the app.

That code may be older or newer than the version that runs.

A table's feed reads the definition log, because compaction could remove a mark in the changelog.

The *definition log* is a topic that records what the stored state depends on in the app's code.
"""

from __future__ import annotations

import logging
import time
from concurrent.futures import Future, wait
from typing import Final

from flowlog.base.background import in_background
from flowlog.client.errors import NOT_ALLOWED, ClientError, is_transient
from flowlog.streams.control.logs.app_logs import VersionLog
from flowlog.streams.control.logs.control_log import LOOK_S, ControlLog
from flowlog.streams.control.logs.stored_views import with_view_plans
from flowlog.streams.errors import StateError
from flowlog.streams.stored.versions import Versions, role_of
from flowlog.streams.topology.graph.names import definition_topic, name_and_version
from flowlog.streams.topology.graph.nodes import StoreNode
from flowlog.streams.topology.identity.definition import Definition
from flowlog.streams.topology.upkeep.row_paths import row_types, table_and_parents

from .connection import Connection
from .following import POLL_S

log: Final = logging.getLogger("flowlog.streams.connection")


class FeedGuard:
    """A check that a feed's code fits the live version and its row types.

    One thread uses it at a time.
    """

    def __init__(self, connection: Connection, table: StoreNode) -> None:
        self._connection, self._table, self._types = connection, table, row_types(table)
        admin, app = connection.admin, connection.topology.app
        self._name, self._version = name_and_version(app)
        self._definitions = ControlLog(
            admin, definition_topic(app), Definition, refuses_hidden=True
        )
        self._versions = VersionLog(admin, self._name)
        self._asking: Future[Versions] | None = None
        self._next_ask_s = 0.0

    def check_start(self) -> None:
        """Raises StateError if the stored rows have a later type than the code, or an earlier one."""
        self.check_types()
        tables = table_and_parents(self._table)
        topology = self._connection.topology
        wanted = {table.name: table.migrations[-1].id for table in tables if table.migrations}
        if not (wanted and self._types):
            return
        positions = self._connection.admin.positions(topology.app)
        known = {definition.id: definition for definition in self._definitions.read().entries}
        sources = with_view_plans(self._connection.admin, topology).source_topics()
        for last in (position for (topic, _), position in positions.items() if topic in sources):
            used = last.definition
            stores = (known.get(used, Definition()) if isinstance(used, str) else used).stores
            for name in wanted.keys() & stores.keys() & set(last.stores):
                if wanted[name] not in stores[name].retired or any(
                    walk.table == name for walk in last.walks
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
                    f"table {name} was migrated from the type that this code has",
                    code="STATE_TYPE_CHANGED",
                    hint="restart this program with the new code",
                )

    def check_version(self) -> None:
        """Raises StateError soon after a switch, which leaves the changelog idle. It does not block."""
        if self._asking is None:
            if time.monotonic() >= self._next_ask_s:
                self._asking = in_background(self._versions.refresh, "flowlog-feed-version")
        elif self._asking.done():
            asked, self._asking, self._next_ask_s = self._asking, None, time.monotonic() + LOOK_S
            if asked.exception() is None and not self._versions.is_hidden:
                role_of(self._name, self._version, asked.result())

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
