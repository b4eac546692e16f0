"""SQL queries: warns if a statement reads a topic, but may mean an app's table of the same name.

A name means the topic if there is one. That topic has every version of the table's rows, so a sum
over it differs from the table's.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from typing import Final

import pyarrow as pa

from flowlog.frames.source import Gap
from flowlog.frames.topics import TopicSource

from .catalog import MAIN, Catalog, as_typed
from .needs import Needs, Node, nodes

_VERSION_COLUMNS: Final = frozenset({"_offset", "_timestamp", "_deleted"})
"""A statement that names one of these knows that it reads records."""
_TOTALS: Final = frozenset({"sum", "count", "count_star"})
_KEYS_MAX: Final = 1_000_000


def version_warnings(
    catalog: Catalog, tree: Node, needs: Needs
) -> Iterator[tuple[str, Gap | None]]:
    """Each warning, with a gap if the statement adds up several versions of a row."""
    names = {node["column_names"][-1].lower() for node in nodes(tree) if node.get("column_names")}
    if names & _VERSION_COLUMNS:
        return
    has_total = any(node.get("function_name") in _TOTALS for node in nodes(tree))
    for topic in catalog.topics:
        scans = needs.scans.get((MAIN, topic.name.lower()), [])
        if scans and (table := catalog.table_named_like(topic.name)):
            used = [topic.schema.field(name) for scan in scans for name in scan.columns if name]
            is_over_time = any(pa.types.is_temporal(column.type) for column in used)
            hint = f"for the current rows write {table}, and for all versions add _offset >= 0 to the conditions"
            text = f"{as_typed(topic.name)} is a topic, with every version of the rows of {table}"
            is_wrong = has_total and not is_over_time and _has_old_versions(topic)
            yield f"{text}; {hint}", Gap(text, hint, is_sure=True) if is_wrong else None


def _has_old_versions(topic: TopicSource) -> bool:
    """Whether a key repeats or is deleted, among the first `_KEYS_MAX` records."""
    keys: set[bytes | None] = set()
    with closing(topic.raw()) as batches:
        for raw in batches:
            count = len(keys)
            keys.update(raw["key"].to_pylist())
            if raw["value"].null_count or len(keys) < count + len(raw):
                return True
            if len(keys) > _KEYS_MAX:
                break
    return False
