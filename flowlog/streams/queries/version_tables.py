"""Routes a client's queries to the workers of one version of its app, for as long as that is live.

The client's graph says nothing about another version. That version's commits say which worker has a
table, and the worker says how many partitions and which types the table has.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Collection, Mapping
from concurrent.futures import Future
from dataclasses import replace
from functools import cached_property
from itertools import count
from math import inf
from typing import Final

from flowlog.client.cluster import Cluster
from flowlog.streams.activity.rights import table_right
from flowlog.streams.errors import StateError, TableMovingError
from flowlog.streams.ports import Admin
from flowlog.streams.stored.positions import TaskPosition
from flowlog.streams.topology.graph.names import STAGED_SUFFIX, repartition_topic
from flowlog.streams.topology.topology import PlacedStore, SubTopology, TaskId, Topology
from flowlog.streams.transports.direct.transport import admin_of
from flowlog.web.client import AccessError

from .client import QueryClient
from .local import PAUSE_S, ReadOptions, no_answer
from .owners import Owners
from .query import Page, Query
from .remote import Forwarded, RoutedTables, has_other_index
from .remote_waits import WaitRequest, let_a_worker_wait
from .shared_requests import Route
from .table_listing import TableListing, fetch_listing, window_in
from .version_watch import LiveVersion, VersionWatch
from .write_tokens import Write

LISTING_S: Final = 2.0
"""For how long a worker's tables count as known. A deploy may change them within a version."""
ROUTING_WAIT_S: Final = 2.0
"""For how long a wait leaves it to another to find out which worker has a table."""
_SAME_CODE_HINT: Final = "run this program with the live version's code, or with types that fit it"


class VersionSwitchedError(TableMovingError):
    """The error of a query whose version has been replaced meanwhile."""


class VersionTables(RoutedTables):
    """The query service of a client for one version. It refuses the answers after a switch."""

    def __init__(self, host: QueryClient, watch: VersionWatch, live: LiveVersion) -> None:
        super().__init__(host)
        self.live = live
        self._watch = watch
        self._routing = threading.Lock()

    def prepare(self, table: str, options: ReadOptions) -> None:
        """Find out all that a query of this table needs. The client's own code says it."""

    def check_live(self, asked_s: float | None = None) -> None:
        """Raises VersionSwitchedError unless the version has been live at or after this time."""
        if self._watch.current(asked_s) != self.live:
            raise VersionSwitchedError(f"{self.live.app} is no longer the live version")

    def wait_at_worker(
        self, write: Write, table: str, keys: Collection[bytes] | None, options: ReadOptions
    ) -> None:
        """Like `await_write`, but it blocks. The first key's owner needs the fewest requests."""
        self.prepare(table, options)
        asked_s = time.monotonic()
        # Each wait has a thread. On a new connection, only the first should ask the cluster for its layout.
        is_locked = self._routing.acquire(timeout=min(options.wait_s, ROUTING_WAIT_S))
        try:
            owners = self._worker.owners
            partition = self._partitions_of(table, next(iter(keys)))[0] if keys else 0
            task_id = TaskId(self.placed(table).sub_topology.number, partition)
        finally:
            if is_locked:
                self._routing.release()

        def addresses(is_repeated: bool) -> list[str]:
            if is_repeated:
                self.check_live()
                owners.refresh()
            return sorted(owners.addresses(), key=lambda address: address != owners.get(task_id))

        request = WaitRequest(self.live.app, write.token, None if keys is None else list(keys), 0)
        let_a_worker_wait(self._worker.access, addresses, table, request, options)
        self.check_live(asked_s)

    def _query_others(
        self,
        options: ReadOptions,
        query: Query,
        partition: int,
        partition_count: int,
        left_s: float,
    ) -> Page | str:
        asked_s = time.monotonic()
        self._watch.last_known()  # The version log is read while the worker answers.
        answer = super()._query_others(options, query, partition, partition_count, left_s)
        self.check_live(asked_s)
        return answer

    def _send_keys(self, route: Route, keys: dict[int, list[bytes]]) -> list[Page] | None:
        asked_s = time.monotonic()
        try:
            pages = super()._send_keys(route, keys)
            self.check_live(asked_s)
        except StateError, VersionSwitchedError:
            return None  # `LiveTables.find` asks the version that is live by now.
        return pages


class _StoreOwners(Owners):
    """The owners of another version's tasks, which are found by the stores that their commits name.

    Each store counts as a sub-topology of its own.
    """

    def __init__(self, admin: Admin, group: str, topology: Topology) -> None:
        super().__init__(admin, group, topology)
        self._numbers: dict[str, int] = {}
        self._next_number = count()
        self._topics: dict[TaskId, str] = {}

    def number_of(self, store: str) -> int:
        """The number that stands for the sub-topology of a store."""
        return self._numbers.setdefault(store, next(self._next_number))

    def is_gathered(self, table: str) -> bool:
        """Whether the table is that of a gathered view."""
        return TaskId(self.number_of(table + STAGED_SUFFIX), 0) in self._positions

    def places_own_keys(self, table: str) -> bool:
        """Whether the table is known to be behind a repartition topic, with the usual partitioner."""
        topic = self._topics.get(TaskId(self.number_of(table), 0), "")
        head, tail = repartition_topic(self._group, "*").split("*")
        return topic.startswith(head) and topic.endswith(tail) and not self.placement_number

    def _find(self) -> dict[TaskId, TaskPosition]:
        latest: dict[TaskId, TaskPosition] = {}
        commits = self._admin.positions(self._group).items()
        for (topic, partition), position in sorted(commits, key=lambda item: item[1].commit_number):
            for store in position.stores or [f"no store behind {topic}"]:
                task_id = TaskId(self.number_of(store), partition)
                latest[task_id] = position
                self._topics[task_id] = topic
        self.placement_number = max((position.placement for position in latest.values()), default=0)
        return latest


class _OtherVersionClient(QueryClient):
    """A stand-in for a worker of another version. Of its topology, only the tables' types apply."""

    def __init__(self, cluster: Cluster, code: Topology, app: str) -> None:
        super().__init__(cluster, replace(code, app=app))
        self.listed_counts: dict[int, int] = {}
        """By `_StoreOwners.number_of` a table, its partition count."""

    @cached_property
    def topology(self) -> Topology:
        return self._code

    @cached_property
    def owners(self) -> _StoreOwners:
        return _StoreOwners(admin_of(self._cluster), self._code.app, self._code)

    def partition_count(self, sub_topology: SubTopology) -> int:
        return self.listed_counts[sub_topology.number]


class OtherVersionTables(VersionTables):
    """The query service of a client for a version whose code it does not have."""

    def __init__(
        self, cluster: Cluster, code: Topology, watch: VersionWatch, live: LiveVersion
    ) -> None:
        self._client = _OtherVersionClient(cluster, code, live.app)
        super().__init__(self._client, watch, live)
        self.owners = self._client.owners
        self._code = code
        self._nodes: dict[str, PlacedStore] = {}
        self._listings: dict[str, tuple[TableListing, float]] = {}
        """By a worker's address, its tables and when it was asked for them."""
        # The listing decides whether the types fit. A worker takes a sender without types for an old one.
        self._types_of = lambda node: (frozenset({(node.name, "")}), frozenset())

    @cached_property
    def own_graph(self) -> Mapping[str, object]:
        """The client's topology, in the form of `TableListing.graph`."""
        return self._code.describe()

    def placed(self, table: str) -> PlacedStore:
        if table not in self._nodes:
            node = super().placed(table).node
            self._nodes[table] = PlacedStore(
                SubTopology(self.owners.number_of(table), (), ()), node
            )
        return self._nodes[table]

    def shows_answers(self, table: str) -> bool:
        return self.owners.is_gathered(table)

    def prepare(self, table: str, options: ReadOptions) -> None:
        """Find the table's partition count. Raises as `listing_with`."""
        if self.owners.number_of(table) not in self._client.listed_counts:
            self.listing_with(table, options)

    def listing_with(self, table: str, options: ReadOptions) -> TableListing:
        """The tables of some worker, among which this one fits the client's code.

        Raises:
            StateError: the version lacks the table, or its rows do not fit.
            TableMovingError: no worker has responded in time.
        """
        deadline_s = time.monotonic() + options.wait_s - options.waited_s
        owners = self.owners
        task_id = TaskId(self.owners.number_of(table), 0)
        has_refreshed = False
        while True:
            reason = owners.problem or "no worker of that version serves queries"
            for address in sorted(owners.addresses(), key=lambda own: own != owners.get(task_id)):
                listing = self._checked_listing(address, table)
                if isinstance(listing, TableListing):
                    return listing
                reason = listing
            self.check_live()
            if has_refreshed and time.monotonic() + PAUSE_S >= deadline_s:
                raise TableMovingError(
                    f"table {table!r} is unavailable: {reason}; waited {options.wait_s:g} s",
                    hint="wait for longer with wait=",
                )
            time.sleep(PAUSE_S if has_refreshed else 0)
            owners.refresh()
            has_refreshed = True

    def ask_owner(self, table: str, key: bytes, options: ReadOptions) -> Future[Page | None]:
        if self.owners.number_of(table) not in self._client.listed_counts:
            return no_answer()
        return super().ask_owner(table, key, options)

    def misfit_error(
        self, subject: str, reason: str, code: str = "STATE_TYPE_CHANGED"
    ) -> StateError:
        """The error for a table or an index that the client's code cannot read in this version."""
        message = f"{self._watch.both_versions(self.live)}, which cannot read {subject}: {reason}"
        return StateError(message, code=code, hint=_SAME_CODE_HINT)

    def _ask_worker(self, address: str, request: Forwarded, timeout_s: float) -> Page | str:
        query = request.query
        listing = self._checked_listing(address, query.table)
        if isinstance(listing, str):
            return listing
        if listing.tables[query.table].partition_count != request.partition_count:
            return "it was repartitioned"
        if query.index:
            self._check_index(listing, query)
        answer = super()._ask_worker(address, request, timeout_s)
        if isinstance(answer, str) and address in self._listings:  # It may return with other code.
            self._listings[address] = listing, -inf
        return answer

    def _check_index(self, listing: TableListing, query: Query) -> None:
        subject = f"index {query.index} of table {query.table}"
        if all(index.name != query.index for index in listing.tables[query.table].indexes):
            raise self.misfit_error(subject, "the live version lacks it", "NO_SUCH_INDEX")
        if self.placed(query.table).node.indexes[query.index].per_window:
            windows = [window_in(graph, query.table) for graph in (listing.graph, self.own_graph)]
            if any(window | {"grace_ms": 0} != windows[0] | {"grace_ms": 0} for window in windows):
                raise self.misfit_error(subject, "the table has other windows")

    def _checked_for_index(self, query: Query, page: Page) -> Page | str:
        if has_other_index(self.placed(query.table).node, query, page):
            subject = f"index {query.index} of table {query.table}"
            raise self.misfit_error(subject, "it has other fields or functions")
        return super()._checked_for_index(query, page)

    def _checked_listing(self, address: str, table: str) -> TableListing | str:
        """A worker's tables, or the reason for failure. Raises StateError unless this one fits."""
        known, asked_s = self._listings.get(address, (None, -inf))
        listing: TableListing | str | None = known
        if listing is None or time.monotonic() - asked_s > LISTING_S:
            asked_s = time.monotonic()
            listing = fetch_listing(self._client.access, address, self.live.app, known)
        if isinstance(listing, str):
            return listing
        self._listings[address] = listing, asked_s
        if table not in listing.tables:
            if any(store["name"] == table for store in listing.graph["stores"]):
                raise AccessError(
                    f"you may not read table {table}",
                    code="NOT_ALLOWED",
                    hint=f"an administrator can allow it: {table_right(self.live.app, table).command}",
                )
            raise self.misfit_error(f"table {table}", "the live version lacks it", "NO_SUCH_TABLE")
        sub_topology, node = self.placed(table)
        if misfit := listing.misfit(node):
            raise self.misfit_error(f"table {table}", f"from its rows to this code, {misfit}")
        self._client.listed_counts[sub_topology.number] = listing.tables[table].partition_count
        return listing

    def _places_own_keys(self, sub_topology: SubTopology, table: str) -> bool:
        return self.owners.places_own_keys(table)

    def _topic_id(self, sub_topology: SubTopology) -> str:
        return ""  # The client does not know which of a task's topics is the first.
