"""Parses a PostgreSQL query with SQLGlot, for its translation to DuckDB's SQL.

It refuses all syntax that is not listed here.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Iterator
from typing import Any, Final

import sqlglot
from sqlglot import exp
from sqlglot.errors import ParseError, SqlglotError

from flowlog.base.logs import shortened

from ..errors import PgError, SqlState
from ..tokens import tokens
from .values import string, unsupported

logging.getLogger("sqlglot").setLevel(logging.ERROR)  # It warns of statements that are no queries.

_PREFIX: Final = "pg$"
_QUERY: Final = "with_ order limit offset"
_OPERANDS: Final = "this expression"
ALLOWED: Final[dict[type, frozenset[str]]] = {
    kind: frozenset(arguments.split())
    for kinds, arguments in (
        ([exp.Select], f"{_QUERY} expressions distinct from_ joins where group having windows"),
        ([exp.Union], f"{_OPERANDS} distinct {_QUERY}"),
        ([exp.Intersect, exp.Except], f"{_OPERANDS} distinct order limit"),
        ([exp.With, exp.Group, exp.Rollup, exp.Tuple, exp.Array, exp.JSONPath], "expressions"),
        ([exp.CTE], "this alias materialized"),
        ([exp.Alias, exp.Lateral], "this alias"),
        ([exp.Subquery], "this alias joins"),
        ([exp.Table], "this db alias joins"),
        ([exp.TableAlias], "this columns"),
        ([exp.Values], "expressions alias"),
        ([exp.Join], "this side kind on using"),
        ([exp.Distinct], "expressions on"),
        ([exp.Order, exp.Anonymous], "this expressions"),
        ([exp.Ordered], "this desc nulls_first"),
        ([exp.Limit, exp.Offset], "expression"),
        ([exp.Fetch], "direction count limit_options"),
        ([exp.LimitOptions], "rows"),
        ([exp.From, exp.Where, exp.Having, exp.Paren, exp.Not, exp.Neg, exp.Exists], "this"),
        ([exp.Any, exp.All, exp.Var, exp.Boolean, exp.Parameter, exp.DataTypeParam], "this"),
        ([exp.JSONPathKey, exp.JSONPathSubscript], "this"),
        ([exp.Star, exp.Null, exp.JSONPathRoot], ""),
        ([exp.CurrentDate, exp.CurrentTimestamp, exp.Localtimestamp], ""),
        ([exp.Column], "this table db"),
        ([exp.Identifier], "this quoted"),
        ([exp.Literal], "this is_string"),
        ([exp.Cast], "this to"),
        ([exp.DataType], "this expressions nested"),
        ([exp.And, exp.Or, exp.EQ, exp.NEQ, exp.LT, exp.LTE, exp.GT, exp.GTE], _OPERANDS),
        ([exp.NullSafeEQ, exp.NullSafeNEQ, exp.Add, exp.Sub, exp.Mul, exp.Mod, exp.Pow], _OPERANDS),
        ([exp.SimilarTo, exp.RegexpLike, exp.RegexpILike, exp.Escape], _OPERANDS),
        ([exp.Filter, exp.WithinGroup, exp.JSONBExtract, exp.JSONBExtractScalar], _OPERANDS),
        ([exp.Extract, exp.ArrayContainsAll, exp.ArrayOverlaps, exp.Collate], _OPERANDS),
        ([exp.Div], f"{_OPERANDS} typed"),
        ([exp.DPipe], f"{_OPERANDS} safe"),
        ([exp.Is, exp.Like, exp.ILike], f"{_OPERANDS} negate"),
        ([exp.JSONExtract, exp.JSONExtractScalar], f"{_OPERANDS} only_json_types"),
        ([exp.Between], "this low high"),
        ([exp.In], "this expressions query"),
        ([exp.Case], "this ifs default"),
        ([exp.If], "this true"),
        ([exp.Bracket], "this expressions"),
        ([exp.AtTimeZone], "this zone"),
        ([exp.Substring], "this start length"),
        ([exp.Trim], "this expression position"),
        ([exp.StrPosition], "this substr"),
        ([exp.Window], "this partition_by order spec alias over"),
        ([exp.WindowSpec], "kind start start_side end end_side"),
    )
    for kind in kinds
}
"""The arguments that each kind of node may have."""
_NOTES: Final = {"uses_session_timezone", "zero_based_dow", "source_offset"}
"""SQLGlot's notes on what PostgreSQL means, which no syntax stands for."""
_BY_BINDING: Final[tuple[list[type], ...]] = (
    [exp.Or],
    [exp.And],
    [exp.Is, exp.NullSafeEQ, exp.NullSafeNEQ],
    [exp.EQ, exp.NEQ, exp.LT, exp.LTE, exp.GT, exp.GTE],
    [exp.Between, exp.In, exp.Like, exp.ILike, exp.SimilarTo],
    [
        *(exp.DPipe, exp.RegexpLike, exp.RegexpILike, exp.JSONExtract),
        *(exp.JSONExtractScalar, exp.JSONBExtract, exp.JSONBExtractScalar),
        *(exp.ArrayContainsAll, exp.ArrayOverlaps),
    ],
    [exp.Add, exp.Sub],
    [exp.Mul, exp.Div, exp.Mod],
    [exp.Pow],
    [exp.AtTimeZone],
)
"""PostgreSQL's operators, from those that bind least."""
_LEVELS: Final = {kind: level for level, kinds in enumerate(_BY_BINDING) for kind in kinds}
_SYNTAX_WORDS: Final = frozenset(
    """all and any array as asymmetric between both by case cast char character cube dec decimal
    distinct else escape except exists extract filter first float for from group having ilike in
    intersect interval join lateral leading like limit materialized next not numeric offset on or
    over position rollup row select sets some substring symmetric then time timestamp timestamptz
    to trailing trim union using values varchar varying when where zone""".split()  # noqa: SIM905  # a list would take a line for each
)
"""Before a parenthesis, any other word names a function or a table."""
_INTERVAL_UNITS: Final = ("year", "month", "day", "hour", "minute", "second")
_ESCAPES: Final = {"\\\\": "\\", "\\'": "'", "''": "'", "\\n": "\n", "\\r": "\r", "\\t": "\t"}


def parse(text: str) -> Any:
    """The syntax tree of a query that has only allowed syntax. Raises `PgError`."""
    try:
        tree = sqlglot.parse_one("".join(_prepared(text)), read="postgres")
    except SqlglotError as error:
        details = error.errors if isinstance(error, ParseError) else []
        near = f" at {details[0]['highlight']!r}".replace(_PREFIX, "") if details else ""
        raise PgError(SqlState.SYNTAX, f"syntax error{near}, or unsupported syntax") from None
    if not isinstance(tree, exp.Query | exp.Values):
        raise PgError(SqlState.READ_ONLY, "only one query is allowed here, such as SELECT")
    for node in tree.walk():
        _check(node)
    return tree


def name_of(node: Any) -> str:
    """The name of an identifier or a called function, as PostgreSQL folds it."""
    if node.args.get("quoted"):
        return str(node.name)
    return re.sub("[A-Z]+", lambda upper: upper[0].lower(), node.name.removeprefix(_PREFIX))


def shown(node: Any) -> str:
    return shortened(node.sql("postgres", normalize_functions=False).replace(_PREFIX, ""), 60)


def _prepared(text: str) -> Iterator[str]:
    """Hides the names of functions, and the literals that SQLGlot would reinterpret.

    It would give functions of several dialects one node, and rewrite their arguments.
    """
    found = list(tokens(text))
    words = ["", *(match[0].lower() for match in found), "", ""]
    position = skip_count = 0
    for n, token in enumerate(found):
        before, word, after, following = words[n : n + 4]
        gap = " " * (token.start() > position)
        position = token.end()
        if skip_count:
            skip_count -= 1
        elif (word, after) == ("pg_catalog", "."):
            yield gap
            skip_count = 1
        elif word == "interval" and after.startswith("'") and before != "::":
            has_unit = following in _INTERVAL_UNITS
            if has_unit and not re.fullmatch(r"'-?\d+'", after):
                raise unsupported(f"INTERVAL {after} {following.upper()}")
            literal = f"{after[:-1]} {following}'" if has_unit else after
            yield f" cast({literal} as interval) "
            skip_count = 1 + has_unit
        elif word.startswith("e'") or token["tag"]:
            yield gap + string(_plain_string(token))
        elif after == "(" and word.isidentifier() and word not in _SYNTAX_WORDS:
            yield gap + _PREFIX + token[0]
        else:
            yield gap + token[0]


def _plain_string(token: re.Match[str]) -> str:
    def character(escape: re.Match[str]) -> str:
        if escape[0] not in _ESCAPES:
            raise unsupported(f"the escape {escape[0]} in a string")
        return _ESCAPES[escape[0]]

    start, end = (token["tag"],) * 2 if token["tag"] else ("e'", "'")
    if len(token[0]) < len(start + end) or not token[0].endswith(end):
        raise PgError(SqlState.SYNTAX, "syntax error: a string has no end")
    body = token[0][len(start) : -len(end)]
    return body if token["tag"] else re.sub(r"(?s)\\.|''", character, body)


def _check(node: Any) -> None:
    if (allowed := ALLOWED.get(type(node))) is None:
        raise unsupported(shown(node) or node.key.upper())
    for name, value in node.args.items():
        if name not in allowed and name not in _NOTES and value not in (None, False, []):
            part = value[0] if isinstance(value, list) else value
            what = shown(part) if isinstance(part, exp.Expr) and part.key != "var" else ""
            raise unsupported(what.strip() or f"{name.strip('_').upper()} in {shown(node)}")
    is_in_call = isinstance(node, exp.Order) and isinstance(node.parent, exp.Anonymous)
    if node.this is None and (is_in_call or isinstance(node, exp.TableAlias)):
        raise PgError(SqlState.SYNTAX, f"syntax error before {shown(node)}")
    is_nested_join = node.args.get("joins") and not isinstance(node, exp.Select)
    if is_nested_join and (not isinstance(node.parent, exp.Subquery) or node.parent.alias):
        raise unsupported(f"the nested join {shown(node)}", "put it in parentheses")
    level = _LEVELS.get(type(node))
    outer = _LEVELS.get(type(node.parent))
    if level is None or outer is None or node.arg_key == "expressions":
        return
    if level < outer or (level == outer and node.arg_key != "this"):
        raise unsupported(f"the order of operators in {shown(node.parent)}", "add parentheses")


def function_name(node: Any) -> str:
    """The called function's name in lower case; "" if the node is no call."""
    return node.name.lower().removeprefix(_PREFIX) if isinstance(node, exp.Anonymous) else ""
