"""The state of an `fl.agg`: its fields, each with the lines of code that update and merge it.

The columns add the fields that they need, and `code` joins their lines into functions.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from flowlog.streams.operators.changing_rows.group_table import SortedColumn

from .inputs import Input

ROUNDED_OFF: Final = "rounded off "
NOT_FINITE: Final = "not finite "
NO_COLUMNS: Final = (ROUNDED_OFF, NOT_FINITE)
"""These begin the names of the state fields that are no columns: a stored state is complete without them."""

MERGE_COUNTS: Final = "for k, n in b.{p}.items(): a.{p}[k] = a.{p}.get(k, 0) + n"
"""The merge line of a part that is a dict of counts."""


@dataclass(frozen=True, slots=True)
class Part:
    """A field of the state, and the lines that work on it.

    In the lines, `s` is the state, `v` the record, and {x} its value, which is never None. {p} is
    this part's name, and also a local variable. Compute lines may raise, and must not change the
    state. Store lines run after those of all parts, and must not raise.

    type, default: the field's type, which msgspec must know, and its value for no records.
    compute, store: add {x}.
    merge: merges the later state `b` into `a`, which must not share anything mutable with it.
    undo_compute, undo_store: subtract {x}.
    group_compute, group_store: add {x}s, a list of {n} values that is not empty and has no NaN.
        Without `group_store`, `store` applies.
    compares: it compares new values with stored ones, which may fail.
    needs_records: the group lines also take {x}_records, the values' records.
    is_exact: merging in any order gives the same state as updating. Only then do windows share
        panes, and are partial aggregates sent through a repartition topic.
    checks_values: a value that lacks its declared type might not be stored, so it is tried first.
    """

    type: Any
    default: Any
    compute: str = ""
    store: str = ""
    merge: str = ""
    undo_compute: str = ""
    undo_store: str = ""
    group_compute: str = ""
    group_store: str = ""
    compares: bool = False
    needs_records: bool = False
    is_exact: bool = True
    checks_values: bool = True


class Field(NamedTuple):
    """A part in a state: its attribute's name, and the variable of its input, or ""."""

    name: str
    part: Part
    variable: str


class StateBuilder:
    """Collects the fields of a state, and the objects that their lines use.

    subtracts: the values are the changing rows of a table.
    has_result_class: results are objects of the user's class.
    fields: by their labels, under which they are stored.
    constants: the names that lines may use. No name may begin like a label, or a part could hide it.
    """

    def __init__(self, *, subtracts: bool, has_result_class: bool) -> None:
        self.subtracts = subtracts
        self.has_result_class = has_result_class
        self.fields: dict[str, Field] = {}
        self.constants: dict[str, Any] = {}
        self.sorted_columns: dict[str, SortedColumn] = {}
        self.key_field = ""

    def add(self, label: str, part: Part, values: Input | None = None) -> str:
        """Add a field, and return its name. Columns that give the same label share the field."""
        if label not in self.fields:
            name = re.sub(r"\W+", "_", label, flags=re.ASCII).strip("_")  # Errors show it.
            while any(name == field.name for field in self.fields.values()):
                name += "_"
            self.fields[label] = Field(name, part, values.variable if values else "")
        return self.fields[label].name

    def add_sorted(
        self, label: str, part: Part, make_column: Callable[[str, str], SortedColumn]
    ) -> str:
        """Like `add`, for a part without lines, which a table sets from a sorted list of all values.

        `make_column` takes the label and the field's name.
        """
        name = self.add(label, part)
        self.sorted_columns[label] = make_column(label, name)
        return name

    def parts_of(self, values: Input) -> list[Part]:
        """The parts that take these values."""
        return [field.part for field in self.fields.values() if field.variable == values.variable]


def stored_type(kind: Any) -> Any:
    """The type under which values are stored: an int may also be a float.

    A type that was inferred from one call may be too narrow, as for `x if x > 9 else 0`.
    """
    return int | float if kind is int else kind
