"""Keeps a table's sink from writing rows that its code would misread, or that were erased.

An *erasure* is the removal of one key's data by `flowlog app forget`.
"""

from __future__ import annotations

from typing import Any

from flowlog.streams.connectors.protocols import ConnectorError
from flowlog.streams.control.logs.app_logs import VersionLog, read_definitions
from flowlog.streams.control.logs.erasure_log import ErasureLog
from flowlog.streams.ports import Admin
from flowlog.streams.stored.erasures import Erasure
from flowlog.streams.topology.graph.connectors import DeclaredSink
from flowlog.streams.topology.graph.names import application_id
from flowlog.streams.topology.graph.nodes import StoreNode
from flowlog.streams.topology.graph.sink_rows import MIGRATED_HEADER, migrated_headers
from flowlog.streams.topology.upkeep.row_paths import row_types


class TableRowGuard:
    """A guard that checks the rows of a table during one run of its sink.

    A sink goes back in its topic only when a run begins.
    """

    def __init__(self, admin: Admin, sink: DeclaredSink, table: StoreNode, topic_id: str) -> None:
        self._admin = admin
        self._app = sink.app
        self._table = table
        self._known_headers = set(migrated_headers(table))
        self._window_bytes = sink.node.window_bytes if sink.node else 0
        self._sink = sink
        self._topic_id = topic_id
        self._erasures = ErasureLog(admin, sink.app)
        self.erased: dict[bytes, dict[int, int]] = {}
        """By key, the topic's end offsets at its last erasure."""
        self.read_erasures()

    def read_erasures(self) -> None:
        for request, ends in self._erasures.read().cuts_in(self._sink.topic.name, self._topic_id):
            if self._sink.is_table and (key := _erased_key(self._table, request)):
                self.erased[key] = ends

    def is_erased(self, message: Any) -> bool:
        """Whether the message's key was erased after it was written.

        No delete follows the row of a window that had expired before its key was erased.
        """
        ends = self.erased.get((message.key() or b"")[: -self._window_bytes or None], {})
        return bool(message.offset() < ends.get(message.partition(), 0))

    def check_type(self, newest: Any) -> None:
        """Raises ConnectorError if other workers have migrated the rows that end with this message."""
        headers = {header for header in newest.headers() or () if header[0] == MIGRATED_HEADER}
        if headers <= self._known_headers:
            return
        live = application_id(self._app, VersionLog(self._admin, self._app).refresh().live)
        definitions = read_definitions(self._admin, live)
        if definitions:
            last = definitions[-1]
            for name, type_id in row_types(self._table):
                if name in last.stores and type_id in last.stores[name].retired:
                    raise ConnectorError(
                        f"table {name} was migrated from the type that this code has",
                        hint="restart this worker with the new code",
                    )
        self._known_headers |= headers  # The code has dropped a migration that is complete.


def _erased_key(table: StoreNode, request: Erasure) -> bytes | None:
    """The key that an erasure removes from this table, if any.

    A join of windows may keep the key's rows unless both of its tables have lost them.
    """
    if table.name in request.tables or table.window_of_rows is None:
        return request.tables.get(table.name)
    keys = {_erased_key(parent, request) for parent in table.tables_read}
    return keys.pop() if len(keys) == 1 else None
