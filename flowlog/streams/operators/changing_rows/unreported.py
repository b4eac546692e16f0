"""Stores the rows that raised an error in an SQL view, until they are retracted or reported.

A row that is computed from several others may exist only until their next change arrives, so its error
is not reported at once; see `runtime/jobs/failure_reports`.
Each key has one list in `sorted_rows`, whose entries have a `Failure` as their row:

    msgpack: [step, key with its windows, identity]

A row's *identity* is the bytes by which its addition and its later retraction name it.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

import msgspec

from flowlog.streams.state.entry import Flushed, leading_key
from flowlog.streams.state.store import Store

from .row_changes import pack
from .sorted_rows import Counted, SortedRows, list_of

RAISED_MAX: Final = 100
"""So many keep their exceptions, which hold on to whole batches."""


class Failure(msgspec.Struct, array_like=True, frozen=True):
    """A row that a step was given, and its error.

    kind: the name of the exception's class.
    trace, place: where a function of the app has raised it, if one has.
    """

    step: str
    key: bytes
    identity: bytes
    row: bytes
    time_ms: int
    kind: str
    message: str
    trace: str = ""
    place: str = ""


@dataclass(slots=True)
class _Age:
    """The age of a failure: the commits in which its identity began to fail, and its present row did."""

    first: int = 1
    last: int = 1
    raised: Exception | None = None


Place = tuple[bytes, bytes]
"""An entry's list and name."""

_decode: Final = msgspec.msgpack.Decoder(Failure).decode


def place_of(step: str, key: bytes, identity: bytes, window_bytes: int) -> Place:
    return list_of(key[: -window_bytes or None]), pack((step, key, identity))


class UnreportedFailures(SortedRows):
    """One partition of the store of a view's failed rows.

    The failures that it finds there at the start count as those of the first commit.
    """

    def __init__(self, store: Store, cache_entries: int) -> None:
        super().__init__(store, cache_entries)
        self._ages: dict[Place, _Age] = {}
        """The oldest first."""
        for row_key, _ in store.scan(b"", None):
            prefix = list_of(leading_key(row_key))
            self._ages[prefix, row_key[len(prefix) :]] = _Age()
        self._retracted: set[Place] = set()
        """The places whose failures have been retracted.

        They keep their age until the flush, because the identity's next row may fail too.
        """

    @property
    def oldest_commit(self) -> int:
        """The commit in which the oldest failure began; 0 if there is none."""
        return next((age.first for age in self._ages.values()), 0)

    @property
    def is_empty(self) -> bool:
        return not self._ages

    def hold(
        self, place: Place, failure: Failure, raised: Exception, *, count: int, commit: int
    ) -> None:
        """Keep a failure until it is retracted or reported.

        `commit`: a number above those of the task's earlier commits.
        """
        age = self._ages.setdefault(place, _Age(commit))
        age.raised = raised if len(self._ages) <= RAISED_MAX else None
        age.last = commit
        self.add(*place, count, max(0, failure.time_ms), pack(failure))
        self._retracted.discard(place)

    def retract(self, place: Place, count: int) -> None:
        if place in self._ages and (entry := self.get(*place)):
            self.add(*place, -count, entry.time_ms)
            if entry.count <= count:
                self._retracted.add(place)

    def places(self) -> list[Place]:
        return list(self._ages)

    def take(
        self, place: Place, *, unchanged_since: int, failing_since: int
    ) -> tuple[Failure, Exception | None] | None:
        """Remove a failure, if it is as old as one of these commits."""
        age = self._ages.get(place)
        if age is None or (age.last > unchanged_since and age.first > failing_since):
            return None
        if (entry := self.get(*place)) is None:
            return None
        del self._ages[place]
        self.put(*place, Counted(0, time_ms=entry.time_ms), is_new=False)
        return _decode(entry.row), age.raised

    def pinned_bytes(self) -> int:
        return 400 * len(self._ages)

    def flush(self) -> Flushed:
        while self._retracted:
            del self._ages[self._retracted.pop()]
        return super().flush()
