"""Reads an app's topic or table as an Arrow table in its declared types, for `Client.to_arrow`.

The columns are those that the app's functions get when they take dataframes. Only values that are
plain dicts have theirs inferred.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing
from functools import partial
from itertools import islice
from typing import Any, Final

import pyarrow as pa

from flowlog.errors import ConfigError, FlowlogError
from flowlog.registry.display import open_decoder
from flowlog.registry.errors import RegistryError
from flowlog.schema.declarations import restored_from_text
from flowlog.schema.model import NULL, SCALAR_CLASSES, DataField, DataType
from flowlog.streams.connection.connection import Connection
from flowlog.streams.connection.kafka import KafkaConnection
from flowlog.streams.frames.columns import (
    HEADERS,
    RECORD_COLUMNS,
    KeyColumn,
    ValueColumns,
    is_untyped,
    times_of,
)
from flowlog.streams.queries.local import QueryService, ReadOptions
from flowlog.streams.queries.reading import Reader, warn_if_incomplete
from flowlog.streams.queries.texts import Time, time_span
from flowlog.streams.serdes.serde import Serde, plain_of
from flowlog.streams.topology.graph.nodes import StoreNode, TableSourceNode
from flowlog.streams.topology.graph.topics import Topic

from .formats import Formats
from .layout import Layout
from .published import PublishedTypes, SourceTypes
from .raw import BATCH_ROWS, RAW
from .records import TopicOptions
from .source import Batches, Selection, Watch
from .topics import TopicSource, committed_ranges, within

log: Final = logging.getLogger("flowlog.frames")

_TOPIC_COLUMNS: Final = {
    "_partition": pa.int32(),
    "_offset": pa.int64(),
    "_headers": HEADERS,
}
_TABLE_COLUMNS: Final = {"_window_start": "start_ms", "_window_end": "end_ms"}


class Converter:
    """A collector that turns encoded keys and values into typed columns."""

    def __init__(self, name: str, key: Serde[Any], value: Serde[Any], *, skips: bool) -> None:
        """`skips`: whether an invalid row is left out with a warning."""
        self._name = name
        self._key = key
        self._value = value
        self._skips = skips
        self._keys = KeyColumn(plain_of(key))
        self._values = None if is_untyped(value) else ValueColumns(plain_of(value))
        self._dicts: list[Any] = []
        self._tables: list[Any] = []
        self._problems: list[str] = []

    def add(self, raw: Any) -> None:
        """`raw` has `key`, `value`, `timestamp_ms`, and columns that are kept as they are.

        Raises:
            FlowlogError: INVALID_RECORD, or the registry is away.
        """
        try:
            self._tables.append(self._converted(raw))
            return
        except RegistryError:
            raise
        except Exception as error:  # a serde may raise anything on invalid input
            if len(raw) <= 1:
                self._refuse(raw, error)
                return
        self.add(raw[: len(raw) // 2])
        self.add(raw[len(raw) // 2 :])

    def _converted(self, raw: Any) -> Any:
        values = _decoded(raw["value"], self._value)
        arrays = {} if self._values is None else self._values.arrays(values)
        arrays["_key"] = self._keys.array(_decoded(raw["key"], self._key))
        arrays["_timestamp"] = times_of(raw["timestamp_ms"])
        arrays |= {name: raw[name] for name in raw.schema.names if name.startswith("_")}
        if "_offset" in arrays:
            arrays["_deleted"] = pa.array([value is None for value in values], pa.bool_())
        if self._values is None:
            self._dicts += values
        return pa.table(arrays)

    def _refuse(self, raw: Any, error: Exception) -> None:
        [row] = raw.to_pylist()
        place = f"the row of key {row['key']!r} of {self._name}"
        if "_offset" in row:
            place = f"offset {row['_offset']} of {self._name}-{row['_partition']}"
        if not self._skips:
            raise FlowlogError(
                f"cannot read {place}: {error}",
                code="INVALID_RECORD",
                hint="skip_invalid=True leaves such rows out, with a warning",
            ) from error
        self._problems.append("" if self._problems else f"{place}: {error}")

    def finish(self, published: Callable[[], DataType]) -> Any:
        """All rows. `add` must have had an empty batch, which gives the types.

        `published`: the type that is published for plain dicts, such as that of their Parquet file.
        """
        if self._problems:
            count = len(self._problems)
            first = self._problems[0]
            log.warning("%d invalid rows are left out; the first is %s", count, first)
        table = pa.concat_tables(self._tables)
        if self._values is None:
            reserved = [*RECORD_COLUMNS, *table.column_names]
            layout = Layout(self._name, reserved)
            layout.learn(rows := list(map(layout.fields_of, self._dicts)))
            layout.settle()
            fields = tuple(DataField(found.key, found.type) for found in layout.columns.values())
            declared = restored_from_text(DataType("record", fields=fields), published())
            if any(part.kind in SCALAR_CLASSES for part in declared.walk()):
                layout = Layout(self._name, reserved, declared)
                layout.learn(rows)
                layout.settle()
            for caveat in layout.caveats():
                log.warning("%s", caveat.text(self._name))
            for at, (name, column) in enumerate(layout.columns.items()):
                table = table.add_column(at, column.field, layout.array(name, rows))
        return table


def _decoded(column: Any, serde: Serde[Any]) -> list[Any]:
    decode = serde.decode
    encoded = column.to_pylist()
    if column.null_count:
        return [None if data is None else decode(data) for data in encoded]
    return list(map(decode, encoded))


def read_topic(
    connection: Connection,
    topic: Topic[Any, Any],
    since: Time | None,
    until: Time | None,
    *,
    skips: bool,
) -> Any:
    """See `Client.to_arrow`."""
    since_ms, until_ms = time_span(since, until, connection.now_ms())
    selection = Selection(None, since_ms or None, None if until is None else until_ms)
    converter = Converter(topic.name, topic.key_serde_or_text, topic.value_serde, skips=skips)
    converter.add(_with_own_columns(_batch_of([])))
    with closing(_raw_batches(connection, topic.name, selection)) as batches:
        for raw in batches:
            converter.add(_with_own_columns(raw))
    return converter.finish(partial(_published_type, connection, topic.name))


def _published_type(connection: Connection, topic: str | None) -> DataType:
    if topic is None or not isinstance(connection, KafkaConnection):
        return NULL
    return PublishedTypes(connection.cluster).of_topic(topic).value.type


def _batch_of(records: Sequence[Any]) -> Any:
    columns = {name: [getattr(record, name) for record in records] for name in RAW.names}
    return pa.record_batch(columns, schema=RAW)


def _with_own_columns(raw: Any) -> Any:
    own = {name: raw[name[1:]].cast(kind) for name, kind in _TOPIC_COLUMNS.items()}
    return pa.record_batch({name: raw[name] for name in ("key", "value", "timestamp_ms")} | own)


def _raw_batches(connection: Connection, topic: str, selection: Selection) -> Batches:
    if not isinstance(connection, KafkaConnection):
        for part in connection.partitions([topic]):
            if records := list(connection.read(part)):
                yield within(_batch_of(records), selection)
        return
    cluster = connection.cluster
    watch = Watch(connection.check_open)
    with ExitStack() as stack:
        ranges = committed_ranges(cluster, [topic], watch)[topic]
        formats = Formats(open_decoder(cluster, stack))
        source = TopicSource(cluster, topic, ranges, TopicOptions(), SourceTypes(), formats, watch)
        yield from source.raw(selection)
    for warning in watch.warnings.values():
        log.warning("%s", warning)


def read_table(
    connection: Connection,
    queries: QueryService,
    node: StoreNode,
    since: Time | None,
    until: Time | None,
    *,
    skips: bool,
) -> Any:
    """See `Client.to_arrow`."""
    if node.window is None and (since is not None or until is not None):
        raise ConfigError(
            f"table {node.name} has no windows, and only its latest rows",
            hint="leave out since= and until=, and filter the frame by _timestamp",
        )
    query = Reader[Any, Any](node, queries).range_query("", None, None, since, until)
    rows = queries.scan(query, ReadOptions())
    converter = Converter(node.name, node.state_key_serde, node.result_serde, skips=skips)
    add_rows(converter, rows, has_windows=node.window is not None)
    warn_if_incomplete(node.name, rows.complete_since_ms)
    topic = node.topic.name if isinstance(node, TableSourceNode) else None
    return converter.finish(partial(_published_type, connection, topic))


def add_rows(converter: Converter, rows: Iterator[Any], *, has_windows: bool) -> None:
    """Add all `Row`s of a table."""
    for some in _in_batches(rows):
        converter.add(pa.record_batch(_table_columns(some, has_windows=has_windows)))


def _in_batches(rows: Iterator[Any]) -> Iterator[Sequence[Any]]:
    """The rows in lists. The first is empty."""
    yield []
    while some := list(islice(rows, BATCH_ROWS)):
        yield some


def _table_columns(rows: Sequence[Any], *, has_windows: bool) -> Mapping[str, Any]:
    def column(field: str, kind: Any) -> Any:
        return pa.array([getattr(row, field) for row in rows], kind)

    columns = {name: column(name, pa.large_binary()) for name in ("key", "value")}
    columns["timestamp_ms"] = column("timestamp_ms", pa.int64())
    if has_windows:
        for name, field in _TABLE_COLUMNS.items():
            columns[name] = times_of(column(field, pa.int64()))
        columns["_closed"] = column("is_closed", pa.bool_())
    return columns
