"""When a gap in a table's topic counts as lost deletes."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

import flowlog as fl
from flowlog.client.settings import ClientSettings
from flowlog.streams.control.watches.compaction import CompactionWatch
from flowlog.streams.losses import noted_losses
from flowlog.streams.topology.passes.input_routers import with_placement
from flowlog.streams.topology.placement import Placement

NOW_MS, KEPT_S = 10**12, 100


class Watched:
    """A watch, and the cluster that it asks."""

    settings = ClientSettings()

    def __init__(self, *, waited_s=0.0, is_compacted=True, policy="compact", is_routed=False):
        app = fl.App("app")
        app.table(app.topic("users", value=str))
        topology = with_placement(app.topology(), Placement(1, 2)) if is_routed else app.topology()
        self.now_s, self.asked_count = 0.0, 0
        self.clock = SimpleNamespace(now_ms=lambda: NOW_MS, monotonic_s=lambda: self.now_s)
        self.waited_s = lambda *_: waited_s
        self.is_compacted = lambda *_: is_compacted
        self._policy = policy
        self._watch = CompactionWatch(self, topology)

    def topic_settings(self, topic):
        self.asked_count += 1
        return {"cleanup.policy": self._policy, "delete.retention.ms": str(KEPT_S * 1000)}

    def reports(self, *, expected=5, found=9, behind_s=0.0, timestamp_ms=1):
        before = noted_losses()
        message = SimpleNamespace(offset=lambda: found, timestamp=lambda: (1, timestamp_ms))
        self._watch.check("users", 0, expected, [message], behind_s=behind_s)
        return noted_losses() - before == {"deletes": 1}


@pytest.mark.parametrize(
    ("cluster", "gap", "is_loss"),
    [
        pytest.param({"waited_s": 101}, {}, True, id="lag from before the task started"),
        pytest.param({"waited_s": None}, {"behind_s": 101}, True, id="lag on another broker"),
        pytest.param({}, {"behind_s": 101, "timestamp_ms": NOW_MS}, True, id="only new rows left"),
        pytest.param({"waited_s": 99}, {"behind_s": 99}, False, id="old timestamps, short lag"),
        pytest.param({"waited_s": 101, "is_compacted": False}, {}, False, id="markers"),
        pytest.param({"waited_s": 101, "policy": "delete"}, {}, False, id="no compaction"),
        pytest.param({"waited_s": 101}, {"found": 5}, False, id="no gap"),
        pytest.param({"waited_s": 101}, {"expected": 0}, False, id="no rows yet"),
        pytest.param({"waited_s": 101, "is_routed": True}, {}, False, id="a router's first load"),
        pytest.param({"is_routed": True}, {"behind_s": 101}, True, id="a router that lags"),
    ],
)
def test_deletes_are_lost_only_to_compaction_behind_a_long_lag(cluster, gap, is_loss):
    assert Watched(**cluster).reports(**gap) == is_loss


def test_an_app_that_keeps_up_asks_nothing():
    watched = Watched()
    assert not watched.reports(timestamp_ms=NOW_MS)
    assert watched.asked_count == 0


def test_the_cluster_is_asked_again_only_when_the_lag_could_be_too_long():
    watched = Watched(waited_s=40)
    for watched.now_s in 0, 59:
        assert not watched.reports()
    assert watched.asked_count == 1
    watched.now_s = 61
    assert watched.reports(behind_s=101)
    watched.now_s = 70
    assert not watched.reports(behind_s=110), "it was just reported"
