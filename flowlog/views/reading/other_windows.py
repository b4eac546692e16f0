"""The errors for other systems' spellings of time windows, whose hints give the spelling that views take."""

from __future__ import annotations

import re
from typing import Any, Final

from sqlglot import exp

from flowlog.views.expressions import UnsupportedSqlError

_REASON: Final = "this is Flink's spelling of a window"
_FORMS: Final = "TUMBLE(table, time_column, size) or HOP(table, time_column, hop, size)"
_MARK: Final = re.compile(r"\b(tumble|hop)\s*\(.*\bdescriptor\s*\(", re.IGNORECASE | re.DOTALL)
_CALL: Final = re.compile(
    r"\b(tumble|hop)\s*\(\s*(?:table\s+)?([^,()=]+),\s*descriptor\s*\(([^()]+)\)\s*,([^()=]+)\)",
    re.IGNORECASE,
)
_OTHER_KIND: Final = re.compile(
    r"\b(cumulate|session)\s*\(.*\bdescriptor\s*\(", re.IGNORECASE | re.DOTALL
)
_OTHER_HINTS: Final = {
    "cumulate": 'for results before a window ends, use TUMBLE and pass emit="update" beside grace=',
    "session": "count the long pauses, and group by that count: see Windows in the guide to time in views",
}
_EMIT: Final = re.compile(r"\bemit\s+on\s+window\s+close\b", re.IGNORECASE)
_GROUP_CALL: Final = re.compile(r"(tumble|hop)(_start|_end|_rowtime|_proctime)?", re.IGNORECASE)


def window_syntax_error(text: str, node: Any) -> UnsupportedSqlError | None:
    """The error for SQL with `TUMBLE(TABLE t, DESCRIPTOR(time), ...)` and the like; None for other SQL."""
    if _EMIT.search(text):
        hint = "leave it out, and pass grace= to app.view: each window then emits when it closes"
        return UnsupportedSqlError("views have no EMIT ON WINDOW CLOSE", hint=hint, node=node)
    if other := _OTHER_KIND.search(text):
        reason = f"views have no {other[1].upper()}"
        return UnsupportedSqlError(reason, hint=_OTHER_HINTS[other[1].lower()], node=node)
    if not _MARK.search(text):
        return None
    spelling = _FORMS
    if found := _CALL.search(text.replace("`", '"')):
        name, *args = (" ".join(part.split()) for part in found.groups())
        spelling = f"{name.upper()}({', '.join(args)})"
    hint = f"write FROM {spelling}, without TABLE and DESCRIPTOR"
    return UnsupportedSqlError(_REASON, hint=hint, node=node)


def group_function_error(node: Any) -> UnsupportedSqlError | None:
    """The error for `GROUP BY TUMBLE(time, ...)`, `TUMBLE_START` and the like; None for other nodes."""
    if not (isinstance(node, exp.Anonymous) and (found := _GROUP_CALL.fullmatch(node.name))):
        return None
    name = found[1].upper()
    table, alias = _only_table(node.parent_select)
    args = (
        (arg.this if type(arg) is exp.Column else arg).sql("duckdb") for arg in node.expressions
    )
    spelling = f"{name}({', '.join([table, *args])}) {alias}".strip()
    return UnsupportedSqlError(
        _REASON,
        hint=f"write FROM {spelling} and GROUP BY window_start, window_end."
        f" These two columns replace {name}_START and {name}_END",
        node=node,
    )


def _only_table(select: Any) -> tuple[str, str]:
    """The name and the alias of the one table in a query's FROM; else a word to fill in."""
    clause = select and not select.args.get("joins") and select.args.get("from_")
    if clause and isinstance(clause.this.this, exp.Identifier):
        return clause.this.this.sql("duckdb"), clause.this.alias
    return "table", ""
