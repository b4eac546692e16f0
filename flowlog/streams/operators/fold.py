"""A fold as operators see it: the user's function, the initial state, and rollback options."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from operator import add
from types import SimpleNamespace
from typing import Any, Final

Bind = Callable[[Any, bytes, int], None]
"""Points the fold's `Ctx` at the current record: message, key bytes, timestamp in ms."""


@dataclass(frozen=True, slots=True)
class Result:
    """Derives the visible result from a state, such as a mean from sum and count.

    key_field: `of` expects the encoded key in this field of the state.
    """

    of: Callable[[Any], Any]
    encode: Callable[[Any], bytes]
    key_field: str = ""


@dataclass(frozen=True, slots=True)
class Fold:
    """A function of state and value to the next state.

    needs_guard: a function that raises may leave its state half changed; keep a copy for rollback.
    bind: for a function that takes a `Ctx`, or needs the record's time.
    merge: combines the states of an earlier and a later run of records; it may mutate
        the earlier state and must not keep references to mutable parts of the later one.
    merges_exactly: folding records in parts and merging those gives exactly what folding them one
        by one gives, in whatever order.
    folds_rows: the values are changes of a table's rows, each a pair of old and new.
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

    def refuse_none(self) -> None:
        """Report a fold that forgot its `return`.

        Raises:
            TypeError: always.
        """
        raise TypeError(
            f"{self.name} returned None: return the state, or fl.Tombstone to delete it"
        )


_NO_PULSE: Final = SimpleNamespace(is_due=False)


def inlined(function: Callable[[Any, Any], Any]) -> tuple[Callable[[Any, Any], Any], Any]:
    """The function without the wrapper of `Pulse.before`, and that pulse.

    A loop that checks the pulse itself before each call saves a call for each record.
    """
    return getattr(function, "__dict__", {}).get("inlined") or (function, _NO_PULSE)


def count(name: str) -> Fold:
    """A fold that counts records."""
    return Fold(name, _increment, int, merge=add, merges_exactly=True)


def _increment(number: int, _value: Any) -> int:
    return number + 1
