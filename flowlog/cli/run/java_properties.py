"""Java's `.properties` format, in which Apache Kafka keeps its settings.

Source: the documentation of `java.util.Properties.load`.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

_SPACE: Final = " \t\f"
_ENTRY: Final = re.compile(r"((?:\\.|[^\\=: \t\f])*)[ \t\f]*[=:]?[ \t\f]*(.*)", re.DOTALL)
_ESCAPE: Final = re.compile(r"\\(u[0-9a-fA-F]{4}|.)", re.DOTALL)
_CONTROLS: Final = {"t": "\t", "n": "\n", "r": "\r", "f": "\f"}


def parse_properties(text: str) -> dict[str, str]:
    """The values by key; the last of a repeated key counts. Lines must end with LF.

    Raises:
        ValueError: a malformed escape, with its line.
    """
    properties = {}
    for number, line in _logical_lines(text):
        entry = _ENTRY.fullmatch(line)
        assert entry is not None, line
        try:
            properties[_unescaped(entry[1])] = _unescaped(entry[2])
        except ValueError:
            raise ValueError(
                f"line {number}: \\u must begin a character's code; write \\\\ for a backslash"
            ) from None
    return properties


def _logical_lines(text: str) -> Iterator[tuple[int, str]]:
    """Lines without comments; one that ends with an odd number of backslashes continues."""
    parts: list[str] = []
    for number, natural in enumerate([*text.split("\n"), ""], 1):
        line = natural.lstrip(_SPACE)
        if not any(parts) and line.startswith(("#", "!")):
            continue
        if (len(line) - len(line.rstrip("\\"))) % 2:
            parts.append(line[:-1])
            continue
        if joined := "".join((*parts, line)):
            yield number - len(parts), joined
        parts = []


def _unescaped(text: str) -> str:
    """Resolve the escapes. Escapes are UTF-16 code units, so two of them may be one character."""
    return _ESCAPE.sub(_character, text).encode("utf-16", "surrogatepass").decode("utf-16")


def _character(escape: re.Match[str]) -> str:
    code = escape[1]
    return chr(int(code[1:], 16)) if code[0] == "u" else _CONTROLS.get(code, code)
