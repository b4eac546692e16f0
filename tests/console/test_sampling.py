"""The hour of history, and when the sampler runs."""

import threading

import pytest

from flowlog.client.errors import ClientError
from flowlog.client.lag.unread import Unread
from flowlog.client.records import OutgoingRecord
from flowlog.console import catalog, sample, sampler
from flowlog.console.catalog import CatalogCache
from flowlog.console.history import KEPT_MS, History
from flowlog.console.sample import Lag
from flowlog.console.sampler import Sampler
from tests.console.world import commit, write
from tests.waiting import wait_until

A, B = ("lag", "a"), ("lag", "b")


def test_series_line_up_with_the_times_and_have_gaps():
    history = History()
    for at_ms, values in enumerate([{A: 1}, {A: None, B: 5}, {}, {A: 2}]):
        history.add(at_ms, values)
    assert history.values(A) == [1, None, None, 2]
    assert history.values(B) == [None, 5, None, None]
    assert history.values(A, last=2) == [None, 2]
    assert history.values(("lag", "other")) == [None] * 4


def test_only_an_hour_is_kept_and_a_deleted_group_is_forgotten():
    history = History()
    history.add(0, {A: 1, B: 1})
    history.add(10, {A: 2})
    history.add(KEPT_MS + 5, {A: 3})
    assert (history.times(), history.values(A)) == ([10, KEPT_MS + 5], [2, 3])
    assert B not in history._series


def test_times_do_not_go_back_with_the_clock():
    history = History()
    history.add(10, {})
    history.add(5, {})
    assert history.times() == [10, 10]


@pytest.mark.parametrize(
    ("waits", "expected"),
    [
        pytest.param([(0, 0.0), (3, 7.0), (1, 2.0)], (4, 7.0, False), id="the longest wait"),
        pytest.param([(0, 0.0), (3, None)], (3, None, False), id="unknown is not zero"),
        pytest.param([(1, 2.0), (3, None)], (4, 2.0, True), id="partly known"),
        pytest.param([(0, 0.0)], (0, 0.0, False), id="caught up"),
    ],
)
def test_the_lag_of_several_partitions(waits, expected):
    assert Lag.of([Unread(count, waited_s, False, 9) for count, waited_s in waits]) == Lag(
        *expected
    )


@pytest.fixture
def watching(cluster):
    closing = threading.Event()
    watcher = Sampler(CatalogCache(cluster.settings), closing)
    yield watcher
    closing.set()
    watcher.wait_closed()


@pytest.mark.e2e
def test_the_sampler_runs_only_while_someone_has_looked_lately(watching, monkeypatch):
    assert watching._thread is None
    monkeypatch.setattr(sampler, "FIRST_RATE_S", 0.01)
    first = watching.latest()
    with monkeypatch.context() as patch:
        patch.setattr(sampler, "IDLE_S", 0)
        wait_until(lambda: watching._thread is None, what="stopped")
    assert watching.latest().at_ms > first.at_ms


@pytest.mark.e2e
def test_groups_that_cannot_be_listed_are_an_error_and_not_an_empty_list(watching, monkeypatch):
    def refuse(_cluster):
        raise ClientError("cannot list groups", code="NOT_ALLOWED")

    monkeypatch.setattr(sample, "list_groups", refuse)
    taken = watching.latest()
    assert [(one.problem, one.subject) for one in taken.problems] == [("unreadable", "groups")]
    with pytest.raises(ClientError, match="cannot list groups"):
        taken.read_groups()


@pytest.mark.e2e
def test_a_sample_that_hangs_makes_the_last_one_late(watching, monkeypatch):
    monkeypatch.setattr(sampler, "FIRST_RATE_S", 0.2)
    watching.latest()
    answer = threading.Event()
    monkeypatch.setattr(sample, "list_groups", lambda _cluster: answer.wait() and ())
    monkeypatch.setattr(sampler, "LATE_S", -watching.latest().catalog.interval_s)
    try:
        wait_until(lambda: watching.late_s() > 0, what="late")
    finally:
        answer.set()
    wait_until(lambda: watching.late_s() == 0, what="on time")


@pytest.mark.e2e
def test_a_sample_asks_for_all_metadata_once(cluster, flowlog_topic, monkeypatch):
    topic = flowlog_topic()
    write(cluster, topic, OutgoingRecord(None, b"unread"))
    commit(cluster, topic, topic, 0)
    monkeypatch.setattr(catalog, "INTERVAL_MIN_S", 3600)
    monkeypatch.setattr(catalog, "INTERVAL_MAX_S", 3600)
    shared = CatalogCache(cluster.settings)
    read = shared.read()
    assert sample.take_sample(shared, read, None).groups[topic].lag().lag == 1
    assert shared.recent() is read


@pytest.mark.e2e
def test_a_denied_look_at_the_quorum_is_not_repeated_with_each_sample(cluster, monkeypatch):
    asked = []

    def deny(*_):
        asked.append(True)
        raise ClientError("denied", code="NOT_ALLOWED")

    monkeypatch.setattr(sample.ClusterAdmin, "describe", deny)
    read, taken = CatalogCache(cluster.settings).read(), None
    for _ in range(3):
        taken = sample.take_sample(cluster, read, taken)
    assert len(asked) == 1
    taken.quorum_due_s -= sample.DENIED_PAUSE_S
    sample.take_sample(cluster, read, taken)
    assert len(asked) == 2
