"""SQL queries: warnings and hints about columns that may not behave as expected."""

from __future__ import annotations

import re
import shlex
from collections.abc import Mapping
from typing import Final

from flowlog.frames.caveats import Caveat
from flowlog.frames.records import UndecodedError
from flowlog.frames.source import Source

from .catalog import Place, as_typed
from .needs import Needs, Node, nodes

_CASTS: Final = {
    "number": "double",
    "decimal": "decimal(38, 9)",
    "bool": "boolean",
    "datetime": "timestamptz",
    **{name: name for name in ("date", "time", "uuid")},
}


def type_warnings(sources: Mapping[Place, Source], needs: Needs) -> list[str]:
    """Warnings about the types of the columns that a statement has read.

    If those are not known, they are about all columns.
    """
    warnings = []
    for (app, name), source in sources.items():
        scans = needs.scans.get((app.lower(), name.lower()))
        warnings += [
            _advice(source, caveat)
            for caveat in source.caveats()
            if not scans or any(caveat.path[0] in scan.columns for scan in scans)
        ]
    return warnings


def undecoded_hint(error: UndecodedError) -> str:
    """How to go on past a record that does not decode, and a command that shows it."""
    hint = "flowlog sql --on-error null goes on"
    if error.part == "timestamp":
        return hint
    statement = (
        f"select {'_key' if error.part == 'key' else 'value'} from {as_typed(error.topic)}"
        f" where _partition = {error.partition} and _offset = {error.offset}"
    )
    command = f"flowlog sql --{error.part}-format text {shlex.quote(statement)}"
    return f"{hint}; this shows it: {command}"


def type_hint(sources: Mapping[Place, Source], text: str) -> str:
    """The hint for an error about types, in a statement that names a field with a caveat."""
    return "; ".join(
        _advice(source, caveat)
        for source in sources.values()
        for caveat in source.caveats()
        if mentions(text, [*filter(None, caveat.path)][-1])
    )


def blob_warnings(names: list[str], types: list[object]) -> list[str]:
    """Warnings about bytes in a result in CSV or JSON.

    No app reads the record's own columns from there.
    """
    return [
        f"the bytes in {as_typed(name)} are written as escaped text; for an app to read them,"
        " select their base64(), or use flowlog export"
        for name, kind in zip(names, types, strict=True)
        if re.search(r"\bBLOB\b", str(kind)) and not name.startswith("_")
    ]


def text_warning(name: str, *, is_stored: bool) -> str:
    """The warning for a statement that makes text of dates or times stored in another spelling."""
    name = as_typed(name)
    if is_stored:
        return (
            f"the statement reads {name} as stored, where text compares as text, because it casts or"
            " joins it as text; for a date in ISO 8601, use strftime"
        )
    return (
        f"the statement reads {name} as dates or times, so its text is ISO 8601, and not as stored"
    )


def mentions(text: str, name: str) -> bool:
    return re.search(rf"(?i)(?<!\w){re.escape(name)}(?!\w)", text) is not None


def _advice(source: Source, caveat: Caveat) -> str:
    name = "".join("[1]" if part is None else f".{as_typed(part)}" for part in caveat.path)[1:]
    start = f"{name} of {source.name} {caveat.problem}, so it is"
    if caveat.kind == "json":
        return f"{start} JSON; write ({name}->>'$') to compare or group its values as text"
    if caveat.kind != "text":
        return caveat.text(source.name)
    start += " VARCHAR and compares as text"
    if caveat.looks_like == "date format":
        return f"{start}; give its format, as in strptime({name}, '%m/%d/%Y')"
    if not (cast := _CASTS.get(caveat.looks_like)):
        return start
    also = " or as bigint" if cast == "double" else ""
    return f"{start}; write try_cast({name} as {cast}){also}, which is NULL for a value that does not fit"


def whole_row_warnings(tree: Node, needs: Needs) -> list[str]:
    """Warnings for a statement that compares all columns, and so also the records' own."""
    scans = [scan for of_table in needs.scans.values() for scan in of_table]
    count = sum(not scan.columns.isdisjoint(("_offset", "_timestamp")) for scan in scans)
    own = "also compares _offset, _timestamp and the other columns of the record"
    warnings = []
    for node in nodes(tree) if count else ():
        if node.get("ref_type") == "NATURAL" and count > 1:
            warnings.append(f"NATURAL JOIN {own}; name the columns with JOIN ... USING (...)")
        word = node.get("setop_type", "DISTINCT").partition("_")[0]
        selects: list[Node] = []
        if word != "DISTINCT" and not (word == "UNION" and node["setop_all"]):
            selects = node.get("children") or [node["left"], node["right"]]
        elif any(
            modifier.get("distinct_on_targets") == [] for modifier in node.get("modifiers", ())
        ):
            selects = [node]
        columns = [column for select in selects for column in select.get("select_list", ())]
        if any(selected["class"] == "STAR" and not selected["expr"] for selected in columns):
            warnings.append(f"{word} with * {own}; for the fields alone, select columns('^[^_]')")
    return warnings
