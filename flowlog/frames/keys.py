"""SQL and dataframes: converts record keys to the Arrow column `_key`.

It has the declared type if all keys fit that, or else text, or else bytes.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from flowlog.schema.model import DataField, DataType
from flowlog.schema.value_reading import MISFITS

from .caveats import Caveat
from .formats import Reading, is_outage
from .json_values import as_text
from .layout import Layout, MisfitError
from .value_arrays import text_array


class KeyLayout:
    """The layout of the column `_key`: it finds the column's type, and converts keys to it.

    Its methods take a `large_binary` array. Only `fast_array` is thread-safe.
    """

    def __init__(
        self, source: str, declared: Reading | None, *, is_text: bool, is_bytes: bool
    ) -> None:
        """`is_text`: without a declaration, keys that are text need no decoder."""
        self.is_read_as_stored = False
        self.plain_type = pa.binary() if is_bytes else pa.string()
        self._declared = declared
        self._is_text = is_text
        self._problem = ""
        fields = (DataField("_key", declared.type),) if declared else ()
        self._layout = Layout(source, (), DataType("record", fields=fields))

    @property
    def is_typed(self) -> bool:
        return self._declared is not None and not (self._problem or self.is_read_as_stored)

    @property
    def field(self) -> Any:
        return (
            self._layout.columns["_key"].field
            if self.is_typed
            else pa.field("_key", self.plain_type)
        )

    def is_final(self, *, are_all_text: bool) -> bool:
        """See `TypeFinder.is_final`. `are_all_text`: the format of the keys allows only text."""
        if self._declared is None:
            return are_all_text and self.plain_type == pa.string()
        return self.is_typed and bool(self._layout.final_columns())

    def caveats(self) -> Iterator[Caveat]:
        if self.is_typed:
            yield from self._layout.caveats()
        elif self._problem:
            kind = "text" if self.plain_type == pa.string() else "bytes"
            yield Caveat(("_key",), f"is not always in its declared format: {self._problem}", kind)

    def learn_typed(self, keys: Any) -> None:
        if self.is_typed and self.fast_array(keys) is None:
            try:
                self._layout.learn(self._rows(keys), is_sample=False)
            except MisfitError as misfit:
                self._problem = str(misfit)
            self._layout.settle()

    def typed_array(self, keys: Any) -> Any:
        """The keys in their declared type. Raises MisfitError."""
        return self._layout.array("_key", self._rows(keys))

    def _rows(self, keys: Any) -> list[dict[str, Any]]:
        assert self._declared is not None
        decode = self._declared.decode
        rows = []
        for key in keys.to_pylist():
            try:
                rows.append({} if key is None else {"_key": decode(key)})
            except Exception as error:  # each library has errors of its own
                if is_outage(error):
                    raise
                raise MisfitError(f"the key {key[:60]!r} is not {self._declared.format}") from None
        return rows

    def fast_array(self, keys: Any) -> Any:
        """The keys, converted as a whole array; None if they must be decoded one by one."""
        if keys.null_count == len(keys):
            return pa.nulls(len(keys), self.field.type)
        with suppress(*MISFITS):
            if self._declared and self.is_typed:
                if self._declared.format == "text":
                    return text_array(self._layout.columns["_key"].type, keys.cast(pa.string()))
            elif self.plain_type == pa.binary() or (
                self._is_text and not pc.any(pc.match_substring(keys, "\0")).as_py()
            ):
                return keys.cast(self.plain_type)
        return None


def text_keys(decoded: Sequence[Any]) -> Any:
    """Decoded keys as an array of text. Raises MisfitError if some are bytes."""
    if any(isinstance(key, bytes) for key in decoded):
        raise MisfitError("the keys are not all text")
    return pa.array([None if key is None else as_text(key) for key in decoded], pa.string())
