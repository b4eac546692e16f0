"""Lets commands query the tables in a `--data` folder without a worker or the app's code.

Stand-ins for an app's nodes are made from `table_records`. With them, a worker's own routes answer from
the folder's stores, so the commands read these tables as they read a worker's.
"""

from __future__ import annotations

import threading
import time
from bisect import bisect_right
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, closing
from dataclasses import dataclass, field
from typing import Any, Final, cast

import msgspec

from flowlog.client.bounded import stable_ranges
from flowlog.client.cluster import Cluster
from flowlog.client.offsets import OffsetRange, Partition
from flowlog.client.settings import StoredTable
from flowlog.client.topics import ids_differ
from flowlog.config.sections import HttpSettings
from flowlog.schema.model import ANY_JSON, DataType
from flowlog.schema.stored import type_from_json
from flowlog.streams.control.creating import ids_of
from flowlog.streams.control.logs.live_versions import live_names
from flowlog.streams.control.resources.changelog_reading import changelog_messages
from flowlog.streams.errors import StateError
from flowlog.streams.on_error import STOP
from flowlog.streams.ports import Admin
from flowlog.streams.queries.local import LocalTables
from flowlog.streams.runtime.serving.http_routes import build_asgi
from flowlog.streams.serdes import serde as serdes
from flowlog.streams.serdes.published import PartType
from flowlog.streams.serdes.serde import STR, Serde
from flowlog.streams.serdes.windowed import session_serde, windowed_serde
from flowlog.streams.state.budget import StateMemory
from flowlog.streams.state.layout import Expiry, StoreLayout, prefixed_rows
from flowlog.streams.state.memory import MemoryStore
from flowlog.streams.state.rocks_folders import StoreFolders
from flowlog.streams.state.store import Store, StorePosition, prefix_end
from flowlog.streams.stored.changelog import INPUTS_KEY
from flowlog.streams.stored.commit_link import link_in
from flowlog.streams.stored.positions import TaskPosition
from flowlog.streams.topology.graph.indexes import IndexPart, TableIndex
from flowlog.streams.topology.graph.names import changelog_topic
from flowlog.streams.topology.graph.nodes import StoreNode
from flowlog.streams.topology.topology import Stage, SubTopology, TaskId, Topology
from flowlog.streams.transports.direct.transport import admin_of
from flowlog.streams.windows import kinds
from flowlog.streams.windows.key_times import KEY_ROWS, PARTITION_ROW
from flowlog.web.server import WebServer

from .data_folder import DataFolder, OpenFolder
from .table_records import (
    SHOWN_ROWS,
    TEXT_FORMATS,
    AppRecord,
    IndexRecord,
    TableRecord,
    read_mark,
    read_records,
)

_NUMBERS: Final = serdes.INT, serdes.FLOAT, serdes.int32, serdes.int64, serdes.float64
_BASIC: Final[Mapping[str, Serde[Any]]] = {
    serde.format: serde for serde in (STR, serdes.BYTES, *_NUMBERS)
}
_UNTYPED_VALUES_MAX: Final = 16
"""A function without annotations may give an index a tuple of any length."""
_WINDOWS: Final[Mapping[str, Callable[..., kinds.WindowKind]]] = {
    kind.__name__: kind
    for kind in (
        kinds.TumblingWindow,
        kinds.HoppingWindow,
        kinds.SlidingWindow,
        kinds.SessionWindow,
    )
}


class StoredTables:
    """A local HTTP server for the stored tables of each app's live version.

    `stack` stops their servers and closes their stores.

    unrecorded: the apps with tables whose description is missing. Their next run writes it.
    """

    def __init__(self, opened: OpenFolder, stack: ExitStack) -> None:
        admin = admin_of(Cluster(opened.settings))
        folder = opened.folder
        records = {record.app: record for record in read_records(folder)}
        with_stores = {path.name for path in folder.state_dir.glob("*") if path.is_dir()}
        live = live_names(admin, {*records, *with_stores})
        self.unrecorded = sorted(live[app] for app in live.keys() - records.keys())
        self.tables: list[StoredTable] = []
        self._apps: dict[str, _StoredApp] = {}
        for app in live.keys() & records.keys():
            stored = self._apps[app] = _StoredApp(folder, records[app], admin, stack)
            server = WebServer("127.0.0.1:0", access=HttpSettings())
            stack.callback(server.stop)
            server.start(build_asgi(cast(Any, stored), cast(Any, LocalTables(stored))))
            address = f"{server.host}:{server.port}"
            self.tables += [StoredTable(live[app], name, app, address) for name in stored.names]

    def check(self, table: StoredTable) -> None:
        """Raises StateError if the table's stores lack rows that the app has committed."""
        self._apps[table.app_id].stores_of(table.name)


class _StoredApp:
    """A stand-in for an app's worker, so that the HTTP routes of tables can use its stores.

    Each table has tasks of its own.
    """

    global_rows: Any = None

    def __init__(self, folder: DataFolder, app: AppRecord, admin: Admin, stack: ExitStack) -> None:
        self._folder = folder
        self._admin = admin
        self._stack = stack.enter_context(ExitStack())
        counts = admin.partition_counts()
        changelogs = {table.name: changelog_topic(app.app, table.name) for table in app.tables}
        self._counts = {
            name: counts[topic] for name, topic in changelogs.items() if topic in counts
        }
        self._records = {table.name: table for table in app.tables if table.name in self._counts}
        self.names = list(self._records)
        self._ends: dict[str, dict[int, int]] = {name: {} for name in self.names}
        nodes = (_node_of(record, self._ends[name]) for name, record in self._records.items())
        parts = tuple(
            SubTopology(number, (), (Stage(node, None),)) for number, node in enumerate(nodes)
        )
        self.topology = Topology(app.app, STOP, parts, (), ())
        self._tasks = {
            TaskId(part.number, partition): _StoredTask(self, part, partition)
            for part in parts
            for partition in range(self.partition_count(part))
        }
        neighbors = [table.stores for table in app.tables]
        self._folders = StoreFolders(folder.state_dir / app.app, StateMemory(), neighbors)
        self._stores: dict[str, list[Store]] = {}
        self._opening = threading.Lock()
        self.has_all_rows = threading.Event()
        """Always set, because no worker is there to wait for."""
        self.has_all_rows.set()

    def running(self) -> Mapping[TaskId, Any]:
        return self._tasks

    def partition_count(self, sub_topology: SubTopology) -> int:
        return self._counts[sub_topology.stores[0].name]

    def known_owner_of(self, task_id: TaskId) -> None:
        return None

    def now_ms(self) -> int:
        return time.time_ns() // 1_000_000

    def query_refusal_reason(self) -> None:
        return None

    def stores_of(self, table: str) -> list[Store]:
        """A table's stores, by partition.

        They are opened when they are first needed. Raises as `StoredTables.check`.
        """
        with self._opening:
            if table not in self._stores:
                with ExitStack() as stack:
                    numbers = range(self._counts[table])
                    self._stores[table] = [self._open(table, number, stack) for number in numbers]
                    self._stack.enter_context(stack.pop_all())
            return self._stores[table]

    def _open(self, table: str, partition: int, stack: ExitStack) -> Store:
        record = self._records[table]
        store = cast(Store, MemoryStore())
        if self._folders.has_task(table, partition):
            store = stack.enter_context(closing(self._folders.open_store(table, partition)))
        changelog = Partition(changelog_topic(self.topology.app, table), partition)
        topic_id = ids_of(self._admin, [changelog.topic])[changelog.topic]
        if ids_differ(store.position().changelog_id, topic_id):
            store = MemoryStore()
        is_current = self._has_last_commit(store.position(), changelog)
        is_current &= not store.position().is_mixed
        if record.has_shown_rows and store.position() != StorePosition():
            mark = read_mark(store)
            is_current &= mark is not None and mark.position == store.position()
            if mark:
                self._ends[table] |= mark.ends
            store = cast(Store, _ShownStore(store.snapshot()))
        if not is_current and not self._folder.unfinished_run.exists():  # That gets a warning.
            raise StateError(
                f"the stored rows of table {table} are not up to date",
                hint="a run restores them from the table's changelog",
                try_command=f"flowlog run APP{self._folder.option}",
            )
        return store

    def _has_last_commit(self, position: StorePosition, changelog: Partition) -> bool:
        held = stable_ranges(self._admin, [changelog])[changelog]
        if position.changelog_offset >= held.end:
            return True
        rest = OffsetRange(max(held.start, position.changelog_offset), held.end)
        is_last = True
        for message in changelog_messages(self._admin, {changelog: rest}):
            if not position.logged_number:
                return False
            is_last = (
                message.key() == INPUTS_KEY and link_in(message).number == position.logged_number
            )
        return is_last


@dataclass(slots=True)
class _StoredTask:
    """A stand-in for a worker's task, which gives queries the store of one partition of a table."""

    app: _StoredApp
    sub_topology: SubTopology
    partition: int
    is_loaded: bool = True

    @property
    def stores(self) -> dict[str, Store]:
        name = self.sub_topology.stores[0].name
        return {name: self.app.stores_of(name)[self.partition]}

    @property
    def committed_position(self) -> TaskPosition:
        return TaskPosition()

    @property
    def committed_offsets(self) -> dict[str, int]:
        [store] = self.stores.values()
        return {topic: offset for topic, (_, offset) in store.position().inputs.items()}

    def serves(self, table: str) -> bool:
        return True


class _ShownStore:
    """A read-only view of a store that gives the saved result rows in place of internal states.

    It is its own snapshot.
    """

    def __init__(self, snapshot: Any) -> None:
        self.position = snapshot.position
        self.scan_index = snapshot.scan_index
        self._get_stored: Callable[[bytes], bytes | None] = snapshot.get

    def get(self, key: bytes) -> bytes | None:
        if key.startswith((KEY_ROWS, PARTITION_ROW)):  # Windows may go by the time of each key.
            return self._get_stored(key)
        return next((value for _, value in self.scan(key, key + b"\0")), None)

    def scan(self, begin: bytes, end: bytes | None) -> Iterator[tuple[bytes, bytes]]:
        last = prefix_end(SHOWN_ROWS) if end is None else SHOWN_ROWS + end
        for key, value in self.scan_index(SHOWN_ROWS + begin, last):
            yield key[len(SHOWN_ROWS) :], value

    def snapshot(self) -> _ShownStore:
        return self

    def close(self) -> None:
        """The real store closes its snapshots."""


@dataclass(eq=False, kw_only=True)
class _RecordedNode(StoreNode):
    """A stand-in for a table's node in the app's graph.

    It is made from the table's saved description.
    """

    prefix: bytes

    def declare_rows(self) -> StoreLayout:
        return StoreLayout(prefixed_rows("row", self.prefix, Expiry.NEVER))


@dataclass(frozen=True, eq=False)
class _RecordedSerde(Serde[Any]):
    """A serde that reports the recorded type of the app's own serde."""

    recorded: DataType = field(kw_only=True)

    def data_type(self) -> DataType:
        return self.recorded


def _node_of(record: TableRecord, ends: Mapping[int, int]) -> StoreNode:
    key = PartType.from_json(record.key)
    value = PartType.from_json(record.value)
    form = value.format if value.format in TEXT_FORMATS else "json"
    values = _serde_of(record.value_name, PartType(form, value.type))
    node = _RecordedNode(
        name=record.name,
        key_serde=None,
        value_serde=values,
        state_key_serde=_serde_of(record.key_name, key),
        state_serde=values,
        window=_window_of(record, ends),
        indexes={index.listed.name: _index_of(index) for index in record.indexes},
        prefix=record.prefix,
    )
    node.window_bytes = record.window_bytes
    return node


def _serde_of(name: str, part: PartType) -> Serde[Any]:
    """A serde that reads plain Python values, and has the name and the type of the app's own serde."""
    form, _, inner = part.format.partition(":")
    if form in ("windowed", "session"):
        keys = _plain_serde(inner)
        size_ms = part.options.get("size_ms")
        end_of = None if size_ms is None else size_ms.__add__
        plain = session_serde(keys) if form == "session" else windowed_serde(keys, end_of, size_ms)
    else:
        plain = _plain_serde(form)
    return _RecordedSerde(**{**vars(plain), "name": name}, recorded=part.type)


def _plain_serde(form: str) -> Serde[Any]:
    if form == "json":
        return Serde("json", Any, msgspec.json.encode, _decode_json, "json")
    if form == "text":
        return Serde("text", str, STR.encode, STR.decode, "text")
    return _BASIC.get(form) or Serde("other", object, _needs_code, _needs_code)


def _decode_json(data: bytes) -> Any:
    """Decode JSON. A key that is a list in JSON is a tuple in the app."""
    value = msgspec.json.decode(data)
    return tuple(value) if type(value) is list else value


def _needs_code(value: Any) -> Any:
    raise ValueError("only the app's code knows this format")


def _window_of(record: TableRecord, ends: Mapping[int, int]) -> kinds.WindowKind | None:
    """The recorded kind of window.

    `ends` has the bounds of custom windows by the time that they are read.
    """
    if record.window_kind != kinds.CustomWindow.__name__:
        return _WINDOWS[record.window_kind](**record.window) if record.window_kind else None

    def bounds(time_ms: int) -> tuple[int, int]:
        if time_ms in ends:
            return time_ms, ends[time_ms]
        starts = sorted(ends)
        index = bisect_right(starts, time_ms) - 1
        if index < 0 or ends[starts[index]] <= time_ms:
            raise ValueError("no stored window has this time")
        return starts[index], ends[starts[index]]

    return kinds.CustomWindow(bounds, "custom", **record.window)


def _index_of(record: IndexRecord) -> TableIndex:
    """A stand-in for a recorded index.

    Its parts name no field, so SQL does not use it: a class may change the fields that it reads.
    """
    parts = []
    for field_name, stored in zip(record.listed.fields, record.types, strict=True):
        types = tuple(map(type_from_json, stored))
        if field_name is None and types == (ANY_JSON,):
            types *= _UNTYPED_VALUES_MAX
        parts.append(IndexPart("?", _needs_code, types))
    listed = msgspec.structs.asdict(record.listed)
    del listed["fields"]
    return TableIndex(parts=tuple(parts), **listed)
