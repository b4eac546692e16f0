"""Turns a lookup in a table's secondary index or top-N ranking into queries of all partitions."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Any

from msgspec.structs import replace

from flowlog.errors import ConfigError
from flowlog.streams.errors import StateError
from flowlog.streams.state.index_values import NAN, NONE, encode_value
from flowlog.streams.state.store import prefix_end
from flowlog.streams.topology.graph.indexes import TableIndex
from flowlog.streams.topology.graph.nodes import StoreNode
from flowlog.streams.windows.kinds import CustomWindow, HoppingWindow, TumblingWindow

from .index_arguments import check_against_samples, encode_arguments
from .local import QueryService, ReadOptions
from .paging import Cursor, Rows
from .query import Query, Row
from .retention import expired_error


def index_named(node: StoreNode, name: str, *, is_ranking: bool) -> TableIndex:
    """Find an index or a ranking by its name.

    Raises StateError if the table has no such index or ranking.
    """
    known = {index.name: index for index in node.indexes.values() if bool(index.top) == is_ranking}
    if name not in known:
        raise StateError(
            f"table {node.name} has no {'ranking' if is_ranking else 'index'} {name[:100]!r}",
            code="NO_SUCH_INDEX",
            hint=f"it has {', '.join(known) or 'none'}",
        )
    return known[name]


def index_query(
    node: StoreNode, index: TableIndex, values: Sequence[Any], from_value: Any, to_value: Any
) -> Query:
    """A query for the rows that have these first values, and the next in [from_value, to_value).

    A bound of None is open. A range holds only values of its bounds' type, so never None or NaN.

    Raises:
        ConfigError: a value has the wrong type, or there are too many.
    """
    head = encode_arguments(index, values)
    lower, upper = (
        b"" if bound is None else encode_arguments(index, [*values, bound])[len(head) :]
        for bound in (from_value, to_value)
    )
    tags = {bound[:1] for bound in (lower, upper) if bound}
    if len(tags) > 1 or tags & {NAN, NONE}:
        raise ConfigError(f"there is no range from {from_value!r:.100} to {to_value!r:.100}")
    whole = head + b"".join(tags)
    return Query(
        node.name,
        index=index.name,
        from_entry=head + lower if lower else whole,
        to_entry=head + upper if upper else prefix_end(whole),
    )


def find_rows(
    queries: QueryService, query: Query, options: ReadOptions, after: Cursor | None = None
) -> Rows:
    """The rows of an `index_query`. If there are none, it checks the types that were asked for."""
    rows = queries.scan(query, options, after=after)
    rows.check_empty = check_against_samples
    return rows


def ranked_rows(
    queries: QueryService,
    node: StoreNode,
    index: TableIndex,
    group: Sequence[Any],
    at_ms: int | None,
    options: ReadOptions,
) -> Iterator[Row]:
    """The rows of a group, the best first. The first `index.top` take one read of each partition.

    Args:
        at_ms: a time in the window to rank; None: the start of the latest window that has rows.

    Raises:
        ConfigError: the group or the time does not fit the ranking.
        StateError: WINDOWS_EXPIRED, some rows of the window may be past their retention.
    """
    if len(group) != index.groups:
        raise ConfigError(
            f"ranking {index.name} takes {index.groups} values for its group, not {len(group)}",
            hint="give one value for each field in its per=",
        )
    head = encode_arguments(index, group)
    end_ms = None
    query = Query(
        node.name, index=index.name, limit=index.top, wanted_rows=index.top, is_one_page=True
    )
    if index.per_window:
        time_ms = _latest_start_ms(queries, query, options) if at_ms is None else at_ms
        if time_ms is None:
            return
        start_ms, end_ms = _first_window_at(node, time_ms)
        head = encode_value(start_ms) + head
    elif at_ms is not None:
        raise ConfigError(f"ranking {index.name} is not per window", hint="leave out the time")
    query = replace(query, from_entry=head, to_entry=head + NAN, is_descending=not index.lowest)
    rows = find_rows(queries, query, options)
    first = list(islice(rows, 1))  # By then every partition has answered.
    if end_ms is not None and end_ms <= rows.retained_since_ms():
        if at_ms is None:
            return
        raise expired_error(node.name, rows.retained_since_ms())
    yield from first
    yield from rows


def _latest_start_ms(queries: QueryService, query: Query, options: ReadOptions) -> int | None:
    row = next(
        queries.scan(replace(query, limit=1, wanted_rows=0, is_descending=True), options), None
    )
    return None if row is None else row.start_ms


def _first_window_at(node: StoreNode, time_ms: int) -> tuple[int, int]:
    """The bounds of the first window that holds a time.

    Among hopping windows, that one has seen the most records until then.
    """
    window = node.window
    if isinstance(window, CustomWindow):
        try:
            return window.checked_bounds(time_ms)
        except Exception as error:  # The user's function may raise for a time between its windows.
            raise ConfigError(f"table {node.name} has no window at that time: {error}") from error
    assert isinstance(window, TumblingWindow | HoppingWindow), window
    start_ms = window.first_start_of(time_ms)
    return start_ms, window.end_of(start_ms)
