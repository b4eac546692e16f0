"""SQL queries: finds where to search for a rare field that a statement names.

A topic's columns are inferred from a sample of its records, which may lack that field.
"""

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
    """The topics in which a named field may be missing without an error from DuckDB.

    If a topic has no column `user`, DuckDB takes the name for a function. In a subquery, it takes any
    missing name for a column of the outer query.
    """
    columns = {topic.name.lower(): set(map(str.lower, topic.schema.names)) for topic in topics}
    if (_bare_names(tree) & {*_FUNCTIONS, *columns}).difference(*columns.values()):
        yield from topics
    outer_names = set[str]().union(*columns.values())
    for subquery in (node["subquery"] for node in nodes(tree) if node.get("subquery")):
        tables = {node["table_name"].lower() for node in nodes(subquery) if "table_name" in node}
        if (_bare_names(subquery) & outer_names).difference(*(columns.get(t, ()) for t in tables)):
            yield from (topic for topic in topics if topic.name.lower() in tables)


def selecting_statements(connection: Any, tree: Node, topic: TopicSource) -> Iterator[str]:
    """For each SELECT from the topic, a statement with only those conditions that its columns allow.

    DuckDB cannot plan the whole statement while a field is missing, but it can plan these.
    """
    columns = set(map(str.lower, topic.schema.names))
    for select in (node for node in nodes(tree) if node.get("where_clause")):
        for table in nodes(select["from_table"]):
            if table.get("table_name", "").lower() == topic.name.lower():
                own = {(table["alias"] or topic.name).lower(), *columns}
                parts = [part for part in _parts_of_and(select["where_clause"]) if _uses(part, own)]
                alias = quoted(table["alias"] or topic.name)
                conditions = " and ".join(["true", *(_text_of(connection, part) for part in parts)])
                yield f"from {quoted(topic.name)} {alias} where {conditions}"


def _parts_of_and(condition: Node) -> list[Node]:
    if condition["type"] != "CONJUNCTION_AND":
        return [condition]
    return [part for child in condition["children"] for part in _parts_of_and(child)]


def _uses(condition: Node, names: Set[str]) -> bool:
    """Whether it has no subquery, and no other names than these."""
    used = {name.lower() for node in nodes(condition) for name in node.get("column_names", ())}
    return used <= names and not any(node.get("subquery") for node in nodes(condition))


def _text_of(connection: Any, expression: Node) -> str:
    tree = syntax_tree(connection, "select 1")
    tree["statements"][0]["node"]["select_list"] = [expression]
    call = "select system.main.json_deserialize_sql(?::json)"
    text: str = connection.execute(call, [json.dumps(tree)]).fetchall()[0][0]
    return f"({text.removeprefix('SELECT ')})"


def _bare_names(tree: Node) -> set[str]:
    """The first parts of the names of columns, unless the statement defines them."""
    used = set()
    defined = set()
    tables = {table.get("table_name", "").lower() for table in nodes(tree)}
    for node in nodes(tree):
        alias = node.get("alias", "").lower()
        parts = [name.lower() for name in node.get("column_names", ())]
        if parts and (len(parts) == 1 or parts[0] not in tables):
            used.add(parts[0])
        if [alias] != parts:
            defined.add(alias)
    return used - defined
