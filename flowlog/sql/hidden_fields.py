"""Finds the topics whose sample may lack a field that a statement names, without an error from DuckDB.

If a topic has no column `user`, DuckDB takes the name for a function. In a subquery, it takes any
missing name for a column of the outer query.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from flowlog.frames.topics import TopicSource

from .needs import Node, nodes

_FUNCTIONS: Final = {
    *("user", "current_user", "session_user", "current_role", "current_catalog", "current_schema"),
    *("localtime", "current_time"),
}


def topics_to_search(tree: Node, topics: Sequence[TopicSource]) -> Iterator[TopicSource]:
    columns = {one.name.lower(): set(map(str.lower, one.schema.names)) for one in topics}
    if (_bare_names(tree) & {*_FUNCTIONS, *columns}).difference(*columns.values()):
        yield from topics
    outer_names = set[str]().union(*columns.values())
    for subquery in (one["subquery"] for one in nodes(tree) if one.get("subquery")):
        tables = {one["table_name"].lower() for one in nodes(subquery) if "table_name" in one}
        if (_bare_names(subquery) & outer_names).difference(*(columns.get(t, ()) for t in tables)):
            yield from (one for one in topics if one.name.lower() in tables)


def _bare_names(tree: Node) -> set[str]:
    """The first parts of the names of columns, unless the statement defines them."""
    used, defined = set(), set()
    tables = {one.get("table_name", "").lower() for one in nodes(tree)}
    for node in nodes(tree):
        alias, parts = (
            node.get("alias", "").lower(),
            [one.lower() for one in node.get("column_names", ())],
        )
        if parts and (len(parts) == 1 or parts[0] not in tables):
            used.add(parts[0])
        if [alias] != parts:
            defined.add(alias)
    return used - defined
