"""`app.join`, with a signature for each kind of join."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Literal, cast, overload

from flowlog.streams import on_error as policies
from flowlog.streams.durations import Duration
from flowlog.streams.on_error import OnError
from flowlog.streams.operators.changing_rows.row_join import RowHow
from flowlog.streams.operators.rows import How

from .app_core import AppCore
from .joining import JoinDecorator, JoinOptions, TableJoinDecorator, Within, join_decorator
from .row_joins import RowJoinDecorator, joins_rows
from .selectors import Fields, Selector
from .stream import Output, StreamLike, Topic
from .table import GlobalTable, KeyedRows, Table


class JoinMethods(AppCore):
    """The base class that gives `fl.App` its `join` method."""

    # A table is also a stream, so order matters: the first matching overload wins.
    @overload
    def join[K, V, W, Written = Any](  # type: ignore[overload-overlap]  # The narrower overload comes first, and wins.
        self,
        left: Table[K, V],
        right: Table[K, W],
        *,
        how: Literal["inner"] = "inner",
        to: Output[Written] | None = None,
        name: str | None = None,
        on_error: OnError | None = None,
        backfill: bool = False,
    ) -> TableJoinDecorator[K, V, W, Written]: ...
    @overload
    def join[K, V, W, Written = Any](  # type: ignore[overload-overlap]  # The narrower overload comes first, and wins.
        self,
        left: Table[K, V],
        right: Table[K, W],
        *,
        how: Literal["left"],
        to: Output[Written] | None = None,
        name: str | None = None,
        on_error: OnError | None = None,
        backfill: bool = False,
    ) -> TableJoinDecorator[K, V, W | None, Written]: ...
    @overload
    def join[K, V, W, Written = Any](  # type: ignore[overload-overlap]  # The narrower overload comes first, and wins.
        self,
        left: Table[K, V],
        right: Table[K, W],
        *,
        how: Literal["outer"],
        to: Output[Written] | None = None,
        name: str | None = None,
        on_error: OnError | None = None,
        backfill: bool = False,
    ) -> TableJoinDecorator[K, V | None, W | None, Written]: ...
    @overload
    def join[K, V, K2, W, Written = Any](  # type: ignore[overload-overlap]  # The narrower overload comes first, and wins.
        self,
        left: Table[K, V],
        right: Table[K2, W],
        *,
        on: Fields | Callable[[V], K2 | None],
        how: Literal["inner"] = "inner",
        to: Output[Written] | None = None,
        name: str | None = None,
        on_error: OnError | None = None,
        backfill: bool = False,
    ) -> TableJoinDecorator[K, V, W, Written]: ...
    @overload
    def join[K, V, K2, W, Written = Any](
        self,
        left: Table[K, V],
        right: Table[K2, W],
        *,
        fk: Fields | Callable[[V], K2 | None],
        how: Literal["inner"] = "inner",
        to: Output[Written] | None = None,
        name: str | None = None,
        on_error: OnError | None = None,
        backfill: bool = False,
    ) -> TableJoinDecorator[K, V, W, Written]: ...
    @overload
    def join[K, V, K2, W, Written = Any](  # type: ignore[overload-overlap]  # The narrower overload comes first, and wins.
        self,
        left: Table[K, V],
        right: Table[K2, W],
        *,
        on: Fields | Callable[[V], K2 | None],
        how: Literal["left"],
        to: Output[Written] | None = None,
        name: str | None = None,
        on_error: OnError | None = None,
        backfill: bool = False,
    ) -> TableJoinDecorator[K, V, W | None, Written]: ...
    @overload
    def join[K, V, K2, W, Written = Any](
        self,
        left: Table[K, V],
        right: Table[K2, W],
        *,
        fk: Fields | Callable[[V], K2 | None],
        how: Literal["left"],
        to: Output[Written] | None = None,
        name: str | None = None,
        on_error: OnError | None = None,
        backfill: bool = False,
    ) -> TableJoinDecorator[K, V, W | None, Written]: ...
    @overload
    def join[J, K, V, K2, W, Written = Any](
        self,
        left: KeyedRows[J, K, V],
        right: KeyedRows[J, K2, W],
        *,
        how: Literal["inner"] = "inner",
        to: Output[Written] | None = None,
        name: str | None = None,
        on_error: OnError | None = None,
        backfill: bool = False,
    ) -> RowJoinDecorator[tuple[K, K2], [V, W], Written]: ...
    @overload
    def join[J, K, V, K2, W, Written = Any](
        self,
        left: KeyedRows[J, K, V],
        right: KeyedRows[J, K2, W],
        *,
        how: Literal["left"],
        to: Output[Written] | None = None,
        name: str | None = None,
        on_error: OnError | None = None,
        backfill: bool = False,
    ) -> RowJoinDecorator[tuple[K, K2 | None], [V, W | None], Written]: ...
    @overload
    def join[J, K, V, K2, W, Written = Any](
        self,
        left: KeyedRows[J, K, V],
        right: KeyedRows[J, K2, W],
        *,
        how: Literal["outer"],
        to: Output[Written] | None = None,
        name: str | None = None,
        on_error: OnError | None = None,
        backfill: bool = False,
    ) -> RowJoinDecorator[tuple[K | None, K2 | None], [V | None, W | None], Written]: ...
    @overload
    def join[J, K, V, K2, W, Written = Any](
        self,
        left: KeyedRows[J, K, V],
        right: KeyedRows[J, K2, W],
        *,
        how: Literal["semi", "anti"],
        to: Output[Written] | None = None,
        name: str | None = None,
        on_error: OnError | None = None,
        backfill: bool = False,
    ) -> RowJoinDecorator[K, [V], Written]: ...
    @overload
    def join[K, V, W, Written = Any](
        self,
        left: StreamLike[K, V],
        right: Table[K, W],
        *,
        how: Literal["inner"] = "inner",
        history: Duration | None = None,
        grace: Duration = 0,
        late: str | Topic[Any, Any] | None = None,
        idle_close: Duration | None = None,
        to: Output[Written] | None = None,
        name: str | None = None,
        on_error: OnError | None = None,
    ) -> JoinDecorator[K, V, W, Written]: ...
    @overload
    def join[K, V, W, Written = Any](
        self,
        left: StreamLike[K, V],
        right: Table[K, W],
        *,
        how: Literal["left"],
        history: Duration | None = None,
        grace: Duration = 0,
        late: str | Topic[Any, Any] | None = None,
        idle_close: Duration | None = None,
        to: Output[Written] | None = None,
        name: str | None = None,
        on_error: OnError | None = None,
    ) -> JoinDecorator[K, V, W | None, Written]: ...
    @overload
    def join[K, V, K2, W, Written = Any](
        self,
        left: StreamLike[K, V],
        right: GlobalTable[K2, W],
        *,
        on: Fields | Callable[[V], K2 | None],
        how: Literal["inner"] = "inner",
        history: Duration | None = None,
        to: Output[Written] | None = None,
        name: str | None = None,
        on_error: OnError | None = None,
    ) -> JoinDecorator[K, V, W, Written]: ...
    @overload
    def join[K, V, K2, W, Written = Any](
        self,
        left: StreamLike[K, V],
        right: GlobalTable[K2, W],
        *,
        on: Fields | Callable[[V], K2 | None],
        how: Literal["left"],
        history: Duration | None = None,
        to: Output[Written] | None = None,
        name: str | None = None,
        on_error: OnError | None = None,
    ) -> JoinDecorator[K, V, W | None, Written]: ...
    @overload
    def join[K, V, K2, W, Written = Any](
        self,
        left: StreamLike[K, V],
        right: GlobalTable[K2, W],
        *,
        history: Duration,
        to: Output[Written] | None = None,
        name: str | None = None,
        on_error: OnError | None = None,
    ) -> JoinDecorator[K, V, Mapping[K2, W], Written]: ...
    @overload
    def join[K, V, W, Written = Any](
        self,
        left: StreamLike[K, V],
        right: StreamLike[K, W],
        *,
        within: Within,
        how: Literal["inner"] = "inner",
        grace: Duration = 0,
        late: str | Topic[Any, Any] | None = None,
        idle_close: Duration | None = None,
        to: Output[Written] | None = None,
        name: str | None = None,
        on_error: OnError | None = None,
    ) -> JoinDecorator[K, V, W, Written]: ...
    @overload
    def join[K, V, W, Written = Any](
        self,
        left: StreamLike[K, V],
        right: StreamLike[K, W],
        *,
        within: Within,
        how: Literal["left"],
        grace: Duration = 0,
        late: str | Topic[Any, Any] | None = None,
        idle_close: Duration | None = None,
        to: Output[Written] | None = None,
        name: str | None = None,
        on_error: OnError | None = None,
    ) -> JoinDecorator[K, V, W | None, Written]: ...
    @overload
    def join[K, V, W, Written = Any](
        self,
        left: StreamLike[K, V],
        right: StreamLike[K, W],
        *,
        within: Within,
        how: Literal["outer"],
        grace: Duration = 0,
        late: str | Topic[Any, Any] | None = None,
        idle_close: Duration | None = None,
        to: Output[Written] | None = None,
        name: str | None = None,
        on_error: OnError | None = None,
    ) -> JoinDecorator[K, V | None, W | None, Written]: ...
    @overload
    def join[K, V, K2, W, Written = Any](
        self,
        left: StreamLike[K, V],
        right: Table[K2, W],
        *,
        on: Fields | Callable[[V], K2 | None],
        how: Literal["inner"] = "inner",
        history: Duration | None = None,
        grace: Duration = 0,
        late: str | Topic[Any, Any] | None = None,
        idle_close: Duration | None = None,
        to: Output[Written] | None = None,
        name: str | None = None,
        on_error: OnError | None = None,
    ) -> JoinDecorator[K2, V, W, Written]: ...
    @overload
    def join[K, V, K2, W, Written = Any](
        self,
        left: StreamLike[K, V],
        right: Table[K2, W],
        *,
        on: Fields | Callable[[V], K2 | None],
        how: Literal["left"],
        history: Duration | None = None,
        grace: Duration = 0,
        late: str | Topic[Any, Any] | None = None,
        idle_close: Duration | None = None,
        to: Output[Written] | None = None,
        name: str | None = None,
        on_error: OnError | None = None,
    ) -> JoinDecorator[K2, V, W | None, Written]: ...
    @overload
    def join[K, V, K2, W, Written = Any](
        self,
        left: StreamLike[K, V],
        right: StreamLike[K2, W],
        *,
        on: Fields | Callable[[V], K2 | None],
        within: Within,
        how: Literal["inner"] = "inner",
        grace: Duration = 0,
        late: str | Topic[Any, Any] | None = None,
        idle_close: Duration | None = None,
        to: Output[Written] | None = None,
        name: str | None = None,
        on_error: OnError | None = None,
    ) -> JoinDecorator[K2, V, W, Written]: ...
    @overload
    def join[K, V, K2, W, Written = Any](
        self,
        left: StreamLike[K, V],
        right: StreamLike[K2, W],
        *,
        on: Fields | Callable[[V], K2 | None],
        within: Within,
        how: Literal["left"],
        grace: Duration = 0,
        late: str | Topic[Any, Any] | None = None,
        idle_close: Duration | None = None,
        to: Output[Written] | None = None,
        name: str | None = None,
        on_error: OnError | None = None,
    ) -> JoinDecorator[K2, V, W | None, Written]: ...
    @overload
    def join[K, V, K2, W, Written = Any](
        self,
        left: StreamLike[K, V],
        right: StreamLike[K2, W],
        *,
        on: Fields | Callable[[V], K2 | None],
        within: Within,
        how: Literal["outer"],
        grace: Duration = 0,
        late: str | Topic[Any, Any] | None = None,
        idle_close: Duration | None = None,
        to: Output[Written] | None = None,
        name: str | None = None,
        on_error: OnError | None = None,
    ) -> JoinDecorator[K2, V | None, W | None, Written]: ...
    def join(
        self,
        left: Any,
        right: Any,
        *,
        on: Selector | None = None,
        fk: Selector | None = None,
        how: RowHow = "inner",
        within: Within | None = None,
        history: Duration | None = None,
        grace: Duration = 0,
        late: str | Topic[Any, Any] | None = None,
        idle_close: Duration | None = None,
        to: Output | None = None,
        name: str | None = None,
        on_error: OnError | None = None,
        backfill: bool = False,
    ) -> Any:
        """Decorate a function of two values that have the same key.

        - A stream and a table: every record with what the table has for its key at that time.
          Where `how="left"`, also records without such a row; the second value is then None.
        - Two streams: every pair of records `within` the given time of each other, once. "left" and
          "outer" emit an unmatched record once no match can arrive any more.
        - Two tables: a table that is updated when either changes.
        - Two tables, one or both with `.by(...)`: a table with a row for each pair that matches, under
          the pair of their keys. With "semi" and "anti", the function takes only the left rows that
          have a match, or none, and the table has their keys.
        - A stream and a global table: like a stream and a table, but by any key from the record.
          With `history` and no `on`, the second value is a mapping of all rows at the record's time.

            @app.join(orders, cities, on="customer")
            def parcels(order: Order, city: str) -> str:
                return f"{order.item} to {city}"

        Args:
            on: where a left value has the key of its partner: a field, several fields, or a function.
                Results have that key. With a global table, or from two tables, they have the left key.
            fk: for two tables, the same as `on`.
            within: "5m", or ("-5m", "10m"): the time range of the right record, relative to
                the left one.
            history: keep a table's row versions for this long, e.g. "1d". Each record is then
                joined with the version of its own time, in whatever order they arrive.
            grace: how long after `within`, in stream time, late records are still joined; with
                `history`, how long each record waits for late versions.
            late: the topic for records past the grace; by default they are dropped with a warning.
            idle_close: emit unmatched records after this long without any record.
            backfill: if a join of two tables is added to an app that has run, it begins with their rows.
            to: a topic for the results, its name, or a sink of `fl.io`.

        Raises:
            ConfigError: options that do not go together.
            TopologyError: keys of different types.
        """
        usage = "@app.join(orders, users)"
        left = self._stream(left, usage)
        right = right if isinstance(right, GlobalTable) else self._stream(right, usage)
        if on_error is not None:
            policies.checked(on_error)
        options = JoinOptions(
            cast("How", how),
            to,
            name,
            on_error,
            within,
            grace,
            late,
            idle_close,
            on,
            fk,
            history,
            backfill,
        )
        if joins_rows(left, right, how):
            return RowJoinDecorator(self, left, right, how, options)
        return join_decorator(self, left, right, options)
