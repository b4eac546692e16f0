"""Secondary indexes (`Index`) and top-N lists (`Ranking`), to query a table by its values."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from copy import copy
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Any, Self, overload

from msgspec.structs import replace

from flowlog.errors import ConfigError
from flowlog.streams.connection.attached import find_connection
from flowlog.streams.durations import Duration
from flowlog.streams.queries.index_queries import find_rows, index_query, ranked_rows
from flowlog.streams.queries.local import QueryService, ReadOptions
from flowlog.streams.queries.paging import Cursor
from flowlog.streams.queries.query import PAGE_ROWS, Row
from flowlog.streams.queries.reading import (
    WAIT,
    Reader,
    Scan,
    Window,
    WriteWait,
    in_thread,
    read_options,
)
from flowlog.streams.queries.texts import Time, time_span
from flowlog.streams.queries.write_tokens import After, is_token
from flowlog.streams.topology.graph.indexes import IndexedBy, TableIndex, declared_type, index_part
from flowlog.streams.topology.graph.names import checked_name
from flowlog.streams.topology.graph.nodes import StoreNode
from flowlog.streams.windows.kinds import SpanWindow

if TYPE_CHECKING:
    from flowlog.streams.connection.connection import Connection
    from flowlog.streams.connection.ranking_feed import RankingFeed
    from flowlog.streams.records import Windowed

    from .app_core import AppCore
    from .table import Table


class Indexable[K, V, R]:
    """The base class that gives tables and aggregates the methods `index` and `top`.

    Their values are of type V, and queries give them as R.
    """

    _app: AppCore

    def _as_node(self) -> StoreNode:
        raise NotImplementedError

    def index(self, *by: str | Callable[[V], object], name: str | None = None) -> Index[K, R]:
        """Declare an index, to find rows by their values. Workers build it from the stored rows.

            by_item = orders.to_table(name="last").index("item")

        Args:
            by: fields such as "city" or "address.city", or functions that depend only on the row.
                Without any, the value itself is indexed.
            name: for HTTP, the CLI and the console. By default, the names in `by`, joined by "-".

        Raises:
            ConfigError: there is no such field, its values have no order, or the name is taken.
        """
        node = self._as_node()
        by = by or ("",)
        return Index(self._app, node, _declare(node, name or _name_of(by), by))

    def top(
        self,
        size: int,
        *,
        by: str | Callable[[V], object] = "",
        per: str | Callable[[V], object] | Sequence[str] = (),
        lowest: bool = False,
        name: str | None = None,
    ) -> Ranking[K, R]:
        """Declare a ranking of the rows with the highest values. None and NaN are not ranked.

        Each tumbling, hopping or custom window has its own ranking. Sessions and sliding windows
        differ from key to key, so all of them are ranked together.

            best_items = orders.by("item").count().top(3)

        Args:
            size: how many rows, at most 1,000.
            by: a field or a function, as for `index`; by default the value itself.
            per: the fields or the function whose values divide the rows into groups.
            lowest: rank the lowest values first.
            name: by default like "top-10-points" or "lowest-3-price-per-city".

        Raises:
            ConfigError: as `index`, or the size is out of range.
        """
        if type(size) is not int or not 1 <= size <= PAGE_ROWS:
            raise ConfigError(
                f"a ranking has 1 to {PAGE_ROWS} rows, not {size!r}",
                hint="for more, read an index with descending=True",
            )
        node = self._as_node()
        groups = [per] if isinstance(per, str) or callable(per) else per
        if name is None:
            name = f"{'lowest' if lowest else 'top'}-{size}-{_name_of([by])}"
            name += f"-per-{_name_of(groups)}" if groups else ""
        index = _declare(
            node,
            name,
            [*groups, by],
            per_window=not isinstance(node.window, SpanWindow | None),
            top=size,
            groups=len(groups),
            lowest=lowest,
        )
        return Ranking(self._app, node, index)


def _declare(node: StoreNode, name: str, by: Sequence[IndexedBy], **ranking: Any) -> TableIndex:
    row = declared_type(node.state_serde if node.events else node.result_serde)
    parts = tuple(index_part(node.name, row, selector) for selector in by)
    index = TableIndex(checked_name(name, "index"), parts, is_of_state=bool(node.events), **ranking)
    if node.indexes.setdefault(name, index) != index:
        raise ConfigError(
            f"table {node.name} already has another index or ranking named {name}",
            hint="give this one a name=",
        )
    return index


def _name_of(by: Sequence[IndexedBy]) -> str:
    names = [
        getattr(part, "__name__", "<lambda>") if callable(part) else str(part) or "value"
        for part in by
    ]
    if "<lambda>" in names:
        raise ConfigError("an index or a ranking by a lambda needs a name", hint="pass name=")
    return re.sub(r"[^\w.-]", "_", "-".join(names), flags=re.ASCII)


class _DeclaredIndex[K, R]:
    """The base of `Index` and `Ranking`: a table's index, whose queries give keys K and values R."""

    def __init__(self, app: AppCore, node: StoreNode, index: TableIndex) -> None:
        self._app = app
        self._node = node
        self._index = index
        self._queries: Callable[[], QueryService] = app._live_queries

    @property
    def name(self) -> str:
        """Its name within its table."""
        return self._index.name

    def __repr__(self) -> str:
        return f"<{type(self).__name__.lower()} {self.name} of {self._node.name}>"

    def _through(self, queries: Callable[[], QueryService]) -> Self:
        """A copy for a client, which has its own way to the workers."""
        bound = copy(self)
        bound._queries = queries
        return bound

    def _reader(self) -> Reader[K, Any]:
        return Reader(self._node, self._queries())

    def _item(self, reader: Reader[K, Any], row: Row) -> tuple[K, R]:
        item: Any = reader.item(row) if self._node.window is None else reader.window_item(row)
        key, value = item
        return key, value[1] if self._index.is_of_state else value


class Index[K, R](_DeclaredIndex[K, R]):
    """A secondary index, which finds a table's rows by their values.

    Make one with `table.index`.
    """

    def find(
        self,
        *values: object,
        from_value: object = None,
        to_value: object = None,
        descending: bool = False,
        since: Time | None = None,
        until: Time | None = None,
        limit: int | None = None,
        after: After = None,
        stale_ok: bool = False,
        wait: Duration = WAIT,
    ) -> Scan[tuple[K, R]]:
        """Keys and rows from all workers, by value and then by key: for `async for`.

        Rows are fetched in pages, and all pages of a partition are of one commit. A call with
        `after=` reads a later commit. The rows of a windowed table are `Window`s.

        Args:
            values: what the index's first fields must equal; without any, all rows are found.
            from_value, to_value: the next field must be in `[from_value, to_value)`.
            descending: begin with the highest value.
            since, until: as for `WindowedTable.windows`.
            limit: the maximum number of rows; unlimited by default.
            after: go on after this `cursor` of an earlier result; or first wait for this write, as in `Table.get`.
            stale_ok, wait: as for `Table.get`; `wait` also applies while the index is being built.

        Raises:
            ConfigError: a value has the wrong type.
            NotHereError: no worker answered in time, the index is still being built, or a worker
                no longer has the commit at which the loop began.
            StateError: INDEX_FAILED, the index's value cannot be computed for some row.
        """
        reader = self._reader()
        if self._node.window is None and (since, until) != (None, None):
            raise ConfigError(
                f"table {self._node.name} has no windows", hint="leave out since= and until="
            )
        since_ms, until_ms = time_span(since, until, reader.queries.now_ms())
        query = replace(
            index_query(self._node, self._index, values, from_value, to_value),
            is_descending=descending,
            since_ms=since_ms,
            until_ms=until_ms,
            limit=min(limit or PAGE_ROWS, PAGE_ROWS),
            wanted_rows=limit,
        )
        write = after if is_token(after) else None
        cursor = Cursor.parse(after) if write is None and isinstance(after, str) else None
        rows = find_rows(reader.queries, query, read_options(wait, stale_ok, write), cursor)
        return Scan(reader, rows, partial(self._item, reader), limit, reader.after(write, wait))


class Ranking[K, R](_DeclaredIndex[K, R]):
    """The rows of a table that have the highest or the lowest values. Make one with `table.top`."""

    async def get(
        self,
        *group: object,
        at: Time | None = None,
        after: After = None,
        stale_ok: bool = False,
        wait: Duration = WAIT,
    ) -> list[tuple[K, R]]:
        """Keys and rows, the best first. Ties are ordered by the keys' bytes, in the same direction.

        Args:
            group: a value for each field in `per`.
            at: rank the first window that holds this time. By default, the time is the start of the
                latest window that has rows.
            after: as for `Table.get`.
            stale_ok, wait: as for `Index.find`.

        Raises:
            StateError: WINDOWS_EXPIRED, the window is past its retention; or as `Index.find`.
        """
        options = read_options(wait, stale_ok, after)
        queries = self._queries()
        await WriteWait(self._node, queries, after, wait).wait_async()
        bound = self._through(
            lambda: queries
        )  # Another thread would not know that it is in a step.
        return bound._items(await in_thread(lambda: bound._rows(group, at, options)))

    def changes(self, *group: object, at: Time | None = None) -> RankingFeed[list[tuple[K, R]]]:
        """What `get` returns, at first and whenever it has changed: for `async for`."""
        return self._feed(group, at, None, find_connection(self._app))

    @overload
    def to_table[V](self: Ranking[K, Window[V]], *, name: str) -> Table[Windowed[K], V]: ...
    @overload
    def to_table[V, T](
        self: Ranking[K, Window[V]], *, name: str, row: Callable[[int, V], T | None]
    ) -> Table[Windowed[K], T]: ...
    @overload
    def to_table(self, *, name: str, backfill: bool = False) -> Table[K, R]: ...
    @overload
    def to_table[T](
        self, *, name: str, row: Callable[[int, R], T | None], backfill: bool = False
    ) -> Table[K, T]: ...
    def to_table(
        self, *, name: str, row: Callable[[int, Any], Any] | None = None, backfill: bool = False
    ) -> Table[Any, Any]:
        """A table of the rows that are ranked, in any group, under their own keys.

        A row is deleted when it leaves the ranking. Windows are kept as in `WindowedTable.to_table`.

        Args:
            row: makes the row from its rank, which begins at 1, and its value; None: no row.
            backfill: if it is added to an app that has run, it begins with the table's rows.

        Raises:
            ConfigError: the ranking is of an aggregate, or of sessions or sliding windows.
        """
        return self._app._ranked_rows(
            self._node, self._index, name=name, row=row, backfill=backfill
        )

    def _feed(
        self,
        group: Sequence[object],
        at: Time | None,
        timeout: Duration | None,
        connection: Connection | None,
    ) -> RankingFeed[list[tuple[K, R]]]:
        from flowlog.streams.connection.feed_guard import guard_of
        from flowlog.streams.connection.ranking_feed import RankingFeed

        read = partial(self._rows, group, at, ReadOptions(wait_s=0))
        return RankingFeed(read, self._items, timeout, guard_of(connection, self._node))

    def _rows(self, group: Sequence[object], at: Time | None, options: ReadOptions) -> list[Row]:
        reader = self._reader()
        at_ms = None if at is None else time_span(at, None, reader.queries.now_ms())[0]
        rows = ranked_rows(reader.queries, self._node, self._index, group, at_ms, options)
        return list(islice(reader.with_keys(rows), self._index.top))

    def _items(self, rows: list[Row]) -> list[tuple[K, R]]:
        return list(map(partial(self._item, self._reader()), rows))
