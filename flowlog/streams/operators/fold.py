"""Describes a table's reducer (fold): the user's function, the initial state, and rollback options."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from operator import add
from types import SimpleNamespace
from typing import Any, Final

from flowlog.streams.records import UNSET
from flowlog.streams.state.entry import Entry

from .rows import Row

Bind = Callable[[Any, bytes, int], None]
"""Points the fold's `Ctx` at the current record: message, key bytes, timestamp in ms."""


@dataclass(frozen=True, slots=True)
class Result:
    """The functions that derive the visible result from a state, such as a mean from sum and count.

    key_field: `of` expects the encoded key in this field of the state.
    """

    of: Callable[[Any], Any]
    encode: Callable[[Any], bytes]
    key_field: str = ""


@dataclass(frozen=True, slots=True)
class Fold:
    """A table's reducer: a function from a state and a value to the next state, with its options.

    needs_guard: a function that raises may leave its state half changed; see `StateGuard`.
    bind: for a function that takes a `Ctx`, or needs the record's time.
    merge: combines the states of an earlier and a later run of records; it may mutate
        the earlier state and must not keep references to mutable parts of the later one.
    merges_exactly: folding records in parts and merging those gives exactly what folding them one
        by one gives, in whatever order.
    folds_rows: the values are changes of a table's rows, each a pair of old and new.
    may_repeat: the function may be called a second time for a record, to undo a failure.
    only_reads_values: it can neither change a value, nor keep a part that can be changed.
    """

    name: str
    function: Callable[[Any, Any], Any]
    init: Callable[[], Any]
    needs_guard: bool = False
    bind: Bind | None = None
    merge: Callable[[Any, Any], Any] | None = None
    merges_exactly: bool = False
    result: Result | None = None
    folds_rows: bool = False
    may_repeat: bool = False
    only_reads_values: bool = False

    def next_state(self, state: Any, value: Any) -> Any:
        """The state after a value; the user's function may raise anything."""
        state = self.function(self.init() if state is UNSET else state, value)
        if state is None:
            self.refuse_none()
        return state

    def next_states(self, entries: Sequence[Entry], row: Row) -> list[Any]:
        """The states of several windows of a key after a row."""
        key, value, timestamp_ms, message, _ = row
        if self.bind is not None and key is not None:
            self.bind(message, key, timestamp_ms)
        return [self.next_state(entry.value, value) for entry in entries]

    def refuse_none(self) -> None:
        """Report a fold that forgot its `return`.

        Raises:
            TypeError: always.
        """
        raise TypeError(
            f"{self.name} returned None: return the state, or fl.Tombstone to delete it"
        )


_NO_HEARTBEAT: Final = SimpleNamespace(is_due=False)


def inlined(function: Callable[[Any, Any], Any]) -> tuple[Callable[[Any, Any], Any], Any]:
    """The function without the wrapper of `StepHeartbeat.before`, and that heartbeat.

    A loop that checks the heartbeat itself before each call saves a call for each record.
    """
    return getattr(function, "__dict__", {}).get("inlined") or (function, _NO_HEARTBEAT)


def count(name: str) -> Fold:
    """A fold that counts records."""
    return Fold(name, _increment, int, merge=add, merges_exactly=True)


def _increment(number: int, _value: Any) -> int:
    return number + 1
