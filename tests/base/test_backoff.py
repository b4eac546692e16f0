from flowlog.base.backoff import Backoff


def test_pauses_double_up_to_the_longest():
    backoff = Backoff(0.5, 3)
    assert [backoff.pause(count) for count in (1, 2, 3, 4, 10**9)] == [0.5, 1, 2, 3, 3]
    assert [backoff.after(pause) for pause in (0, 0.5, 1, 2, 3)] == [0.5, 1, 2, 3, 3]
