"""One reset of an app runs at a time, and one that died does not block the next."""

from uuid import uuid4

import pytest

from flowlog.client.cluster import Cluster
from flowlog.client.errors import ClientError
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic, create_topic
from flowlog.streams.control.commands.reset import ResetPlan, apply_reset
from flowlog.streams.control.logs import reset_lock
from flowlog.streams.control.logs.control_log import ControlLog
from flowlog.streams.control.logs.reset_lock import ResetLock
from flowlog.streams.errors import StateError
from flowlog.streams.topology.graph.names import reset_topic
from flowlog.streams.transports.direct.transport import admin_of
from flowlog.streams.transports.kafka.admin import KafkaAdmin

pytestmark = pytest.mark.thorough


class Resets:
    def __init__(self, bootstrap, patch):
        self.cluster = Cluster(ClientSettings(bootstrap=bootstrap))
        self.app, self.patch = f"app-{uuid4().hex[:8]}", patch
        self.changelogs = (f"{self.app}-a-changelog", f"{self.app}-b-changelog")
        self.start_worker()
        patch.setattr(reset_lock, "RENEW_S", 0)
        patch.setattr(reset_lock, "POLL_S", 0)
        patch.setattr(reset_lock, "LEASE_S", 3_600)

    def start_worker(self):
        for topic in self.changelogs:
            create_topic(self.cluster, NewTopic(topic, 1, -1, {}))

    def run(self):
        apply_reset(admin_of(self.cluster), ResetPlan(self.app, self.changelogs, (), {}, (), ()))

    def lock(self):
        lock = ResetLock(admin_of(self.cluster), self.app, topics=self.changelogs, rewritten=())
        lock.wait_until_free()
        return lock

    def topics(self):
        return {name for name in self.cluster.topic_names() if name.startswith(self.app)}

    def after_next(self, module, name, action):
        """Something else happens when that function has been called once more."""
        function = getattr(module, name)

        def once(*arguments):
            self.patch.setattr(module, name, function)
            result = function(*arguments)
            action()
            return result

        self.patch.setattr(module, name, once)


@pytest.fixture
def resets(flowlog_broker, monkeypatch):
    return Resets(flowlog_broker.bootstrap, monkeypatch)


def refusal(action):
    with pytest.raises(StateError) as caught:
        action()
    return caught.value.code


def test_a_reset_is_refused_untouched_while_another_one_runs(resets):
    first = resets.lock()
    first.take()
    resets.after_next(reset_lock, "read_attempts", first.keep)
    assert refusal(resets.run) == "RESET_RUNS"
    assert resets.topics() >= set(resets.changelogs)
    first.keep()


def test_of_two_resets_that_begin_at_the_same_moment_one_wins(resets):
    first, second = resets.lock(), resets.lock()
    resets.after_next(reset_lock, "read_attempts", first.take)
    assert refusal(second.take) == "RESET_RUNS"
    first.keep()


def test_a_reset_takes_over_from_one_that_died(resets):
    resets.lock().take()
    resets.patch.setattr(reset_lock, "LEASE_S", 0)
    resets.run()
    assert resets.topics() == set()


def test_a_paused_reset_does_not_delete_what_workers_wrote_after_the_next_one(resets):
    resets.patch.setattr(reset_lock, "LEASE_S", 0)
    resets.after_next(KafkaAdmin, "delete_topic", lambda: (resets.run(), resets.start_worker()))
    assert refusal(resets.run) == "RESET_RUNS"
    assert resets.topics() == set(resets.changelogs)


@pytest.mark.parametrize("error", [ClientError("no", code="TIMED_OUT"), KeyboardInterrupt()])
def test_a_reset_that_failed_is_run_again_without_waiting(resets, error):
    def fail():
        raise error

    resets.after_next(KafkaAdmin, "delete_topic", fail)
    with pytest.raises(type(error)):
        resets.run()
    assert resets.topics() == {resets.changelogs[1], reset_topic(resets.app)}
    resets.run()
    assert resets.topics() == set()


def test_an_unfinished_reset_of_the_second_release_is_run_again(resets):
    log = ControlLog(admin_of(resets.cluster), reset_topic(resets.app), dict)
    log.append({"topics": [], "rewritten": []})
    resets.run()
    assert resets.topics() == set()
