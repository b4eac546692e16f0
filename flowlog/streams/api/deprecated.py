"""Deprecated forms of the streams API, which keep the programs of every release working.

Chiefly, `table.by(...)` may still feed steps that cannot subtract a changed row.
"""

from __future__ import annotations

import warnings
from collections.abc import Callable, Iterable, Iterator
from copy import deepcopy
from functools import wraps
from typing import Any

from flowlog.streams.errors import TopologyError
from flowlog.streams.on_error import STOP
from flowlog.streams.records import Tombstone
from flowlog.streams.topology.graph.nodes import (
    FoldNode,
    ForeignKeyJoinNode,
    KeyNode,
    Node,
    TableJoinNode,
    TableKeyNode,
    TableSourceNode,
)
from flowlog.streams.topology.graph.walks import leads_to_state


def warn_deprecated(form: str, advice: str, *, depth: int = 1) -> None:
    """Warn at the user's line, which is `depth` calls above the caller."""
    warnings.warn(f"{form} is deprecated: {advice}", DeprecationWarning, stacklevel=depth + 2)


def regroup_changes(roots: Iterable[Node]) -> None:
    """Let steps that cannot subtract a row follow `by` on a table or on open windows.

    They get the table's changes. That is right for stateless steps, and for folds such as a maximum,
    to which a row may come several times.

    Raises:
        TopologyError: another kind of step would count open windows several times.
    """
    for node in list(_reachable(roots, set())):
        if isinstance(node, TableKeyNode) and node.children:
            is_of_windows = node.parents[0].window_of_rows is not None
            if not is_of_windows and all(map(_takes_changes, node.children)):
                _allow_changes(replace_with_key_node(node))
        elif isinstance(node, KeyNode) and node.key_of and _emits_changes(node.parents[0]):
            if not all(map(_takes_changes, node.children)):
                raise open_windows_error(node.parents[0].name)
            _allow_changes(node)


def open_windows_error(table: str) -> TopologyError:
    """The error for a step that needs each window once, and would get its changes."""
    return TopologyError(
        f"the windows of {table} change until they close: each would count several times",
        hint='emit="close" emits each window once; for open windows, .to_table(name="...")'
        " first; for the changes, @app.stream(table)",
    )


def _reachable(nodes: Iterable[Node], seen: set[Node]) -> Iterator[Node]:
    for node in nodes:
        if node not in seen:
            seen.add(node)
            yield node
            yield from _reachable(node.children, seen)


def _emits_changes(node: Node) -> bool:
    is_final = isinstance(node, FoldNode) and node.window is not None and node.emits_on_close
    is_table = isinstance(node, FoldNode | TableSourceNode | TableJoinNode | ForeignKeyJoinNode)
    return is_table and not is_final


def _takes_changes(node: Node) -> bool:
    if isinstance(node, FoldNode):
        return node.function is not None and node.undo is None and not node.takes_deletes
    return not _reaches_state(node)


def _reaches_state(node: Node) -> bool:
    return leads_to_state(node) or any(map(_reaches_state, node.children))


def replace_with_key_node(rows: TableKeyNode) -> KeyNode:
    """Make a `by` of a table's rows one of its changes."""
    [table] = rows.parents
    node = KeyNode(
        name=rows.name,
        key_serde=rows.key_serde,
        value_serde=rows.row_serde,
        on_error=rows.on_error,
        key_of=rows.key_of,
        partitions=rows.partitions,
        parents=[table],
        children=rows.children,
    )
    table.children[table.children.index(rows)] = node
    for child in node.children:
        child.parents[child.parents.index(rows)] = node
        if isinstance(child, FoldNode):
            child.folds_rows = False
            child.input_value_serde = rows.row_serde
    return node


def _allow_changes(node: KeyNode) -> None:
    table = node.parents[0].name
    for child in node.children:
        if isinstance(child, FoldNode) and not hasattr(child.function, "checks_repeats"):
            child.function = _checking_repeats(child, table)
            child.on_error = STOP  # Skipping would leave a wrong result.
    # Unlike a DeprecationWarning, users see this one: it is about their results.
    warnings.warn(
        f"by on {table} gives {node.name} every change of a row, and never takes one back. This is"
        f" deprecated: begin with @app.stream({table.replace('-', '_')}) for the changes, or give"
        " a fold of the rows an undo",
        FutureWarning,
        stacklevel=4,
    )


def _checking_repeats(node: FoldNode, table: str) -> Callable[..., Any]:
    """The fold's function, which raises if a second copy of a row would change the state."""
    fold = node.function
    name = node.name
    assert fold is not None, name

    @wraps(fold)
    def checked(state: Any, row: Any, *context: Any) -> Any:
        copy = deepcopy(row)
        once = fold(state, row, *context)
        if once is None or once is Tombstone:
            return once
        twice = fold(deepcopy(once), copy, *map(_WithoutSend, context))
        encode = node.state_serde.encode
        if twice != once and encode(twice) != encode(once):  # NaN, or a class without ==
            raise TopologyError(
                f"{name} would count a row of {table} again at each change: define how to retract"
                f" a row with @{name.replace('-', '_')}.undo, or fold closed windows",
                code="UNDO_MISSING",
            )
        return once

    checked.checks_repeats = True  # type: ignore[attr-defined]  # a mark on a function
    return checked


class _WithoutSend:
    """An `fl.Ctx` that sends nothing, for the extra call that tests whether a row would count twice."""

    def __init__(self, context: Any) -> None:
        self._context = context

    def __getattr__(self, name: str) -> Any:
        return getattr(self._context, name)

    def send(self, *_arguments: Any, **_options: Any) -> None:
        """Send nothing: the real call has."""
