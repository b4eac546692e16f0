"""The relational steps from which joins by any field, top N and SQL views are built.

They form an algebra over changing rows: each step takes and emits additions and retractions of rows.

Each function adds a step after the nodes that it is given, and returns it. Names must be unique in the app.

    into the algebra    table_rows, stream_rows, regrouped
    without a store     map_rows (also filters), key_rows, merge_rows
    with a store        join_rows, top_rows, over_rows, single_rows, clock_rows
    out of it           rows_table, added_rows; or a fold: `app.table(Stream(app, node), agg=..., drop_empty=True)`

**What travels** is a `RowChange` under a key: an encoded row with the weight -1, one with +1, or both, and
their *identity*. Steps with a store net their results at each commit.

**Keys.** A store groups by the key that its rows come with. `table_rows` and `key_rows` set it, and the last
of them before a store writes a repartition topic. Without one, the store runs in the same task, on the same
keys. So a fold or a top N may directly follow a join by the same key. A fold drops the rows whose key is None;
for a group of NULLs, return a tuple.

**Identities.** Rows that have the same identity at the same time must be equal; they are counted. A table's row
has its key as its identity. A join and a top N add their own key to it, so all changes of an identity take one
way, and stay in order. A row that moves to another key gets another identity, and its addition may overtake
its retraction. Every store takes that. Stores find a row by its identity, not by its bytes.

**Functions** are called again for a retraction, and must give the same result. One that raises for a new row is
reported under the step's `on_error`, and the row goes no further. A worker refuses changed code for such a
function. For what the code does not show, such as a generated function's constants, set the node's `own_wiring`.
A `map_rows` that leads only to `rows_table`, with keys that do not come from the row, is called once.

**Backfills.** Set `backfill` on the first stores after the tables; the later ones follow. The steps between
a table and such a store must serve no other store.

For example, the table's row with the key 7 moves from Rome to Oslo, and `table_rows` groups by
city:

    key Rome    identity 7    the old row, with the weight -1
    key Oslo    identity 7    the new row, with the weight +1
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from flowlog.streams.errors import TopologyError
from flowlog.streams.operators.changing_rows.clock_rows import ClockRules
from flowlog.streams.operators.changing_rows.over_rows import OverFunction, OverRules
from flowlog.streams.operators.changing_rows.row_changes import numbered_serde, pair_serde
from flowlog.streams.operators.changing_rows.row_join import JoinRules, RowHow
from flowlog.streams.operators.changing_rows.top_rows import TopRules
from flowlog.streams.serdes.serde import STR, Serde
from flowlog.streams.topology.graph import wiring
from flowlog.streams.topology.graph.names import checked_name
from flowlog.streams.topology.graph.nodes import Node, StoreNode, TableKeyNode
from flowlog.streams.topology.graph.nodes.changes import (
    AddedRowsNode,
    ChangesNode,
    RowKeyNode,
    RowMapNode,
    RowMergeNode,
    RowSideNode,
    StreamRowsNode,
    TableRowsNode,
)
from flowlog.streams.topology.graph.nodes.clock_rows import ClockRowsNode
from flowlog.streams.topology.graph.nodes.row_stores import (
    OverRowsNode,
    RowCopiesNode,
    RowJoinNode,
    RowTableNode,
    TopRowsNode,
)
from flowlog.streams.windows.kinds import WindowKind


def table_rows(
    table: StoreNode,
    *,
    name: str,
    key_of: Callable[[Any], Any] | None = None,
    key_serde: Serde[Any] | None = None,
    stays: bool = False,
) -> TableRowsNode:
    """The rows of a table without windows, under its own keys or under those of `key_of`.

    Args:
        stays: they keep their keys, and the next store runs in the table's task.
    """
    assert not (stays and key_of), name
    assert table.is_table, table.name
    assert table.window is None, table.name
    node = TableRowsNode(
        name=checked_name(name, "step"),
        key_serde=key_serde or table.state_key_serde,
        row_serde=table.result_serde,
        key_of=key_of,
    )
    node.changes_key = not stays
    table.add(node)
    return node


def regrouped(by: TableKeyNode, *, name: str) -> TableRowsNode:
    """The rows of a `table.by(...)`, through a topic of their own. That of `by` carries no identities."""
    [table] = by.parents
    assert isinstance(table, StoreNode), table.name
    by.detach_if_unused()
    node = table_rows(table, name=name, key_of=by.key_of, key_serde=by.key_serde)
    node.partitions = by.partitions
    node.on_error = by.on_error
    return node


def stream_rows(
    stream: Node, *, name: str, identity_of: Callable[[Any], bytes] | None = None
) -> StreamRowsNode:
    """Each value as a row that is never retracted. By default, equal values have the same identity.

    An erasure takes such rows out of a join or a top N, by the key that they have there. If another store
    gets them, or they are merged with a table's rows, it refuses unless it is given other tables.
    """
    assert stream.value_serde is not None, stream.name
    node = StreamRowsNode(
        name=checked_name(name, "step"),
        key_serde=stream.key_serde or STR,
        row_serde=stream.value_serde,
        identity_of=identity_of,
    )
    stream.add(node)
    return node


def map_rows(
    rows: ChangesNode,
    function: Callable[..., Any],
    serde: Serde[Any],
    *,
    name: str,
    takes_key: bool = False,
    gives_several: bool = False,
) -> RowMapNode:
    """The function's results, which have this serde. None leaves a row out.

    Args:
        takes_key: the function gets the row and its key.
        gives_several: it returns any number of rows, as for `unnest`. Give them a key before a store.
    """
    node = RowMapNode(
        name=checked_name(name, "step"),
        key_serde=rows.key_serde,
        row_serde=serde,
        function=function,
        takes_key=takes_key,
        gives_several=gives_several,
    )
    rows.add(node)
    return node


def key_rows(
    rows: ChangesNode,
    key_serde: Serde[Any],
    *,
    name: str,
    key_of: Callable[[Any], Any] | None = None,
    key_of_identity: Callable[[bytes], bytes] | None = None,
) -> RowKeyNode:
    """The rows under the keys of `key_of` a row, or under the encoded `key_of_identity`."""
    node = RowKeyNode(
        name=checked_name(name, "step"),
        key_serde=key_serde,
        row_serde=rows.row_serde,
        key_of=key_of,
        key_of_identity=key_of_identity,
    )
    rows.add(node)
    return node


def merge_rows(inputs: Sequence[ChangesNode], *, name: str) -> RowMergeNode:
    """All rows of several steps with one serde, as in UNION ALL. Give them a key before a store."""
    first = inputs[0]
    assert all(rows.row_serde == first.row_serde for rows in inputs), name
    node = RowMergeNode(
        name=checked_name(name, "step"), key_serde=first.key_serde, row_serde=first.row_serde
    )
    for number, rows in enumerate(inputs):
        tagged = RowMapNode(
            name=f"{name}-{number}", key_serde=rows.key_serde, row_serde=rows.row_serde, tag=number
        )
        tagged.own_wiring = tuple(
            wiring.MergeInput(table.name, number, name) for table in rows.tables_of_rows
        )
        rows.add(tagged)
        tagged.add(node)
    return node


def join_rows(
    left: ChangesNode,
    right: ChangesNode,
    *,
    name: str,
    how: RowHow = "inner",
    condition: Callable[[Any, Any], object] | None = None,
) -> RowJoinNode:
    """Join by key. The rows are `(left, right)`, with None for a missing one; for semi and anti, the left rows.

    An input that is a `table_rows` or a `key_rows` must serve only this join. Its None keys, and its tuples
    that hold None, match nothing. See `joined_identities` for the identities.

    Args:
        condition: a pair matches only if this is true for its left and right row.

    Raises:
        TopologyError: the keys are of different types.
    """
    if left.key_serde != right.key_serde:
        raise TopologyError(
            f"the keys of {left.name} and {right.name} differ", code="TYPE_MISMATCH"
        )
    rules = JoinRules(how)
    assert left.key_serde is not None, left.name
    node = RowJoinNode(
        name=checked_name(name, "step"),
        key_serde=left.key_serde,
        state_key_serde=left.key_serde,
        row_serde=pair_serde(left.row_serde, right.row_serde)
        if rules.has_pairs
        else left.row_serde,
        how=how,
        condition=condition,
    )
    for side, rows in enumerate((left, right)):
        if isinstance(rows, RowKeyNode):
            assert not rows.children, f"{rows.name} serves only {name}"
            rows.keeps_keyless = rules.shows_alone(side) and how != "semi"
            rows.has_sql_nulls = True
        side_node = RowSideNode(
            name=name, key_serde=rows.key_serde, row_serde=rows.row_serde, side=side
        )
        rows.add(side_node)
        side_node.add(node)
    return node


def top_rows(
    rows: ChangesNode, order_of: Callable[[Any], bytes | None], rules: TopRules, *, name: str
) -> TopRowsNode:
    """The first rows of each key, by bytes of `index_values`, and then by identity.

    If its input only grows, it keeps no others. See `ranked_identity` for the identities.
    """
    assert rows.key_serde is not None, rows.name
    node = TopRowsNode(
        name=checked_name(name, "step"),
        key_serde=rows.key_serde,
        state_key_serde=rows.key_serde,
        row_serde=numbered_serde(rows.row_serde) if rules.is_numbered else rows.row_serde,
        order_of=order_of,
        rules=rules,
    )
    rows.add(node)
    return node


def over_rows(
    rows: ChangesNode,
    order_of: Callable[[Any], bytes],
    functions: Sequence[OverFunction],
    values: Serde[Any],
    *,
    name: str,
) -> OverRowsNode:
    """`(row, values)` for each copy of a row, where `values` is the serde for a tuple of the functions' values.

    The rows of a key are sorted as for `top_rows`. See `ranked_identity` for the identities.
    """
    assert rows.key_serde is not None, rows.name
    node = OverRowsNode(
        name=checked_name(name, "step"),
        key_serde=rows.key_serde,
        state_key_serde=rows.key_serde,
        row_serde=pair_serde(rows.row_serde, values),
        rules=OverRules(order_of, functions, values.encode),
    )
    rows.add(node)
    return node


def single_rows(rows: ChangesNode, *, name: str) -> RowCopiesNode:
    """The same rows, each copy with an identity of its own, so that a table can show duplicates."""
    assert rows.key_serde is not None, rows.name
    node = RowCopiesNode(
        name=checked_name(name, "step"),
        key_serde=rows.key_serde,
        state_key_serde=rows.key_serde,
        row_serde=rows.row_serde,
    )
    rows.add(node)
    return node


def clock_rows(
    rows: ChangesNode, rules: ClockRules, serde: Serde[Any], *, name: str
) -> ClockRowsNode:
    """The rows that the rules show now, which have this serde. See `ranked_identity` for the identities."""
    assert rows.key_serde is not None, rows.name
    node = ClockRowsNode(
        name=checked_name(name, "step"),
        key_serde=rows.key_serde,
        state_key_serde=rows.key_serde,
        row_serde=serde,
        rules=rules,
    )
    rows.add(node)
    return node


def added_rows(rows: ChangesNode, *, name: str) -> AddedRowsNode:
    """A stream without keys, from rows that only grow. Put a `map` between it and a fold."""
    node = AddedRowsNode(
        name=checked_name(name, "step"),
        key_serde=None,
        value_serde=rows.row_serde,
        row_serde=rows.row_serde,
    )
    rows.add(node)
    return node


def rows_table(
    rows: ChangesNode,
    *,
    name: str,
    key_serde: Serde[Any] | None = None,
    expires_with: WindowKind | None = None,
) -> RowTableNode:
    """An ordinary table, for `Table(app, node)`. Once the app has caught up, a key must have one row at most.

    Args:
        key_serde, expires_with: for rows that are windows; see `RowTableNode`.
    """
    key_serde = key_serde or rows.key_serde
    assert key_serde is not None, rows.name
    node = RowTableNode(
        name=checked_name(name, "table"),
        key_serde=key_serde,
        value_serde=rows.row_serde,
        state_key_serde=key_serde,
        state_serde=rows.row_serde,
        expires_with=expires_with,
    )
    rows.add(node)
    return node
