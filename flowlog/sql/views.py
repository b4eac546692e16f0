"""SQL queries: exposes topics and tables to DuckDB as views, for one attempt at a statement."""

from __future__ import annotations

import threading
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final

import pyarrow as pa

from flowlog.errors import FlowlogError
from flowlog.frames.layout import is_json
from flowlog.frames.source import EVERYTHING, Batches, Source
from flowlog.frames.topics import TopicSource

from .catalog import MAIN, Place, quoted
from .needs import Needs, find_needs, selection_of
from .pushdown import select_rows

UNREAD: Final = "flowlog has not read this column"
"""The error if DuckDB uses a column that its plan did not, so that no wrong value can stand in."""
_OWN_VIEW: Final = (
    "select database_name from duckdb_views()"
    " where schema_name = ? and view_name = ? and contains(sql, ?)"
)


class Views:
    """The DuckDB views of one statement's topics and tables. Each reads only what the statement needs."""

    def __init__(self, connection: Any, sources: Mapping[Place, Source]) -> None:
        self.failure: BaseException | None = None
        """The first error of a scan. DuckDB passes on only its text."""
        self._connection = connection
        self._sources = dict(sources)
        self._scans: list[tuple[Batches, threading.Lock]] = []
        self._reader: Any = None
        self._is_closed = False

    def create(self, text: str, *, plans: bool, needs_rows: bool) -> Needs:
        """Make the views for a statement.

        Call it in a transaction. Without `plans`, the views read everything.

        Raises:
            ColumnsChangedError: the plan has changed the columns of a source.
        """
        types = {place: self._create_empty(place) for place in self._sources}
        needs = find_needs(self._connection, text) if plans and self._sources else Needs()
        select_rows(self._sources, needs, text, needs_rows=needs_rows)
        for number, place in enumerate(self._sources):
            self._connection.execute(f"drop table {quoted(*place)}")
            self._create_view(place, f"_flowlog_{number}", types[place], needs)
        return needs

    def plan(self, text: str) -> Needs:
        """Instead of `create`: what a statement would read."""
        for place in self._sources:
            self._create_empty(place)
        return find_needs(self._connection, text)

    def _create_empty(self, place: Place) -> list[Any]:
        schema = self._sources[place].schema
        self._connection.register("_flowlog", _Stream(schema, lambda: iter(())))
        rows = f"select {', '.join(map(_column, schema))} from _flowlog"
        self._connection.execute(
            f"create schema if not exists {quoted(place[0])};"
            f" create table {quoted(*place)} as {rows} limit 0"
        )
        self._connection.unregister("_flowlog")
        return list(self._connection.sql(f"from {quoted(*place)}").types)

    def _create_view(self, place: Place, stream: str, types: list[Any], needs: Needs) -> None:
        source = self._sources[place]
        schema = source.schema
        selection = EVERYTHING
        names = schema.names
        if scans := needs.scans.get((place[0].lower(), place[1].lower())):
            used = {name for use in scans for name in use.columns}
            names = [name for name in names if name in used] or ["_partition"]
            if isinstance(source, TopicSource):
                selection = selection_of(scans, source.ranges)
                source.check_sample(selection)
        is_open = needs.has_star or len(names) == len(schema)
        scan = partial(source.scan, names, selection, finds_new_fields=is_open)
        read = pa.schema(map(schema.field, names))
        self._connection.register(stream, _Stream(read, partial(self._start, scan)))
        columns = [
            _column(column)
            if column.name in names
            else f"error('{UNREAD}')::{kind} {quoted(column.name)}"
            for column, kind in zip(schema, types, strict=True)
        ]
        self._connection.execute(
            f"create view {quoted(*place)} as select {', '.join(columns)} from {stream}"
        )

    def _start(self, scan: Callable[[], Batches]) -> Any:
        batches = scan()
        lock = threading.Lock()
        self._scans.append((batches, lock))

        def next_batch() -> Any:
            with lock:
                if self._is_closed:
                    raise EOFError("the statement has ended")
                try:
                    return next(batches, None)
                except BaseException as error:
                    self.failure = self.failure or error
                    raise

        return _until_none(next_batch)

    def read(self, relation: Any, batch_rows: int) -> Any:
        """Start a query over the views. Its reader ends with them."""
        self._reader = relation.to_arrow_reader(batch_rows)
        return self._reader

    def close(self) -> None:
        """End the query and its scans, which DuckDB leaves unfinished after a LIMIT or an error."""
        self._is_closed = True
        for batches, lock in self._scans:
            with lock:
                batches.close()
        if self._reader is not None:
            self._reader.close()

    def drop(self) -> None:
        """Before a commit. Raises SQL_ERROR if the statement has replaced one."""
        for number, place in enumerate(self._sources):
            found = self._connection.execute(_OWN_VIEW, [*place, f"_flowlog_{number}"]).fetchall()
            if not found:
                raise FlowlogError(
                    f"{place[1]} cannot be replaced by a statement that reads it",
                    code="SQL_ERROR",
                    hint="choose another name",
                )
            self._connection.execute(f"drop view {quoted(found[0][0], *place)}")
            self._connection.unregister(f"_flowlog_{number}")
        for app in {app for app, _ in self._sources} - {MAIN}:
            self._connection.execute(f"drop schema {quoted(app)}")


def _until_none(take: Callable[[], Any]) -> Any:
    while (batch := take()) is not None:
        yield batch


def _column(field: Any) -> str:
    name = quoted(field.name)
    return f"{name}::JSON {name}" if is_json(field) else name


class _Stream:
    """An adapter that hands a table's batches to DuckDB through Arrow's stream protocol.

    DuckDB opens a stream for each use of a table.
    """

    def __init__(self, schema: Any, start: Callable[[], Any]) -> None:
        self._schema = schema
        self._start = start

    def __arrow_c_schema__(self) -> Any:
        return self._schema.__arrow_c_schema__()

    def __arrow_c_stream__(self, requested_schema: Any = None) -> Any:
        return pa.RecordBatchReader.from_batches(self._schema, self._start()).__arrow_c_stream__()
