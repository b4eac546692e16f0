"""Formats columns of text as CSV lines, for the command line and for `fl.io.csv`.

It can also escape cells that a spreadsheet would run as formulas.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

_FORMULA: Final = re.compile(r"[\t\r]|\s*[-=+@]")
_NEGATIVE_NUMBER: Final = re.compile(r"-[0-9]+(\.[0-9]+)?([eE][-+]?[0-9]+)?")
_MAY_RUN: Final = re.compile(r"\0(?:[\s=+@]|-(?![0-9]+(?:\.[0-9]+)?\0))")
_SPECIAL: Final = '",;\t\r\n'
_NEEDS_QUOTES: Final = re.compile(f"[{_SPECIAL}]")

Texts = Sequence[str | None]


def csv_file_lines(columns: Sequence[Texts], *, keeps_formulas: bool) -> list[str]:
    """The lines with their ends. No line is blank, because readers skip a blank line."""
    lines = csv_lines(columns, keeps_formulas=keeps_formulas)
    return [f"{line}\r\n" if line else '""\r\n' for line in lines]


def csv_lines(columns: Sequence[Texts], *, keeps_formulas: bool) -> list[str]:
    """The lines without their ends. Null is an empty cell, and empty text is two quotes."""
    return list(
        map(",".join, zip(*(_csv_cells(column, keeps_formulas) for column in columns), strict=True))
    )


def _csv_cells(texts: Texts, keeps_formulas: bool) -> list[str]:
    given = texts
    present = list(filter(None, texts))
    whole = "\0".join(["", *present, ""])
    has_nul = whole.count("\0") > len(present) + 1
    if not keeps_formulas and (has_nul or _MAY_RUN.search(whole)):
        texts = [text and without_formula(text) for text in texts]
    if any(character in whole for character in _SPECIAL):
        needs_quotes = _NEEDS_QUOTES.search
        texts = [
            '"' + text.replace('"', '""') + '"' if text and needs_quotes(text) else text
            for text in texts
        ]
    elif len(present) == len(texts) and texts is given:
        return present
    return ["" if text is None else text or '""' for text in texts]


def without_formula(text: str) -> str:
    """The text, with a leading apostrophe if a spreadsheet would run it as a formula."""
    return f"'{text}" if _FORMULA.match(text) and not _NEGATIVE_NUMBER.fullmatch(text) else text
