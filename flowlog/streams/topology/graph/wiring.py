"""The facts about a step that its stored state depends on, such as the two sides of a join.

**Boundary.** An app's `Definition` stores each fact as the text of its `form`. New code may add facts,
but does not start if a stored text is gone. So a form must never be reworded.

*Changing rows* are the additions and retractions of rows that steps exchange, as in SQL views.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import ClassVar, Literal

Side = Literal["left", "right"]


@dataclass(frozen=True)
class Fact:
    """A fact about a step that its stored state depends on.

    Each kind has a `form`, with a place for each of its fields.
    """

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
    """The fact that names a state's serde. That name lists its columns."""

    form = "{name}"
    name: str


@dataclass(frozen=True)
class RowsOf(Fact):
    """The fact that the store is computed from the rows of this table."""

    form = "rows of {table}"
    table: str


@dataclass(frozen=True)
class Input(Fact):
    """The fact of how records reach a step: directly, through a repartition topic, or as a stream.

    The app may put a key in another partition than its producer did.
    """

    form = "{way} input"
    way: Literal["direct", "repartitioned", "stream"]


@dataclass(frozen=True)
class OnSide(Fact):
    """The fact that a topic, a table or an `Input` is on the left or the right side of a join."""

    form = "{what} on the {side}"
    what: str
    side: Side


@dataclass(frozen=True)
class ViewSql(Fact):
    """The fact that the store belongs to an SQL view with this plan."""

    form = "the SQL of view {view} with the plan {digest}"
    view: str
    digest: str


@dataclass(frozen=True)
class ExactRounding(Fact):
    """The fact that the store's view rounds floats as DuckDB does."""

    form = "the exact rounding of floats"


@dataclass(frozen=True)
class Gathered(Fact):
    """The fact that the store is in the views' task, and so has a single partition."""

    form = "a place in the task of the gathered views"


# Folds and steps with state


@dataclass(frozen=True)
class EmitsEvery(Fact):
    """The fact that the table holds its updates back with `emit=fl.every()`."""

    form = "emit=fl.every()"


@dataclass(frozen=True)
class ClosesAfter(Fact):
    """The fact that windows are emitted when they close, after this wait.

    With another wait, windows would close twice or never.
    """

    form = 'emit="close" and {window} with a total grace of {grace}'
    window: str
    grace: str


@dataclass(frozen=True)
class MapKeys(Fact):
    """The fact that the keys in an `fl.StateMap` have this type."""

    form = "fl.StateMap keys of type {type_name}"
    type_name: str


@dataclass(frozen=True)
class Events(Fact):
    """The fact that the store is that of an aggregate of events."""

    form = "events"


@dataclass(frozen=True)
class Erasable(Fact):
    """The fact that the aggregate is erasable."""

    form = "erasable=True"


# Joins


@dataclass(frozen=True)
class JoinOption(Fact):
    """The fact that a join pairs records in time by this option."""

    form = "{option}="
    option: Literal["history", "within"]


@dataclass(frozen=True)
class HeldToJoin(Fact):
    """The fact that a join holds the records of each side for so long."""

    form = "records held for {left_ms} and {right_ms} ms"
    left_ms: int
    right_ms: int


@dataclass(frozen=True)
class VersionsOf(Fact):
    """The fact that a join keeps the earlier rows of these tables."""

    form = "versions of {tables}"
    tables: str


@dataclass(frozen=True)
class JoinedTables(Fact):
    """The fact that a join by key has these two tables, and is of this kind."""

    form = '{left} and {right}, how="{how}"'
    left: str
    right: str
    how: str


@dataclass(frozen=True)
class ForeignKey(Fact):
    """The fact that this field holds a join's foreign key."""

    form = 'fk="{field}"'
    field: str


@dataclass(frozen=True)
class ForeignTable(Fact):
    """The fact that a foreign key refers to this table, in a join of this kind."""

    form = '{table}, how="{how}"'
    table: str
    how: str


# Sorters, and the steps behind them


@dataclass(frozen=True)
class HeldToSort(Fact):
    """The fact that a sorter holds its records for so long."""

    form = "records held for {wait_ms} ms, to be sorted"
    wait_ms: int


@dataclass(frozen=True)
class IdsIn(Fact):
    """The fact that this field holds the id of each record."""

    form = "ids in {field}"
    field: str


@dataclass(frozen=True)
class Lag(Fact):
    """The fact that a `lag` looks back so many records."""

    form = "lag({distance})"
    distance: int


@dataclass(frozen=True)
class OverAllTimes(Fact):
    """The fact that a running aggregate covers all earlier times."""

    form = "all earlier times"


@dataclass(frozen=True)
class OverDuration(Fact):
    """The fact that a running aggregate covers this duration."""

    form = "over={duration}"
    duration: str


@dataclass(frozen=True)
class OverRows(Fact):
    """The fact that a running aggregate covers these rows."""

    form = "rows={rows}"
    rows: int | str


@dataclass(frozen=True)
class CountWindows(Fact):
    """The fact that windows which count records have this size and step."""

    form = "windows of {size} records, every {every}"
    size: int
    every: int


# Changing rows


@dataclass(frozen=True)
class RowJoin(Fact):
    """The fact that a join of changing rows is of this kind."""

    form = 'how="{how}"'
    how: str


@dataclass(frozen=True)
class RowJoinWithCondition(Fact):
    """The fact that a join of changing rows is of this kind, and also has a condition."""

    form = 'how="{how}" and a condition'
    how: str


@dataclass(frozen=True)
class TopRows(Fact):
    """The fact that a step emits so many top rows, and breaks ties in this way."""

    form = "{size} rows, among equals the {first} key first"
    size: int
    first: Literal["least", "greatest"]


@dataclass(frozen=True)
class TopRowsWithRanks(Fact):
    """The same fact as `TopRows`, for a step that also emits the ranks."""

    form = "{size} rows and ranks, among equals the {first} key first"
    size: int
    first: Literal["least", "greatest"]


@dataclass(frozen=True)
class RankingBy(Fact):
    """The fact that rows are ranked by these fields."""

    form = "a ranking by {fields}"
    fields: str


@dataclass(frozen=True)
class GrowingInput(Fact):
    """The fact that the step's input never retracts a row."""

    form = "input that only grows"


@dataclass(frozen=True)
class MergeInput(Fact):
    """The fact that a table has this place among the inputs of a merge."""

    form = "{table} as input {number} of {merge}"
    table: str
    number: int
    merge: str


@dataclass(frozen=True)
class DropsEmpty(Fact):
    """The fact that a group is, or is not, deleted with its last row."""

    form = "drop_empty={drops}"
    drops: bool


@dataclass(frozen=True)
class SortedList(Fact):
    """The fact that the fold keeps a sorted list of this column's values."""

    form = "a sorted list for {column}"
    column: str


def is_delay(text: str) -> bool:
    """Whether a stored text says when the step emits its results."""
    return any(kind.fields_in(text) for kind in (ClosesAfter, HeldToJoin, HeldToSort))


def view_in(text: str) -> str:
    """The view that a stored text is the `ViewSql` of; "" for any other text."""
    return ViewSql.fields_in(text).get("view", "")
