"""Forwards table queries over HTTP to the worker that owns the partition, and answers them there.

While tasks move, a partition may have no owner; the query is then retried until a deadline.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from concurrent.futures import Future
from contextlib import suppress
from functools import cache, partial
from typing import Final, Protocol

import msgspec

from flowlog.client.topics import ids_differ
from flowlog.config.sections import HttpSettings
from flowlog.streams.errors import (
    IndexBuildingError,
    MixedAnswersError,
    NotHereError,
    StateError,
    StoreClosedError,
    TableMovingError,
)
from flowlog.streams.state.store import Store
from flowlog.streams.topology.graph.nodes import StoreNode
from flowlog.streams.topology.identity.checksums import is_other_code
from flowlog.streams.topology.topology import SubTopology, TaskId
from flowlog.streams.topology.upkeep.indexers import index_checksums
from flowlog.streams.topology.upkeep.row_paths import retired_types, row_types
from flowlog.web.client import open_request

from .index_entries import INDEX_FAILED, index_failure
from .local import PAUSE_S, LocalTables, Read, ReadOptions, TaskHost, position_of_store
from .owners import Owners
from .paging import Cursor, Rows
from .query import Page, Query, key_query, read_page, window_of
from .shared_requests import Places, Route, SharedRequests

ATTEMPT_MIN_S: Final = 1.0
STANDBY_WAIT_S: Final = 1.0
PATH: Final = "/v1/partitions"
"""The endpoint for queries between workers."""

Types = frozenset[tuple[str, str]]
"""See `row_types`."""


class Forwarded(msgspec.Struct, frozen=True, omit_defaults=True):
    """A query forwarded to another worker.

    app, topic_id: the intended recipient; a worker of another app or cluster may have taken over
        the address.
    partition_count: how many partitions the sender believes the table to have.
    stale_ok: whether a standby may serve the query.
    types, retired: the `row_types` and `retired_types` of the sender's code.
    keys: by partition, the keys to look up in the query's table, instead of the query itself.
    """

    app: str
    topic_id: str
    partition: int
    query: Query = msgspec.field(name="question")
    partition_count: int
    stale_ok: bool = False
    types: Types = frozenset()
    retired: Types = frozenset()
    keys: dict[int, list[bytes]] = {}


class QueryHost(TaskHost, Protocol):
    """The interface of query routing to the process that it runs in: a worker, or a client."""

    @property
    def own_address(self) -> str:
        """The address where this process serves queries; "" if it does not."""
        ...

    @property
    def access(self) -> HttpSettings:
        """The token and TLS for requests to workers."""
        ...

    @property
    def owners(self) -> Owners:
        """The owner of each task."""
        ...

    def member_id(self) -> str:
        """This process's id in the app's group."""
        ...

    def query_refusal_reason(self) -> str | None:
        """Why its version serves no queries from outside the app; None if it is live."""
        ...

    def standby_of(self, table: str, partition: int) -> tuple[Store, int] | None:
        """A partition's local standby store, and its lag in changelog records."""
        ...

    def topic_id(self, topic: str) -> str:
        """The id of a topic that the app reads."""
        ...


class RoutedTables(LocalTables):
    """The query service that answers locally, or forwards a query to the partition's owner."""

    def __init__(self, worker: QueryHost) -> None:
        super().__init__(worker)
        self._worker = worker
        self._types_of: Callable[[StoreNode], tuple[Types, Types]] = cache(
            lambda node: (row_types(node), retired_types(node))
        )
        self._shared_requests = SharedRequests(self._send_keys)

    @property
    def bootstrap(self) -> str:
        """The address of the cluster whose tables it reads."""
        return self._worker.owners.bootstrap

    def is_being_built(self) -> bool:
        return self._worker.query_refusal_reason() is not None

    def answer(self, request: Forwarded) -> Page:
        """Serve a query forwarded by another worker.

        Raises:
            NotHereError: the partition is not local, or the query is for another app or cluster.
            StateError: there is no such table.
        """
        if request.app != self._worker.topology.app:
            raise NotHereError(
                f"this is a worker of {self._worker.topology.app}, not {request.app}"
            )
        sub_topology, node = self.placed(request.query.table)
        has_moved = self._has_moved_from(request.topic_id, sub_topology)
        if not has_moved and ids_differ(request.topic_id, self._topic_id(sub_topology)):
            raise NotHereError(f"this worker of {request.app} is connected to another cluster")
        count = self._worker.partition_count(sub_topology)
        if self._worker.topology.placement.number and request.partition_count != count:
            raise NotHereError(f"{request.app} was repartitioned, which its client does not know")
        types, retired = self._types_of(node)
        if request.types & retired or request.retired & types or (retired and not request.types):
            older = "worker" if request.retired & types else "client"
            raise NotHereError(f"{node.name} is migrated: restart the {older} with the new code")
        if request.keys:
            return Page([], partitions=self._read_keys(request.query.table, request.keys))
        try:
            if has_moved:
                options = ReadOptions(wait_s=0, stale_ok=request.stale_ok)
                return self._read_anywhere(options, count, request.query, request.partition)
            return self._read_own(request.query, request.partition, stale_ok=request.stale_ok)
        except NotHereError:
            standby_page = (
                self._read_standby(request.query, request.partition) if request.stale_ok else None
            )
            if standby_page is None:
                raise
            return standby_page
        except StateError as error:
            if error.code != INDEX_FAILED:
                raise
            return Page([], index_failure=str(error))

    def _has_moved_from(self, topic_id: str, sub_topology: SubTopology) -> bool:
        """Whether a table is behind an outbox, and the sender expects it in the task of the aggregate.

        A client that has connected before the move does.
        """
        topology = self._worker.topology
        if not topic_id or not (name := topology.outboxes.get(sub_topology.sources[0].topic.name)):
            return False
        return topic_id == self._topic_id(self.placed(name).sub_topology)

    def _read_keys(self, table: str, keys: Mapping[int, list[bytes]]) -> list[Page]:
        """A page for each of these partitions that can be read here."""
        pages = []
        for partition, own_keys in keys.items():
            # The sender then asks for each of these keys alone, and so gets each key's own error.
            with suppress(Exception):
                pages.append(self._read_own(Query(table, keys=own_keys), partition, stale_ok=False))
        return pages

    def ask_owner(self, table: str, key: bytes, options: ReadOptions) -> Future[Page | None]:
        return self._shared_requests.start(key, self._places_of(table, key, options))

    def _places_of(self, table: str, key: bytes, options: ReadOptions) -> Places:
        """Where to ask for a key. Whatever this process may read itself is left to `find`."""
        sub_topology, node = self.placed(table)
        if window_of(node):
            return
        worker = self._worker
        partition_count = worker.partition_count(sub_topology)
        for partition in self._partitions_of(table, key):
            task_id = TaskId(sub_topology.number, partition)
            owner = worker.owners.get(task_id)
            is_here = task_id in worker.running() or owner == worker.own_address
            if not owner or is_here or (options.stale_ok and worker.standby_of(table, partition)):
                yield partition, None
            else:
                yield partition, Route(owner, table, partition_count)

    def _send_keys(self, route: Route, keys: dict[int, list[bytes]]) -> list[Page] | None:
        """See `SendKeys`."""
        sub_topology, node = self.placed(route.table)
        request = Forwarded(
            self._worker.topology.app,
            self._topic_id(sub_topology),
            min(keys),
            key_query(route.table, b""),  # The worker takes only the table from it.
            route.partition_count,
            False,
            *self._types_of(node),
            keys=keys,
        )
        answer = self._ask_worker(route.address, request, ATTEMPT_MIN_S)
        return answer.partitions if isinstance(answer, Page) else None

    def find(self, query: Query, options: ReadOptions, *, after: Cursor | None = None) -> Rows:
        before = self._partitions(query.table)
        try:
            return super().find(query, options, after=after)
        except TableMovingError:
            if self._partitions(query.table) == before:
                raise
            return super().find(query, options, after=after)

    def _reader(self, options: ReadOptions, table: str) -> Read:
        return partial(self._read_anywhere, options, len(self._partitions(table)))

    def find_at_once(self, query: Query) -> Rows:
        if not self._worker.running():
            raise NotHereError("no task runs here")
        return self._find(query, partial(self._read_own, stale_ok=False, may_ask=False))

    def _read_anywhere(
        self, options: ReadOptions, partition_count: int, query: Query, partition: int
    ) -> Page:
        """Read a partition wherever it is, and retry while it moves.

        Raises `TableMovingError` if no worker responds in time, `AccessError` if one refuses.
        """
        deadline_s = time.monotonic() + options.wait_s - options.waited_s
        owners = self._worker.owners
        has_refreshed = False
        while True:
            if len(self._partitions(query.table)) != partition_count:
                raise TableMovingError(f"table {query.table!r} was repartitioned", hint="ask again")
            try:
                return self._read_own(query, partition, stale_ok=options.stale_ok)
            except NotHereError as error:
                is_here = isinstance(error, IndexBuildingError | MixedAnswersError)
                own_reason = str(error) if is_here else ""
            standby_page = self._read_standby(query, partition) if options.stale_ok else None
            if standby_page is not None:
                return standby_page
            answer = self._query_others(
                options, query, partition, partition_count, deadline_s - time.monotonic()
            )
            if isinstance(answer, Page):
                return answer
            if time.monotonic() + PAUSE_S < deadline_s:
                time.sleep(PAUSE_S)
                owners.refresh()
                has_refreshed = True
                continue
            # Even a query that does not wait must notice that the cached owner is out of date.
            task_id = TaskId(self.placed(query.table).sub_topology.number, partition)
            if has_refreshed or not owners.has_moved(task_id):
                raise self._unavailable_error(options, query, partition, own_reason or answer)
            has_refreshed = True

    def _read_own(
        self, query: Query, partition: int, *, stale_ok: bool, may_ask: bool = True
    ) -> Page:
        """Like `_read_here`, but not from a task that another worker has or may have taken over.

        `may_ask`: whether it may block to ask the cluster.
        """
        task_id = TaskId(self.placed(query.table).sub_topology.number, partition)
        task = self._worker.running().get(task_id)
        owners = self._worker.owners
        place = f"partition {partition} of table {query.table!r}"
        if task is None:
            raise NotHereError(f"{place} is not here", owner=owners.get(task_id))
        number = task.committed_position.commit_number
        is_own = owners.is_own(task_id, self._worker.member_id(), number, may_ask=may_ask)
        if is_own:
            return self._read_here(query, partition)
        if is_own is None and stale_ok:
            return msgspec.structs.replace(self._read_here(query, partition), lag=0)
        reason = "is not here" if is_own is False else f"may have moved: {owners.problem}"
        raise NotHereError(f"{place} {reason}", owner=owners.get(task_id))

    def _read_standby(self, query: Query, partition: int) -> Page | None:
        """Read from the local standby, if there is one."""
        standby = self._worker.standby_of(query.table, partition)
        if standby is None:
            return None
        store, lag = standby
        _, node = self.placed(query.table)
        try:
            position = position_of_store(store, partition)
            if self._keeps_snapshot(query):
                page = self._open_reads.next_ordered_page(store, node, query, partition)
            else:
                page = read_page(store, node, query)
        except StoreClosedError, IndexBuildingError, MixedAnswersError:
            return None  # A store closes when its task moves.
        if self._worker.standby_of(query.table, partition) is None:
            return None  # It may have been emptied during the read.
        return msgspec.structs.replace(page, partition=partition, position=position, lag=lag)

    def _query_others(
        self,
        options: ReadOptions,
        query: Query,
        partition: int,
        partition_count: int,
        left_s: float,
    ) -> Page | str:
        """A page from the owner or from a remote standby, or the reason for failure."""
        sub_topology, node = self.placed(query.table)
        task_id = TaskId(sub_topology.number, partition)
        owners = self._worker.owners
        if owners.get(task_id) is None:
            owners.refresh()
        owner = owners.get(task_id)
        request = Forwarded(
            self._worker.topology.app,
            self._topic_id(sub_topology),
            partition,
            query,
            partition_count,
            options.stale_ok,
            *self._types_of(node),
        )
        if owner is None:
            answer: Page | str = owners.problem or "its owner is not known"
        elif not owner:
            answer = "its worker does not serve queries: start it with --http"
        elif owner == self._worker.own_address:
            answer = owners.problem or "it is being read, restored or backfilled here"
        else:
            # An unresponsive owner may have lost the task: leave time for another lookup.
            answer = self._ask_worker(owner, request, max(ATTEMPT_MIN_S, left_s / 2))
        if isinstance(answer, str) and options.stale_ok:
            for other in owners.addresses() - {owner, self._worker.own_address}:
                standby_page = self._ask_worker(other, request, STANDBY_WAIT_S)
                if isinstance(standby_page, Page):
                    return standby_page
        return answer

    def _ask_worker(self, address: str, request: Forwarded, timeout_s: float) -> Page | str:
        """A page from one worker, or the reason for failure."""
        answer = query_worker(self._worker.access, address, request, timeout_s)
        if isinstance(answer, str) or not request.query.index or answer.snapshot == "lost":
            return answer
        return self._checked_for_index(request.query, answer)

    def _checked_for_index(self, query: Query, page: Page) -> Page | str:
        """Another worker's page, or why it is no answer from the index that this process means."""
        if page.index_failure:
            raise index_failure(page.index_failure)
        if not page.index_checksums:
            return "its worker has ignored the index: upgrade flowlog there"
        if has_other_index(self.placed(query.table).node, query, page):
            return f"its worker has another definition of index {query.index}"
        return page

    def _unavailable_error(
        self, options: ReadOptions, query: Query, partition: int, reason: str
    ) -> TableMovingError:
        sub_topology, _ = self.placed(query.table)
        kept = ", and no worker has a standby" if options.stale_ok else ""
        return TableMovingError(
            f"partition {partition} of table {query.table!r} is unavailable: {reason}{kept};"
            f" waited {options.wait_s:g} s",
            owner=self._worker.owners.get(TaskId(sub_topology.number, partition)),
            hint="wait for longer with wait="
            + ("" if options.stale_ok else ", or read from a standby with stale_ok="),
        )

    def _topic_id(self, sub_topology: SubTopology) -> str:
        return self._worker.topic_id(sub_topology.sources[0].node.topic.name)


def has_other_index(node: StoreNode, query: Query, page: Page) -> bool:
    """Whether a page comes from an index with other fields or functions than the table has here."""
    own = index_checksums(node.indexes[query.index])
    return any(map(is_other_code, page.index_checksums, own))


_encode = msgspec.msgpack.Encoder().encode
_decode_page = msgspec.msgpack.Decoder(Page).decode
decode_forwarded = msgspec.msgpack.Decoder(Forwarded).decode


def query_worker(
    access: HttpSettings, address: str, request: Forwarded, timeout_s: float
) -> Page | str:
    """Query another worker once; return its page or the reason for failure."""
    try:
        with open_request(
            access,
            address,
            "POST",
            PATH,
            _encode(request),
            timeout_s=timeout_s,
            keeps_connection=True,
        ) as response:
            body = response.read()
        if response.status == 200:
            return _decode_page(body)
        return f"{address} says: {body[:500].decode(errors='replace')}"
    except TimeoutError:
        return f"its worker {address} does not respond"
    except (OSError, msgspec.MsgspecError) as error:
        return f"its worker {address} does not respond: {error}"
