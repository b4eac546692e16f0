"""The rounds of `caught_up`, on a cluster whose offsets the test sets."""

from collections import Counter
from math import inf
from unittest.mock import Mock

import pytest

import flowlog as fl
from flowlog.streams.connection import catching_up
from flowlog.streams.connection.catching_up import CatchUp
from flowlog.streams.runtime.memory.lockstep import LockstepWorker


class Rounds:
    """A task commits only once the wait asks for it. `on_commit` gets the topic that it reads."""

    def __init__(self, monkeypatch):
        self.ends, self.committed = Counter(), Counter()
        self._monkeypatch = monkeypatch

    def run(self, app, on_commit, **options):
        def commit(ends, _gaps):
            for part, end in ends.items():
                self.committed[part.topic] = end
                on_commit(part.topic)
            return ""

        admin = Mock(wraps=LockstepWorker(app.topology(), partitions=1, now_ms=0).admin)
        admin.end_offsets = lambda parts: {part: self.ends[part.topic] for part in parts}
        self._monkeypatch.setattr(catching_up, "admin_of", lambda _: admin)
        wait = CatchUp(Mock(topology=app.topology()), Mock(), inf, sinks=False, **options)
        wait._uncommitted, wait._unwritten_table = commit, lambda: ""
        wait.run()


@pytest.fixture
def rounds(monkeypatch):
    return Rounds(monkeypatch)


def test_it_follows_the_results_of_windows_that_close_while_no_input_grows(rounds, monkeypatch):
    app = fl.App("shop")
    closed = app.topic("views", value=int).count(
        name="closed", window=fl.tumbling("1m"), emit="close"
    )
    closed.group_by(lambda count: "all", name="all").count(name="seen")
    [results] = set(app.topology().source_topics()) - {"views"}

    def close_window(*_):
        rounds.ends[results] = 1
        return set()

    monkeypatch.setattr(CatchUp, "_let_time_settle", close_window)
    rounds.run(app, lambda _: None)
    assert rounds.committed == {results: 1}


@pytest.mark.parametrize(("follows_loops", "offset"), [(True, 5), (False, 1)])
def test_it_can_leave_a_loop_that_keeps_growing(rounds, follows_loops, offset):
    def grow(topic):
        rounds.ends[topic] = min(5, rounds.ends[topic] + 1)

    app = fl.App("shop")
    numbers = app.topic("numbers", value=int)
    numbers.filter(lambda number: number > 0).to(numbers)
    grow("numbers")
    rounds.run(app, grow, follows_loops=follows_loops)
    assert rounds.committed == {"numbers": offset}
