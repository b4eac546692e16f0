"""The facts about a step that its stored state depends on, such as the two sides of a join.

**Boundary.** An app's `Definition` stores each fact as the text of its `form`. New code may add facts,
but does not start if a stored text is gone. So a form must never be reworded.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import ClassVar, Literal

Side = Literal["left", "right"]


@dataclass(frozen=True)
class Fact:
    """A kind of fact has a `form`, with a place for each of its fields."""

    form: ClassVar[str]

    @property
    def text(self) -> str:
        """What is stored, and shown in errors."""
        return self.form.format_map(vars(self))

    @classmethod
    def fields_in(cls, text: str) -> dict[str, str]:
        """The fields of a stored text; empty if it has another form."""
        pattern = re.sub(r"\\{(\w+)\\}", r"(?P<\1>.+)", re.escape(cls.form))
        return match.groupdict() if (match := re.fullmatch(pattern, text)) else {}


@dataclass(frozen=True)
class Named(Fact):
    """The name of a state's serde, which lists its columns."""

    form = "{name}"
    name: str


@dataclass(frozen=True)
class RowsOf(Fact):
    form = "rows of {table}"
    table: str


@dataclass(frozen=True)
class Input(Fact):
    """How its records come. The app may put a key in another partition than its producer did."""

    form = "{way} input"
    way: Literal["direct", "repartitioned", "stream"]


@dataclass(frozen=True)
class OnSide(Fact):
    """A topic, a table or an `Input` of a join."""

    form = "{what} on the {side}"
    what: str
    side: Side


@dataclass(frozen=True)
class ViewSql(Fact):
    form = "the SQL of view {view} with the plan {digest}"
    view: str
    digest: str


# Folds and steps with state


@dataclass(frozen=True)
class EmitsEvery(Fact):
    form = "emit=fl.every()"


@dataclass(frozen=True)
class ClosesAfter(Fact):
    """With another wait, windows would close twice or never."""

    form = 'emit="close" and {window} with a total grace of {grace}'
    window: str
    grace: str


@dataclass(frozen=True)
class MapKeys(Fact):
    form = "fl.StateMap keys of type {type_name}"
    type_name: str


@dataclass(frozen=True)
class Events(Fact):
    form = "events"


@dataclass(frozen=True)
class Erasable(Fact):
    form = "erasable=True"


# Joins


@dataclass(frozen=True)
class JoinOption(Fact):
    form = "{option}="
    option: Literal["history", "within"]


@dataclass(frozen=True)
class HeldToJoin(Fact):
    form = "records held for {left_ms} and {right_ms} ms"
    left_ms: int
    right_ms: int


@dataclass(frozen=True)
class VersionsOf(Fact):
    form = "versions of {tables}"
    tables: str


@dataclass(frozen=True)
class JoinedTables(Fact):
    form = '{left} and {right}, how="{how}"'
    left: str
    right: str
    how: str


@dataclass(frozen=True)
class ForeignKey(Fact):
    form = 'fk="{field}"'
    field: str


@dataclass(frozen=True)
class ForeignTable(Fact):
    form = '{table}, how="{how}"'
    table: str
    how: str


# Sorters, and the steps behind them


@dataclass(frozen=True)
class HeldToSort(Fact):
    form = "records held for {wait_ms} ms, to be sorted"
    wait_ms: int


@dataclass(frozen=True)
class IdsIn(Fact):
    form = "ids in {field}"
    field: str


@dataclass(frozen=True)
class Lag(Fact):
    form = "lag({distance})"
    distance: int


@dataclass(frozen=True)
class OverAllTimes(Fact):
    form = "all earlier times"


@dataclass(frozen=True)
class OverDuration(Fact):
    form = "over={duration}"
    duration: str


@dataclass(frozen=True)
class OverRows(Fact):
    form = "rows={rows}"
    rows: int | str


@dataclass(frozen=True)
class CountWindows(Fact):
    form = "windows of {size} records, every {every}"
    size: int
    every: int


# Changing rows


@dataclass(frozen=True)
class RowJoin(Fact):
    form = 'how="{how}"'
    how: str


@dataclass(frozen=True)
class RowJoinWithCondition(Fact):
    form = 'how="{how}" and a condition'
    how: str


@dataclass(frozen=True)
class TopRows(Fact):
    form = "{size} rows, among equals the {first} key first"
    size: int
    first: Literal["least", "greatest"]


@dataclass(frozen=True)
class TopRowsWithRanks(Fact):
    form = "{size} rows and ranks, among equals the {first} key first"
    size: int
    first: Literal["least", "greatest"]


@dataclass(frozen=True)
class RankingBy(Fact):
    form = "a ranking by {fields}"
    fields: str


@dataclass(frozen=True)
class GrowingInput(Fact):
    form = "input that only grows"


@dataclass(frozen=True)
class MergeInput(Fact):
    form = "{table} as input {number} of {merge}"
    table: str
    number: int
    merge: str


@dataclass(frozen=True)
class DropsEmpty(Fact):
    form = "drop_empty={drops}"
    drops: bool


@dataclass(frozen=True)
class SortedList(Fact):
    form = "a sorted list for {column}"
    column: str


def is_delay(text: str) -> bool:
    """Whether a stored text says when the step emits its results."""
    return any(kind.fields_in(text) for kind in (ClosesAfter, HeldToJoin, HeldToSort))


def view_in(text: str) -> str:
    """The view that a stored text is the `ViewSql` of; "" for any other text."""
    return ViewSql.fields_in(text).get("view", "")
