"""The base class of operators, which run joins, windows and other steps for one partition.

It is their contract with the task, the unit of work that feeds them records and commits.

For each batch the task calls `process` for each side that has rows, and then `advance`. For each
commit it calls `flush`, and `written` once the changes are in the store. After a rollback it builds
a new operator on the store, so an operator must keep nothing beyond a `flush` that is not stored.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from itertools import islice
from typing import Any, ClassVar

from flowlog.streams.state.budget import USUAL_ROW_BYTES, row_bytes
from flowlog.streams.state.entry import CACHE_ENTRIES, Flushed
from flowlog.streams.state.store import Change

from .column_batch import Group
from .group_fold import GroupUpdate
from .rows import LEFT, Row

Results = Sequence[Any]
"""`Record`s if the step's node `emits_results`, and else `Update`s."""


class Operator:
    """The base class of the objects that each run one partition of a step.

    The defaults are those of a step that keeps and emits nothing.
    """

    step_rows: ClassVar[int] = 20_000
    """How many results or expired rows it handles at once, if more fall due together."""
    cache_scale: ClassVar[int] = 1
    """How many times `ROWS_MAX` it may cache. Rows that are plain tuples cost the collector no time."""
    wants_long_batches = False
    """Whether each batch may cost much for each of its keys, however few rows it has."""

    def __init__(self, cache_entries: int = CACHE_ENTRIES) -> None:
        self.cache_entries = cache_entries
        """How many rows it may keep in memory. The task changes it between commits."""
        self.dropped_count = 0
        """The rows that it has left out, such as those without a key. The task resets it."""
        self.unmatched_count = 0
        """The rows that an inner join has found no table's row for. The task resets it."""
        self.late: list[Row] = []
        """Rows that came too late. The task takes them after each `process`."""
        self.partly_late: list[Row] = []
        """Like `late`, for rows that missed only some of their windows."""
        self.due: Iterator[Any] | None = None
        """The work that `advance` or `flush` has left for later. The task takes it in steps, with
        commits in between, and does not call `advance` until it is None again."""
        self.is_expiring = False
        """Whether it has deleted only some of its expired rows, so that a commit is due."""
        self.releases_updates = False
        """Whether all that `emit=fl.every(...)` holds back is due at once. The task sets it."""
        self.is_held = False
        """Whether a job holds its time back, because earlier records are still to come. The task sets it."""
        self.has_ended = False
        """Whether its input has ended. The task sets it."""
        self.join_time_ms: int | None = None
        """The step's `JoinTime`, while that may be behind its stream time. The task sets it."""
        self.fired_ms = -1
        """The time of its last wall-clock timer, if that moves stream time."""
        self.watchers: dict[str, Callable[[Iterable[Row]], Iterable[Row]]] = {}
        """By the name of a step that must act before or after each row. Each passes the rows on."""
        self.after_flush: Callable[[Flushed, int], None] | None = None
        """Changes what was flushed, given the step's time in ms."""

    def process(self, rows: Iterable[Any], side: int = LEFT) -> Results | None:
        """Take the rows of one input; return what to emit at once, if anything."""
        return None

    def process_groups(self, groups: Sequence[Group], update: GroupUpdate) -> list[Group]:
        """Fold in groups of records that are not late, if its node has a `group_fold`.

        Returns the groups for which `update` raised. They have changed nothing.
        """
        raise NotImplementedError

    def advance(self, stream_time_ms: int) -> Results | None:
        """Take the step's time; return what that makes due, if anything."""
        return None

    def take_due(self, limit: int) -> Results:
        """The results of the next step of what is `due`."""
        assert self.due is not None, "something is due"
        results = list(islice(self.due, limit))
        if len(results) < limit:
            self.due = None
        return results

    def resume_due(self, stream_time_ms: int, count: int) -> None:
        """Continue an `advance` to this time, of which an earlier task has emitted `count` results.

        The rest becomes `due`.

        The operator was built with the time before that call.
        """

    def fire_wall_timers(self, until_ms: int, stream_time_ms: int) -> Iterator[Results]:
        """Fire the wall-clock timers that are due, one for each item that is taken."""
        return iter(())

    def held_until_ms(self) -> int | None:
        """The time at which all its open windows are closed; None if it has none."""
        return None

    def closing_ms(self) -> int | None:
        """The time at which the operator has emitted all that it holds.

        The task asks at the end of the input, right after a commit.
        """
        return self.held_until_ms()

    @property
    def closing_count(self) -> int:
        """How often the end of the input moves it to `closing_ms`, at most."""
        return 1

    def is_holding(self) -> bool:
        """Whether it holds results back until time advances."""
        return self.held_until_ms() is not None

    def erase(self, row_keys: Collection[bytes], time_ms: int) -> bool:
        """Have the next commit delete these stored rows. It is called right after a commit.

        If it returns False, the task deletes the rows and builds a new operator. That will not do
        for an operator that other steps refer to.
        """
        return False

    def cached_count(self) -> int | None:
        """How many rows it has in memory and could evict. With None, it gets a fixed share of the budget."""
        return None

    def pinned_bytes(self) -> int:
        """An estimate of what else it has in memory between commits."""
        return 0

    def row_bytes(self, changes: Sequence[Change]) -> int:
        """Estimate the memory that one of these rows takes, given a flush's changes."""
        return row_bytes(changes) if changes else USUAL_ROW_BYTES

    def expired_count(self) -> int:
        """The part of `dirty_count` that is rows to delete, which take no new memory."""
        return 0

    def dirty_count(self) -> int:
        """How many rows the next commit writes, at most."""
        return 0

    def flush(self) -> Flushed:
        """Encode what changed since the last flush."""
        return Flushed()

    def written(self, stream_time_ms: int) -> None:
        """Called once the flushed changes are stored."""

    def _first_step(self, results: Iterator[Any]) -> list[Any]:
        """The first of these results. If there may be more, they are `due`."""
        first = list(islice(results, self.step_rows))
        if len(first) == self.step_rows:
            self.due = results
        return first


class Table(Operator):
    """An operator with one value per key, which other steps can look up."""

    def value_of(self, key: bytes) -> tuple[Any, int]:
        """The latest value and its timestamp, committed or not; see `Lookup`."""
        raise NotImplementedError

    def shared_value_of(self, key: bytes) -> tuple[Any, int]:
        """Like `value_of`, for readers that never change a value, and so may all get the same one."""
        return self.value_of(key)

    def row_of(self, key: bytes | None) -> tuple[Any, int]:
        """Like `value_of`, for a record's key."""
        return (None, -1) if key is None else self.value_of(key)

    def lookup(self, key: bytes | None) -> Any:
        """The latest value of a record's key; None if there is none."""
        return None if key is None else self.value_of(key)[0]
