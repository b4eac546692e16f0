"""A client's table queries, which go to whichever version of its app is live."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Collection, Iterator, Mapping
from concurrent.futures import Future
from dataclasses import replace
from itertools import chain, islice
from typing import Final

from msgspec import structs

from flowlog.base.background import in_background
from flowlog.client.cluster import Cluster
from flowlog.errors import FlowlogError
from flowlog.streams.errors import NotHereError, StateError
from flowlog.streams.topology.topology import Topology
from flowlog.streams.transports.direct.transport import admin_of
from flowlog.web.client import AccessError

from .client import QueryClient
from .event_history import REFUSED_PAUSE_S
from .local import ReadOptions, no_answer
from .paging import Cursor, Rows
from .query import Page, Query, Row
from .reading import naming_versions
from .remote import RoutedTables
from .version_tables import OtherVersionTables, VersionSwitchedError, VersionTables
from .version_watch import LiveVersion, VersionWatch
from .write_tokens import Write

PAUSE_FACTOR: Final = 20
"""Checks of a worker that does not respond take at most a twentieth of a client's time."""

Placed = Iterator[tuple[Cursor, Row]]
Begin = Callable[[VersionTables, Query, ReadOptions], Rows]
"""Begins a query in one version."""


class LiveTables:
    """The `QueryService` of a program that is no worker. Any thread may use it."""

    def __init__(self, cluster: Cluster, code: Topology) -> None:
        """Nothing connects yet."""
        self.versions = VersionWatch(admin_of(cluster), code.app)
        self.bootstrap = cluster.settings.bootstrap
        self._cluster = cluster
        self._code = code
        self._here = RoutedTables(QueryClient(cluster, code))
        """The service that answers for this process, which has no tasks."""
        self._lock = threading.Lock()
        self._tables: VersionTables | None = None
        self._next_fit_check_s = 0.0

    def tables_of(self, live: LiveVersion) -> VersionTables:
        """The query service for one version. It does not block."""
        if (tables := self._tables) is not None and tables.live == live:
            return tables
        with self._lock:
            if (tables := self._tables) is None or tables.live != live:
                if live.app == self._code.app:
                    host = QueryClient(self._cluster, self._code)
                    tables = VersionTables(host, self.versions, live)
                else:
                    tables = OtherVersionTables(self._cluster, self._code, self.versions, live)
                self._tables = tables
            return tables

    def on_live[T](
        self, options: ReadOptions, read: Callable[[VersionTables, ReadOptions], T]
    ) -> T:
        """Read from the live version. If that fails and another version is live by then, read again."""
        started_s = time.monotonic()
        live = self.versions.last_known() or self.versions.current()
        while True:
            waited_s = options.waited_s + time.monotonic() - started_s
            try:
                with naming_versions(self, NotHereError):
                    return read(self.tables_of(live), replace(options, waited_s=waited_s))
            except FlowlogError as error:
                before = live
                live = self.versions.current()
                if live != before:
                    continue
                if self.versions.is_hidden and isinstance(error, NotHereError):
                    error.add_note(
                        f"the ACLs hide topic {self.versions.topic}, so this program cannot tell"
                        " whether a rebuild has replaced its version; see flowlog acl grant-table"
                    )
                raise

    def is_known_misfit(self, table: str) -> bool:
        """Whether a worker of another, live version has the table with rows that do not fit the code."""
        started_s = time.monotonic()
        if started_s < self._next_fit_check_s:
            return False
        try:
            tables = self.tables_of(self.versions.current())
            if isinstance(tables, OtherVersionTables):
                tables.listing_with(table, ReadOptions(wait_s=0))
        except StateError as error:
            return error.code == "STATE_TYPE_CHANGED"
        except FlowlogError as error:
            # A program that only sends commands may have no way to the workers' ports.
            spent_s = time.monotonic() - started_s
            pause_s = REFUSED_PAUSE_S if isinstance(error, AccessError) else PAUSE_FACTOR * spent_s
            self._next_fit_check_s = time.monotonic() + pause_s
        return False

    def version_note(self) -> str:
        live = self.versions.last_known()
        if live is None or live.app == self._code.app:
            return ""
        return f" ({self.versions.both_versions(live)})"

    def is_being_built(self) -> bool:
        return False

    def now_ms(self) -> int:
        return self._here.now_ms()

    def rows_of(self, global_table: str) -> Mapping[bytes, bytes]:
        return self._here.rows_of(global_table)

    def find_here(self, query: Query) -> Rows:
        return self._here.find_here(query)

    def scan_here(self, query: Query, *, after: Cursor | None = None) -> Rows:
        return self._here.scan_here(query, after=after)

    def find_at_once(self, query: Query) -> Rows:
        raise NotHereError("no task runs here")

    def shows_answers(self, table: str) -> bool:
        tables = self.tables_of(self.versions.last_known() or self.versions.current())
        if isinstance(tables, OtherVersionTables) and not tables.owners.addresses():
            tables.owners.refresh()
        return tables.shows_answers(table)

    def ask_owner(self, table: str, key: bytes, options: ReadOptions) -> Future[Page | None]:
        live = self.versions.last_known()
        try:
            return (
                no_answer() if live is None else self.tables_of(live).ask_owner(table, key, options)
            )
        except FlowlogError:  # `find` raises it too, unless another version is live by now.
            return no_answer()

    def await_write(
        self, write: Write, table: str, keys: Collection[bytes] | None, wait_s: float
    ) -> Future[None]:
        def wait(tables: VersionTables, left: ReadOptions) -> None:
            tables.wait_at_worker(write, table, keys, left)

        return in_background(lambda: self.on_live(ReadOptions(wait_s), wait), "flowlog-wait")

    def read_partition(self, query: Query, partition: int, options: ReadOptions) -> Page:
        def read(tables: VersionTables, left: ReadOptions) -> Page:
            tables.prepare(query.table, left)
            return tables.read_partition(query, partition, left)

        return self.on_live(options, read)

    def find(self, query: Query, options: ReadOptions, *, after: Cursor | None = None) -> Rows:
        def begin(tables: VersionTables, query: Query, left: ReadOptions) -> Rows:
            return tables.find(query, left, after=after)

        return _LiveRows(self, begin, query, options, after)

    def scan(self, query: Query, options: ReadOptions, *, after: Cursor | None = None) -> Rows:
        def begin(tables: VersionTables, query: Query, left: ReadOptions) -> Rows:
            return tables.scan(query, left, after=after)

        return _LiveRows(self, begin, query, options, after)


class _LiveRows(Rows):
    """The rows of a query, from the version that is live when they are fetched.

    After a switch, a scan in the order of keys goes on behind its last key. Any other order, and the
    single answer of a gathered view, hold only within a version, so such a query fails.
    """

    def __init__(
        self,
        service: LiveTables,
        begin: Begin,
        query: Query,
        options: ReadOptions,
        after: Cursor | None,
    ) -> None:
        super().__init__(lambda *_: Page([]), query, (), after=after)
        self._service = service
        self._begin = begin
        self._options = options
        self._is_by_key = not query.index and query.keys is None and after is None
        self._last_row: Row | None = None
        self.placed = self._rows_of_live_versions()

    def _rows_of_live_versions(self) -> Placed:
        while True:
            live, placed = self._service.on_live(self._options, self._first_pages)
            try:
                for placed_row in placed:
                    _, self._last_row = placed_row
                    yield placed_row
            except FlowlogError:
                if self._service.versions.current() == live:
                    raise
            else:
                return

    def _first_pages(
        self, tables: VersionTables, options: ReadOptions
    ) -> tuple[LiveVersion, Placed]:
        """Begin the query in one version, or go on with it there."""
        query = self._query
        last = self._last_row
        tables.prepare(query.table, options)
        has_windows = tables.placed(query.table).node.window is not None
        self._is_by_key &= not (has_windows or tables.shows_answers(query.table))
        if last is not None:
            if not self._is_by_key:
                raise VersionSwitchedError(
                    f"{tables.live.app} has become the live version during this read of table"
                    f" {query.table!r}",
                    hint="read it again",
                )
            query = structs.replace(query, from_key=last.key + b"\0")
        rows = self._begin(tables, query, options)
        first = list(islice(rows.placed, 1))  # By then every partition has answered.
        self.pages = rows.pages
        return tables.live, chain(first, rows.placed)
