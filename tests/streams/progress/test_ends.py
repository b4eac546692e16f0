"""What the end offsets of a partition say about when its records were written."""

from math import inf

from hypothesis import given
from hypothesis import strategies as st

from flowlog.streams.progress import ends as ends_module
from flowlog.streams.progress.ends import EndOffsets
from flowlog.streams.progress.producers import Producers


@given(st.lists(st.tuples(st.integers(0, 2), st.booleans()), min_size=1, max_size=40))
def test_no_answer_claims_more_than_happened(steps):
    """Each second some records are written, and sometimes the leader is asked half a second later."""
    ends, written_s = EndOffsets(), []
    for now_s, (count, asks) in enumerate(steps):
        written_s += [now_s] * count
        if asks:
            ends.note(len(written_s), now_s + 0.6, now_s + 0.5)
        for offset, at_s in enumerate(written_s):
            assert ends.complete_s(offset) < at_s <= ends.written_s(offset)
        if asks:
            assert ends.complete_s(len(written_s)) == now_s + 0.5
            assert ends.end_at(now_s + 0.6) == len(written_s)


def test_a_silence_counts_only_up_to_the_last_answer_of_the_leader():
    ends = EndOffsets()
    ends.note(5, 1.0)
    ends.note(5, 60.0)
    assert Producers().silence_s(ends) == -inf
    ends.note(5, 61.0, 4.0)
    assert Producers().silence_s(ends) == 3.0
    ends.note(6, 62.0, 61.5)
    assert Producers().silence_s(ends) < 0


def test_an_old_answer_changes_nothing_but_a_truncation_does():
    ends = EndOffsets()
    ends.note(9, 2.0, 1.9)
    ends.note(5, 2.1, 1.0)
    assert (ends.last_offset, ends.complete_s(5)) == (9, -inf)
    ends.note(5, 3.1, 3.0)
    assert (ends.last_offset, ends.complete_s(5)) == (5, 3.0)


def test_on_a_long_backlog_the_answers_get_more_cautious(monkeypatch):
    monkeypatch.setattr(ends_module, "ENDS_MAX", 10)
    ends = EndOffsets()
    for offset in range(1, 100):
        ends.note(offset, offset, offset)
    assert len({ends.complete_s(offset) for offset in range(1, 100)}) <= 10
    assert all(ends.complete_s(n) <= n < ends.written_s(n) for n in range(1, 100))
    assert ends.complete_s(99) == 99
