"""SQL and dataframes: explains why a column may not have the type that its reader expects.

For example, a field that has both numbers and words becomes text.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from flowlog.base.logs import shortened
from flowlog.schema.inference import FieldPath, TypeFinder

from .json_values import as_json

_FRACTION: Final = re.compile(r"-?\d+\.\d{1,9}")
"""In quotes, this is how programs write a decimal."""


@dataclass(frozen=True, slots=True)
class Caveat:
    """A reason why a column, or a place within it, may not have the expected type.

    path: begins with the column.
    problem: continues a sentence about the place.
    kind: what the place is because of the problem, if that is worth saying.
    looks_like: as in `Doubt`, or "date format" for dates that a cast would not read.
    """

    path: FieldPath
    problem: str
    kind: str = ""
    looks_like: str = ""

    def text(self, source: str) -> str:
        result = {"json": "JSON text"}.get(self.kind, self.kind)
        name = ".".join(filter(None, self.path))
        return f"{name} of {source} {self.problem}" + (f", so it is {result}" if result else "")


def unfilled_caveat(path: FieldPath) -> Caveat:
    """The caveat for a result of `unfilled_paths`."""
    return Caveat(path, "is null in records that lack it, where the app may see a default")


def caveats_of(finder: TypeFinder, column: str) -> Iterator[Caveat]:
    for path, leaf in finder.leaves(column):
        found = leaf.data_type()
        doubt = leaf.own_doubt(path)
        names = leaf.class_names
        problems = []
        looks_like = "number" if "number" in names else ""
        if len(names) > 1 and found.kind in ("text", "json"):
            problems.append(f"mixed types ({', '.join(names)})")
        if doubt:
            problems.append(
                f"the value {shortened(as_json(doubt.value), 60)}, which {doubt.reason}"
            )
            looks_like = "date format" if doubt.option[:1] == ("dates",) else doubt.looks_like
            if looks_like == "number" and _FRACTION.fullmatch(str(doubt.value)):
                looks_like = "decimal"
        if problems:
            yield Caveat(path, f"has {', and '.join(problems)}", found.kind, looks_like)
        elif found.kind == "datetime" and found.has_zone is None:
            yield Caveat(path, "has times with and without a zone; those without are taken as UTC")
