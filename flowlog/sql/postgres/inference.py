"""`flowlog sql --listen`: infers the types of a PostgreSQL client's untyped parameters, such as `$1`.

They come from DuckDB's plans.
"""

from __future__ import annotations

import json
import re
from collections.abc import Collection
from typing import Any, Final

from flowlog.errors import FlowlogError

from ..catalog import quoted
from ..needs import Node, nodes
from ..session import Query
from .types import BY_DUCKDB_ID, BY_OID, INT2, INT8, TEXT, PgType

_USE: Final = re.compile(r"(?i)(\b(?:any|all)\s*\(\s*)?getvariable\('\$(\d{1,9})'\)")
_GUESSES: Final = ("varchar", "tinyint", "interval", "timestamp with time zone")
"""For an argument of a function or an operator, whose type DuckDB leaves open."""


def inferred_types(connection: Any, query: Query, numbers: list[int]) -> dict[int, PgType]:
    """The types of these parameters, by number. Their variables must not be set yet."""
    try:
        with query.run("text", rows_max=0):
            for place in query.catalog.sources:  # Only a plan over tables can be read.
                connection.execute(
                    f"create or replace temp table _empty as from {quoted(*place)} limit 0;"
                    f" drop view {quoted(*place)}; create table {quoted(*place)} as from _empty"
                )
            found = _parameter_types(_plan(connection, query.text, set(numbers)))
            types = {
                number: found.get(f"p{number}") or _type_alone(connection, query.text, number)
                for number in numbers
            }
    except FlowlogError as error:
        if error.code != "SQL_ERROR":  # With values, the statement may work.
            raise
        types = dict.fromkeys(numbers, TEXT)
    arrays = {int(number) for quantifier, number in _USE.findall(query.text) if quantifier}
    return {
        number: BY_OID.get(kind.array_oid, kind) if number in arrays else kind
        for number, kind in types.items()
    }


def _type_alone(connection: Any, text: str, number: int) -> PgType:
    if found := _parameter_types(_plan(connection, text, [number])).get(f"p{number}"):
        return found
    for guess in _GUESSES:
        if plan := _plan(connection, text, [number], f"::{guess}"):
            return _widened(plan) if guess == "tinyint" else BY_DUCKDB_ID[guess]
    return TEXT


def _widened(plan: list[Node]) -> PgType:
    """DuckDB casts the narrowest number to the type of the other operand."""
    for node in plan:
        children = node.get("children") or [node.get("child") or {}]
        if "return_type" in node and len(children) == 1 and "parameter_data" in children[0]:
            return INT8 if (kind := _pg_type(node["return_type"])) in (INT2, TEXT) else kind
    return INT8


def _plan(connection: Any, text: str, numbers: Collection[int], cast: str = "") -> list[Node]:
    """The plan's nodes. There are none unless DuckDB can tell the types of all these parameters."""

    def as_parameter(use: re.Match[str]) -> str:
        """The elements in `x = ANY($1)` have the type that `x = ($1)` asks for."""
        return f"{'(' if use[1] else ''}$p{use[2]}{cast}" if int(use[2]) in numbers else use[0]

    result = connection.execute("select json_serialize_plan(?)", [_USE.sub(as_parameter, text)])
    try:
        plan = json.loads(result.fetchall()[0][0])
    except ValueError, RecursionError:
        return []
    return [] if plan["error"] else list(nodes(plan))


def _parameter_types(plan: list[Node]) -> dict[str, PgType]:
    return {
        node["identifier"]: _pg_type(node["return_type"])
        for node in plan
        if "parameter_data" in node
    }


def _pg_type(node: Node) -> PgType:
    if node["id"] == "LIST":
        return BY_OID.get(_pg_type(node["type_info"]["child_type"]).array_oid, TEXT)
    return BY_DUCKDB_ID.get(node["id"].lower(), TEXT)
