"""Queries on the table partitions held by this process, as of the last commit.

Read from the stores only, which any thread may do; the caches belong to the task thread.

It also declares `QueryService`, the interface for queries on the partitions of any worker.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Iterator, Mapping
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Final, Protocol

from msgspec.structs import replace

from flowlog.errors import ConfigError
from flowlog.streams.errors import MixedAnswersError, NotHereError, StateError, StoreClosedError
from flowlog.streams.partitioner import partition_of
from flowlog.streams.state.store import Store, StoreSnapshot
from flowlog.streams.topology.graph.nodes import StoreNode
from flowlog.streams.topology.topology import PlacedStore, SubTopology, TaskId, Topology

from .event_index import find_events
from .key_places import SAMPLE, KeyPlaces
from .open_reads import OpenReads
from .paging import Cursor, Rows
from .query import Page, Query, read_page
from .write_tokens import Write

if TYPE_CHECKING:  # Declaring an app must not load the client, or the formats of a worker.
    from flowlog.client.offsets import Partition
    from flowlog.streams.stored.positions import TaskPosition

WAIT_S: Final = 5.0
"""A waiting step blocks its worker and, during a rebalance, the whole group."""
PAUSE_S: Final = 0.1


class QueriedTask(Protocol):
    """The interface through which a query reads a task's stores and offsets, as of its last commit."""

    sub_topology: SubTopology
    stores: dict[str, Store]
    committed_offsets: dict[str, int]
    committed_position: TaskPosition

    @property
    def is_loaded(self) -> bool: ...

    @property
    def partition(self) -> int: ...

    def serves(self, table: str) -> bool: ...

    def last_answer_of(self, table: str) -> StoreSnapshot | None: ...


class GlobalTables(Protocol):
    """The interface through which a query reads the rows of the global tables in this process."""

    def of(self, table: str, /) -> Mapping[bytes, bytes]: ...


class TaskHost(Protocol):
    """The component that runs tasks in this process."""

    @property
    def topology(self) -> Topology:
        """The app."""
        ...

    def running(self) -> Mapping[TaskId, QueriedTask]:
        """The tasks that run here; restoring ones are not in it."""
        ...

    def partition_count(self, sub_topology: SubTopology) -> int:
        """How many tasks a sub-topology has in all."""
        ...

    def known_owner_of(self, task_id: TaskId) -> str | None:
        """HOST:PORT of the task's last known owner; does not block."""
        ...

    def now_ms(self) -> int:
        """The wall clock."""
        ...

    @property
    def global_rows(self) -> GlobalTables:
        """The global tables."""
        ...


@dataclass(frozen=True, slots=True)
class ReadOptions:
    """Options for a query that this process cannot serve itself.

    wait_s: how long to wait for a partition that currently has no owner.
    stale_ok: whether a standby, which may lag, can serve the query.
    waited_s: how much of `wait_s` an earlier attempt has used.
    """

    wait_s: float = WAIT_S
    stale_ok: bool = False
    waited_s: float = 0.0


class QueryService(Protocol):
    """The query interface that a table needs from its process.

    Methods that may query other workers block, so do not call them on an event loop's thread.
    """

    def now_ms(self) -> int:
        """The wall clock."""
        ...

    def rows_of(self, global_table: str) -> Mapping[bytes, bytes]:
        """The rows of a global table."""
        ...

    def shows_answers(self, table: str) -> bool:
        """See `Topology.shows_answers`."""
        ...

    def is_being_built(self) -> bool:
        """Whether its tables are those of a version that is not live yet."""
        ...

    def version_note(self) -> str:
        """The end of an error's message, which names both versions if the code is not the live one."""
        ...

    def find_here(self, query: Query) -> Rows:
        """See `LocalTables.find_here`."""
        ...

    def find_at_once(self, query: Query) -> Rows:
        """See `LocalTables.find_at_once`."""
        ...

    def ask_owner(self, table: str, key: bytes, options: ReadOptions) -> Future[Page | None]:
        """Start to look up a key at another worker, together with other lookups; does not wait.

        The result is a page with the key's row or with none, or else None: then use `find`.
        """
        ...

    def await_write(
        self, write: Write, table: str, keys: Collection[bytes] | None, wait_s: float
    ) -> Future[None]:
        """Start to wait until the owners of these keys, or of all, show a write; does not block.

        It raises these errors, or the future has them:
            ConfigError: the write is not in this cluster, or cannot reach the table.
            ClientError: TIMED_OUT; it names what is missing.
        """
        ...

    def scan_here(self, query: Query, *, after: Cursor | None = None) -> Rows:
        """See `LocalTables.scan_here`."""
        ...

    def find(self, query: Query, options: ReadOptions, *, after: Cursor | None = None) -> Rows:
        """See `LocalTables.find`."""
        ...

    def scan(self, query: Query, options: ReadOptions, *, after: Cursor | None = None) -> Rows:
        """See `LocalTables.scan`."""
        ...

    def read_partition(self, query: Query, partition: int, options: ReadOptions) -> Page:
        """See `LocalTables.read_partition`."""
        ...


StartWait = Callable[[Write, str, Collection[int] | None, float], Future[None]]
"""See `WriteWaits.start`."""


class LocalTables:
    """The query service that answers from the stores of local tasks."""

    def __init__(self, host: TaskHost) -> None:
        self.event_index_of: Callable[[Partition], Store | None] = lambda part: None
        """Set where the events of aggregates are indexed."""
        self.start_wait: StartWait | None = None
        """Set where a worker runs."""
        self._host = host
        self._open_reads = OpenReads(self.shows_answers, self._last_answer_of)
        self._places: dict[str, KeyPlaces] = {}

    def now_ms(self) -> int:
        return self._host.now_ms()

    def rows_of(self, global_table: str) -> Mapping[bytes, bytes]:
        return self._host.global_rows.of(global_table)

    def shows_answers(self, table: str) -> bool:
        return self._host.topology.shows_answers(table)

    def is_being_built(self) -> bool:
        return False

    def version_note(self) -> str:
        return ""

    def find_here(self, query: Query) -> Rows:
        """All rows of one key, whose bytes are `query.from_key`.

        Raises:
            NotHereError: another worker may have the key, or the table is being restored.
        """
        return self._find(query, self._read_here)

    def find_at_once(self, query: Query) -> Rows:
        """Like `find`, but quick enough for an event loop.

        Raises:
            NotHereError: it would have to ask another worker or the cluster.
        """
        return self.find_here(query)

    def ask_owner(self, table: str, key: bytes, options: ReadOptions) -> Future[Page | None]:
        """See `QueryService.ask_owner`. There is no other worker to ask."""
        return no_answer()

    def await_write(
        self, write: Write, table: str, keys: Collection[bytes] | None, wait_s: float
    ) -> Future[None]:
        """See `QueryService.await_write`."""
        self.placed(table)
        if self.start_wait is None:
            raise NotHereError("no worker runs here, so the table gets no writes")
        if keys is None:
            return self.start_wait(write, table, None, wait_s)
        partitions = {number for key in keys for number in self._partitions_of(table, key)}
        return self.start_wait(write, table, partitions, wait_s)

    def find(self, query: Query, options: ReadOptions, *, after: Cursor | None = None) -> Rows:
        """All rows of one key, from the worker that owns it.

        Raises:
            TableMovingError: no worker responded in time.
        """
        read = self._reader(options, query.table)
        if after is not None:  # the cursor names the partition
            if after.partition not in self._partitions(query.table):
                raise ConfigError(f"table {query.table} has no partition {after.partition}")
            return Rows(read, query, [after.partition], after=after)
        return self._find(query, read)

    def scan_here(self, query: Query, *, after: Cursor | None = None) -> Rows:
        """The rows of all partitions that are here."""
        sub_topology, _ = self.placed(query.table)
        partitions = [
            task.partition
            for task in list(self._host.running().values())
            if task.sub_topology is sub_topology and task.serves(query.table)
        ]
        return Rows(self._read_whole_answer, query, partitions, after=after)

    def scan(self, query: Query, options: ReadOptions, *, after: Cursor | None = None) -> Rows:
        """The rows of all partitions. Iterating raises the same errors as `find`."""
        read = self._reader(options, query.table)
        return Rows(read, query, self._partitions(query.table), after=after)

    def read_partition(self, query: Query, partition: int, options: ReadOptions) -> Page:
        """The next rows of one partition. Raises as `find`."""
        return self._reader(options, query.table)(query, partition)

    def placed(self, table: str) -> PlacedStore:
        """The table of that name, with its sub-topology.

        Raises:
            StateError: there is none.
        """
        placed_store = self._host.topology.store(table)
        if placed_store is None:
            names = ", ".join(sorted(node.name for _, node in self._host.topology.tables()))
            raise StateError(
                f"{self._host.topology.app} has no table {table!r}",
                code="NO_SUCH_TABLE",
                hint=f"it has {names or 'none'}",
            )
        return placed_store

    def _partitions(self, table: str) -> range:
        return range(self._host.partition_count(self.placed(table).sub_topology))

    def _reader(self, options: ReadOptions, table: str) -> Read:
        """What reads the partitions for one query."""
        return partial(self._read, options)

    def _read(self, options: ReadOptions, query: Query, partition: int) -> Page:
        """The next rows of a partition, from wherever it is."""
        return self._read_here(query, partition)

    def _read_whole_answer(self, query: Query, partition: int) -> Page:
        """Like `_read_here`, but wait for a while if a view is publishing a large change."""
        deadline_s = time.monotonic() + WAIT_S
        while time.monotonic() < deadline_s:
            with suppress(MixedAnswersError):
                return self._read_here(query, partition)
            time.sleep(PAUSE_S)
        return self._read_here(query, partition)

    def _read_here(self, query: Query, partition: int) -> Page:
        """The next rows of a local partition.

        Raises:
            NotHereError: the partition is not local, or cannot be scanned just now.
        """
        sub_topology, node = self.placed(query.table)
        task_id = TaskId(sub_topology.number, partition)
        task = self._host.running().get(task_id)
        if task is not None and task.is_loaded and not task.serves(query.table):
            raise NotHereError(
                f"partition {partition} of table {query.table!r} is being backfilled or migrated"
            )
        if task is not None and task.is_loaded:
            position = position_of(task)  # what is read may be newer, but not older
            number = task.committed_position.commit_number
            with suppress(StoreClosedError):  # the task was just revoked
                page = self._read_store(task.stores[query.table], node, query, partition)
                return replace(page, partition=partition, position=position, commit_number=number)
        raise NotHereError(
            f"partition {partition} of table {query.table!r} is not here",
            owner=self._host.known_owner_of(task_id),
        )

    def _read_store(self, store: Store, node: StoreNode, query: Query, partition: int) -> Page:
        if query.filtered is not None:
            return self._open_reads.next_page(store, node, query, partition)
        if self._keeps_snapshot(query):
            return self._open_reads.next_ordered_page(store, node, query, partition)
        page = read_page(store, node, query)
        if query.events_from is None or node.events is None:
            return page
        from flowlog.client.offsets import Partition

        index = self.event_index_of(Partition(node.events.topic, partition))
        events = None if index is None else find_events(index, query.from_key, query.events_from)
        return replace(page, events=events)

    def _last_answer_of(self, table: str) -> StoreSnapshot | None:
        task = self._host.running().get(TaskId(self.placed(table).sub_topology.number, 0))
        return None if task is None else task.last_answer_of(table)

    def _keeps_snapshot(self, query: Query) -> bool:
        """Whether all pages of a query without filters come from one snapshot."""
        if query.index or query.are_keys_together:
            return True
        return self.shows_answers(query.table) and not query.is_lookup

    def _find(self, query: Query, read: Read) -> Rows:
        page = Page([])
        since_ms = 0
        for partition in self._partitions_of(query.table, query.from_key):
            page = read(query, partition)
            while not page.rows and page.next is not None:
                page = read(replace(query, begin=page.next), partition)
            if page.rows:
                break
            since_ms = max(since_ms, page.complete_since_ms)
        else:  # The key's windows may have expired in any of these partitions.
            page = replace(page, complete_since_ms=since_ms)
        return Rows(read, query, [page.partition], first=page)

    def _partitions_of(self, table: str, key: bytes) -> list[int]:
        """Where the key may be, the likeliest first."""
        sub_topology, node = self.placed(table)
        count = self._host.partition_count(sub_topology)
        places = self._places.get(table)
        if places is None or places.partition_count != count:
            is_own = self._places_own_keys(sub_topology, table)
            places = self._places[table] = KeyPlaces(count, is_own=is_own)
        places.learn(partial(self._some_keys, sub_topology, node))
        return places.find(_partitioning_key(node, key))

    def _places_own_keys(self, sub_topology: SubTopology, table: str) -> bool:
        """Whether the app has chosen the partitions of the table's keys, with its usual partitioner."""
        is_own = any(source.is_repartition for source in sub_topology.sources)
        return is_own and self._host.topology.partitioner_of(sub_topology) is partition_of

    def _some_keys(self, sub_topology: SubTopology, node: StoreNode) -> Iterator[tuple[int, bytes]]:
        """Sample keys from each local partition; a key with several windows may repeat."""
        for task in list(self._host.running().values()):
            if task.sub_topology is sub_topology:
                with suppress(StoreClosedError):
                    for key in islice(node.keys_in(task.stores[node.name]), SAMPLE):
                        yield task.partition, _partitioning_key(node, key)


def no_answer() -> Future[Page | None]:
    """The result of an `ask_owner` that leaves the key to `find`."""
    answer: Future[Page | None] = Future()
    answer.set_result(None)
    return answer


def _partitioning_key(node: StoreNode, key: bytes) -> bytes:
    """The part of a key that chose its partition: a window's results stay where its records were."""
    return key[: -node.window_bytes or None]


class Read(Protocol):
    """A function that runs a query on one partition."""

    def __call__(self, query: Query, partition: int, /) -> Page:
        """The partition's next rows."""
        ...


def position_of(task: QueriedTask) -> dict[str, int]:
    """By partition, the committed offset below which all input shows in the task's tables."""
    offsets = task.committed_offsets
    position = task.committed_position
    return {
        f"{topic}-{task.partition}": position.settled_offset(topic, offset)
        for topic, offset in offsets.items()
    }


def position_of_store(store: Store, partition: int) -> dict[str, int]:
    """The input offsets recorded in a standby store, in the format of `position_of`."""
    return {
        f"{topic}-{partition}": offset for topic, (_, offset) in store.position().inputs.items()
    }
