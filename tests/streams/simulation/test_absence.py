"""An app that is stopped for months ends with the batch answer, or says that it cannot."""

from contextlib import closing

import pytest

from flowlog.streams.control.checks import topics
from flowlog.streams.control.resources.input_holds import release_topics
from flowlog.streams.control.watches.gaps import GapWatch
from flowlog.streams.runtime import membership
from flowlog.testing.workers import WorkerSimulation
from tests.negative_controls import expect_shown
from tests.streams.simulation.absence import MONTH_S, PRODUCERS_TOPICS, Trade, answer_in, shop
from tests.streams.simulation.test_switches import refused

BUILT_IN = {"cleanup.policy": "delete", "retention.ms": str(7 * 86_400_000)}


class Absence(WorkerSimulation):
    """The shop on a cluster with the brokers' built-in retention, where orders come in transactions."""

    def __init__(self, seed):
        super().__init__(shop(), seed)
        self.cluster.defaults, self.cluster.trims = BUILT_IN, True
        for name in PRODUCERS_TOPICS:
            self.cluster.create_topic(name, 2)
        self.trade = Trade(seed, self._produce)

    def _produce(self, topic, key, value, time_ms):
        write = self.write_in_transaction if topic == "orders" else self.write
        write(topic, (key, value, time_ms, None, None))

    def work(self):
        self.trade.go_on()
        self.run_for(4)  # The transactions end.
        self.cluster.clean_topics()
        self.start_workers(2)
        self.disturb(2, 2)
        self.settle()

    def stay_away(self, month_count):
        self.stop_workers()
        self.run_for(6)
        for _ in range(month_count):
            self.trade.go_on()
            self.run_for(4)
            self.cluster.clock.advance(MONTH_S)
            self.cluster.clean_topics()

    def differences(self):
        found, wanted = answer_in(self.cluster.read), self.trade.batch_answer()
        return {name: (found[name], wanted[name]) for name in wanted if found[name] != wanted[name]}


def live_through(seed):
    with closing(Absence(seed)) as story:
        story.work()
        for _ in range(2):
            story.stay_away(story.random.randint(2, 4))
            story.work()
        story.stay_away(0)
        story.cluster.clock.advance(MONTH_S)
        story.cluster.clean_topics()
        assert not story.cluster.read("orders"), "what the app has read expires as ever"
        story.start_workers(1)
        story.settle()
        return story.differences()


@pytest.mark.parametrize("seed", range(6))
@pytest.mark.thorough
def test_an_app_that_is_stopped_for_months_ends_with_the_batch_answer(seed):
    assert live_through(seed) == {}


def test_the_worker_stops_if_the_hold_was_released_meanwhile():
    with closing(Absence(0)) as story:
        story.work()
        release_topics(story.admin, "shop")
        story.stay_away(2)
        with refused("INPUT_MISSING", "of orders-0.* were deleted before shop read them"):
            story.work()


@pytest.mark.thorough
@pytest.mark.parametrize("bug", ["no hold", "tables expire"])
def test_the_story_shows_a_planted_bug(bug, monkeypatch):
    if bug == "no hold":
        monkeypatch.setattr(membership, "hold_topics", lambda *_: None)
        monkeypatch.setattr(GapWatch, "check", lambda *_: None)
        monkeypatch.setattr("flowlog.streams.control.checks.input_gaps.find_gaps", lambda *_: [])
    else:
        monkeypatch.setattr(topics, "keep_table_rows", lambda *_: None)
    differences = live_through(0)
    expect_shown("revenue" in differences, differences)
