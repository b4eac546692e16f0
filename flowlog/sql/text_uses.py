"""SQL queries: finds the fields that a statement turns into text, although they are read as dates or times.

DuckDB would spell the stored `3/25/2026` as `2026-03-25` there, without an error. A statement may be
written for either spelling, so its constants and its other uses of the field decide.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from fnmatch import fnmatchcase
from typing import Any, Final, Literal

from .needs import Node, syntax_tree

Use = Literal["stored", "text", "iso", "time"]
"""Only the stored text makes sense; any text does; it is meant to be ISO 8601; it is no text."""

_TEXT_TYPES: Final = {"varchar", "text", "string", "char", "bpchar", "nvarchar", "json"}
_TO_TEXT: Final = {
    *("||", "concat", "concat_ws", "format", "printf"),
    *("string_agg", "group_concat", "listagg", "to_json", "json_quote", "json_object", "json_array"),
}  # fmt: skip
_PASSING: Final = {
    *("OPERATOR_COALESCE", "ARRAY_EXTRACT", "STRUCT_EXTRACT", "struct_extract", "list_extract"),
    *("unnest", "nullif", "any_value", "first", "last", "list", "array_agg"),
}
_INDIFFERENT: Final = {"OPERATOR_IS_NULL", "OPERATOR_IS_NOT_NULL", "count"}
_SEARCHING: Final = {
    "contains",
    "ends_with",
    "position",
    "replace",
    "split_part",
    "string_split",
    "strpos",
}
"""Their constant may be anywhere in the text."""
_EQUALITIES: Final = {"COMPARE_EQUAL", "COMPARE_NOTEQUAL", "COMPARE_IN", "COMPARE_NOT_IN"}
_ISO_SHAPES: Final = {
    "date": ["9999-99-99"],
    "datetime": ["9999-99-99 99:99:99", "9999-99-99 99:99:99+99"],
    "time": ["99:99:99"],
}
_ISO_STARTS: Final = {1, 6, 9, 12, 15, 18}
_ISO_ENDS: Final = {4, 7, 10, 13, 16, 19}
_QUERY_WITHIN: Final = re.compile(
    r"(?is).*?(?:\bcopy\s*\((.*)\)\s*to\b.*|(\(\s*)?\b((?:select|from|with)\b.*))"
)


def query_tree(connection: Any, text: str) -> Node:
    """The syntax tree of the query within a statement such as CREATE TABLE AS, INSERT or COPY."""
    found = _QUERY_WITHIN.fullmatch(text)
    return syntax_tree(connection, (found[1] or (found[2] or "") + found[3]) if found else text)


def wanted_text(tree: Node, name: str, kind: str) -> Literal["stored", "iso"] | None:
    """Which text of the field the statement wants. None if it makes no text of it."""
    names = {name.lower()}
    uses = set[Use]()
    count = 0
    while count < len(names):  # Each round may find further aliases.
        count = len(names)
        for node, parents in _with_parents(tree, ()):
            if _name_of(node) in names:
                while parents and _operation(parents[-1]) in _PASSING:
                    node = parents[-1]
                    parents = parents[:-1]
                if node.get("alias"):
                    names.add(node["alias"].lower())
                uses.update(_uses(parents, kind))
    if "stored" in uses or uses == {"text"}:
        return "stored"
    return "iso" if uses - {"time"} else None


def _with_parents(part: Any, parents: tuple[Node, ...]) -> Iterator[tuple[Node, tuple[Node, ...]]]:
    left = [(part, parents)]
    while left:
        part, parents = left.pop()
        if isinstance(part, dict):
            yield part, parents
            inner = (*parents, part) if "type" in part else parents  # An argument has a wrapper.
            left += [(child, inner) for child in part.values()]
        elif isinstance(part, list):
            left += [(child, parents) for child in part]


def _name_of(node: Node) -> str:
    """The name of a column, or of a field as in `a.day` and `a['day']`."""
    if node.get("class") == "COLUMN_REF":
        return str(node["column_names"][-1]).lower()
    is_field = _operation(node) in ("ARRAY_EXTRACT", "STRUCT_EXTRACT", "struct_extract")
    return str(_constant(_operands(node)[-1])).lower() if is_field else ""


def _operation(node: Node) -> str:
    return str(node.get("function_name", "")).lower() or str(node.get("type"))


def _uses(parents: tuple[Node, ...], kind: str) -> Iterator[Use]:
    parent = parents[-1]
    if (target := _cast_target(parent)) == "interval":
        yield "stored"
    elif target in _TEXT_TYPES or _operation(parent) in _TO_TEXT:
        if any(_cast_target(ancestor).startswith(("date", "timestamp")) for ancestor in parents):
            yield "iso"
        else:
            yield from _text_uses(parents[-2] if target else parent, kind)
    elif _operation(parent) not in ("SELECT_NODE", *_INDIFFERENT):
        yield "time"


def _text_uses(user: Node, kind: str) -> Iterator[Use]:
    """From the constants of the expression that takes the text."""
    operation = _operation(user)
    constants = [_constant(operand) for operand in _operands(user) if operation not in _TO_TEXT]
    if _cast_target(user) == "interval":
        yield "stored"
    elif operation in ("left", "substr", "substring"):
        *_, start, length = 1, 1, *(constant for constant in constants if isinstance(constant, int))
        yield "iso" if start in _ISO_STARTS and start + length - 1 in _ISO_ENDS else "text"
    elif texts := [constant for constant in constants if isinstance(constant, str) and constant]:
        if "regexp" in operation:
            yield "stored" if "/" in texts[0] else "iso" if "-" in texts[0] else "text"
        else:
            is_whole = "~~" in operation or "like" in operation or operation in _EQUALITIES
            pattern = texts[0] if is_whole else f"{'%' * (operation in _SEARCHING)}{texts[0]}%"
            yield "iso" if _fits_iso(pattern, kind) else "stored"
    else:
        yield "text"


def _cast_target(node: Node) -> str:
    return str(node.get("type_expr", {}).get("type_name", "")).lower()


def _operands(node: Node) -> list[Node]:
    sides = [node[side] for side in ("left", "right", "lower", "upper") if node.get(side)]
    arguments = [argument["expression"] for argument in node.get("arguments", ())]
    return [*node.get("children", ()), *arguments, *sides]


def _constant(node: Node) -> str | int | None:
    match node.get("literal"):
        case {"kind": "STRING", "text": str(text)}:
            return text
        case {"kind": "INTEGER", "text": str(text)} if text.isdecimal():
            return int(text)
    return None


def _fits_iso(pattern: str, kind: str) -> bool:
    """Whether a pattern of LIKE can match a date or a time as DuckDB spells it."""
    shape = re.sub(r"\d", "9", pattern).replace("%", "*").replace("_", "?")
    shape = re.sub(r"(?<=:99)\.9*", "", shape)  # A fraction of a second is optional.
    fits = any(fnmatchcase(iso_shape, shape) for iso_shape in _ISO_SHAPES[kind])
    return fits and not re.match("[3-9]", pattern)  # No year or hour begins so.
