"""Whatever is interleaved and wherever it crashes, the tables come out the same.

Input is a list of words with times; actions are sent, held back from the commit, crashes at each
step of a commit, with and without the stores. Tables must equal what plain Python computes, and
what consumers see must be there once.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import flowlog as fl
from flowlog.streams.testing import CrashPoint, TestDriver

SIZE_MS, GRACE_MS = 10, 5


@dataclass
class Line:
    text: str
    at: int


@dataclass
class Total:
    letters: int = 0
    words: int = 0


class Words:
    """A count per word; totals per first letter and window; a count of the closed windows."""

    def __init__(self) -> None:
        self.app = app = fl.App("app")
        self.lines = app.topic("lines", value=Line, ts="at")

        @app.stream(self.lines)
        def words(line: Line) -> Iterator[str]:
            yield from line.text.split()

        self.counts = words.group_by(lambda w: w, name="by-word").count(name="counts")

        @app.table(
            words,
            by=lambda w: w[0],
            window=fl.tumbling(SIZE_MS, grace=GRACE_MS),
            emit="close",
            late="late",
        )
        def totals(total: Total, word: str) -> Total:
            total.letters += len(word)
            total.words += 1
            return total

        self.totals: fl.WindowedTable[str, Total] = totals
        self.closed = app.topic("closed", key=fl.Windowed[str], value=Total)
        totals.to(self.closed)
        self.by_size = totals.group_by(lambda total: total.words, name="by-size").count(
            name="windows-by-size"
        )


@dataclass(frozen=True)
class Send:
    line: Line


@dataclass(frozen=True)
class Crash:
    at: CrashPoint
    wipe: bool
    records: int | None


@dataclass(frozen=True)
class Commit:
    pass


lines = st.builds(
    Line,
    st.lists(st.sampled_from(["to", "be", "two", "bee", "or"]), max_size=4).map(" ".join),
    st.integers(0, 60),
)
crashes = st.builds(
    Crash,
    st.sampled_from(["now", "flushed", "committed"]),
    st.booleans(),
    st.none() | st.integers(0, 5),
)
actions = st.lists(st.one_of(st.builds(Send, lines), crashes, st.just(Commit())), max_size=25)


def run(example: Words, todo: list[Any], t: TestDriver) -> None:
    """Nothing is committed but by `Commit` and at the end."""
    with t.one_commit():
        for action in todo:
            if isinstance(action, Send):
                t.send(example.lines, action.line)
            elif isinstance(action, Commit):
                t.commit()
            else:
                t.crash(at=action.at)
                t.restart(wipe_state=action.wipe, records=action.records)


@settings(max_examples=settings.default.max_examples * 3 // 2, deadline=None)
@given(actions, st.sampled_from([1, 3]))
@pytest.mark.thorough
def test_tables_are_the_same_whatever_happens(todo: list[Any], partitions: int) -> None:
    example = Words()
    sent = [action.line for action in todo if isinstance(action, Send)]
    with example.app.test(partitions=partitions) as t:
        run(example, todo, t)
        counts = dict(t.table(example.counts).items())
        assert counts == Counter(word for line in sent for word in line.text.split())
        if partitions == 1:
            _check_windows(example, t, sent)


def _check_windows(example: Words, t: TestDriver, sent: list[Line]) -> None:
    """With one partition the order of records is known, and so is what is late."""
    expected: dict[tuple[str, int], Total] = {}
    late = 0
    stream_time = -1
    for line in sent:
        for word in line.text.split():
            stream_time = max(stream_time, line.at)
            start = line.at // SIZE_MS * SIZE_MS
            if start + SIZE_MS + GRACE_MS <= stream_time:
                late += 1
                continue
            total = expected.setdefault((word[0], start), Total())
            total.words += 1
            total.letters += len(word)
    found = {
        (letter, window.start): window.value
        for letter in "tbo"
        for window in t.windows(example.totals, letter)
    }
    assert found == expected
    closed = {
        key: total for key, total in expected.items() if key[1] + SIZE_MS + GRACE_MS <= stream_time
    }
    out = [((record.key.key, record.key.start), record.value) for record in t.read(example.closed)]
    assert len(out) == len(closed), "each closed window comes out once"
    assert dict(out) == closed, "with its final value"
    sizes = dict(t.table(example.by_size).items())
    assert sizes == Counter(total.words for total in closed.values())
    assert len(t.read_raw("late")) == late


def test_what_a_crash_left_in_a_changelog_never_counts() -> None:
    """The commit in the middle passes records of the first crash whose input comes only later."""
    example = Words()
    left_behind = Crash(at="flushed", wipe=False, records=1)
    wiped = Crash(at="now", wipe=True, records=None)
    with example.app.test() as t:
        run(example, [Send(Line("to be", 1)), left_behind, wiped], t)
        assert dict(t.table(example.counts).items()) == {"to": 1, "be": 1}
