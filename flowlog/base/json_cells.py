"""Encodes values as JSON lines or as the text of CSV cells, for `flowlog export` and file sinks."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from typing import Any, Final

import msgspec

json_lines: Final = msgspec.json.Encoder().encode_lines
_texts: Final = msgspec.json.Decoder(str | None).decode_lines


def cell_texts(values: Iterable[Any]) -> list[str | None]:
    """A string without its quotes, None for null, and all else as JSON."""
    lines = json_lines(values)
    with suppress(msgspec.DecodeError):
        return _texts(lines)
    cells = lines.decode().split("\n")[:-1]
    if b'"' not in lines and b"null" not in lines:
        return list(cells)
    return [
        None if cell == "null" else _unquoted(cell) if cell[0] == '"' else cell for cell in cells
    ]


def _unquoted(cell: str) -> str:
    try:
        return msgspec.json.decode(cell, type=str)
    except msgspec.DecodeError:  # half a surrogate pair
        return cell
