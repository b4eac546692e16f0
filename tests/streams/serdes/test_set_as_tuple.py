"""A set has no order, so a state's field that is declared as a tuple cannot hold one."""

from flowlog.streams.serdes.losses import losses


def test_a_set_that_would_come_back_as_a_tuple_is_a_loss():
    assert list(losses({"part": {0, 1}}, {"part": (0, 1)})) == [
        "state['part'] is {0, 1} and would be read back as (0, 1)"
    ]
