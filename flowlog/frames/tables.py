"""SQL and dataframes: converts the rows fetched from an app's table to typed Arrow batches.

The rows are kept in a temporary file, so that every scan sees the same ones.
"""

from __future__ import annotations

import os
import pickle
import tempfile
from base64 import b64decode
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import ExitStack
from itertools import chain, islice
from typing import Any, Final

import pyarrow as pa

from flowlog.schema.inference import FieldPath
from flowlog.streams.queries.row_filter import END, KEY, START, ColumnPath

from .caveats import Caveat
from .formats import table_key_reading
from .keys import KeyLayout
from .layout import Fields, Layout
from .published import table_types
from .source import EVERYTHING, TIME, Batches, Selection, Source, Watch

_SAMPLE_ROWS: Final = 2000
_OWN: Final = {"_timestamp": "timestamp", "_partition": "partition"}
_OF_WINDOWS: Final = {"_window_start": "start", "_window_end": "end", "_closed": "closed"}
"""The field of a worker's entry for each column."""
_PATHS: Final = {"_key": KEY, "_window_start": START, "_window_end": END}
_TYPES: Final = {"_partition": pa.int32(), "_closed": pa.bool_()}


class TableSource(Source):
    """A copy of rows of an app's table, kept in a temporary file and scanned as Arrow batches.

    It has a row for each key, or for each window of a key. Its columns fit all rows.
    """

    def __init__(
        self,
        table: str,
        listed: Fields,
        pages: Iterable[list[Fields]],
        stack: ExitStack,
        watch: Watch,
        *,
        keeps_text: bool = False,
        sample: TableSource | None = None,
    ) -> None:
        """`listed` is the table's entry in a worker's list, and `pages` have the entries of a scan.

        The columns also fit the rows of a `sample`.
        """
        self._sample = sample
        self.name = table
        self.has_value_bytes = False
        self._watch = watch
        types = table_types(listed)
        self._value_kind = types.value.type.kind
        self._has_text_keys = listed.get("key_type", {}).get("format") in ("str", "text", "json")
        self._own = _OWN | (_OF_WINDOWS if listed.get("kind") == "window" else {})
        self._layout = Layout(table, ["_key", *self._own], types.value.type, keeps_text=keeps_text)
        self._key = KeyLayout(table, table_key_reading(types.key), is_text=True, is_bytes=False)
        self._file = stack.enter_context(tempfile.TemporaryFile())  # noqa: SIM115  # the stack closes it
        self._pages: list[tuple[int, int]] = []
        for entries in pages:
            if any("key_base64" in entry for entry in entries):
                self._key.plain_type = pa.binary()
            self.has_value_bytes |= any("value_base64" in entry for entry in entries)
            self._pages.append((self._file.tell(), self._file.write(pickle.dumps(entries))))
            watch.read_count += len(entries)
            watch.total_count += len(entries)
        self._file.flush()
        watch.warnings |= {text: text for text in types.warnings}
        self._learn()

    def entries(self) -> Iterator[list[Fields]]:
        """The pages as the worker gave them. A scan has a batch for each."""
        for position, size_bytes in self._pages:
            self._watch.check()
            yield pickle.loads(os.pread(self._file.fileno(), size_bytes, position))  # our own file

    def _learn(self) -> None:
        """A later page may change a type that earlier ones only fitted: then it reads again."""
        for entries in islice((self._sample or self).entries(), 1):
            self._layout.learn(self._rows(entries[:_SAMPLE_ROWS]))
        self._layout.settle()
        before = None
        while before != (now := (self._key.field, self._layout.columns)):
            before = now
            for entries in chain(self._sample.entries() if self._sample else (), self.entries()):
                self._key.learn_typed(_keys(entries))
                self._layout.learn(self._rows(entries), is_sample=False)
                self._layout.settle()

    @property
    def schema(self) -> Any:
        own = [(name, _TYPES.get(name, TIME)) for name in self._own]
        values = [column.field for column in self._layout.columns.values()]
        return pa.schema([*values, self._key.field, *own])

    def has_final_types(self, columns: Collection[str]) -> bool:
        """Whether no row of the declared type could add a column, or change one of these."""
        final = {*self._own, *self._layout.final_columns()}
        if self._key.is_final(are_all_text=self._has_text_keys):
            final.add("_key")
        return self._value_kind not in ("null", "map") and final.issuperset(columns)

    def path_of(self, column: str) -> ColumnPath | None:
        """A column's name in a `RowFilter`; None if workers cannot filter by it."""
        if (found := self._layout.columns.get(column)) is None:
            return _PATHS.get(column)
        return ("value", found.key) if self._value_kind == "record" else ("value",)

    def caveats(self) -> list[Caveat]:
        return [*self._layout.caveats(), *self._key.caveats()]

    def interpreted(self) -> list[str]:
        return self._layout.interpreted() + ["_key"] * self._key.is_typed

    def respelled(self) -> dict[FieldPath, str]:
        return self._layout.respelled()

    def map_keys(self) -> dict[tuple[str, ...], set[str]]:
        return {path: set(keys) for path, keys in self._layout.map_keys.copy().items()}

    def read_as_stored(self, names: Collection[str]) -> None:
        self._layout.read_as_stored(names)
        self._key.is_read_as_stored = "_key" in names
        self._learn()

    def scan(
        self,
        columns: Sequence[str] | None = None,
        selection: Selection = EVERYTHING,
        *,
        finds_new_fields: bool = True,
    ) -> Batches:
        assert selection == EVERYTHING, "a table has no offsets"
        whole = self.schema
        schema = whole if columns is None else pa.schema(map(whole.field, columns))
        for entries in self.entries():
            rows = self._rows(entries)
            yield pa.record_batch(
                [self._array(field, entries, rows) for field in schema], schema=schema
            )

    def _array(self, field: Any, entries: Sequence[Fields], rows: Sequence[Fields]) -> Any:
        if field.name == "_key":
            keys = _keys(entries)
            return self._key.typed_array(keys) if self._key.is_typed else keys.cast(field.type)
        if field.name not in self._own:
            return self._layout.array(field.name, rows)
        values = [entry[self._own[field.name]] for entry in entries]
        if field.type == TIME:
            return pa.array(values, pa.timestamp("ms", "UTC")).cast(TIME)
        return pa.array(values, field.type)

    def _rows(self, entries: Sequence[Fields]) -> list[Fields]:
        """A value that is not text, or that the worker cannot decode, is in a column of its own."""
        return [
            self._layout.fields_of(entry["value"])
            if "value" in entry
            else {"value_bytes": b64decode(entry["value_base64"])}
            for entry in entries
        ]


def _keys(entries: Sequence[Fields]) -> Any:
    keys = [entry["key"] if "key" in entry else b64decode(entry["key_base64"]) for entry in entries]
    return pa.array(keys, pa.large_binary())
