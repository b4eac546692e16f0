"""Gives access to the tables and output streams after `App.run_once`. They are read lazily.

A table is read from the stores that the run has left. But no store has a stream, or the windows that are past
their retention. So a run of the whole input without sinks collects such final results through topics, as
sinks would. With a data folder it does not, because that would change the stored app.
"""

from __future__ import annotations

import logging
import os
import shutil
import tempfile
import weakref
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager
from dataclasses import dataclass, field, replace
from functools import cache, partial
from operator import attrgetter
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import msgspec

from flowlog.base.extras import require
from flowlog.base.text_values import format_time
from flowlog.client.bounded import stable_ranges
from flowlog.client.cluster import Cluster
from flowlog.client.reading.time_order import read_by_time
from flowlog.client.settings import ClientSettings
from flowlog.errors import ConfigError
from flowlog.schema.model import NULL, DataType
from flowlog.streams.api.app_core import AppCore
from flowlog.streams.api.stream_steps import add_sink
from flowlog.streams.errors import StateError
from flowlog.streams.ports import Admin
from flowlog.streams.queries.paging import Rows
from flowlog.streams.queries.query import Query, Row, read_page
from flowlog.streams.queries.reading import Window
from flowlog.streams.queries.retention import complete_since_ms
from flowlog.streams.runnable import RunnableApp
from flowlog.streams.runtime.worker import DEFAULT_STATE_DIR, Worker
from flowlog.streams.serdes.serde import STR, Serde, plain_of
from flowlog.streams.state.budget import StateMemory
from flowlog.streams.state.rocks_folders import StoreFolders
from flowlog.streams.state.store import Store
from flowlog.streams.topology.graph.nodes import KeyNode, Node, SinkNode, StoreNode, TableSourceNode
from flowlog.streams.topology.graph.topics import Topic
from flowlog.streams.topology.topology import ANY_TIME, Topology, all_steps
from flowlog.streams.transports.direct.transport import admin_of
from flowlog.streams.windows.keys import SPAN_BYTES, START_BYTES
from flowlog.streams.windows.kinds import SessionWindow

if TYPE_CHECKING:
    import polars

log: Final = logging.getLogger("flowlog.run")

_COLLECTING_TOPIC: Final = {**ANY_TIME, "max.message.bytes": str(64 << 20)}
_reading_memory: Final = cache(StateMemory)


@dataclass(frozen=True, slots=True)
class OpenRows:
    """A result's rows, open for reading. `gap` says which may be missing; "" if none is."""

    rows: Iterator[Row]
    gap: str = ""


@dataclass(frozen=True, slots=True, eq=False)
class RunTable:
    """The rows of a table, or the records of a final stream, after a run; see `RunSummary.tables`."""

    node: Node
    key_serde: Serde[Any]
    value_serde: Serde[Any]
    open: Callable[[], AbstractContextManager[OpenRows]]
    published: DataType = NULL

    def __repr__(self) -> str:
        return f"<results of {self.node.name}: see rows(), to_pandas() and to_polars()>"

    def rows(self) -> list[tuple[Any, Any]]:
        """The keys and values, as a list; see `Stream.rows`."""
        key_of = self.key_serde.decode
        value_of = self.value_serde.decode

        def item(row: Row) -> tuple[Any, Any]:
            value = None if row.value is None else value_of(row.value)
            if self.node.window is not None:
                value = Window(row.start_ms, row.end_ms, value, row.is_closed)
            return None if row.key is None else key_of(row.key), value

        with self._warning_of_gap() as rows:
            return list(map(item, rows))

    def to_arrow(self) -> Any:
        """The rows as an Arrow table; see `Stream.to_arrow`."""
        require("pyarrow", extra="parquet", needed_by="to_arrow")
        from flowlog.frames.declared import Converter, add_rows

        converter = Converter(self.node.name, self.key_serde, self.value_serde, skips=False)
        with self._warning_of_gap() as rows:
            add_rows(converter, rows, has_windows=self.node.window is not None)
        return converter.finish(lambda: self.published)

    def to_pandas(self) -> Any:
        """The rows as a pandas DataFrame; see `Stream.to_pandas`."""
        from .client import as_pandas

        return as_pandas(self.to_arrow)

    def to_polars(self) -> polars.DataFrame:
        """The rows as a Polars DataFrame; see `Stream.to_polars`."""
        from .client import as_polars

        return as_polars(self.to_arrow)

    @contextmanager
    def _warning_of_gap(self) -> Iterator[Iterator[Row]]:
        with self.open() as opened:
            if opened.gap:
                log.warning("%s: %s", self.node.name, opened.gap)
            yield opened.rows


class RunTables(Mapping[str, RunTable]):
    """The results of a run, by name.

    final: those from which no other table or view is computed, in the order of the steps.
    unkept: the final streams whose records have gone nowhere.
    """

    def __init__(
        self,
        tables: Iterable[RunTable] = (),
        final: Iterable[Node] = (),
        unkept: Iterable[Node] = (),
    ) -> None:
        self._by_node = {table.node: table for table in tables}
        self._by_name = {node.name: table for node, table in self._by_node.items()}
        self.final = [self._by_node[node] for node in final if node in self._by_node]
        self.unkept = [node.name for node in unkept]

    def __getitem__(self, name: str) -> RunTable:
        if name not in self._by_name:
            error = KeyError(name)
            error.add_note(f"hint: the run has the results of {', '.join(self) or 'no step'}")
            raise error
        return self._by_name[name]

    def __iter__(self) -> Iterator[str]:
        return iter(self._by_name)

    def __len__(self) -> int:
        return len(self._by_name)

    def __repr__(self) -> str:
        return f"<results of {', '.join(self) or 'no step'}>"

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle as empty. `app.start` pickles the app, and its workers have no use for these."""
        return RunTables, ()

    def of(self, node: Node) -> RunTable:
        """The results of a step. Raises ConfigError if the run has not kept the step's results."""
        if node not in self._by_node:
            raise ConfigError(
                f"the last run has not kept the results of {node.name}",
                hint="run the app again if this step is new. A run keeps tables; without sinks and"
                " without data_dir, it also keeps the streams that no step follows",
            )
        return self._by_node[node]


class RunResults:
    """The collector of one run's results.

    Compile and run the app within `collecting`, and call `follow` and `keep` there.
    """

    def __init__(self, app: RunnableApp, *, is_whole: bool) -> None:
        self._app = app
        self._is_whole = is_whole
        topology = app.topology()
        self._final = final_steps(topology)
        self._has_sinks = any(connector.kind == "sink" for connector in topology.connectors)
        self._collectors: list[_Collector] = []
        self._stores: dict[str, dict[int, Store]] = {}

    @contextmanager
    def collecting(self) -> Iterator[None]:
        """A block in which the app's topology has the steps that collect results."""
        app = self._app
        with ExitStack() as stack:
            if isinstance(app, AppCore):
                app._run_tables = None
                if self._is_whole and not self._has_sinks:
                    for number, node in enumerate(filter(_needs_collector, self._final)):
                        self._collectors.append(_Collector(node, f"{app.name}-results-{number}"))
                        stack.callback(app._changed)
                        stack.callback(node.children.remove, self._collectors[-1].sink)
                        app._changed()
            yield

    def follow(self, worker: Worker) -> None:
        """Note the stores that the worker opens. Call it before the worker runs."""

        def note(name: str, partition: int, store: Store) -> None:
            self._stores.setdefault(name, {})[partition] = store

        worker.watch_stores(note)

    def keep(
        self, topology: Topology, settings: ClientSettings, state_dir: str | None
    ) -> RunTables:
        """Call it when the worker of this topology has ended, and its broker still runs."""
        cluster = Cluster(settings)
        stores = _ClosedStores(Path(state_dir or DEFAULT_STATE_DIR), topology, self._stores)
        nodes = [node for _, node in topology.tables() if node.name == node.public_name]
        if self._is_whole and nodes:
            stores.move_to_own_folder()
        tables = [
            RunTable(
                node,
                node.state_key_serde,
                node.result_serde,
                partial(stores.open_rows, node),
                _published_type(cluster, node),
            )
            for node in nodes
        ]
        tables += [collector.keep(admin_of(cluster)) for collector in self._collectors]
        kept = {table.node for table in tables}
        unkept = (node for node in self._final if node not in kept and not node.sink_topics)
        run_tables = RunTables(tables, *(() if self._has_sinks else (self._final, unkept)))
        if isinstance(self._app, AppCore):
            self._app._run_tables = run_tables
        return run_tables


def final_steps(topology: Topology) -> list[Node]:
    """The tables from which no other table or view is computed, and the streams that no step follows."""
    steps = all_steps(topology)
    looked_up = {table for step in steps for table in step.tables_read}

    @cache
    def feeds_table(node: Node) -> bool:
        return any(
            _is_table(follower) or follower.in_view or feeds_table(follower)
            for follower in _followers(node)
        )

    def is_final(node: Node) -> bool:
        if node.name != node.public_name or node in looked_up:
            return False
        if _is_table(node) and not node.mirrors_topic:
            return not feeds_table(node)
        return not _followers(node) and (_is_table(node) or _is_stream(node))

    return list(filter(is_final, steps))


def _followers(node: Node) -> list[Node]:
    return [child for child in node.children if not isinstance(child, SinkNode)]


def _is_table(node: Node) -> bool:
    return isinstance(node, StoreNode) and node.is_table


def _is_stream(node: Node) -> bool:
    """Whether it is a step that emits records of a known type."""
    is_part = node.is_side or node.carries_rows or node.emits_changes or node.events
    if is_part or not node.parents or isinstance(node, SinkNode | KeyNode):
        return False
    has_values = node.value_serde is not None and node.value_serde.type not in (None, type(None))
    return has_values and (node.emits_results or not _is_table(node))


def _needs_collector(node: Node) -> bool:
    is_windowed = node.window is not None or node.window_of_rows is not None
    return (_is_stream(node) and not _followers(node)) or (_is_table(node) and is_windowed)


def _published_type(cluster: Cluster, node: StoreNode) -> DataType:
    """The type that a table's source has published.

    A table of plain dicts has the types of its file.
    """
    if not isinstance(node, TableSourceNode) or node.result_serde.data_type().kind != "map":
        return NULL
    from flowlog.frames.published import PublishedTypes

    return PublishedTypes(cluster).of_topic(node.topic.name).value.type


class _ClosedStores:
    """A reader of a finished run's tables, which opens their stores only while they are read.

    So the next run can have them.
    """

    def __init__(
        self, state_dir: Path, topology: Topology, stores: Mapping[str, Mapping[int, Store]]
    ) -> None:
        self._folder = state_dir.absolute() / topology.app
        self._neighbors = topology.store_groups()
        self._positions = {
            name: {partition: store.position() for partition, store in parts.items()}
            for name, parts in stores.items()
        }

    def move_to_own_folder(self) -> None:
        """Move the stores to a temporary folder.

        It is deleted when no result needs it any more, or at exit.
        """
        own = Path(tempfile.mkdtemp(prefix="flowlog-results-"))
        weakref.finalize(self, _delete_folder, own, os.getpid())
        self._folder = self._folder.rename(own / self._folder.name)

    @contextmanager
    def open_rows(self, node: StoreNode) -> Iterator[OpenRows]:
        """Open a table's rows.

        Raises StateError if the table has changed since the run, or a worker has it open.
        """
        folders = StoreFolders(self._folder, _reading_memory(), self._neighbors)
        positions = self._positions.get(node.name, {})
        stores = {}
        with ExitStack() as stack:
            for partition, was in positions.items():
                if not folders.has_task(node.name, partition):
                    raise _changed(node)
                store = stack.enter_context(closing(folders.open_store(node.name, partition)))
                now = store.position()
                stores[partition] = store
                if (now.changelog_id, now.inputs) != (was.changelog_id, was.inputs):
                    raise _changed(node)
            rows = Rows(
                lambda query, partition: read_page(stores[partition], node, query),
                Query(node.name),
                stores,
            )
            yield OpenRows(rows, _gap(node, stores.values()))


def _delete_folder(folder: Path, pid: int) -> None:
    if os.getpid() == pid:  # A forked child leaves it to its parent.
        shutil.rmtree(folder, ignore_errors=True)


def _changed(node: StoreNode) -> StateError:
    return StateError(
        f"table {node.name} has changed or was deleted since this run",
        hint="use the results of the latest run, or run the app again",
    )


def _gap(node: StoreNode, stores: Iterable[Store]) -> str:
    window = node.window or node.window_of_rows
    if window is None:
        return ""
    since_ms = max((complete_since_ms(window, store) for store in stores), default=0)
    if not since_ms:
        return ""
    return (
        f"windows before {format_time(since_ms)} are past their retention, and may be missing;"
        " a longer retention= keeps them, and a sink gets them all"
    )


class _Collector:
    """A collector of one step's results.

    It writes them to a topic, and after the run moves them to a temporary file.
    """

    def __init__(self, node: Node, topic: str) -> None:
        assert node.value_serde is not None, node.name
        self._node = node
        self._values = plain_of(node.value_serde)
        self._failure = ""
        self.sink = add_sink(
            node,
            Topic(
                topic,
                key_serde=node.key_serde,
                value_serde=replace(self._values, encode=self._encode),
                config=_COLLECTING_TOPIC,
            ),
        )

    def _encode(self, value: Any) -> bytes:
        """Encode a result, or note why that fails.

        Nobody has asked for this topic, so a result that does not fit its type must not stop the
        run.
        """
        try:
            return self._values.encode(value)
        except Exception as error:  # A serde may raise anything.
            self._failure = self._failure or f"{type(error).__name__}: {error}"
            return b""

    def keep(self, admin: Admin) -> RunTable:
        spool = _Spool()
        node = self._node
        ranges = stable_ranges(admin, admin.partitions([self.sink.topic.name]))
        for messages in read_by_time(admin, ranges):
            spool.add(
                [(message.key(), message.value(), message.timestamp()[1]) for message in messages]
            )
        keys = (
            node.state_key_serde if node.window and isinstance(node, StoreNode) else node.key_serde
        )
        return RunTable(node, plain_of(keys or STR), self._values, partial(self._open_rows, spool))

    @contextmanager
    def _open_rows(self, spool: _Spool) -> Iterator[OpenRows]:
        node = self._node
        if self._failure:
            raise StateError(
                f"a result of {node.name} is not of the declared type: {self._failure}",
                hint="correct the step, or the annotation of its result",
            )
        if _is_stream(node):
            yield OpenRows(Row(b"", *record) for record in spool.records())
            return
        latest = {record[0]: record for record in spool.records()}
        rows = (self._window_row(*record) for record in latest.values() if record[1] is not None)
        yield OpenRows(iter(sorted(rows, key=attrgetter("at"))))

    def _window_row(self, key: bytes, value: bytes, timestamp_ms: int) -> Row:
        """The row of a window. Such rows are ordered by their start, and then by key."""
        node = self._node
        sort_key = key[-START_BYTES:] + key
        if node.window is None:
            return Row(sort_key, key, value, timestamp_ms)
        assert node.key_serde is not None, node.name
        window = node.key_serde.decode(key)
        if isinstance(node.window, SessionWindow):
            return Row(
                sort_key, key[:-SPAN_BYTES], value, timestamp_ms, window.start, window.end, True
            )
        end_ms = node.window.end_of(window.start)
        return Row(sort_key, key[:-START_BYTES], value, timestamp_ms, window.start, end_ms, True)


@dataclass(eq=False)
class _Spool:
    """A store of records in a temporary file without a name, which goes with this object."""

    _places: list[tuple[int, int]] = field(default_factory=list)

    def __post_init__(self) -> None:
        self._file = tempfile.TemporaryFile()  # noqa: SIM115  # the finalizer closes it
        weakref.finalize(self, self._file.close)

    def add(self, records: list[tuple[Any, ...]]) -> None:
        encoded = msgspec.msgpack.encode(records)
        self._places.append((self._file.tell(), len(encoded)))
        self._file.write(encoded)
        self._file.flush()

    def records(self) -> Iterator[Any]:
        for position, size_bytes in self._places:
            yield from msgspec.msgpack.decode(os.pread(self._file.fileno(), size_bytes, position))
