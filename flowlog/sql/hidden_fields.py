"""Finds where to search for a field that a statement names, and that a topic's sample may lack."""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence, Set
from typing import Any, Final

from flowlog.frames.topics import TopicSource

from .catalog import quoted
from .needs import Node, nodes, syntax_tree

_FUNCTIONS: Final = {
    *("user", "current_user", "session_user", "current_role", "current_catalog", "current_schema"),
    *("localtime", "current_time"),
}


def topics_to_search(tree: Node, topics: Sequence[TopicSource]) -> Iterator[TopicSource]:
    """Those for which DuckDB would give no error.

    If a topic has no column `user`, DuckDB takes the name for a function. In a subquery, it takes any
    missing name for a column of the outer query.
    """
    columns = {one.name.lower(): set(map(str.lower, one.schema.names)) for one in topics}
    if (_bare_names(tree) & {*_FUNCTIONS, *columns}).difference(*columns.values()):
        yield from topics
    outer_names = set[str]().union(*columns.values())
    for subquery in (one["subquery"] for one in nodes(tree) if one.get("subquery")):
        tables = {one["table_name"].lower() for one in nodes(subquery) if "table_name" in one}
        if (_bare_names(subquery) & outer_names).difference(*(columns.get(t, ()) for t in tables)):
            yield from (one for one in topics if one.name.lower() in tables)


def selecting_statements(connection: Any, tree: Node, topic: TopicSource) -> Iterator[str]:
    """For each SELECT from the topic, a statement with only those conditions that its columns allow.

    DuckDB cannot plan the whole statement while a field is missing, but it can plan these.
    """
    columns = set(map(str.lower, topic.schema.names))
    for select in (one for one in nodes(tree) if one.get("where_clause")):
        for table in nodes(select["from_table"]):
            if table.get("table_name", "").lower() == topic.name.lower():
                own = {(table["alias"] or topic.name).lower(), *columns}
                parts = [one for one in _parts_of_and(select["where_clause"]) if _uses(one, own)]
                alias = quoted(table["alias"] or topic.name)
                conditions = " and ".join(["true", *(_text_of(connection, one) for one in parts)])
                yield f"from {quoted(topic.name)} {alias} where {conditions}"


def _parts_of_and(condition: Node) -> list[Node]:
    if condition["type"] != "CONJUNCTION_AND":
        return [condition]
    return [part for one in condition["children"] for part in _parts_of_and(one)]


def _uses(condition: Node, names: Set[str]) -> bool:
    """Whether it has no subquery, and no other names than these."""
    used = {name.lower() for one in nodes(condition) for name in one.get("column_names", ())}
    return used <= names and not any(one.get("subquery") for one in nodes(condition))


def _text_of(connection: Any, expression: Node) -> str:
    tree = syntax_tree(connection, "select 1")
    tree["statements"][0]["node"]["select_list"] = [expression]
    call = "select system.main.json_deserialize_sql(?::json)"
    text: str = connection.execute(call, [json.dumps(tree)]).fetchall()[0][0]
    return f"({text.removeprefix('SELECT ')})"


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
