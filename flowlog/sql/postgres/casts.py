"""`flowlog sql --listen`: corrects or refuses the casts that round in DuckDB, but not in PostgreSQL.

In DuckDB, FLOAT has four bytes, and NUMERIC has three decimals. No type of DuckDB can stand in for
PostgreSQL's NUMERIC, whose values each have their own scale.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

from .errors import PgError, SqlState
from .tokens import tokens, unquoted

_NAME: Final = re.compile(r"(?i)\b(?:float|numeric|decimal|dec)\b")
_STRING: Final = re.compile(r"e?'|\$\w*\$")


def with_exact_casts(text: str) -> str:
    """The statement with FLOAT8 for a bare FLOAT. Raises `PgError` for a bare NUMERIC."""
    if not _NAME.search(text):
        return text
    parts = list[str]()
    position = 0
    for token in _bare_types(text):
        if (name := unquoted(token[0]).lower()) != "float":
            raise PgError(
                SqlState.NOT_SUPPORTED,
                f"a cast to {name} without a scale would round to three decimals",
                "give a precision and a scale, as in numeric(38, 10), or leave the cast out:"
                " round(x, 2) also takes a float",
            )
        parts += text[position : token.start()], " float8 "
        position = token.end()
    return "".join([*parts, text[position:]])


def _bare_types(text: str) -> Iterator[re.Match[str]]:
    """These names without a precision, in `x::T`, `cast(x as T)` and `T '1.5'`."""
    found = list(tokens(text))
    words = ["", *(match[0].lower() for match in found), ""]
    calls: list[str] = []  # The word before each open parenthesis.
    for token, before, word, after in zip(found, words, words[1:], words[2:], strict=False):
        if word == "(":
            calls.append(before)
        elif word == ")":
            del calls[-1:]
        elif _NAME.fullmatch(word.strip('"')) and after != "(":
            is_in_cast = before == "as" and calls[-1:] in (["cast"], ["try_cast"])
            if before == "::" or is_in_cast or _STRING.match(after):
                yield token
