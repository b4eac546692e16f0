"""`ranking.to_table(...)`: turns a top-N list from `table.top` into an ordinary table."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from flowlog.errors import ConfigError
from flowlog.streams.operators.changing_rows.row_changes import ranked_identity
from flowlog.streams.operators.changing_rows.top_rows import TopRules
from flowlog.streams.serdes.serde import BYTES, Serde
from flowlog.streams.serdes.windowed import START_BYTES
from flowlog.streams.state.index_values import END, NAN, descending, encode_value, encode_values
from flowlog.streams.topology.graph import wiring
from flowlog.streams.topology.graph.function_checks import Given
from flowlog.streams.topology.graph.indexes import TableIndex
from flowlog.streams.topology.graph.names import checked_name
from flowlog.streams.topology.graph.nodes import FoldNode, StoreNode
from flowlog.streams.topology.graph.nodes.changes import ChangesNode
from flowlog.streams.windows.kinds import SpanWindow

from . import row_steps
from .decorators import add_window_rows, serde_of_row

if TYPE_CHECKING:
    from .app_core import AppCore


def add_ranked_table(
    app: AppCore,
    table: StoreNode,
    index: TableIndex,
    *,
    name: str,
    row: Callable[[int, Any], Any] | None,
    backfill: bool,
) -> StoreNode:
    """Add the steps that make a ranking a table.

    The rows go to the task of their group, and the first of each group back to that of their key.
    """
    _check_ranked(checked_name(name, "table"), table, backfill=backfill)
    row_serde = None if row is None else _row_serde(table, row)
    *groups, score = (part.read for part in index.parts)
    window = table.window
    key_serde = table.state_key_serde
    is_lowest = index.lowest
    if window is not None:
        assert isinstance(table, FoldNode), table.name
        table = add_window_rows(app, table, f"{name}-windows", None)
    end = None if window is None else -START_BYTES

    def group_of(value: Any) -> bytes:
        return b"=" + encode_values(read(value) for read in groups)

    def order_of(value: Any) -> bytes | None:
        if (encoded := encode_value(score(value))) >= NAN:
            return None
        return encoded + END if is_lowest else descending(encoded)

    grouped = row_steps.table_rows(table, name=f"{name}-group", key_of=group_of, key_serde=BYTES)
    grouped.window_bytes_in_key = 0 if window is None else START_BYTES
    rules = TopRules(index.top, ties_descend=not is_lowest, is_numbered=row is not None)
    top = row_steps.top_rows(grouped, order_of, rules, name=f"{name}-rows")
    top.order_functions = tuple(index.functions)
    top.expires_with = window
    top.backfill = backfill
    fields = ", ".join(
        "a function" if field is None else repr(field) for field in index.listed().fields
    )
    top.own_wiring = (wiring.RankingBy(fields),)
    ranked: ChangesNode = top
    if row is not None and row_serde is not None:
        ranked = row_steps.map_rows(
            top, lambda rank_and_row: row(*rank_and_row), row_serde, name=f"{name}-result"
        )
    keyed = row_steps.key_rows(
        ranked,
        key_serde,
        name=name,
        key_of_identity=lambda identity: ranked_identity(identity)[:end],
    )
    return row_steps.rows_table(
        keyed, name=name, key_serde=table.state_key_serde, expires_with=window
    )


def _check_ranked(name: str, table: StoreNode, *, backfill: bool) -> None:
    if table.events:
        raise ConfigError(
            f"{name}: aggregate {table.name} emits events, and not its states",
            hint=f"rank {table.name}.states",
        )
    if table.window_of_rows is not None or isinstance(table.window, SpanWindow):
        raise ConfigError(
            f"{name}: all windows of {table.name} are ranked together, and expire without a delete",
            hint="rank a table with tumbling, hopping or calendar windows; or pass the windows"
            " through @app.stream before to_table, which keeps them for ever",
        )
    if table.window is not None and backfill:
        raise ConfigError(
            f"{name}: a ranking of windows cannot be backfilled",
            hint="raise the app's version= and run flowlog app rebuild",
        )


def _row_serde(table: StoreNode, row: Callable[[int, Any], Any]) -> Serde[Any]:
    given: list[Given] = [("rank", int), (table.name, table.result_serde.type)]
    return serde_of_row(row, given, "def row(rank: int, player: Player) -> Place")
