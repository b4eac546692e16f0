"""Facts about a step that its stored state depends on, such as the two sides of a join.

They are part of the app's `Definition`. A later version of the app may add facts, but does not start if one is gone.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import suppress
from types import CodeType, FunctionType
from typing import Final
from zlib import crc32

from flowlog.streams.durations import to_text
from flowlog.streams.windows.emit import When
from flowlog.streams.windows.kinds import window_text

from .functions import Function
from .nodes import (
    AsOfJoinNode,
    FoldNode,
    Node,
    SinkNode,
    SourceNode,
    StatefulNode,
    StateMapNode,
    StoreNode,
    StreamJoinNode,
    SubscribeNode,
    SubscriptionsNode,
    TableJoinNode,
    TableKeyNode,
    TableSourceNode,
    source_topics,
    tables_read,
)
from .rekeying import changes_key
from .topology import Stage, SubTopology

CLOSES_AFTER: Final = 'emit="close" and '
HOLDS_FOR: Final = "records held for "
"""These two decide when results are emitted, so they may not change in a rebuild either."""


def wiring(sub_topology: SubTopology) -> dict[str, tuple[str, ...]]:
    """By store. These texts are stored, and appear in errors."""
    facts = {stage.node.name: tuple(sorted(set(_facts(stage)))) for stage in sub_topology.stages}
    return {name: found for name, found in facts.items() if found}


def _facts(stage: Stage) -> Iterator[str]:
    node = stage.node
    if isinstance(node, FoldNode | StatefulNode):
        yield from _key_origins(node)
    if isinstance(node, FoldNode) and not node.folds_rows:
        yield "stream input"
    match node:
        case FoldNode(window=window) if window is not None and node.emits_on_close:
            # With another wait, windows would close twice or never.
            grace = to_text(window.grace_ms + (stage.delay_ms or 0))
            yield f"{CLOSES_AFTER}{window_text(window)} with a total grace of {grace}"
        case FoldNode() if node.emit.when is When.TIME:
            yield "emit=fl.every()"
        case StreamJoinNode():
            yield "history=" if isinstance(node, AsOfJoinNode) else "within="
            if isinstance(node, AsOfJoinNode) or node.how != "inner":
                grace_ms = node.grace_ms + (stage.delay_ms or 0)
                yield f"{HOLDS_FOR}{node.after_ms + grace_ms} and {node.before_ms + grace_ms} ms"
            for side, parent in zip(("left", "right"), node.parents, strict=True):
                yield from (f"{topic} on the {side}" for topic in source_topics(parent))
                yield from (f"{keys} on the {side}" for keys in _key_origins(parent))
        case StateMapNode():
            yield f"fl.StateMap keys of type {node.entry_key_serde.name}"
        case TableJoinNode(tables=(left, right)):
            yield f'{left.name} and {right.name}, how="{node.how}"'
        case SubscriptionsNode(parents=parents):
            fields = (one.key_field for one in parents if isinstance(one, SubscribeNode))
            yield from (f'fk="{field}"' for field in fields if field)
            yield f'{node.table.name}, how="{"inner" if node.is_inner else "left"}"'
    if isinstance(node, StoreNode):
        yield from (f"rows of {table.name}" for table in _tables_of_rows(node))


def _key_origins(node: Node) -> Iterator[str]:
    """The app may put a key in another partition than its producer did."""
    for parent in node.parents:
        if changes_key(parent):
            yield "repartitioned input"
        elif isinstance(parent, SourceNode | TableSourceNode):
            yield "direct input"
        else:
            yield from _key_origins(parent)


def code_checksums(sub_topology: SubTopology) -> dict[str, str]:
    """By store, a checksum of its output topics, and of its steps back to the previous stores."""
    checksums = {}
    for node in sub_topology.stores:
        sinks = [child.topic.name for child in node.children if isinstance(child, SinkNode)]
        text = repr((sorted(sinks), list(_definition(node))))
        checksums[node.name] = f"{sys.version_info.minor}:{crc32(text.encode()):x}"
    return checksums


def _definition(node: Node) -> Iterator[str]:
    function = getattr(node, "key_of", None) or getattr(node, "function", None)
    if isinstance(function, Function):
        function = function.call
    cells = getattr(function, "__closure__", None) or ()  # A table's filter is wrapped.
    with suppress(ValueError):  # An empty cell.
        for one in (function, *(cell.cell_contents for cell in cells)):
            if isinstance(one, FunctionType):
                yield _code_text(one.__code__)
    for parent in node.parents:
        if isinstance(parent, SourceNode | StoreNode):
            yield parent.name
        else:
            yield from _definition(parent)


def is_other_code(before: str, now: str) -> bool:
    """Whether two checksums differ. Those of different Python versions cannot be compared."""
    return before != now and before.partition(":")[0] == now.partition(":")[0]


def _code_text(code: object) -> str:
    """Bytecode or a constant as text, without line numbers and the names of local variables."""
    if isinstance(code, CodeType):
        return repr((code.co_code, code.co_names, [*map(_code_text, code.co_consts)]))
    return repr(sorted(map(repr, code)) if isinstance(code, frozenset) else code)


def derived_from(node: Node) -> Iterator[StoreNode]:
    """The tables whose rows a step must have seen from the beginning."""
    if isinstance(node, TableJoinNode | SubscriptionsNode):
        yield from tables_read(node)
    if isinstance(node, AsOfJoinNode):
        yield from (table for table in node.parents if isinstance(table, TableSourceNode))
    yield from _tables_of_rows(node)


def _tables_of_rows(node: Node) -> Iterator[StoreNode]:
    """The tables whose rows the step regroups or copies."""
    if isinstance(node, FoldNode) and node.row_window is not None:
        yield from (table for table in node.parents if isinstance(table, StoreNode))
    for parent in node.parents:
        if isinstance(parent, TableKeyNode | SubscribeNode):
            yield from (table for table in parent.parents if isinstance(table, StoreNode))
