"""SQL and dataframes: maps the fields of decoded record values to Arrow columns.

It names the columns, infers or widens their types as it sees values, and converts the values.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import chain
from typing import Any, Final

import pyarrow as pa

from flowlog.errors import FlowlogError
from flowlog.schema.declarations import with_times_in_text
from flowlog.schema.declared_finder import finder_for
from flowlog.schema.inference import FIELDS_MAX, FieldPath, TypeFinder
from flowlog.schema.model import NULL, DataType
from flowlog.schema.value_reading import (
    MISFITS,
    as_object,
    fills_in,
    has_unknown_defaults,
    unfilled_paths,
)

from .caveats import Caveat, caveats_of, unfilled_caveat
from .fine_times import cutting_nanoseconds, without_nanoseconds
from .value_arrays import column_type, field_values, map_keys, value_array

COLUMNS_MAX: Final = 2000
_STUDIED: Final = 100
"""Any string fits a column of text, so this many of a sample are looked at to find its caveat."""
_JSON_MARK: Final = {b"flowlog": b"json"}

Fields = dict[str, Any]


class MisfitError(Exception):
    """The error raised when records do not fit the columns. Its message gives the reason."""


def is_json(field: Any) -> bool:
    """Whether a field of a schema holds JSON text, because no other type holds its values."""
    return bool(field.metadata == _JSON_MARK)


@dataclass(frozen=True, slots=True)
class ValueColumn:
    """The column for one field of the values.

    key: the field's name in the values. has_default: a value that lacks the field is not null.
    """

    field: Any
    key: str
    type: DataType
    has_default: bool


class Layout:
    """A map from each field of the values, declared or seen in the data, to an Arrow column."""

    def __init__(
        self,
        source: str,
        reserved: Collection[str],
        declared: DataType = NULL,
        columns_max: int = COLUMNS_MAX,
        *,
        keeps_text: bool = True,
    ) -> None:
        """`reserved`: the names of the record's own columns. `declared` is from `for_columns`.

        Without `keeps_text`, see `with_times_in_text` and `fine_times`.
        """
        self._keeps_text = keeps_text
        self._source = source
        self._declared = declared
        self._columns_max = columns_max
        self._types = {field.name: field.type for field in declared.fields}
        if declared.kind not in ("record", "map", "null"):
            self._types["value"] = declared
        self._defaults = {f.name for f in declared.fields if fills_in(declared, f)}
        self._has_unknown_defaults = has_unknown_defaults(declared)
        self._unfilled: set[tuple[str, ...]] = set()
        self.map_keys: dict[tuple[str, ...], set[str]] = {}
        """See `Source.map_keys`."""
        self._finders: dict[str, TypeFinder] = {}
        self._names: dict[str, str] = {}
        self._as_stored: set[str] = set()
        self._cut_keys: set[str] = set()
        """The fields that have had times with nanoseconds."""
        self._taken = set(reserved)
        self.columns: dict[str, ValueColumn] = {}
        """As of the last `settle`, which replaces it."""
        for key in self._types:
            self._add_field(key)
        self.settle()

    def has_defaults(self, keys: Collection[str] | None) -> bool:
        """Whether `fields_of` has work to do for these fields of an object, or for any."""
        if keys is None:
            return bool(self._defaults) or self._has_unknown_defaults
        return any(
            key in self._defaults or has_unknown_defaults(self._types.get(key, self._declared))
            for key in keys
        )

    def fields_of(self, value: Any) -> Fields:
        """The fields of an object. Anything else is the field `value`."""
        found = as_object(self._declared, value)
        if self._has_unknown_defaults:
            self._unfilled.update(unfilled_paths(self._declared, found))
        if not isinstance(found, dict) or not all(type(name) is str for name in found):
            return {} if value is None else {"value": value}
        return (
            found | {"value": value}
            if type(value) is list and "value" in self._as_stored
            else found
        )

    def learn(self, rows: Sequence[Fields], *, is_sample: bool = True) -> list[ValueColumn]:
        """Widen the types. Raises TOO_MANY_COLUMNS.

        Values that fit their column are passed over, except for some of a sample's. It returns
        those columns.
        """
        fitted = []
        for key in dict.fromkeys(chain.from_iterable(rows)):
            if key not in self._finders:
                self._add_field(key)
            values = field_values(rows, key)
            column = self.columns.get(self._names[key])
            if is_sample:
                present = [cell for cell in values if cell is not None]
                self._add_values(key, present[:: len(present) // _STUDIED + 1])
                column = self._column(key)
            if column and not _awaits_evidence(self._finders[key]):
                with suppress(*MISFITS):
                    value_array(column.type, values)
                    fitted.append(column)
                    continue
            self._add_values(key, values)
        return fitted

    @property
    def awaits_evidence(self) -> bool:
        """See `TypeFinder.awaits_evidence`."""
        return any(map(_awaits_evidence, self._finders.values()))

    def final_columns(self) -> list[str]:
        """See `TypeFinder.is_final`."""
        return [self._names[key] for key, finder in self._finders.items() if finder.is_final]

    def _add_values(self, key: str, values: list[Any]) -> None:
        if self._cuts_times(key) and (cut := without_nanoseconds(values)) != values:
            self._cut_keys.add(key)
            values = cut
        for value in values:
            self._finders[key].add(value)

    def _cuts_times(self, key: str) -> bool:
        return not self._keeps_text and self._names[key] not in self._as_stored

    def forget_mixed(self) -> bool:
        """Forget the values of the fields that mixed values have made text or JSON, if there are any."""
        mixed = [key for key in self._finders if self._mixed_paths(key)]
        for key in mixed:
            self._finders[key] = self._new_finder(key)
        self.settle()
        return bool(mixed)

    def presume_unmixed(self, rows: Sequence[Fields]) -> None:
        """Give each mixed field the type that it has in these rows, apart from its words."""
        for key in self._finders:
            if paths := self._mixed_paths(key):
                mixed = self._finders[key]
                typed = []
                for value in (cell for cell in field_values(rows, key) if cell is not None):
                    self._finders[key] = self._new_finder(key)
                    self._add_values(key, [value])
                    leaves = self._finders[key].leaves(self._names[key])
                    if not any(at in paths and _is_text(leaf) for at, leaf in leaves):
                        typed.append(value)
                    if len(typed) == _STUDIED:
                        break
                self._finders[key] = self._new_finder(key) if typed else mixed
                self._add_values(key, typed)
        self.settle()

    def _mixed_paths(self, key: str) -> set[FieldPath]:
        caveats = caveats_of(self._finders[key], self._names[key])
        return {caveat.path for caveat in caveats if caveat.kind in ("text", "json")}

    def _add_field(self, key: str) -> None:
        if len(self._finders) == self._columns_max:
            raise FlowlogError(
                f"the values of {self._source} have over {self._columns_max:,} different fields",
                code="TOO_MANY_COLUMNS",
                hint="export them to JSON Lines; in SQL, read them in the format text, and use JSON functions",
            )
        name = key if key and key.isprintable() else f"value.{key!r}"
        while name.lower() in self._taken:  # SQL ignores case.
            name = f"value.{name}"
        self._taken.add(name.lower())
        self._names[key] = name
        self._finders[key] = self._new_finder(key)

    def _new_finder(self, key: str) -> TypeFinder:
        is_map = self._declared.kind == "map"
        declared = self._declared.items[1] if is_map else self._types.get(key, NULL)
        if self._names[key] not in self._as_stored:
            return finder_for(declared if self._keeps_text else with_times_in_text(declared))
        return (
            finder_for(declared) if declared.kind == "text" else TypeFinder(depth=1, only_iso=True)
        )

    def settle(self) -> None:
        """Make the columns fit all that was learned."""
        self.columns = {name: self._column(key) for key, name in self._names.items()}

    def _column(self, key: str) -> ValueColumn:
        described = self._finders[key].data_type()
        if self._cuts_times(key):
            described = cutting_nanoseconds(described)
        mark = _JSON_MARK if described.kind == "json" else None
        field = pa.field(self._names[key], column_type(described), metadata=mark)
        return ValueColumn(field, key, described, key in self._defaults)

    def interpreted(self) -> list[str]:
        """See `Source.interpreted`."""
        names = [
            name
            for name, column in self.columns.items()
            for part in column.type.walk()
            if part.kind in ("date", "datetime", "time", "uuid")
            or not (part.is_inferred or part.kind in ("bool", "int"))
        ]
        return list(dict.fromkeys(names + ["value"] * (self._declared.form == "array")))

    def respelled(self) -> dict[FieldPath, str]:
        """See `Source.respelled`."""
        return {
            path: leaf.data_type().kind
            for key, finder in self._finders.items()
            for path, leaf in finder.leaves(self._names[key])
            if leaf.is_respelled
        }

    def read_as_stored(self, names: Collection[str]) -> None:
        """See `Source.read_as_stored`. The columns that change must be learned again."""
        changed = self._as_stored.symmetric_difference(names)
        self._as_stored = set(names)
        for key, name in self._names.items():
            if name in changed:
                self._finders[key] = self._new_finder(key)
        self.settle()

    def caveats(self) -> Iterator[Caveat]:
        """The caveats about all that was learned."""
        for key, finder in self._finders.items():
            yield from caveats_of(finder, self._names[key])
        for name in sorted(self._names[key] for key in self._cut_keys if self._cuts_times(key)):
            if any(part.kind == "datetime" for part in self.columns[name].type.walk()):
                yield Caveat((name,), "has nanoseconds, which are cut to microseconds")
        for path in sorted(self._unfilled):
            yield unfilled_caveat(("value", *path) if self._declared.kind == "list" else path)

    def renamed(self) -> dict[str, str]:
        """The columns of fields whose own names could not be used, by field."""
        return {key: name for key, name in self._names.items() if key != name}

    def check_fields(self, rows: Sequence[Fields]) -> None:
        """Raises MisfitError if a field has no column."""
        if new := set(chain.from_iterable(rows)) - {column.key for column in self.columns.values()}:
            raise MisfitError(f"there is also a field {min(new)!r}")

    def array(self, name: str, rows: Sequence[Fields]) -> Any:
        """One column of these rows.

        Raises MisfitError if the rows need another type, or earlier ones another conversion.
        """
        self.note_map_keys(name, array := self._array(name, rows))
        return array

    def note_map_keys(self, name: str, array: Any) -> None:
        for path, keys in map_keys(array, name):
            if len(known := self.map_keys.setdefault(path, set())) <= FIELDS_MAX:
                known.update(keys.unique()[: FIELDS_MAX + 1].to_pylist())

    def _array(self, name: str, rows: Sequence[Fields]) -> Any:
        old = self.columns[name]
        values = field_values(rows, old.key)
        with suppress(*MISFITS):
            return value_array(old.type, values)
        self._add_values(old.key, values)
        new = self._column(old.key)
        changes = {(a.kind, b.kind) for a, b in zip(old.type.walk(), new.type.walk(), strict=False)}
        if not new.field.equals(old.field, check_metadata=True) or ("text", "json") in changes:
            raise MisfitError(f"the field {old.key!r} is not always {old.field.type}")
        self.columns[name] = new
        try:
            return value_array(new.type, values)
        except MISFITS as error:
            message = f"a value of {old.key!r} in {self._source} fits no column: {error}"
            raise FlowlogError(message, code="INVALID_RECORD") from error


def _is_text(finder: TypeFinder) -> bool:
    return finder.data_type().kind in ("text", "json")


def _awaits_evidence(finder: TypeFinder) -> bool:
    return any(leaf.awaits_evidence for _, leaf in finder.leaves())
