"""Splits the SQL of PostgreSQL clients into statements, words and parameters.

So DuckDB never parses in the server process of `flowlog sql --listen`.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

from .errors import PgError, SqlState

_TOKEN: Final = re.compile(
    r"""(?sx) --[^\n\r]* | /\*
    | [eE]'(?:[^'\\]++|\\.|'')*+'? | '(?:[^']++|'')*+'? | "(?:[^"]++|"")*+"?
    | \$(?P<parameter>[0-9]{1,9}) | (?P<tag>\$\w*+\$).*?(?:(?P=tag)|\Z)
    | \w[\w$]* | :: | \S"""
)
_COMMENT_MARK: Final = re.compile(r"/\*|\*/")


def tokens(text: str) -> Iterator[re.Match[str]]:
    """The tokens of SQL, without comments. The group `parameter` has the number of a parameter."""
    position = 0
    while token := _TOKEN.search(text, position):
        position = token.end()
        if token[0] == "/*":
            position = _comment_end(text, token.start())
        elif not token[0].startswith("--"):
            yield token


def _comment_end(text: str, start: int) -> int:
    depth = 0
    for mark in _COMMENT_MARK.finditer(text, start):
        depth += 1 if mark[0] == "/*" else -1
        if depth == 0:
            return mark.end()
    raise PgError(SqlState.SYNTAX, "a comment has no end")


def split_statements(text: str) -> list[str]:
    """A text without statements gives one empty statement."""
    found = []
    start = 0
    end = 0
    for token in tokens(text):
        if token[0] == ";":
            found.append(text[start:end])
            start = token.end()
        end = token.end()
    return list(filter(None, [*found, text[start:end]])) or [""]


def parameter_count(text: str) -> int:
    return max((int(token["parameter"] or 0) for token in tokens(text)), default=0)


def unquoted(token: str) -> str:
    """The value of a name or a string."""
    quote = token[:1]
    return token[1:-1].replace(quote * 2, quote) if quote in ("'", '"') else token.lower()
