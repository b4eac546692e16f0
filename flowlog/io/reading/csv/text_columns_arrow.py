"""CSV reader: the fast path with pyarrow, which splits well-formed blocks and works on whole columns.

A *block* is a run of consecutive rows that are read together.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import accumulate
from struct import pack
from typing import Any, Final

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.csv

from flowlog.schema.spellings import NO_FORM, PlainForm

from .text_columns import Part, TextColumn

_BLANK: Final = r"[\x00-\x20\x{85}\pZ]*"
"""A blank cell. It includes all that `str.strip` removes."""
_NO_TEXT: Final = "\0"
"""Stands for null in `_array`."""


class ArrowTextColumn(TextColumn):
    """The text cells of one column of a block, held in an Arrow array."""

    def __init__(self, cells: Any) -> None:
        super().__init__(cells)
        self._groups: dict[str, Any] = {}

    def texts(self) -> Sequence[str]:
        texts: list[str] = self._cells.to_pylist()
        return texts

    def _find_unmatched(self, pattern: str) -> Mapping[str, int]:
        cells = self._cells
        if pattern != NO_FORM.pattern:
            cells = cells.filter(pc.invert(_matches(cells, pattern)))
        texts, counts = cells.value_counts().flatten()
        return dict(zip(texts.to_pylist(), counts.to_pylist(), strict=True))

    def rewritten(self, pattern: str, parts: Sequence[Part], unless: str) -> TextColumn:
        if pattern not in self._groups:
            groups = pc.extract_regex(self._cells, f"^(?:{pattern})$")
            self._groups[pattern] = dict(zip(groups.type.names, groups.flatten(), strict=True))
        columns = []
        for part in parts:
            texts = _joined([self._groups[pattern][name] for name in part.groups])
            others = texts.unique().drop_null()
            others = others.filter(pc.invert(_matches(others, part.unless)))
            converted = list(map(part.convert, others.to_pylist()))
            new = _array([_NO_TEXT if text is None else text for text in converted])
            is_refused = pc.equal(new, _array([_NO_TEXT])[0])
            new = pc.if_else(is_refused, pa.nulls(len(new), pa.string()), new)
            places = pc.index_in(texts, others)
            columns.append(pc.if_else(places.is_null(), texts, new.take(places)))
        cells = pc.coalesce(_joined(columns), self._cells)
        return ArrowTextColumn(pc.if_else(_matches(self._cells, unless), self._cells, cells))

    def pieces(self, start: str, form: PlainForm, others: Mapping[str, str]) -> list[Any]:
        cells = pc.replace_substring(self._cells, *form.change) if form.change else self._cells
        plain = [start + form.quote, cells, form.quote]
        if not others:
            return plain
        places = pc.index_in(self._cells, _array(list(others)))
        return [pc.coalesce(_array(list(others.values())).take(places), _joined(plain))]

    @staticmethod
    def join(pieces: Sequence[Any]) -> list[bytes]:
        rows: list[bytes] = _joined(pieces).view(pa.binary()).to_pylist()
        return rows


def split_block(block: bytes, separator: str, header: Sequence[str]) -> list[TextColumn] | None:
    """The columns of a block of UTF-8, if each of its lines is one ordinary row.

    None for all that `CsvTable` has rules for: blank rows, a repeated header, rows of another width,
    stray quotes, and line breaks in cells.
    """
    mark = rf"\x{ord(separator):02x}"
    cell = rf'(?:[^"{mark}\r\n]*|"(?:[^"\r\n]|"")*")'
    if b'"' in block and _matches(_binary([block]), rf"(?:{cell}[{mark}\r\n])*{cell}").false_count:
        return None
    names = [str(place) for place in range(len(header))]
    try:
        table = pyarrow.csv.read_csv(
            pa.BufferReader(block),
            pyarrow.csv.ReadOptions(
                use_threads=False, block_size=len(block) + 1, column_names=names
            ),
            pyarrow.csv.ParseOptions(delimiter=separator, ignore_empty_lines=False),
            pyarrow.csv.ConvertOptions(
                column_types=dict.fromkeys(names, pa.string()), check_utf8=False
            ),
        )
    except pa.ArrowInvalid:
        return None
    columns = [
        column.chunk(0) if column.num_chunks == 1 else column.combine_chunks()
        for column in table.columns
    ]
    if all(_matches(column, _BLANK).true_count for column in columns):
        return None
    if all(
        pc.equal(column, name).true_count
        for column, name in zip(columns, _array(header), strict=True)
    ):
        return None
    return list(map(ArrowTextColumn, columns))


def _matches(cells: Any, pattern: str) -> Any:
    return pc.match_substring_regex(cells, f"^(?:{pattern})$")


def _joined(pieces: Sequence[Any]) -> Any:
    merged: list[Any] = []
    for piece in pieces:
        if isinstance(piece, str) and merged and isinstance(merged[-1], str):
            merged[-1] += piece
        else:
            merged.append(piece)
    parts = [_array([piece])[0] if isinstance(piece, str) else piece for piece in (*merged, "")]
    return pc.binary_join_element_wise(*parts)


def _array(texts: Sequence[str]) -> Any:
    """An Arrow array of the texts.

    `pa.array` would import pandas, which takes as long as loading 200,000 rows.
    """
    return _binary(list(map(str.encode, texts))).view(pa.string())


def _binary(items: Sequence[bytes]) -> Any:
    offsets = pack(f"={len(items) + 1}i", *accumulate(map(len, items), initial=0))
    buffers = [None, pa.py_buffer(offsets), pa.py_buffer(b"".join(items))]
    return pa.Array.from_buffers(pa.binary(), len(items), buffers)
