"""Which results of a topic's writers a reader has, by their commits."""

from math import inf

from flowlog.streams.progress.watermarks import EVERYTHING
from flowlog.streams.progress.writer_commits import COMMITS_MAX, InFlight, WriterCommits


def test_a_reader_has_the_results_of_the_commits_before_its_last_complete_fetch():
    commits = WriterCommits(range(2))
    commits.note(0, 1.0, 0.9, None)
    assert commits.complete_s(5.0) == -inf, "nothing is known of the other writer"
    commits.note(1, 2.0, 1.9, None)
    commits.note(0, 3.0, 2.9, None)
    assert [commits.complete_s(at_s) for at_s in (2.0, 2.5, 3.5)] == [-inf, 0.9, 1.9]
    assert commits.complete_s(3.5, writers=0b01) == 2.9


def test_a_writer_without_input_gets_further_without_a_commit():
    commits = WriterCommits([0])
    for complete_s in 0.9, 50.0:
        commits.note(0, 1.0, complete_s, None)
        assert commits.complete_s(1.5) == complete_s


def test_writers_in_flight_say_how_early_their_next_records_are_if_they_know():
    commits = WriterCommits(range(4))
    for number, (complete_s, next_ms) in enumerate([(9, 1), (2, 700), (3, 500), (4, None)]):
        commits.note(number, 1.0, complete_s, next_ms)
    assert commits.in_flight(2.0, 5.0) == InFlight(0b1110, 0b1000, 500)
    assert commits.in_flight(2.0, 2.0) == InFlight(0, 0, EVERYTHING)


def test_a_reader_that_lags_far_is_never_told_too_much():
    commits = WriterCommits([0])
    for at_s in range(10 * COMMITS_MAX):
        commits.note(0, at_s, at_s, None)
    assert all(commits.complete_s(at_s + 0.5) <= at_s for at_s in range(10 * COMMITS_MAX))
    assert commits.complete_s(inf) == 10 * COMMITS_MAX - 1
