"""PostgreSQL dialect: refuses to compute with numbers or times that a few odd values, such as
"n/a", have made text.

They would be compared as text, and most clients would not show the notice that says so.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final

from sqlglot import exp

from flowlog.frames.caveats import Caveat
from flowlog.frames.source import Source

from ...catalog import quoted
from ..errors import PgError, SqlState
from .parsing import function_name, parse

_NUMBER: Final = "^-?[0-9.]+([eE][-+]?[0-9]+)?$", "float8"
_TIME: Final = "^[0-9]{4}-[0-9][0-9]-[0-9][0-9]($|[T ][0-9:.]+(Z|[-+][0-9:]+)?$)"
_FORMS: Final = {"number": _NUMBER, "datetime": (_TIME, "timestamptz"), "date": (_TIME, "date")}
_EQUALITIES: Final = exp.EQ, exp.NEQ, exp.In, exp.Like, exp.ILike


def check_odd_values(sources: Iterable[Source], text: str) -> None:
    """Raises `PgError` if the statement uses such a column, other than as text on purpose."""
    for source in sources:
        for caveat in filter(_is_odd, source.caveats()):
            name = str(caveat.path[0])
            uses = (use for use in parse(text).find_all(exp.Column) if _name_of(use) == name)
            if not all(_is_harmless(use, is_number=caveat.looks_like == "number") for use in uses):
                pattern, kind = _FORMS[caveat.looks_like]
                column = f"{quoted(name)}::text"
                raise PgError(
                    SqlState.TYPE_MISMATCH,
                    f"{caveat.text(source.name)}, and would be compared as text",
                    f"to leave such values out, write case when {column} ~ '{pattern}' then"
                    f" {column}::{kind} end; to use the text, write {column}",
                )


def _is_odd(caveat: Caveat) -> bool:
    """Numbers in quotes are text to whoever wrote them."""
    if len(caveat.path) > 1 or caveat.kind != "text" or caveat.looks_like not in _FORMS:
        return False
    return caveat.looks_like != "number" or caveat.problem.startswith("has mixed types")


def _name_of(column: Any) -> str:
    return str(column.name if column.this.args.get("quoted") else column.name.lower())


def _is_harmless(column: Any, *, is_number: bool) -> bool:
    user = column.parent
    if function_name(user) == "nullif":
        return isinstance(user.parent, exp.Cast)
    if isinstance(user, exp.Cast | exp.Is) or function_name(user) == "count":
        return True
    if isinstance(user, (*_EQUALITIES, exp.Group)):
        return is_number
    return _is_only_shown(user if isinstance(user, exp.Alias) else column)


def _is_only_shown(item: Any) -> bool:
    """Whether it is a column of the statement's result, by which the rows are not sorted."""
    select = item.parent
    if item.arg_key != "expressions" or not isinstance(select, exp.Select) or select.parent:
        return False
    names = str(item.index + 1), item.alias.lower()
    terms = (ordered.this for ordered in getattr(select.args.get("order"), "expressions", ()))
    return not any(
        isinstance(term, exp.Literal | exp.Column) and term.name.lower() in names for term in terms
    )
