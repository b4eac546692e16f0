"""What a statement's author is told about fields whose values have several types."""

from __future__ import annotations

import re
from collections.abc import Mapping

from flowlog.frames.source import Mixed, Source

from .catalog import Place, as_typed
from .needs import Needs


def mixed_warnings(sources: Mapping[Place, Source], needs: Needs) -> dict[str, str]:
    """By subject, for the columns that a statement has read; or for all, if that is not known."""
    warnings = {}
    for (app, name), source in sources.items():
        scans = needs.scans.get((app.lower(), name.lower()))
        for one in source.mixed():
            if not scans or any(one.path[0] in scan.columns for scan in scans):
                warnings[f"mixed {app} {name} {one.path}"] = _advice(source, one)
    return warnings


def mixed_hint(sources: Mapping[Place, Source], text: str) -> str:
    """For an error about types, in a statement that names such a field."""
    return "; ".join(
        _advice(source, one)
        for source in sources.values()
        for one in source.mixed()
        if re.search(rf"(?i)(?<!\w){re.escape([*filter(None, one.path)][-1])}(?!\w)", text)
    )


def _advice(source: Source, mixed: Mixed) -> str:
    name = "".join("[1]" if one is None else f".{as_typed(one)}" for one in mixed.path)[1:]
    start = f"{name} of {source.name} has mixed types ({', '.join(mixed.types)}), so it is"
    if not mixed.is_text:
        return f"{start} JSON; write ({name}->>'$') to compare or group its values as text"
    kind = next(one for one in ("number", "boolean", *mixed.types) if one in mixed.types)
    cast = {"number": "double", "local timestamp": "timestamp", "text": "timestamptz"}.get(
        kind, kind
    )
    also = " or as bigint" if kind == "number" else ""
    return (
        f"{start} VARCHAR and compares as text; write try_cast({name} as {cast}){also},"
        " which is NULL for a value that does not fit"
    )
