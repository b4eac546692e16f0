"""A leader's outage is no silence of its producers, even if it begins before the first answer."""

from math import inf

import pytest

from flowlog.streams.progress.failover import Failover, LeaderView


def writable_s(*, confirmed_s, failed_s):
    """Follow a leader from second 100 to second 107, in which it does not answer again."""
    view = LeaderView(0, 2, confirmed_s, -inf, -inf)
    failover = Failover(view, wait_s=90)
    for now_s in range(100, 108):
        view = LeaderView(0, 2, confirmed_s, failed_s if now_s >= failed_s else -inf, -inf)
        failover.note_outage(view, now_s)
        failover.note(view, now_s)
    return failover.writable_s


@pytest.mark.parametrize("confirmed_s", [100, -inf], ids=["answered", "never answered"])
def test_the_producers_get_as_long_to_reconnect_as_the_outage_has_lasted(confirmed_s):
    assert writable_s(confirmed_s=confirmed_s, failed_s=101) == 114


@pytest.mark.parametrize("confirmed_s", [100, -inf], ids=["answered", "never answered"])
@pytest.mark.parametrize("failed_s", [-inf, 50], ids=["no error", "earlier error"])
def test_a_gap_without_a_new_error_is_no_outage(confirmed_s, failed_s):
    assert writable_s(confirmed_s=confirmed_s, failed_s=failed_s) == -inf
