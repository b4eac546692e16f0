"""An aggregate that has lost its offsets and state decides nothing twice."""

from dataclasses import dataclass
from uuid import UUID

import pytest

import flowlog as fl
from flowlog.streams.errors import StateError
from flowlog.streams.partitioner import partition_of


@dataclass
class Add:
    amount: int


@dataclass
class Added:
    amount: int


@pytest.fixture
def app():
    return fl.App("app")


@pytest.fixture
def sums(app):
    sums = app.aggregate("sums", state=int, remember="1h")

    @sums.command
    def add(total: int, command: Add) -> Added:
        if total + command.amount < 0:
            raise fl.Reject("negative")
        return Added(command.amount)

    @sums.event
    def added(total: int, event: Added) -> int:
        return total + event.amount

    return sums


def reset(t):
    t.crash()
    worker = t._worker
    worker.cluster.group("app").offsets.clear()
    for topic in worker.topology.internal_topics:
        worker.cluster.create_topic(topic.name, len(worker.logs(topic.name)))
    t.restart(wipe_state=True)


def test_commands_of_another_partitioner_do_not_stop_the_app(app, sums, caplog):
    with app.test(partitions=4) as t:
        for key in "abcdefgh":
            t.execute(sums, key, Add(1))
        for key in "abcdefgh":
            t.send(sums.commands, Add(1), key=key, partition=0)
        assert [t.state(sums, key) for key in "abcdefgh"] == [2] * 8
    assert "partitioner" not in caplog.text


@pytest.mark.parametrize("are_copies_kept", [True, False])
def test_a_forwarded_command_is_decided_once(app, sums, are_copies_kept):
    with app.test(partitions=2) as t:
        t.execute(sums, "a", Add(1))
        [first] = t.read(sums.commands)
        own, other = first.partition, 1 - first.partition
        for amount in 2, 4, -100:
            t.send(sums.commands, Add(amount), key="a", partition=other)
        t.execute(sums, "a", Add(100))
        for _ in range(2):
            if not are_copies_kept:
                log = t._worker.logs(sums.commands.name)[own]
                log.start_offset = log.end_offset
            reset(t)
            assert t.state(sums, "a") == 107
        t.send(sums.commands, Add(8), key="a", partition=other)
        assert t.state(sums, "a") == 115


def test_no_command_is_decided_twice_after_the_clock_of_the_broker_went_back(app, sums):
    with app.test() as t:
        now_ms = t._worker.cluster.clock.now_ms()
        for amount, ahead_ms in (1, 0), (-2, 5_000), (4, 1_000):
            t.send(sums.commands, Add(amount), key="a", timestamp=now_ms + ahead_ms)
        reset(t)
        assert t.state(sums, "a") == 5


def test_an_id_that_was_used_again_after_its_time_is_remembered(app, sums):
    with app.test() as t:
        t.execute(sums, "a", Add(1), id="x")
        t.advance("2h")
        t.execute(sums, "a", Add(1))
        second = t.execute(sums, "a", Add(5), id="x")
        reset(t)
        t.execute(sums, "a", Add(1))
        assert t.execute(sums, "a", Add(5), id="x") == fl.Outcome(second.events, 3, 7, True)


def test_the_same_rejection_under_an_expired_id_is_remembered(app, sums):
    with app.test() as t:
        for _ in range(2):
            t.advance("2h")
            t.send(sums.commands, Add(-1), key="a")
            with pytest.raises(fl.Reject):
                t.execute(sums, "a", Add(-1), id="x")
        reset(t)
        t.execute(sums, "a", Add(5))
        with pytest.raises(fl.Reject):
            t.execute(sums, "a", Add(-1), id="x")


def test_an_outcome_is_kept_until_its_command_is_gone(app, sums):
    """Only the outcome says that a command was rejected. Retention removes whole segments."""
    commands, outcomes = sums.commands.config, app.topics["app-sums-outcomes"].config
    segment_ms = int(commands.get("segment.ms", 7 * 86_400_000))
    assert int(outcomes["retention.ms"]) > int(commands["retention.ms"]) + segment_ms


def test_a_forwarded_command_is_decided_once_if_the_brokers_clock_went_back(app, sums):
    other = 1 - partition_of(b"a", 2)
    with app.test(partitions=2) as t:
        for amount, time_ms in (1, 2_000), (2, 1_000):
            t.send(sums.commands, Add(amount), key="a", partition=other, timestamp=time_ms)
        for _ in range(2):
            reset(t)
            assert t.state(sums, "a") == 3


def test_a_copy_from_a_topic_that_was_created_anew_is_not_taken_for_an_old_one(app, sums):
    own = partition_of(b"a", 2)

    def send_copy(offset, time_ms):
        headers = [("flowlog.copy-of", b"%d %d %d" % (1 - own, offset, time_ms))]
        t.send(sums.commands, Add(1), key="a", headers=headers)

    with app.test(partitions=2) as t:
        send_copy(50, 1_000)
        send_copy(0, 2_000)
        reset(t)
        send_copy(1, 2_000)
        assert t.state(sums, "a") == 3


def test_a_join_of_commands_needs_them_in_their_keys_partitions(app, sums):
    @app.join(sums.commands, sums.events.count(name="counts"), how="left")
    def earlier(command: bytes, count: int | None) -> int:
        return count or 0

    with app.test(partitions=2) as t:
        t.execute(sums, "a", Add(1))
        with pytest.raises(StateError, match="the same keys in different partitions"):
            t.send(sums.commands, Add(1), key="b", partition=1 - partition_of(b"b", 2))


def test_a_command_whose_key_is_spelled_differently_is_reported(app, caplog):
    sums = app.aggregate("sums", state=int, key=UUID)

    @sums.command
    def add(total: int, command: Add) -> None:
        return None

    @sums.event
    def added(total: int, event: Added) -> int:
        return total

    with app.test() as t:
        key = str(UUID(int=0xABC)).upper().encode()
        t.send_raw(sums.commands, b'{"type":"Add","amount":1}', key=key)
    assert "which the app writes as" in caplog.text
