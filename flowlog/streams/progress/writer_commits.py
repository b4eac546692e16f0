"""Tracks up to what moment the tasks that write a repartition topic have committed their input.

A reader needs that to order records by time, beside the writers' watermarks.

Watermarks cannot tell that: a writer that sends none may have no input, or may be slow, frozen or dead. Its
committed offsets and the end offsets of its input tell the two apart, and hold whatever the workers do.
The readers on one worker share this object, and `UpstreamWatch` keeps it current.

Two moments belong together. A writer is *complete* up to a moment if it has committed the results of
all that was written to the app's input before then, through any number of repartition topics. A
reader has those results once it has *received* all that was in its partition after that commit.

Time passes an idle writer only up to the moment at which it is *passable*. That is earlier by the delay
of its silent partitions, and waits for the app's own steps if they write its input. Order waits for neither.
"""

from __future__ import annotations

from collections.abc import Iterable
from math import inf
from typing import Final, NamedTuple

from msgspec import Struct

from .watermarks import EVERYTHING, numbers_in

COMMITS_MAX: Final = 64
"""Of one writer. Beyond this, every other one of the older half is dropped."""


class _Commit(Struct, gc=False):
    """One commit of a writer.

    since_s: its records were in the topic by this time. next_ms: see `WriterCommits.note`.
    """

    since_s: float
    complete_s: float
    next_ms: int | None
    passable_s: float


_NO_COMMIT: Final = _Commit(-inf, -inf, None, -inf)


class InFlight(NamedTuple):
    """The writers that may still have records for a reader, a bit for each.

    unknown: those of them whose watermarks alone say how early these records may be.
    next_ms: the records of the others are not earlier than this.
    """

    writers: int
    unknown: int
    next_ms: int


class WriterCommits:
    """The recent commits of each writer of one topic. A reader that lags needs the older ones."""

    def __init__(self, numbers: Iterable[int]) -> None:
        """A topic without writers is always complete."""
        self._commits = {number: [_NO_COMMIT] for number in numbers}
        self._all = sum(1 << number for number in self._commits)
        self.taken_s = -inf
        """This worker's writers have taken no input that was written after this time."""
        self.has_remote = True
        """Whether some writers are on other workers, or nowhere."""
        self._complete: dict[tuple[float, int], float] = {}
        self._passable: dict[tuple[float, int], float] = {}
        self._in_flight: dict[tuple[float, float], InFlight] = {}
        """The answers since the last change. Readers that share a fetch ask the same."""

    @property
    def written_s(self) -> float:
        """All records in the topic come from input that was written by this time."""
        return inf if self.has_remote else self.taken_s

    def note(
        self,
        number: int,
        since_s: float,
        complete_s: float,
        next_ms: int | None,
        passable_s: float = inf,
    ) -> None:
        """Note that a writer is complete up to `complete_s`, by its commit of `since_s`.

        `next_ms`: the event time of its first input after that commit, if that is known.
        """
        commits = self._commits[number]
        commit = _Commit(since_s, complete_s, next_ms, min(passable_s, complete_s))
        if commits[-1].since_s == since_s:
            commits[-1] = commit
        else:
            if len(commits) >= COMMITS_MAX:
                del commits[1 : COMMITS_MAX // 2 : 2]
            commits.append(commit)
        self._forget_answers()

    def forget(self) -> None:
        """Drop all known commits, because what counts as the end of the input has changed."""
        for commits in self._commits.values():
            del commits[1:]
        self._forget_answers()

    def _forget_answers(self) -> None:
        self._complete.clear()
        self._passable.clear()
        self._in_flight.clear()

    def complete_s(self, received_s: float, writers: int = -1) -> float:
        """The moment up to which a reader has the results of these writers, or of all."""
        key = received_s, writers & self._all
        if key not in self._complete:
            times = (self._received(number, received_s).complete_s for number in numbers_in(key[1]))
            self._complete[key] = min(times, default=inf)
        return self._complete[key]

    def passable_s(self, received_s: float, writers: int = -1) -> float:
        """The moment up to which a reader's time may pass these writers, or all."""
        key = received_s, writers & self._all
        if key not in self._passable:
            commits = (self._received(number, received_s) for number in numbers_in(key[1]))
            self._passable[key] = min((commit.passable_s for commit in commits), default=inf)
        return self._passable[key]

    def in_flight(self, received_s: float, written_s: float) -> InFlight:
        """What a reader may lack of the results of the input that was written before a moment."""
        key = received_s, written_s
        if key not in self._in_flight:
            writers = 0
            unknown = 0
            next_ms = EVERYTHING
            for number in self._commits:
                commit = self._received(number, received_s)
                if commit.complete_s < written_s:
                    writers |= 1 << number
                    if commit.next_ms is None:
                        unknown |= 1 << number
                    elif commit.next_ms < next_ms:
                        next_ms = commit.next_ms
            self._in_flight[key] = InFlight(writers, unknown, next_ms)
        return self._in_flight[key]

    def _received(self, number: int, received_s: float) -> _Commit:
        for commit in reversed(self._commits[number]):
            if commit.since_s < received_s:
                return commit
        return _NO_COMMIT
