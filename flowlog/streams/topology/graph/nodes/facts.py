"""The properties by which a graph node describes its step to the compiler and the runtime.

They are grouped by subject, such as time or keys. `Node` has an attribute for each group.

*Changing rows* are the additions and retractions of rows that steps exchange, as in SQL views.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Literal, NamedTuple

from flowlog.schema.model import DataType
from flowlog.streams.aggregates.aggregation import ReadyAggregation
from flowlog.streams.functions.signatures import Function
from flowlog.streams.serdes.serde import Serde


class TimeFacts(NamedTuple):
    """The facts about how a step's results depend on time."""

    has_windows: bool = False
    """Whether the step folds or joins in windows, which close as its time advances."""
    is_per_key: bool = False
    """Each key has a time of its own, by which its windows close and expire."""
    has_timers: bool = False
    """A function sets timers that fire by stream time."""
    holds_rows: bool = False
    """Whether the step keeps records or updates until stream time has come far enough."""
    emits_updates_at_once: bool = False
    """Although it waits for time, each commit emits all its changes."""
    measures_gaps: bool = False
    """The time between two records of a key counts, as for timers and a `ttl`."""
    forgets_windows: bool = False
    """Its rows belong to the windows of an earlier step, and go when those expire."""
    keeps_latest: bool = False
    """Whether the step keeps the value with the greatest time.

    A wrong time could stay the greatest forever.
    """
    own_delay_ms: int | None = None
    """How long it may hold a result back; None if it emits at once."""
    backdates_ms: int = 0
    """The most by which the step is known to date a result before its input."""
    lateness_ms: int | None = None
    """The grace by which it judges whether a record is late, if it has windows or sorts."""
    missed_after_ms: int | None = None
    """A record that is not late, but so far behind its time, may change results that it has emitted."""
    keeps_partners: bool = False
    """Whether the step keeps rows for later records to pair with.

    No result waits for the step to forget these rows.
    """
    groups_own_hops: bool = False
    """Its records are hopping windows like its own; see `regrouped_windows`."""
    has_wall_timers: bool = False
    closes_when_idle: bool = False
    shows_present: bool = False
    """Its rows follow the wall clock. They do not depend on when it has run, so it can be rebuilt."""
    pending_store: str = ""
    """The store of its timers or sessions, if changed code may make them due at other times."""

    @property
    def waits(self) -> bool:
        """Whether it has windows, timers or records that wait for stream time."""
        return self.has_windows or self.has_timers or self.holds_rows

    @property
    def affects_results(self) -> bool:
        """Whether its results depend on stream time."""
        return self.waits or self.measures_gaps or self.forgets_windows

    @property
    def refuses_ahead(self) -> bool:
        """Whether a record that is too far ahead is set aside, because it would harm later ones."""
        return self.affects_results or self.keeps_latest

    @property
    def holds_results(self) -> bool:
        """Whether it may keep results beyond a commit."""
        return self.waits and not self.emits_updates_at_once

    @property
    def uses_wall_clock(self) -> bool:
        """Whether its results depend on when it runs. That prevents a rebuild."""
        return self.closes_when_idle or self.has_wall_timers


class CodeFacts(NamedTuple):
    """The functions of the app that a step was given. An edit of one changes its results."""

    function: Function | Callable[..., Any] | None = None
    undo: Callable[..., Any] | None = None
    key_of: Callable[[Any], Any] | None = None
    key_field: str | None = None
    """The field that `key_of` reads, if the next store's wiring has that name."""
    options: Sequence[object] = ()
    """Other arguments that may be functions."""
    others: Mapping[str, object] = {}
    """All else that it calls for its results, by names that a message can show."""
    types: Sequence[type] = ()
    """The classes of its records that its serdes do not name."""
    commands: Mapping[str, object] = {}
    """Like `others`, for the functions whose results are stored as events, and never computed again."""
    chosen: Sequence[str] = ()
    """The names of the only classes whose records it passes on."""


class KeyingFacts(NamedTuple):
    """The facts of a step that rekeys or repartitions: `by`, `group_by` or `repartition`.

    Its function is `CodeFacts.key_of`.
    """

    takes: Literal["records", "table rows", "changing rows"]
    partitions: int | None
    only_repartitions: bool = False
    """The records keep their keys."""
    fields: str = ""
    """The fields that its function reads, if its code does not show them; see `origins_of`."""
    key_of_identity: Callable[[bytes], bytes] | None = None
    """In place of a function of the row."""


class FoldFacts(NamedTuple):
    """The facts of an aggregation: a step that folds its input into rows, and emits the rows."""

    aggregation: ReadyAggregation | None
    subtracts: bool
    """Its input is rows, which may be retracted."""
    keeps_last_record: bool
    """Each row is the value of the key's last record, in the order in which they come."""


class PairingFacts(NamedTuple):
    """The facts of a join that pairs records by their times: with `within=` or `history=`."""

    grace_ms: int
    is_inner: bool


class RowFacts(NamedTuple):
    """The facts of a step that takes or emits changing rows; see `api/row_steps.py`."""

    only_grows: bool = False
    """Whether the step never retracts a row."""
    keeps_records: bool = False
    """Whether the step turns records into rows that no table has."""
    record_sides: tuple[int, ...] = ()
    """For a store, the inputs whose rows are records, which it can erase by key."""
    is_total: bool = False
    """Whether the step folds all rows into one group, and so has nothing under a key to erase."""
    repeated_functions: Sequence[Callable[..., Any]] = ()
    """The functions that are called again to retract a row.

    For a store, they include the functions on the way to it.
    """
    split_identity: Callable[[bytes], Sequence[bytes | None]] | None = None
    """From the identity of a row that it emits to that in each input; None if they are the same."""
    pair_serde: Callable[[], Serde[Any]] | None = None
    """For a join, makes the serde of the pairs that its condition gets."""


class EventFacts(NamedTuple):
    """The facts of an event-sourced aggregate, which replays its events if it starts without state.

    Its results move stream time, and its topics do not. So a replay sees the same times.
    """

    topic: str
    """That of its events. A backfill behind the aggregate reads it to its very end."""
    commands_topic: str
    secrets_topic: str
    """Empty unless the aggregate is erasable."""
    data_type: Callable[[], DataType]
