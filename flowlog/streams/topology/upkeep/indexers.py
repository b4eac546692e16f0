"""Computes the values of an index from a table's stored rows."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from contextlib import suppress
from functools import cached_property
from operator import add
from types import FunctionType
from typing import Any, Final
from zlib import crc32

from flowlog.registry.errors import RegistryError
from flowlog.streams.serdes.typed_json import strict_form, types_in
from flowlog.streams.state.entry import TIMESTAMP_BYTES
from flowlog.streams.state.index_values import encode_each
from flowlog.streams.topology.graph.indexes import TableIndex, declared_type
from flowlog.streams.topology.graph.nodes import StoreNode
from flowlog.streams.topology.identity.checksums import code_text
from flowlog.streams.windows.keys import split_store_key

from .index_digest import IndexDigest

ID_BYTES: Final = 6
ERROR_LENGTH_MAX: Final = 300


class TableIndexer:
    """The `RowIndexer` that computes one secondary index's sortable values for the state store."""

    def __init__(self, node: StoreNode, index: TableIndex) -> None:
        self._node = node
        self._index = index
        self._decode = node.result_serde.decode
        self.begin = node.layout.main.begin
        self.end = node.layout.main.end

    @cached_property
    def id(self) -> bytes:
        return self._digest.digest[:ID_BYTES]

    @cached_property
    def is_reusable(self) -> bool:
        return self._digest.is_complete

    @cached_property
    def _digest(self) -> IndexDigest:
        """The digest of all that the index's values depend on.

        With a function it includes the name, so that a user can force a new build.
        """
        node = self._node
        index = self._index
        aggregation = node.folding.aggregation if node.folding else None
        serde = node.state_serde if index.is_of_state else node.result_serde
        return IndexDigest(
            tuple(part.by for part in index.parts),
            index.per_window,
            (index.name, sys.version_info.minor) if index.functions else None,
            (serde.name, node.state_serde.name, repr(declared_type(serde))),
            aggregation and aggregation.formula,
            tuple(
                inner_type for inner_type in types_in(serde.type) if isinstance(inner_type, type)
            ),
        )

    def values_of(self, keys: list[bytes], stored: list[bytes]) -> Sequence[bytes | str]:
        try:
            return self._encode(keys, stored)
        except Exception as error:  # The user's function or type may raise anything.
            if len(keys) == 1 or isinstance(error, RegistryError):
                return [f"{type(error).__name__}: {error}"[:ERROR_LENGTH_MAX]] * len(keys)
        return [self.values_of([key], [row])[0] for key, row in zip(keys, stored, strict=True)]

    def _rows_of(self, stored: list[bytes]) -> list[Any]:
        if self._node.stores_results:
            decode = strict_form(self._decode)
            with suppress(Exception):  # A value has a NaN or a shape, or is of another type.
                return [decode(row[TIMESTAMP_BYTES:]) for row in stored]
        return [self._decode(self._node.stored_value(row)[1]) for row in stored]

    def _encode(self, keys: list[bytes], stored: list[bytes]) -> list[bytes]:
        rows = self._rows_of(stored)
        if self._index.is_of_state:
            rows = [state for _, state in rows]
        columns = [list(map(part.read, rows)) for part in self._index.parts]
        if self._index.per_window:
            columns.insert(0, [split_store_key(key)[0] for key in keys])
        encoded, *others = map(encode_each, columns)
        for column in others:
            encoded = list(map(add, encoded, column))
        return encoded


def indexers_of(node: StoreNode) -> dict[str, TableIndexer]:
    """A table's indexers, by the name of the index."""
    return {name: TableIndexer(node, index) for name, index in node.indexes.items()}


def index_checksums(index: TableIndex) -> tuple[str, str]:
    """Checksums of an index's fields and functions, for `is_other_code`. Queries compare them."""
    fields = index.listed().fields, index.per_window
    code = [
        code_text(function.__code__)
        for function in index.functions
        if isinstance(function, FunctionType)
    ]
    python = f"{sys.hexversion:x}.{sys.flags.optimize}"
    return f"any:{crc32(repr(fields).encode()):x}", f"{python}:{crc32(repr(code).encode()):x}"
