"""File sources: reads text in JSON as a cell of a CSV file, where a class declares a number or a date.

Only rows that the class has refused are rewritten, and in them only the texts that it does not read itself.
A *column* is all texts of one file for one field.
"""

from __future__ import annotations

import codecs
import json
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import cache, cached_property, lru_cache
from itertools import chain, islice
from typing import Any, Final, NamedTuple, cast

import msgspec

from flowlog.base.logs import shortened
from flowlog.errors import FlowlogError
from flowlog.schema.model import SCALAR_CLASSES, DataField, DataType, Kind
from flowlog.schema.spellings import MISSING, REMEMBERED_TEXTS
from flowlog.schema.text_reading import Conventions, Option, TextReader, TwoMeaningsError

from .csv.rows import (
    EVIDENCE_ROWS,
    SHOWN_CHARACTERS,
    declared_kind,
    fitting_conventions,
    typed_json,
)
from .file_rows import RowBlock
from .scalar_rewriter import ScalarRewriter

_UNREAD: Final = object()


class _Place(NamedTuple):
    """What tells columns apart. Fields of two classes may be equal, so `field_id` is the field's `id`."""

    field_id: int
    name: str
    kind: str


class QuotedValues:
    """A reader of the numbers, dates and truth values that one JSON file has in quotes."""

    def __init__(
        self,
        row_type: DataType,
        conventions: Conventions,
        blocks: Callable[[], Iterable[RowBlock]],
        *,
        is_lax: bool,
    ) -> None:
        """
        Args:
            blocks: reads the file again, so that no value depends on where a worker has restarted.
            is_lax: the class reads plain numbers in quotes itself, as pydantic does.
        """
        self._type = row_type
        self._conventions = conventions
        self._blocks = blocks
        self._is_lax = is_lax
        self._rewriter = ScalarRewriter(row_type, self._rewrite, only_with=b'"')
        self._columns: dict[_Place, _Column] = {}
        self._problems: list[str] = []
        self._has_changed = False

    def respelled(self, row: bytes) -> tuple[bytes | None, str]:
        """The row with these values as JSON spells them; None if none has changed.

        Also returns why a value cannot be read, or "".
        """
        self._problems = []
        self._has_changed = False
        with suppress(ValueError, IndexError, RecursionError):  # The class has said what is wrong.
            row = self._rewriter.rewritten(_bare(row))
        return row if self._has_changed else None, next(iter(self._problems), "")

    def unused_options(self, block: RowBlock) -> Iterator[str]:
        """Warnings for the values of a block that an option would change in CSV."""
        options = self._conventions
        if options.tz or options.date_format or options.decimal == ",":
            for place, texts in self._texts_in(block.raws()).items():
                if conflict := self._column(place).conflict_in(texts):
                    yield conflict

    def warnings(self) -> Iterator[str]:
        """What was assumed so far."""
        for column in self._columns.values():
            if short := column.reader.short_year:
                yield f"{column.shown(short)} has no century; such years are read as 1969 to 2068"

    def _rewrite(self, field: DataField, wanted: DataType, data: bytes) -> bytes:
        if (place := _place_of(field, wanted)) is None:
            return data
        text = json.loads(data)
        column = self._column(place)
        value = None
        try:
            value = _if_empty(field, wanted) if text.strip() in MISSING else column.json_of(text)
        except TwoMeaningsError as error:
            self._problems.append(f"{column.shown(text)} {error}; {error.hint}")
        except ValueError as error:
            self._problems.append(f"{column.shown(text)} {error}")
        self._has_changed |= value is not None
        return value or data

    def _column(self, place: _Place) -> _Column:
        if place not in self._columns:
            self._columns[place] = _Column(
                place, self._conventions, lambda: self._evidence[place], is_lax=self._is_lax
            )
        return self._columns[place]

    @cached_property
    def _evidence(self) -> defaultdict[_Place, dict[str, None]]:
        """The texts of the first rows."""
        return self._texts_in(islice(self._rows(), EVIDENCE_ROWS))

    def _rows(self) -> Iterator[bytes]:
        with suppress(FlowlogError, EOFError):  # The reader reports that when it gets there.
            yield from chain.from_iterable(block.raws() for block in self._blocks())

    def _texts_in(self, rows: Iterable[bytes]) -> defaultdict[_Place, dict[str, None]]:
        """The distinct texts of each column, in their order."""
        texts: defaultdict[_Place, dict[str, None]] = defaultdict(dict)

        def note(field: DataField, wanted: DataType, data: bytes) -> bytes:
            if (place := _place_of(field, wanted)) is not None:
                texts[place][json.loads(data)] = None
            return data

        rewriter = ScalarRewriter(self._type, note, only_with=b'"')
        for row in rows:
            with suppress(ValueError, IndexError, RecursionError):  # It is a bad row.
                rewriter.rewritten(_bare(row))
        return texts


class _Column:
    """A reader of one column's texts."""

    def __init__(
        self,
        place: _Place,
        conventions: Conventions,
        texts: Callable[[], Iterable[str]],
        *,
        is_lax: bool,
    ) -> None:
        self._place = place
        self._conventions = conventions
        self._texts = texts
        own_class: Any = float if place.kind == "number" else SCALAR_CLASSES[cast(Kind, place.kind)]
        self._decode = msgspec.json.Decoder(own_class, strict=not is_lax).decode
        # JSON's own numbers have a decimal point.
        self.reader = TextReader(conventions, cache(self._fitting), prefers_point=True)
        self.json_of = lru_cache(REMEMBERED_TEXTS)(self._json_of)

    def shown(self, text: str) -> str:
        """A text and its field, for a message."""
        return f"{shortened(text, SHOWN_CHARACTERS)!r} in field {self._place.name!r}"

    def conflict_in(self, texts: Iterable[str]) -> str:
        """A message about the first text that means something else to the class than in CSV, or ""."""
        for text in texts:
            if (own := self._own_value(text)) is not _UNREAD:
                with suppress(ValueError, TwoMeaningsError, msgspec.DecodeError):
                    if (other := self._decode(self._as_cell(text))) != own:
                        return (
                            f"{self.shown(text)} is read as {own}, because JSON spells it so; in CSV"
                            f" it would be {other}"
                        )
        return ""

    def _json_of(self, text: str) -> bytes | None:
        """None if the class reads the text itself. Raises as `TextReader`."""
        if self._own_value(text) is not _UNREAD:
            return None
        value = self._as_cell(text)
        if self._conflict:
            raise ValueError(f"is not read, as the field has two conventions: {self._conflict}")
        return value

    @cached_property
    def _conflict(self) -> str:
        if self._place.kind in ("date", "datetime"):
            may_differ = bool(self._conventions.tz or self._conventions.date_format)
        else:
            may_differ = self._own_value("1.000") is not _UNREAD
        return self.conflict_in(self._texts()) if may_differ else ""

    def _own_value(self, text: str) -> Any:
        try:
            return self._decode(json.dumps(text))
        except msgspec.DecodeError:
            return _UNREAD

    def _as_cell(self, text: str) -> bytes:
        return (typed_json(self._place.kind, text, self.reader) or json.dumps(text)).encode()

    def _fitting(self, option: Option) -> set[str]:
        return fitting_conventions(option, self._texts())


def _place_of(field: DataField, wanted: DataType) -> _Place | None:
    """None unless the type is one whose cells CSV parses."""
    kind = declared_kind(wanted)
    is_parsed = kind not in ("text", "bytes", "json") and wanted.serde is None
    return _Place(id(field), field.stored_name, kind) if is_parsed else None


def _if_empty(field: DataField, wanted: DataType) -> bytes | None:
    """The JSON for a text that stands for no value; None if the field needs one."""
    if wanted.is_optional:
        return b"null"
    return field.default.encode() if field.default and wanted is field.type else None


def _bare(row: bytes) -> bytes:
    return row.removeprefix(codecs.BOM_UTF8).strip()
