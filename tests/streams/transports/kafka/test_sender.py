"""The senders, with a mock in place of librdkafka: what is retried, redone or given up."""

from __future__ import annotations

from itertools import count
from threading import Event
from types import SimpleNamespace
from typing import Any
from unittest.mock import ANY, Mock, call

import pytest
from confluent_kafka import KafkaError, KafkaException, TopicPartition

from flowlog.client.errors import ClientError
from flowlog.client.settings import ClientSettings
from flowlog.streams.errors import RecordTimeError, RecordTooLargeError
from flowlog.streams.ports import CommitRefusedError, Committed, SendError
from flowlog.streams.transports.kafka import sender as module
from flowlog.streams.transports.kafka.sender import (
    KafkaSender,
    TransactionalSender,
    end_transaction_of,
)
from flowlog.streams.transports.memory.log import Message
from flowlog.streams.transports.shared import topic_limits
from flowlog.streams.transports.shared.quota_ration import QuotaRation
from flowlog.streams.transports.shared.topic_limits import TopicLimits

SETTINGS = ClientSettings(bootstrap="127.0.0.1:1")
NOW_MS = 10**9
ROW = b"key", b"value", NOW_MS, None, None
CHANGE = ROW[:3]


def error(name: str, **flags: bool) -> KafkaError:
    return KafkaError(getattr(KafkaError, name), name, **flags)


def failure(name: str, **flags: bool) -> KafkaException:
    return KafkaException(error(name, **flags))


@pytest.fixture(autouse=True)
def client(monkeypatch: pytest.MonkeyPatch) -> Mock:
    """Producer, reader and `time` in one mock, which records the order of all calls."""
    client = Mock(
        ration=QuotaRation(),
        membership="member",
        time_ns=lambda: NOW_MS * 10**6,
        monotonic=count(0, 10).__next__,
        perf_counter=lambda: 0.0,
    )
    client.create.return_value = client
    client.flush.return_value = 0
    client.consumer.commit.return_value = [SimpleNamespace(error=None)]
    monkeypatch.setattr("confluent_kafka.Producer", client.create)
    monkeypatch.setattr(module, "time", client)
    monkeypatch.setattr(module, "AddressWatch", lambda _: Mock(has_moved=lambda: False))
    monkeypatch.setattr(topic_limits, "time", client)
    monkeypatch.setattr(topic_limits, "describe_settings", client.describe)
    return client


def transactional(*, is_stopping: bool = False) -> TransactionalSender:
    return TransactionalSender(SETTINGS, "app", is_stopping=lambda: is_stopping)


@pytest.fixture(params=["at least once", "exactly once"])
def sender(request: pytest.FixtureRequest) -> KafkaSender:
    return transactional() if request.param == "exactly once" else KafkaSender(SETTINGS)


def calls(client: Mock) -> str:
    """The names of the calls since the last look."""
    names = " ".join(name for name, _, _ in client.method_calls)
    client.method_calls.clear()
    return names


OFFSETS = [TopicPartition("in", 0, 7, "position")]


def commit(sender: KafkaSender, client: Mock, *, should_give_up: bool = False) -> bool:
    return sender.commit([Committed("in", 0, 7, "position")], client, lambda: should_give_up)


def report(client: Mock, problem: KafkaError | None) -> None:
    """Deliver a report for the last row."""
    client.produce.call_args.args[4](problem, Message("out", 0, 0, ROW))


def test_a_transaction_has_rows_and_then_offsets(client: Mock) -> None:
    sender = transactional()
    assert calls(client) == "create init_transactions"
    assert client.create.call_args.args[0]["transactional.id"] == sender.transactional_id
    sender.send("out", [ROW])
    sender.send_to("log", 3, [CHANGE])
    assert calls(client) == "begin_transaction produce poll produce poll"
    assert commit(sender, client)
    assert calls(client) == "flush send_offsets_to_transaction commit_transaction"
    client.send_offsets_to_transaction.assert_called_with(OFFSETS, "member", ANY)
    sender.roll_back()
    assert sender.commit([], client, bool)
    assert calls(client) == "begin_transaction flush commit_transaction"
    sender.send_to("log", 3, [])
    sender.roll_back()
    assert calls(client) == "begin_transaction poll abort_transaction poll"
    sender.send("out", [])
    sender.close()
    assert calls(client) == "begin_transaction poll abort_transaction purge flush"
    assert {made.args for made in client.poll.mock_calls} == {(0,)}, "polls do not block"


def test_without_transactions_offsets_follow_acknowledged_rows(client: Mock) -> None:
    sender = KafkaSender(SETTINGS)
    assert int(client.create.call_args.args[0]["message.timeout.ms"]) == 0
    client.flush.side_effect = [1, 0, 0, 0]
    assert commit(sender, client)
    assert sender.commit([], client, bool)
    sender.roll_back()
    assert calls(client) == "create flush flush consumer.commit flush purge flush"
    client.consumer.commit.assert_called_with(offsets=OFFSETS, asynchronous=False)


@pytest.mark.parametrize("full_count", [0, 2])
@pytest.mark.parametrize(("timestamp_ms", "sent_ms"), [(5, 5), (0, 1)])
def test_rows_are_sent_whole_even_if_the_queue_is_full(
    client: Mock, full_count: int, timestamp_ms: int, sent_ms: int
) -> None:
    sender, headers = KafkaSender(SETTINGS), [("name", b"content")]
    client.produce.side_effect = ([BufferError] * full_count + [None]) * 2
    assert sender.send("out", [(b"k", b"v", timestamp_ms, headers, None)]) == []
    assert client.produce.call_args == call("out", b"v", b"k", -1, ANY, None, sent_ms, headers)
    sender.send_to("log", 3, [(b"k", None, timestamp_ms)])
    assert client.produce.call_args.args[:7] == ("log", None, b"k", 3, ANY, None, sent_ms)
    assert client.produce.call_count == client.poll.call_count == 2 * full_count + 2


@pytest.mark.parametrize("before", [[], [BufferError]], ids=["at once", "after a full queue"])
@pytest.mark.parametrize(("name", "producer_count"), [("_STATE", 1), ("_FATAL", 2)])
def test_work_is_redone_if_the_producer_takes_no_rows(
    sender: KafkaSender, client: Mock, before: list[Any], name: str, producer_count: int
) -> None:
    client.produce.side_effect = [*before, failure(name), *before, failure("_STATE")]
    with pytest.raises(CommitRefusedError):
        sender.send("out", [ROW])
    sender.roll_back()
    with pytest.raises(CommitRefusedError):
        sender.send_to("log", 0, [CHANGE])
    assert client.create.call_count == producer_count


def test_a_row_that_cannot_be_queued_is_returned_but_a_state_raises(
    sender: KafkaSender, client: Mock
) -> None:
    too_large = failure("MSG_SIZE_TOO_LARGE")
    client.produce.side_effect = [too_large, None, TypeError(), too_large]
    large, invalid = sender.send("out", [ROW] * 3)
    assert (str(large[0]), large[1]) == (str(RecordTooLargeError("out", 5, ROW[0])), ROW)
    assert isinstance(invalid[0], TypeError)
    with pytest.raises(RecordTooLargeError):
        sender.send_to("log", 0, [(b"key", None, 5)])


@pytest.mark.parametrize(
    ("problem", "raised", "producer_count"),
    [
        (error("_MSG_TIMED_OUT"), CommitRefusedError, 1),
        (error("NOT_ENOUGH_REPLICAS", retriable=True), CommitRefusedError, 1),
        (error("_FENCED", fatal=True), CommitRefusedError, 2),
        (error("TOPIC_AUTHORIZATION_FAILED"), SendError, 1),
    ],
)
def test_the_first_undelivered_row_fails_the_commit(
    sender: KafkaSender,
    client: Mock,
    problem: KafkaError,
    raised: type[Exception],
    producer_count: int,
) -> None:
    sender.send("out", [ROW])
    for reported in None, error("_PURGE_QUEUE"), problem, error("UNKNOWN"):
        report(client, reported)
    for client.flush.return_value in 1, 0:
        with pytest.raises(raised, match=problem.name()):
            commit(sender, client, should_give_up=True)
    for client.produce.side_effect in [BufferError], [failure("_STATE")]:
        with pytest.raises(raised, match=problem.name()):
            sender.send("out", [ROW])
    assert "commit" not in calls(client)
    sender.roll_back()
    client.create.reset_mock()
    for _ in range(2):
        sender.send("out", [])
        assert commit(sender, client)
    assert client.create.call_count == producer_count - 1


def test_a_stopping_worker_does_not_commit_unacknowledged_rows(
    sender: KafkaSender, client: Mock
) -> None:
    client.flush.return_value = 1
    assert not commit(sender, client, should_give_up=True)
    assert "commit" not in calls(client)


@pytest.mark.parametrize("step", ["send_offsets_to_transaction", "commit_transaction"])
def test_a_transaction_is_retried_unless_it_must_abort(client: Mock, step: str) -> None:
    sender, method = transactional(), getattr(client, step)
    method.side_effect = [failure("_TIMED_OUT", retriable=True)] * 2 + [None]
    assert not commit(sender, client, should_give_up=True)
    assert commit(sender, client)
    assert f"{step} sleep {step}" in calls(client)
    for flags in (
        {},
        {"retriable": True, "fatal": True},
        {"retriable": True, "txn_requires_abort": True},
    ):
        method.side_effect = [failure("UNKNOWN", **flags)]
        with pytest.raises(CommitRefusedError):
            commit(sender, client)


def test_an_offset_commit_is_retried_unless_the_partitions_are_lost(client: Mock) -> None:
    sender = KafkaSender(SETTINGS)
    client.consumer.commit.side_effect = [failure("_TIMED_OUT")] * 2 + [[]]
    assert not commit(sender, client, should_give_up=True)
    assert commit(sender, client)
    assert calls(client).endswith("consumer.commit sleep consumer.commit")
    for problem in error("UNKNOWN_MEMBER_ID"), error("UNKNOWN", fatal=True):
        client.consumer.commit.side_effect = [[Mock(error=None), Mock(error=problem)]]
        with pytest.raises(CommitRefusedError):
            commit(sender, client)


@pytest.mark.parametrize(
    "steps", ["begin_transaction", "flush", "commit_transaction abort_transaction"]
)
def test_a_fenced_producer_is_replaced(client: Mock, steps: str) -> None:
    sender = transactional()
    for step in steps.split():
        getattr(client, step).side_effect = [failure("_FENCED", fatal=True), 0]
    with pytest.raises(CommitRefusedError):
        commit(sender, client)
    sender.roll_back()
    assert calls(client).endswith(steps)
    assert commit(sender, client)
    assert calls(client).startswith("create init_transactions begin_transaction")


@pytest.mark.parametrize(
    ("retriable", "is_stopping", "attempts"), [(True, False, 4), (True, True, 1), (False, False, 1)]
)
def test_the_start_waits_for_transactions_for_a_limited_time(
    client: Mock, retriable: bool, is_stopping: bool, attempts: int
) -> None:
    client.init_transactions.side_effect = [failure("_TIMED_OUT", retriable=retriable)] * 9
    with pytest.raises(ClientError if retriable else SendError):
        transactional(is_stopping=is_stopping)
    assert client.init_transactions.call_count == attempts


def test_the_transaction_of_a_dead_worker_is_ended_by_fencing_it(client: Mock) -> None:
    end_transaction_of(SETTINGS, "dead")
    assert client.create.call_args.args[0]["transactional.id"] == "dead"
    assert calls(client) == "create init_transactions"


def test_the_limits_of_a_topic_are_learned_from_rejections(
    sender: KafkaSender, client: Mock
) -> None:
    found = {
        "max.message.bytes": "1000",
        "cleanup.policy": "delete",
        "message.timestamp.after.max.ms": None,
    }
    settings = [SimpleNamespace(name=name, value=value) for name, value in found.items()]
    client.describe.side_effect = [ClientError("down", code="TIMED_OUT"), settings]
    sender.send("out", [ROW])
    large = None, bytes(1_000), NOW_MS, None, None
    for batch_bytes in 1_000, 900, 700:
        report(client, error("MSG_SIZE_TOO_LARGE"))
        with pytest.raises(CommitRefusedError):
            commit(sender, client)
        sender.roll_back()
        sender.roll_back()
        assert sender.send("out", [ROW, large]) == [(ANY, large)]
        assert int(client.create.call_args.args[0]["batch.size"]) == batch_bytes
    with pytest.raises(RecordTooLargeError):
        sender.send_to("out", 0, [CHANGE, large[:3]])
    assert client.produce.call_count == 5


def test_an_invalid_batch_is_checked_for_timestamps_until_that_cannot_be_the_reason(
    sender: KafkaSender, client: Mock
) -> None:
    client.describe.return_value = [
        SimpleNamespace(name="message.timestamp.after.max.ms", value=9e4)
    ]
    future = None, b"", NOW_MS + 100_000, None, None
    sender.send("out", [ROW])
    for producer_count in range(2, 9):
        report(client, error("INVALID_RECORD"))
        with pytest.raises(CommitRefusedError):
            commit(sender, client)
        sender.roll_back()
        assert sender.send("out", [ROW, future]) == [(ANY, future)]
        assert client.create.call_count == producer_count
    report(client, error("INVALID_RECORD"))
    with pytest.raises(SendError):
        commit(sender, client)


@pytest.mark.parametrize("name", ["INVALID_TIMESTAMP", "INVALID_RECORD"])
def test_rows_of_this_moment_that_stay_refused_name_the_clock(
    sender: KafkaSender, client: Mock, name: str
) -> None:
    found = {"max.message.bytes": "10000", "message.timestamp.after.max.ms": "1000"}
    client.describe.return_value = [SimpleNamespace(name=k, value=v) for k, v in found.items()]
    for _ in range(7):
        assert sender.send("out", [ROW]) == []
        report(client, error(name))
        with pytest.raises(CommitRefusedError):
            commit(sender, client)
        sender.roll_back()
    assert sender.send("out", [ROW]) == []
    report(client, error(name))
    with pytest.raises(SendError, match="clock, which says 1970-01-12 13:46:40 UTC"):
        commit(sender, client)


@pytest.mark.parametrize("end", ["commit", "abort"])
@pytest.mark.parametrize(
    ("properties", "took_s", "producer_count"),
    [({}, 0.39, 1), ({}, 0.4, 2), ({"retry.backoff.ms": "100"}, 0.09, 2)],
)
def test_a_producer_that_had_time_to_repeat_its_end_txn_is_replaced(
    client: Mock, end: str, properties: dict[str, str], took_s: float, producer_count: int
) -> None:
    settings = ClientSettings(bootstrap=SETTINGS.bootstrap, properties=properties)
    sender = TransactionalSender(settings, "app", is_stopping=bool)
    client.perf_counter = iter([0, took_s, 0, 0]).__next__
    sender.send("out", [ROW])
    if end == "commit":
        assert commit(sender, client)
    else:
        sender.roll_back()
    assert commit(sender, client)
    sender.send("out", [ROW])
    assert client.create.call_count == producer_count


def test_limits_are_inclusive_and_count_every_part_of_a_row() -> None:
    limits = TopicLimits("out", bytes_max=300, before_ms=500, after_ms=200)
    limits.tighten()
    headers = [("é", b"123"), ("n", None)]
    assert limits.problem((b"key", bytes(94), NOW_MS, headers, None)) is None
    assert isinstance(
        limits.problem((b"key", bytes(95), NOW_MS, headers, None)), RecordTooLargeError
    )
    for ahead_ms in -401, -400, 100, 101:
        problem = limits.problem((None, None, NOW_MS + ahead_ms, None, None))
        assert isinstance(problem, RecordTimeError) == (ahead_ms in (-401, 101))


def test_each_sender_has_its_own_transactional_id() -> None:
    assert transactional().transactional_id != transactional().transactional_id


@pytest.mark.parametrize("symptom", [BufferError, failure("_STATE")])
def test_a_pending_delivery_report_explains_why_rows_are_not_taken(
    sender: KafkaSender, client: Mock, symptom: Any
) -> None:
    client.produce.side_effect = [symptom]
    client.poll.side_effect = lambda _: report(client, error("TOPIC_AUTHORIZATION_FAILED"))
    with pytest.raises(SendError):
        sender.send("out", [ROW])


def test_a_producer_that_hangs_on_offsets_is_replaced(
    client: Mock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "STUCK_S", 0.01)
    sender, released = transactional(), Event()
    client.send_offsets_to_transaction.side_effect = lambda *_: released.wait(10)
    with pytest.raises(CommitRefusedError):
        commit(sender, client)
    released.set()
    sender.roll_back()
    sender.send("out", [ROW])
    assert (client.create.call_count, client.commit_transaction.call_count) == (2, 0)
