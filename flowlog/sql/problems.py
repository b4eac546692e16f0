"""SQL queries: converts DuckDB's errors to flowlog's, with hints."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable
from contextlib import suppress
from difflib import get_close_matches
from itertools import pairwise
from typing import Any, Final

import duckdb

from flowlog.base.logs import shortened
from flowlog.errors import FlowlogError

from .catalog import as_typed, keywords
from .lockdown import refusal

_NO_SCHEMA: Final = re.compile(
    r'Table with name "(?P<schema>.+)\.(?P<name>.+)" does not exist because schema "(?P=schema)"'
)
_EXCERPT_BYTES: Final = 30
_TOKEN: Final = re.compile(r"""(?s)'[^']*'|"[^"]*"|--[^\n]*|/\*.*?\*/|\w+|\S""")
_NEAR_TOKENS: Final = 4
"""The parser notices a keyword in place of a name within so many tokens."""
_NEVER_NAMES: Final = {"select", "where", "and", "or", "not", "as", "null", "true", "false"}


class Problem:
    """DuckDB's description of an error, when `errors_as_json` is set."""

    def __init__(self, error: Exception) -> None:
        text = str(error)
        kind = text.partition(" Error: ")[0]
        self._fields: dict[str, Any] = {"exception_message": text, "exception_type": kind}
        with suppress(ValueError):
            start = text.index('{"exception_type"')
            self._fields = json.JSONDecoder().raw_decode(text, start)[0]
        self.message: str = self._fields["exception_message"]
        self.kind: str = self._fields.get("exception_type", "")
        position = str(self._fields.get("position", ""))
        self.position_bytes = int(position) if position.isdigit() else None

    @property
    def missing_column(self) -> str | None:
        is_missing = self._fields.get("error_subtype") == "COLUMN_NOT_FOUND"
        return self._fields.get("name", "") if is_missing else None

    @property
    def may_be_about_types(self) -> bool:
        return (
            self.kind in ("Binder", "Conversion", "Invalid Input", "Out of Range")
            and self.missing_column is None
        )

    def missing_table(self) -> tuple[str | None, str] | None:
        """The schema, if that is missing too, and the name."""
        if self.kind == "Catalog" and self._fields.get("type") == "Table":
            return None, self._fields["name"]
        found = _NO_SCHEMA.match(self.message)
        return (found["schema"], found["name"]) if found else None

    def error(self, text: str, *, columns: Iterable[str] = (), hint: str = "") -> FlowlogError:
        """The error to raise.

        `text` is the statement. `hint` is for errors that have none of their own.
        """
        lines = self.message.partition("Candidate functions:")[0].strip().splitlines()
        first, *more = [line.strip() for line in lines] or [""]
        if self.kind == "Permission":
            return refusal("files and addresses cannot be read here")
        if self.kind == "Out of Memory":
            return FlowlogError(
                f"the query needs more memory than it may use: {first}",
                code="SQL_LIMIT",
                hint="select fewer rows, or run flowlog sql with a higher --memory",
            )
        if (name := self.missing_column) is not None:
            known = [*columns, *self._fields.get("candidates", "").split(",")]
            close = get_close_matches(name, known, n=1)
            first = f"there is no column {name!r}"
            more = []
            hint = (
                f"did you mean {as_typed(close[0])}?"
                if close
                else "; ".join(filter(None, ["text has 'single quotes'", hint]))
            )
        elif more and more[0].startswith("Did you mean"):
            hint = "d" + more[0][1:]
            more = []
        message = shortened(" ".join([first.rstrip("!"), *more]), 500)
        return FlowlogError(message + self._place(text), code="SQL_ERROR", hint=hint)

    def _place(self, text: str) -> str:
        position = self.position_bytes
        data = text.encode()
        if position is None or position >= len(data):
            return ""
        before = data[:position]
        after = data[position:][:_EXCERPT_BYTES]
        line = before.count(b"\n") + 1
        return f" (line {line}, at: {' '.join(after.decode(errors='ignore').split())})"


def keyword_hint(connection: Any, text: str) -> str:
    """A hint for a syntax error that goes away, or moves on, if a keyword near it is quoted."""

    def parsed_bytes(statement: str) -> float:
        try:
            connection.extract_statements(statement)
        except duckdb.Error as error:
            position = Problem(error).position_bytes
            return len(statement.encode()) if position is None else position
        return float("inf")

    reached = parsed_bytes(text)
    end = len(text.encode()[: int(min(reached, 2**31))].decode(errors="ignore"))
    tokens = [match for match in _TOKEN.finditer(text) if match.start() <= end][-_NEAR_TOKENS - 1 :]
    best = reached + len('""')
    hint = ""
    for before, token in pairwise(tokens):
        word = token[0]
        last = before[0].lower()
        starts_operand = last in keywords() or last == "by" or last in "(,=<>+-/|"
        if starts_operand and word.lower() in keywords() - _NEVER_NAMES:
            now = parsed_bytes(f'{text[: token.start()]}"{word}"{text[token.end() :]}')
            if now > best:
                best = now
                hint = f'{word} is a keyword; as a name it needs double quotes: "{word}"'
    return hint


def quoting_hint(text: str) -> str:
    """A hint for a statement that has a name such as page-views without quotes."""
    found = re.search(r"(?i)\b(?:from|join|describe|summarize)\s+(\w+(?:-|\.\w+\.)[\w.-]+)", text)
    return f'a topic with - or . in its name needs double quotes: "{found[1]}"' if found else ""
