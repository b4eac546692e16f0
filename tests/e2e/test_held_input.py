"""Workers on a real broker whose clock jumps by months: holds, gaps, and the hints for both."""

import re
import shlex
from contextlib import suppress
from functools import partial

import pytest

import flowlog as fl
from flowlog.cli.main import main
from flowlog.client.cluster import Cluster
from flowlog.client.offsets import Partition
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic
from flowlog.errors import FlowlogError
from flowlog.streams.transports.direct.transport import admin_of
from tests.broker.maintenance.test_housekeeping import MovedClock
from tests.e2e.input_gaps import Sums, check_gap_while_running, check_idle_transactional_input
from tests.e2e.running_worker import RunningWorker, producing, read_committed
from tests.e2e.transports import on_both_transports
from tests.streams.simulation.absence import MONTH_S, PRODUCERS_TOPICS, Trade, answer_in, shop
from tests.waiting import wait_until

pytestmark = pytest.mark.thorough

QUICK_CLEANING = {
    "connections.max.idle.ms": "-1",
    "log.retention.check.interval.ms": "50",
    "log.cleaner.backoff.ms": "50",
    "offsets.retention.check.interval.ms": "50",
    "offsets.topic.num.partitions": "1",
    "transaction.state.log.num.partitions": "1",
}


class Site:
    """A broker with its built-in retention, and the shop's input in it."""

    def __init__(self, bootstrap, clock, folder):
        self.bootstrap, self._clock, self._folder = bootstrap, clock, folder
        self.admin = admin_of(Cluster(ClientSettings(bootstrap)))
        for name in *PRODUCERS_TOPICS, "stock", "unread":
            policy = {"cleanup.policy": "compact"} if name == "stock" else {}
            self.admin.create_topic(NewTopic(name, 2, settings=policy))
        self._records = []
        self.trade = Trade(0, lambda *record: self._records.append(record))

    def sell(self):
        self.trade.go_on()
        with producing(self.bootstrap) as producer:
            for topic, key, value, time_ms in self._records:
                producer.produce(topic, value, key, timestamp=time_ms)
        self._records.clear()

    def start_of(self, topic):
        ranges = self.admin.offset_ranges(self.admin.partitions([topic]))
        return sum(held.start for held in ranges.values())

    def pass_month(self):
        """It ends when the retention has emptied a topic that no app reads."""
        self.admin.append("unread", [(None, b"", 1, None, None)])
        [end] = self.admin.end_offsets([Partition("unread", 0)]).values()
        self._clock.later_ms += MONTH_S * 1000
        wait_until(lambda: self.start_of("unread") == end, what="expired")

    def worker(self):
        return RunningWorker(shop(), self.bootstrap, self._folder)

    def reach_batch_answer(self):
        read = partial(read_committed, self.bootstrap)
        with self.worker() as running:
            running.wait_until(lambda: answer_in(read) == self.trade.batch_answer(), "caught up")

    def command(self, line):
        return main(["-b", self.bootstrap, *shlex.split(line)[1:]])


@pytest.fixture
def site(monkeypatch, tmp_path):
    clock = MovedClock()
    monkeypatch.setattr("flowlog.broker.server.SystemClock", lambda: clock)
    with fl.Broker(properties=QUICK_CLEANING) as broker:
        site = Site(broker.bootstrap, clock, tmp_path)
        site.sell()
        site.reach_batch_answer()
        yield site


@on_both_transports()
def test_an_app_that_is_stopped_for_months_ends_with_the_batch_answer(site):
    for _ in range(3):
        site.sell()
        site.pass_month()
    site.reach_batch_answer()
    wait_until(lambda: site.start_of("orders") > 0, what="expired what was read")


def test_the_command_that_the_doctor_shows_releases_the_hold(site, capsys):
    def doctor():
        capsys.readouterr()
        site.command("flowlog doctor")
        return capsys.readouterr().out

    site.sell()
    assert "holds unread records" not in doctor()
    site.pass_month()
    assert "shop holds unread records of orders beyond the retention" in (report := doctor())
    assert site.command(re.search("flowlog groups delete shop", report)[0] + " --yes") == 0
    wait_until(lambda: site.start_of("orders") == 16, what="released")
    assert "holds unread records" not in doctor()


def test_after_a_released_hold_the_worker_stops_until_its_hint_is_followed(site, capsys):
    site.sell()
    site.admin.set_held_topics("shop", ["stock"])
    site.pass_month()
    wait_until(lambda: site.start_of("orders") == 16, what="expired")
    running = site.worker()
    with suppress(FlowlogError), running:
        running.wait_until(lambda: False, "stopped")
    running.thread.join()
    assert running.error.code == "INPUT_MISSING"
    assert site.command(running.error.try_command) == 0
    assert "accepted that the results lack offsets" in capsys.readouterr().err
    with site.worker() as running:
        stock = site.trade.batch_answer()["stock"]
        running.wait_until(lambda: running.table("stock") == stock, "went on")
    assert "orders" in site.admin.held_topics("shop")


def test_a_reset_warns_of_the_records_that_it_releases(site, capsys, tmp_path):
    site.sell()
    site.pass_month()
    assert site.command(f"flowlog app reset shop --state-dir {tmp_path} --yes") == 0
    assert "first run flowlog topics alter orders -s retention.ms=-1" in capsys.readouterr().err
    assert site.admin.held_topics("shop") == set()


@on_both_transports()
def test_a_gap_stops_a_running_worker(flowlog_broker, tmp_path):
    check_gap_while_running(Sums(flowlog_broker.bootstrap, tmp_path))


@on_both_transports()
def test_an_idle_input_of_transactions_may_expire(flowlog_broker, tmp_path):
    check_idle_transactional_input(Sums(flowlog_broker.bootstrap, tmp_path))
