"""Saves what commands need to read the tables in a `--data` folder without the app's code.

These are stored formats. *Shown rows* are a table's rows as readers see them.

`tables/APP.json` describes the tables. Most stores hold their rows as readers see them. The others hold states
from which only the code can make rows, as for an `fl.agg` or a view. So when a worker closes such a store,
it adds the rows that have changed, as JSON, to the store's key space for indexes:

    SHOWN                     -> `ShownMark`
    SHOWN | "r" | store key   -> timestamp | value
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import closing
from itertools import islice
from operator import itemgetter
from typing import Any, Final
from zlib import crc32

import msgspec

from flowlog.base.durable_files import make_folder, write_durably
from flowlog.base.version import __version__
from flowlog.errors import FlowlogError
from flowlog.schema.stored import type_to_json
from flowlog.streams.queries.query import Query, Row, scan_rows, stored_row
from flowlog.streams.queries.texts import value_field
from flowlog.streams.serdes.published import PartType
from flowlog.streams.serdes.serde import Converted, Serde
from flowlog.streams.state.entry import pack_timestamp
from flowlog.streams.state.rocks import RocksStore
from flowlog.streams.state.store import Change, Store, StorePosition
from flowlog.streams.topology.graph.indexes import ListedIndex
from flowlog.streams.topology.graph.nodes import FoldNode, StoreNode
from flowlog.streams.topology.topology import Topology
from flowlog.streams.windows.keys import WINDOWS_END
from flowlog.streams.windows.kinds import CustomWindow, WindowKind

from .data_folder import DataFolder

log: Final = logging.getLogger("flowlog.run")

FORMAT: Final = 1
SHOWN: Final = b"\xffshown rows"
SHOWN_ROWS: Final = SHOWN + b"r"
TEXT_FORMATS: Final = ("str", "bytes", "int", "float", "json")
"""Values that need no code to be shown."""
CHANGED_KEYS_MAX: Final = 1_000_000
"""With more, a store's rows are all written again, so that their keys need not fit in memory."""
_BATCH_ROWS: Final = 5_000


class IndexRecord(msgspec.Struct, frozen=True):
    """The saved description of one index of a table.

    `types` has, for each of its fields, the types of the values, as `type_to_json` gives them.
    """

    listed: ListedIndex
    types: list[list[Any]]


class TableRecord(msgspec.Struct, frozen=True):
    """The description of one table.

    key, value: `PartType`s as JSON. `key_name` and `value_name` are those of the serdes.
    stores: all stores of its tasks, which share a database.
    prefix: of its rows' keys in the store.
    window_kind, window: the class of its windows, and that class's numbers.
    has_shown_rows: its store has states, and the rows are under `SHOWN`.
    """

    name: str
    key: dict[str, Any]
    key_name: str
    value: dict[str, Any]
    value_name: str
    stores: list[str]
    prefix: bytes
    window_bytes: int
    window_kind: str
    window: dict[str, Any]
    indexes: list[IndexRecord]
    has_shown_rows: bool


class AppRecord(msgspec.Struct, frozen=True):
    """The content of `tables/APP.json`. `app` is the application id."""

    format: int
    app: str
    tables: list[TableRecord]


class ShownMark(msgspec.Struct, frozen=True):
    """A record of the store's position and the code's checksum for which the shown rows were made.

    ends: by its start, the end of each custom window.
    """

    position: StorePosition
    checksum: int
    ends: dict[int, int] = {}


def read_mark(store: Store) -> ShownMark | None:
    [stored] = store.read_index([SHOWN])
    return None if stored is None else msgspec.msgpack.decode(stored, type=ShownMark)


def read_records(folder: DataFolder) -> list[AppRecord]:
    """Read the descriptions of all apps.

    Raises FlowlogError: NEWER_FORMAT. A damaged file counts as missing; the next worker writes it
    again.
    """
    records = []
    for path in sorted(folder.tables_dir.glob("*.json")):
        try:
            document = msgspec.json.decode(path.read_bytes(), type=dict[str, Any])
            if msgspec.convert(document.get("format"), int) > FORMAT:
                message = f"a later release has written {path}"
                raise FlowlogError(message, code="NEWER_FORMAT", hint="upgrade flowlog")
            records.append(msgspec.convert(document, AppRecord))
        except msgspec.MsgspecError as error:
            log.warning("%s is damaged: %s", path, error)
    return records


class TableRecorder:
    """A recorder that keeps a folder's table descriptions and shown rows up to date for one worker.

    Give it each store that the worker opens.
    """

    def __init__(self, folder: DataFolder, topology: Callable[[], Topology]) -> None:
        """`topology` returns the worker's, which says what stores share a database once it opens them."""
        self._folder = folder
        self._topology = topology
        self._nodes = {
            node.name: node for _, node in topology().tables() if node.name == node.public_name
        }
        self._is_written = False
        if not self._nodes:
            self._write()

    def on_open(self, name: str, partition: int, store: Store) -> None:
        """Describe the tables when the first store opens, and watch the store if need be.

        A worker opens no store if its code does not fit the state, which then keeps its
        description.
        """
        if (node := self._nodes.get(name)) is None:
            return
        if not self._is_written:
            self._is_written = True
            self._write()
        if _needs_code(node) and isinstance(store, RocksStore):
            store.watcher = _ShownRows(node, store)

    def _write(self) -> None:
        topology = self._topology()
        tables = [
            _record_of(node, [store.name for store in part.stores])
            for part, node in topology.tables()
            if node.name in self._nodes
        ]
        path = self._folder.tables_dir / f"{topology.app}.json"
        make_folder(path.parent, 0o700)
        write_durably(path, msgspec.json.encode(AppRecord(FORMAT, topology.app, tables)))


def _record_of(node: StoreNode, stores: list[str]) -> TableRecord:
    indexes = [
        IndexRecord(index.listed(), [list(map(type_to_json, part.types)) for part in index.parts])
        for index in node.indexes.values()
    ]
    return TableRecord(
        name=node.name,
        key=PartType.of(node.state_key_serde).to_json(),
        key_name=node.state_key_serde.name,
        value=PartType.of(node.result_serde).to_json(),
        value_name=node.result_serde.name,
        stores=stores,
        prefix=b"" if node.window else node.stored_key(b""),
        window_bytes=node.window_bytes,
        window_kind=type(node.window).__name__ if node.window else "",
        window=_numbers_of(node.window),
        indexes=indexes,
        has_shown_rows=_needs_code(node),
    )


def _numbers_of(window: WindowKind | None) -> dict[str, Any]:
    names = getattr(window, "__dataclass_fields__", ())
    numbers = {name: getattr(window, name) for name in names if name.endswith("_ms")}
    return numbers | ({"time_per_key": True} if window and window.time_per_key else {})


def _is_text(serde: Serde[Any]) -> bool:
    return PartType.of(serde).format in TEXT_FORMATS and not isinstance(serde, Converted)


def _needs_code(node: StoreNode) -> bool:
    has_own_windows = isinstance(node.window, CustomWindow) or node.panes is not None
    return has_own_windows or not (node.stores_results and _is_text(node.result_serde))


class _ShownRows:
    """A watcher of one store, which saves the table's rows in it as readers see them.

    It notes which rows change, and writes them when the store is closed.
    """

    def __init__(self, node: StoreNode, store: RocksStore) -> None:
        self._node = node
        self._store = store
        formula = (
            node.aggregation.formula if isinstance(node, FoldNode) and node.aggregation else ""
        )
        plan = node.in_view.plan if node.in_view else ""
        code = __version__, _record_of(node, []), formula, plan
        self._checksum = crc32(msgspec.json.encode(code))
        self._first = store.position()
        self._changed: set[bytes] | None = set() if self._last_mark() else None
        """None stands for all rows."""

    def note_changes(self, changes: Collection[Change]) -> None:
        if self._changed is not None:
            self._changed.update(map(itemgetter(0), changes))
            # A pane is a part of several windows.
            if len(self._changed) > CHANGED_KEYS_MAX or self._node.panes is not None:
                self._changed = None

    def before_close(self) -> None:
        """Write the shown rows. After a failure the mark is outdated, which readers notice."""
        try:
            self._write()
        except Exception as error:  # The app's classes may raise anything on a stored state.
            text = "commands with --data cannot read table %s, whose rows cannot be made: %s"
            log.warning(text, self._node.name, error)

    def _last_mark(self) -> ShownMark | None:
        """The store's mark.

        None unless the shown rows were complete when the store was opened, and are still there.
        """
        mark = read_mark(self._store)
        is_valid = mark and (mark.position, mark.checksum) == (self._first, self._checksum)
        return mark if is_valid else None

    def _write(self) -> None:
        store = self._store
        node = self._node
        mark = self._last_mark()
        if mark is not None and self._changed is not None:
            ends = self._write_rows(self._changed_rows(sorted(self._changed)), dict(mark.ends))
        else:
            store.write_index((), cleared=[SHOWN])
            with closing(store.snapshot()) as snapshot:
                rows = scan_rows(snapshot if node.panes else store, node, Query(node.name))
                ends = self._write_rows(rows, {})
        mark = ShownMark(store.position(), self._checksum, ends)
        store.write_index([(SHOWN, msgspec.msgpack.encode(mark))])

    def _changed_rows(self, keys: Iterable[bytes]) -> Iterator[tuple[bytes, Row | None]]:
        node = self._node
        store = self._store
        for key in keys:
            if key < WINDOWS_END if node.window else key.startswith(node.stored_key(b"")):
                stored = store.get(key)
                row = stored and stored_row(node, key, stored, -1, store=store, place=key)
                yield key, row or None

    def _write_rows(
        self, rows: Iterator[tuple[bytes, Row | None]], ends: dict[int, int]
    ) -> dict[int, int]:
        serde = self._node.result_serde
        is_text = _is_text(serde)

        def stored(row: Row | None) -> bytes | None:
            if row is None:
                return None
            value = row.value if is_text else _as_json(serde, row.value)
            return pack_timestamp(row.timestamp_ms) + value

        while batch := list(islice(rows, _BATCH_ROWS)):
            if isinstance(self._node.window, CustomWindow):
                ends |= {row.start_ms: row.end_ms for _, row in batch if row}
            self._store.write_index([(SHOWN_ROWS + key, stored(row)) for key, row in batch])
        return ends


def _as_json(serde: Serde[Any], value: bytes) -> bytes:
    """A stored value as JSON. A value that does not decode stays as it is."""
    field = value_field("value", serde, value)
    return msgspec.json.encode(field["value"], enc_hook=str) if "value" in field else value
