"""Rolls back a key's state when a user's function changes it in place and then raises.

It is for steps whose `on_error` goes on after a failure.

After a call, the state is encoded once. That fails the record if the state cannot be stored. The bytes
stay in `Entry.encoded`: a later failure goes back to them, and the commit writes them.

Encoding a large state takes far longer than a call. So the rows of a batch are *folded ahead*, and each
state is encoded after its last row. If anything fails for a key, its states go back to their bytes, and
its rows are taken again one by one. The operator still goes through all rows, so its results and
failures keep their order. See docs/decisions/0044-stored-values.md.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Final, NamedTuple

from flowlog.streams.records import UNSET, Tombstone
from flowlog.streams.serdes.copying import copy_value
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.state.entry import Entry

from .fold import Fold, inlined
from .rows import ROW_KEY, ROW_MESSAGE, ROW_TIMESTAMP, ROW_VALUE, Row

LARGE_STATE_BYTES: Final = 256

EntriesOf = Callable[[Any], Sequence[Entry]]
"""Gives the entries that a row is folded into. It gives none if the row needs more than a call, for
example because it is late. The key's later rows are then not folded ahead either."""


class Folded(NamedTuple):
    """A placeholder for the value of a row that was folded ahead.

    results: what a step has given for it.
    has_state: whether the step has found or left a state.
    deleted: the entries for which a fold has returned `Tombstone`.
    """

    results: Sequence[Any] = ()
    has_state: bool = True
    deleted: tuple[Entry, ...] = ()


_FOLDED: Final = Folded()


class StateGuard:
    """A guard that restores one operator's states after a failed call.

    It keeps encoded copies of them for that.
    """

    def __init__(self, serde: Serde[Any]) -> None:
        self._encode = serde.encode
        self._decode = serde.decode
        self._has_own_serde = serde.is_own
        self._has_large_states = False
        self._is_folding_ahead = False
        self.checked: bytes | None = None
        """What the latest `check` has returned."""

    def wants_long_batches(self, fold: Fold) -> bool:
        """Whether the user's own serde, which may be slow, runs once for each key and batch."""
        return self._has_own_serde and fold.may_repeat

    def save(self, entry: Entry) -> None:
        """Make sure that `undo` can go back to the present state."""
        if entry.encoded is None and entry.value is not UNSET:
            entry.encoded = self._encode(entry.value)

    def undo(self, entry: Entry) -> None:
        """Go back to the state that was saved."""
        if entry.encoded is not None and entry.value is not UNSET:
            entry.value = self._decode(entry.encoded)
        entry.encoded = None

    def check(self, state: Any) -> bytes | None:
        """The `Entry.encoded` of a new state. Raises if the state cannot be stored."""
        if self._is_folding_ahead or state is Tombstone or state is UNSET:
            self.checked = None
        else:
            self.checked = self._encode(state)
            self._has_large_states = len(self.checked) >= LARGE_STATE_BYTES
        return self.checked

    def next_state(self, fold: Fold, entry: Entry, row: Row) -> Any:
        """The state after a row, which the caller must put into the entry. A failure is undone and raised."""
        if type(row[ROW_VALUE]) is Folded:
            return Tombstone if row[ROW_VALUE].deleted else entry.value
        self.save(entry)
        try:
            if fold.bind is not None:
                fold.bind(row[ROW_MESSAGE], entry.key, row[ROW_TIMESTAMP])
            state = fold.next_state(entry.value, row[ROW_VALUE])
            entry.encoded = self.check(state)
        except Exception:
            self.undo(entry)
            raise
        return state

    def next_states(self, fold: Fold, entries: Sequence[Entry], row: Row) -> list[Any]:
        """Like `next_state`, for several windows. If one fails, all are undone."""
        if type(row[ROW_VALUE]) is Folded:
            return [
                Tombstone if entry in row[ROW_VALUE].deleted else entry.value for entry in entries
            ]
        for entry in entries:
            self.save(entry)
        try:
            states = fold.next_states(entries, row)
            encodings = list(map(self.check, states))
        except Exception:
            for entry in entries:
                self.undo(entry)
            raise
        for entry, encoded in zip(entries, encodings, strict=True):
            entry.encoded = encoded
        return states

    def folding_ahead(
        self,
        fold: Fold,
        rows: Iterable[Any],
        entries_of: EntriesOf,
        outcome: Callable[[], Folded] | None = None,
    ) -> Iterable[Any]:
        """Pass the rows on, and fold them ahead from the first large state on.

        Rows that were folded ahead have a `Folded` as their value.

        `outcome` describes the call that has just returned. Rows that are no list stay as they are,
        because whoever yields them may look at the states in between.
        """
        if not (fold.may_repeat and isinstance(rows, list) and len(rows) > 1):
            return rows

        def each_row() -> Iterator[Any]:
            for position, row in enumerate(rows):
                if self._has_large_states:
                    yield from self._fold_ahead(fold, rows[position:], entries_of, outcome)
                    return
                yield row

        return each_row()

    def _fold_ahead(
        self,
        fold: Fold,
        rows: list[Any],
        entries_of: EntriesOf,
        outcome: Callable[[], Folded] | None,
    ) -> list[Any]:
        function, heartbeat = inlined(fold.function)
        states: dict[Entry, Any] = {}
        failed_keys: set[bytes] = set()
        ended_keys: set[bytes | None] = {None}
        marked_rows = list(rows)
        self._is_folding_ahead = True
        try:
            for position, row in enumerate(rows):
                key = row[ROW_KEY]
                if key in ended_keys or not (entries := entries_of(row)):
                    ended_keys.add(key)
                    continue
                folded = _FOLDED
                try:
                    if fold.bind is not None:
                        fold.bind(row[ROW_MESSAGE], key, row[ROW_TIMESTAMP])
                    # A second call must get the value as the first one got it.
                    value = row[ROW_VALUE] if fold.only_reads_values else copy_value(row[ROW_VALUE])
                    for entry in entries:
                        if entry not in states:
                            self.save(entry)
                            states[entry] = entry.value
                        if heartbeat.is_due:
                            heartbeat.beat()
                        state = states[entry]
                        state = function(fold.init() if state is UNSET else state, value)
                        if state is None:
                            fold.refuse_none()
                        if state is Tombstone:  # The operator decides how the key goes on.
                            folded = Folded(deleted=(*folded.deleted, entry))
                            ended_keys.add(key)
                        states[entry] = state
                except Exception:  # It is reported when the operator takes the row.
                    failed_keys.add(key)
                    ended_keys.add(key)
                    continue
                marked_rows[position] = (
                    key,
                    folded if outcome is None else outcome(),
                    *row[ROW_TIMESTAMP:],
                )
        finally:
            self._is_folding_ahead = False
        self._keep_or_undo(states, failed_keys)
        if not failed_keys:
            return marked_rows
        pairs = zip(rows, marked_rows, strict=True)
        return [row if row[ROW_KEY] in failed_keys else marked for row, marked in pairs]

    def _keep_or_undo(self, states: dict[Entry, Any], failed_keys: set[bytes]) -> None:
        """Put the new states into their entries. A key whose state cannot be stored joins the failed ones."""
        encodings = {}
        for entry, state in states.items():
            try:
                encodings[entry] = self.check(state)
            except Exception:  # It is reported when the operator takes the row that causes it.
                failed_keys.add(entry.key)
        for entry, state in states.items():
            if entry.key in failed_keys:
                self.undo(entry)
            elif state is not Tombstone:
                entry.value = state
                entry.encoded = encodings[entry]
