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
    """The name of a state's serde, which lists its columns."""

    form = "{name}"
    name: str


@dataclass(frozen=True)
class RowsOf(Fact):
    """The store is computed from the rows of this table."""

    form = "rows of {table}"
    table: str


@dataclass(frozen=True)
class Input(Fact):
    """How records reach a step: directly, through a repartition topic, or as a stream.

    The app may put a key in another partition than its producer did.
    """

    form = "{way} input"
    way: Literal["direct", "repartitioned", "stream"]


@dataclass(frozen=True)
class OnSide(Fact):
    """The side of a join, left or right, that a topic, a table or an `Input` is on."""

    form = "{what} on the {side}"
    what: str
    side: Side


@dataclass(frozen=True)
class ViewSql(Fact):
    """The store belongs to an SQL view with this plan."""

    form = "the SQL of view {view} with the plan {digest}"
    view: str
    digest: str


@dataclass(frozen=True)
class ExactRounding(Fact):
    """The store's view rounds floats as DuckDB does, which releases up to 0.4.0 cannot."""

    form = "the exact rounding of floats"


@dataclass(frozen=True)
class Gathered(Fact):
    """The store is in the views' task, and so has a single partition."""

    form = "a place in the task of the gathered views"


# Folds and steps with state


@dataclass(frozen=True)
class EmitsEvery(Fact):
    """The table holds its updates back with `emit=fl.every()`."""

    form = "emit=fl.every()"


@dataclass(frozen=True)
class ClosesAfter(Fact):
    """Windows are emitted when they close, after this wait.

    With another wait, windows would close twice or never.
    """

    form = 'emit="close" and {window} with a total grace of {grace}'
    window: str
    grace: str


@dataclass(frozen=True)
class MapKeys(Fact):
    """The type of the keys in an `fl.StateMap`."""

    form = "fl.StateMap keys of type {type_name}"
    type_name: str


@dataclass(frozen=True)
class Events(Fact):
    """The store is that of an aggregate of events."""

    form = "events"


@dataclass(frozen=True)
class Erasable(Fact):
    """The aggregate is erasable."""

    form = "erasable=True"


# Joins


@dataclass(frozen=True)
class JoinOption(Fact):
    """The option by which a join pairs records in time."""

    form = "{option}="
    option: Literal["history", "within"]


@dataclass(frozen=True)
class HeldToJoin(Fact):
    """How long a join holds the records of each side."""

    form = "records held for {left_ms} and {right_ms} ms"
    left_ms: int
    right_ms: int


@dataclass(frozen=True)
class VersionsOf(Fact):
    """The tables whose earlier rows a join keeps."""

    form = "versions of {tables}"
    tables: str


@dataclass(frozen=True)
class JoinedTables(Fact):
    """The two tables of a join by key, and the kind of join."""

    form = '{left} and {right}, how="{how}"'
    left: str
    right: str
    how: str


@dataclass(frozen=True)
class ForeignKey(Fact):
    """The field that holds a join's foreign key."""

    form = 'fk="{field}"'
    field: str


@dataclass(frozen=True)
class ForeignTable(Fact):
    """The table that a foreign key refers to, and the kind of join."""

    form = '{table}, how="{how}"'
    table: str
    how: str


# Sorters, and the steps behind them


@dataclass(frozen=True)
class HeldToSort(Fact):
    """How long a sorter holds its records."""

    form = "records held for {wait_ms} ms, to be sorted"
    wait_ms: int


@dataclass(frozen=True)
class IdsIn(Fact):
    """The field that holds the id of each record."""

    form = "ids in {field}"
    field: str


@dataclass(frozen=True)
class Lag(Fact):
    """How many records a `lag` looks back."""

    form = "lag({distance})"
    distance: int


@dataclass(frozen=True)
class OverAllTimes(Fact):
    """A running aggregate covers all earlier times."""

    form = "all earlier times"


@dataclass(frozen=True)
class OverDuration(Fact):
    """A running aggregate covers this duration."""

    form = "over={duration}"
    duration: str


@dataclass(frozen=True)
class OverRows(Fact):
    """A running aggregate covers these rows."""

    form = "rows={rows}"
    rows: int | str


@dataclass(frozen=True)
class CountWindows(Fact):
    """The size and the step of windows that count records."""

    form = "windows of {size} records, every {every}"
    size: int
    every: int


# Changing rows


@dataclass(frozen=True)
class RowJoin(Fact):
    """The kind of a join of changing rows."""

    form = 'how="{how}"'
    how: str


@dataclass(frozen=True)
class RowJoinWithCondition(Fact):
    """The kind of a join of changing rows that also has a condition."""

    form = 'how="{how}" and a condition'
    how: str


@dataclass(frozen=True)
class TopRows(Fact):
    """How many top rows a step emits, and how it breaks ties."""

    form = "{size} rows, among equals the {first} key first"
    size: int
    first: Literal["least", "greatest"]


@dataclass(frozen=True)
class TopRowsWithRanks(Fact):
    """Like `TopRows`, for a step that also emits the ranks."""

    form = "{size} rows and ranks, among equals the {first} key first"
    size: int
    first: Literal["least", "greatest"]


@dataclass(frozen=True)
class RankingBy(Fact):
    """The fields that rows are ranked by."""

    form = "a ranking by {fields}"
    fields: str


@dataclass(frozen=True)
class GrowingInput(Fact):
    """The step's input never retracts a row."""

    form = "input that only grows"


@dataclass(frozen=True)
class MergeInput(Fact):
    """The place of a table among the inputs of a merge."""

    form = "{table} as input {number} of {merge}"
    table: str
    number: int
    merge: str


@dataclass(frozen=True)
class DropsEmpty(Fact):
    """Whether a group is deleted with its last row."""

    form = "drop_empty={drops}"
    drops: bool


@dataclass(frozen=True)
class SortedList(Fact):
    """The fold keeps a sorted list of this column's values."""

    form = "a sorted list for {column}"
    column: str


def is_delay(text: str) -> bool:
    """Whether a stored text says when the step emits its results."""
    return any(kind.fields_in(text) for kind in (ClosesAfter, HeldToJoin, HeldToSort))


def view_in(text: str) -> str:
    """The view that a stored text is the `ViewSql` of; "" for any other text."""
    return ViewSql.fields_in(text).get("view", "")
