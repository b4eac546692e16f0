"""`flowlog produce` and `flowlog consume` against a real broker."""

from __future__ import annotations

import errno
import json
import re
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partialmethod
from pathlib import Path
from typing import Protocol
from unittest.mock import patch
from uuid import uuid4

import confluent_kafka
import pytest

from flowlog.broker import embedded
from flowlog.cli.common.exits import ExitCode
from flowlog.cli.common.record_text import RecordPrinter
from flowlog.cli.data import consume
from flowlog.cli.data import consume_loops as tail
from flowlog.client.bounded import NO_END, BoundedReader
from flowlog.client.cluster import Cluster
from flowlog.client.groups import alter_offsets, committed_offsets
from flowlog.client.offsets import OffsetRange, Partition
from flowlog.client.reading import time_order
from flowlog.client.reading.consuming import GroupConsumer
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import (
    NewTopic,
    add_partitions,
    create_topic,
    delete_records,
    delete_topic,
)
from flowlog.records import native
from flowlog.testing.broker_process import BrokerProcess
from flowlog.wire import messages
from tests.conformance.connection import RawConnection
from tests.process import Process
from tests.records.malformed import MANY_CUT_SHORT

pytestmark = [pytest.mark.e2e, pytest.mark.thorough]

Run = Callable[..., tuple[int, str, str]]
Ask = Callable[..., str]


class Broker(Protocol):
    @property
    def bootstrap(self) -> str: ...


@pytest.fixture
def topic(ask: Ask) -> str:
    """A topic of one partition."""
    name = f"records-{uuid4().hex[:8]}"
    ask("topics", "create", name, "-p", "1")
    return name


def test_lines_become_records_and_come_back(ask: Ask, topic: str) -> None:
    ask("produce", topic, stdin=b"one\ntwo\r\n\nlast without newline")
    assert ask("consume", topic, "-e") == "one\ntwo\n\nlast without newline\n"


def test_verbose_says_where_each_record_went(ask: Ask, topic: str) -> None:
    assert ask("produce", topic, "-v", stdin="a\nb\n") == "0:0\n0:1\n"


def test_keys_headers_and_tombstones(ask: Ask, topic: str) -> None:
    ask("produce", topic, "-K", "\\t", "-H", "source=test", stdin="k\tv\tw\n")
    ask("produce", topic, "-k", "k", "--tombstone")
    ask("produce", topic, "--tombstone", stdin="x\ny\n")
    assert ask("consume", topic, "-e", "-f", "%o %k=%v %h") == (
        "0 k=v\tw source=test\n1 k= \n2 x= \n3 y= \n"
    )


def test_aborted_records_are_shown_when_asked_for(
    ask: Ask, topic: str, flowlog_broker: Broker
) -> None:
    producer = confluent_kafka.Producer(
        {"bootstrap.servers": flowlog_broker.bootstrap, "transactional.id": topic}
    )
    producer.init_transactions()
    for value, end in (
        ("aborted", producer.abort_transaction),
        ("good", producer.commit_transaction),
    ):
        producer.begin_transaction()
        producer.produce(topic, value)
        producer.flush()
        end()
    assert ask("consume", topic, "-e") == "good\n"
    assert ask("consume", topic, "-e", "--uncommitted") == "aborted\ngood\n"


def test_a_copy_through_json_lines_keeps_every_byte(ask: Ask, topic: str) -> None:
    line = (
        '{"key_base64": "/w==", "value": null, "headers": [{"name": "h", "value_base64": "gA=="}], '
        '"timestamp_ms": 1700000000000}\n'
    )
    ask("produce", topic, "--format", "jsonl", stdin=line)
    once = ask("consume", topic, "-e", "-o", "jsonl")
    ask("produce", topic, "--format", "jsonl", stdin=once)
    first, second = (
        json.loads(text) for text in ask("consume", topic, "-e", "-o", "jsonl").splitlines()
    )
    assert {**first, "offset": 1} == second
    assert first["timestamp_ms"] == 1_700_000_000_000
    assert first["key_base64"] == "/w=="


def test_a_file_is_read_again_until_enough_records_are_written(
    ask: Ask, topic: str, tmp_path: Path
) -> None:
    file = tmp_path / "lines"
    file.write_text("a\nb\n")
    ask("produce", topic, str(file), "--count", "5", "--rate", "1000")
    assert ask("consume", topic, "-e") == "a\nb\na\nb\na\n"


def test_an_unknown_topic_is_an_error_and_is_not_made(run: Run, flowlog_broker: Broker) -> None:
    name = f"absent-{uuid4().hex[:8]}"
    for arguments in (("produce", name), ("consume", name, "-e")):
        code, out, err = run("-b", flowlog_broker.bootstrap, *arguments, stdin="x\n")
        assert (code, out) == (1, "")
        assert err.startswith(f"error[TOPIC_NOT_FOUND]: no topic '{name}'\n")


def test_a_record_that_fails_makes_the_command_fail(
    run: Run, ask: Ask, flowlog_broker: Broker, topic: str
) -> None:
    code, _out, err = run("-b", flowlog_broker.bootstrap, "produce", topic, "-p", "7", stdin="x\n")
    assert code == 1
    assert err.startswith(
        f"error[PARTITION_NOT_FOUND]: 1 record not written to '{topic}', 0 written"
    )
    ask("topics", "alter", topic, "-s", "max.message.bytes=200")
    big = "x" * 500 + "\nsmall\n"
    code, _out, err = run("-b", flowlog_broker.bootstrap, "produce", topic, "-X", "linger.ms=0",
                          "-X", "batch.num.messages=1", stdin=big)  # fmt: skip
    assert code == 1
    assert err.startswith(f"error[RECORD_TOO_LARGE]: 1 record not written to '{topic}', 1 written")


def test_a_bad_line_is_named(run: Run, flowlog_broker: Broker, topic: str) -> None:
    code, _out, err = run(
        "-b", flowlog_broker.bootstrap, "produce", topic, "-K", ":", stdin="a:b\nc\n"
    )
    assert code == 1
    assert (
        err
        == "error[INVALID_RECORD]: line 2: no separator ':' in the line; 1 record written before it\n"
    )


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        pytest.param(["--from", "start", "-n", "2"], "01", id="a number from the start"),
        pytest.param(["--from", "-3", "-e"], "789", id="the last three"),
        pytest.param(["--from", "4", "--to", "7"], "456", id="between two offsets"),
        pytest.param(["--from", "@1000000003000", "-e"], "3456789", id="from a time"),
        pytest.param(
            ["--from", "@1000000003000", "--to", "@1000000005500"], "345", id="between times"
        ),
        pytest.param(["-e", "--grep", "[13]"], "13", id="by a pattern"),
        pytest.param(["-e", "--key", "odd"], "13579", id="by key"),
        pytest.param(["-e", "--key", "odd", "-n", "2"], "13", id="a number of those that fit"),
        pytest.param(["--from", "end", "--to", "end"], "", id="nothing there"),
        pytest.param(
            ["--from", "@1000000003000", "--to", "start"], "", id="the end before the start"
        ),
    ],
)
def test_what_is_read_can_be_chosen(
    ask: Ask, topic: str, arguments: list[str], expected: str
) -> None:
    lines = [
        json.dumps({"key": "odd" if n % 2 else "even", "value": str(n), "timestamp_ms": 1_000_000_000_000 + n * 1000})
        for n in range(10)
    ]  # fmt: skip
    ask("produce", topic, "--format", "jsonl", stdin="\n".join(lines))
    assert ask("consume", topic, *arguments) == "".join(f"{digit}\n" for digit in expected)


def test_json_is_one_document_even_when_empty(ask: Ask, topic: str) -> None:
    assert json.loads(ask("consume", topic, "-e", "-o", "json")) == []
    ask("produce", topic, stdin="a\nb\n")
    assert [r["value"] for r in json.loads(ask("consume", topic, "-e", "-o", "json"))] == ["a", "b"]


def test_a_group_goes_on_where_it_stood(ask: Ask, topic: str) -> None:
    group = f"group-{uuid4().hex[:8]}"
    ask("produce", topic, stdin="a\nb\n")
    assert ask("consume", topic, "-g", group, "-e") == "a\nb\n"
    ask("produce", topic, stdin="c\n")
    assert ask("consume", topic, "-g", group, "-n", "1") == "c\n"
    assert ask("consume", topic, "-g", group, "-e") == ""


def test_a_group_commits_only_what_it_printed(ask: Ask, topic: str) -> None:
    ask("produce", topic, stdin="a\nb\nc\nd\n")
    assert ask("consume", topic, "-g", topic, "-n", "1") == "a\n"
    assert ask("consume", topic, "-g", topic, "-e") == "b\nc\nd\n"


def test_a_group_does_not_skip_records_that_arrive_after_it_found_the_end(
    ask: Ask, topic: str
) -> None:
    ask("produce", topic, stdin="a\nb\nc\n")
    with patch.object(consume, "_group_ends", return_value={Partition(topic, 0): 1}):
        assert ask("consume", topic, "-g", topic, "-e") == "a\n"
    assert ask("consume", topic, "-g", topic, "-e") == "b\nc\n"


def test_a_group_does_not_commit_what_it_could_not_write(
    ask: Ask, run: Run, topic: str, flowlog_broker: Broker
) -> None:
    ask("produce", topic, stdin="a\nb\n")
    with patch.object(RecordPrinter, "flush", side_effect=OSError(errno.ENOSPC, "full")):
        assert run("-b", flowlog_broker.bootstrap, "consume", topic, "-g", topic, "-e")[0] == 1
    assert ask("consume", topic, "-g", topic, "-e") == "a\nb\n"


def test_a_group_passes_transaction_markers_and_stops_before_an_open_transaction(
    ask: Ask, run: Run, topic: str, flowlog_broker: Broker
) -> None:
    producer = confluent_kafka.Producer(
        {"bootstrap.servers": flowlog_broker.bootstrap, "transactional.id": topic}
    )
    producer.init_transactions()
    producer.begin_transaction()
    producer.produce(topic, "committed")
    producer.commit_transaction()
    producer.begin_transaction()
    producer.produce(topic, "open")
    producer.produce(topic, "open too")
    producer.flush()
    assert ask("consume", topic, "-g", topic, "-e") == "committed\n"
    cluster = Cluster(ClientSettings(bootstrap=flowlog_broker.bootstrap))
    assert committed_offsets(cluster, topic) == {Partition(topic, 0): 2}
    warning = f"warning: an open transaction hides the last records of {Partition(topic, 0)}\n"
    reading = "-b", flowlog_broker.bootstrap, "consume", topic, "-e"
    assert run(*reading, "-g", topic) == (0, "", warning)
    assert run(*reading) == (0, "committed\n", warning)
    for start in "2", "3":
        assert run(*reading, "--from", start) == (0, "", warning)
    with before_reading(producer.commit_transaction):
        assert ask("consume", topic, "-n", "1") == "open\n"
    assert ask("consume", topic, "-g", topic, "-n", "1") == "open\n"


def test_a_group_ends_when_another_member_has_read_the_rest(
    ask: Ask, topic: str, flowlog_broker: Broker
) -> None:
    ask("produce", topic, stdin="a\nb\n")
    cluster = Cluster(ClientSettings(bootstrap=flowlog_broker.bootstrap))

    def subscribe_to_nothing(*_: object) -> None:
        alter_offsets(cluster, topic, {Partition(topic, 0): 2})

    with patch.object(GroupConsumer, "subscribe", subscribe_to_nothing):
        assert ask("consume", topic, "-g", topic, "-e") == ""


def test_a_last_commit_that_is_lost_is_an_error(run: Run, tmp_path: Path) -> None:
    with BrokerProcess(tmp_path, properties={"group.min.session.timeout.ms": "1000"}) as broker:
        run("-b", broker.bootstrap, "topics", "create", "t", "-p", "1")
        run("-b", broker.bootstrap, "produce", "t", stdin="a\n")
        session = ("--timeout=2", "-Xsession.timeout.ms=3000", "-Xheartbeat.interval.ms=300")
        with patch.object(RecordPrinter, "record", lambda *_: broker.kill()):
            code, _, err = run("-b", broker.bootstrap, *session, "consume", "t", "-g", "g", "-n1")
    assert (code, "error[COMMIT_FAILED]" in err) == (1, True), err


@pytest.mark.parametrize(("before", "left"), [("2", "c\n"), ("end", "")])
def test_records_that_were_trimmed_before_they_were_read_are_an_error(
    ask: Ask, run: Run, topic: str, flowlog_broker: Broker, before: str, left: str
) -> None:
    ask("produce", topic, stdin="a\nb\nc\n")
    ask("consume", topic, "-g", topic, "-n", "1")
    ask("topics", "trim", topic, "--before", before, "--execute")
    code, out, err = run("-b", flowlog_broker.bootstrap, "consume", topic, "-g", topic, "-e")
    assert (code, out) == (1, left)
    assert "does not have offset 1" in err
    assert "error[RECORDS_SKIPPED]" in err
    assert ask("consume", topic, "-g", topic, "-e") == ""
    err = run("-b", flowlog_broker.bootstrap, "consume", topic, "--from", "1", "-e")[2]
    assert err.startswith(f"warning: {topic}-0 begins at offset")


@pytest.mark.parametrize(("before", "warnings"), [("1", []), ("3", ["up to 2 of them"])])
def test_a_trim_names_a_group_that_would_miss_records(
    ask, run, topic, flowlog_broker, before, warnings
):
    ask("produce", topic, stdin="a\nb\nc\n")
    ask("consume", topic, "-g", topic, "-n", "1")
    _, _, err = run("-b", flowlog_broker.bootstrap, "topics", "trim", topic, "--before", before)
    assert re.findall(f"warning: group {topic} has not read (.*)", err) == warnings


def test_a_group_that_is_past_the_end_is_not_taken_for_caught_up(
    run: Run, topic: str, flowlog_broker: Broker
) -> None:
    cluster = Cluster(ClientSettings(bootstrap=flowlog_broker.bootstrap))
    alter_offsets(cluster, topic, {Partition(topic, 0): 50})
    err = run("-b", flowlog_broker.bootstrap, "consume", topic, "-g", topic, "-e")[2]
    assert err.startswith("error[OFFSET_OUT_OF_RANGE]")


def test_partitions_that_a_group_has_not_reached_count_as_lag_and_are_reset(
    ask: Ask, topic: str
) -> None:
    ask("produce", topic, stdin="a\n")
    ask("consume", topic, "-g", topic, "-e")
    ask("topics", "partitions", topic, "2")
    ask("produce", topic, "-p", "1", stdin="b\n")
    assert [row["lag"] for row in json.loads(ask("groups", "lag", topic, "-o", "json"))] == [0, 1]
    ask("groups", "reset", topic, "--to", "end", "--execute")
    assert ask("consume", topic, "-g", topic, "-e") == ""


@contextmanager
def before_reading(event: Callable[[], object]) -> Iterator[None]:
    """Let something happen once `consume` has found its offsets, and check the topics often."""
    read = tail.Tail.read

    def read_later(*arguments) -> None:
        event()
        read(*arguments)

    with (
        patch.object(tail.Tail, "read", read_later),
        patch.object(tail, "CHECK_INTERVAL_S", 0.1),
    ):
        yield


@pytest.mark.parametrize("error", ["TOPIC_NOT_FOUND", "TOPIC_RECREATED"])
def test_a_topic_that_is_deleted_while_it_is_read_is_an_error(
    ask: Ask, run: Run, topic: str, flowlog_broker: Broker, error: str
) -> None:
    cluster = Cluster(ClientSettings(bootstrap=flowlog_broker.bootstrap))
    ask("produce", topic, stdin="a\n")

    def delete() -> None:
        delete_topic(cluster, topic)
        if error == "TOPIC_RECREATED":
            create_topic(cluster, NewTopic(topic, 1))

    with before_reading(delete):
        code, _, err = run("-b", flowlog_broker.bootstrap, "consume", topic, "-e")
    assert (code, f"error[{error}]" in err) == (1, True), err


def test_a_recreated_topic_is_noticed_when_the_count_is_reached(
    ask: Ask, run: Run, topic: str, flowlog_broker: Broker
) -> None:
    cluster = Cluster(ClientSettings(bootstrap=flowlog_broker.bootstrap))
    ask("produce", topic, stdin="a\n")

    def recreate(*_: object) -> None:
        delete_topic(cluster, topic)
        create_topic(cluster, NewTopic(topic, 1))

    with patch.object(RecordPrinter, "record", recreate):
        err = run("-b", flowlog_broker.bootstrap, "consume", topic, "-g", topic, "-n", "1")[2]
    assert "error[TOPIC_RECREATED]" in err
    assert f"try: flowlog groups reset {topic} -t {topic} --to start" in err


def test_partitions_that_are_added_are_read_too(
    ask: Ask, topic: str, flowlog_broker: Broker
) -> None:
    cluster = Cluster(ClientSettings(bootstrap=flowlog_broker.bootstrap))

    def grow() -> None:
        add_partitions(cluster, topic, total_count=2)
        producer = confluent_kafka.Producer({"bootstrap.servers": flowlog_broker.bootstrap})
        producer.produce(topic, "new", partition=1)
        producer.flush()

    with before_reading(grow):
        assert ask("consume", topic, "-n", "1") == "new\n"


def test_reading_to_the_end_fails_when_the_broker_dies(run: Run, tmp_path: Path) -> None:
    with BrokerProcess(tmp_path) as broker:
        run("-b", broker.bootstrap, "topics", "create", "t", "-p", "1")
        run("-b", broker.bootstrap, "produce", "t", stdin="a\n")
        with before_reading(broker.kill):
            code, _, err = run("-b", broker.bootstrap, "--timeout", "1", "consume", "t", "-e")
    assert code in (ExitCode.CANNOT_CONNECT, ExitCode.TIMED_OUT), err


def test_a_member_commits_on_sigterm(ask: Ask, topic: str, flowlog_broker: Broker) -> None:
    ask("produce", topic, stdin="a\n")
    command = [
        sys.executable,
        "-m",
        "flowlog",
        "-b",
        flowlog_broker.bootstrap,
        "consume",
        topic,
        "-g",
        topic,
    ]
    with Process(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as member:
        try:
            assert member.stdout is not None
            assert member.stdout.readline() == b"a\n"
            ask("produce", topic, stdin="b\n")
            assert member.stdout.readline() == b"b\n"  # By now the first one's offset is stored.
        finally:
            member.terminate()
    assert member.returncode == ExitCode.INTERRUPTED
    assert "a" not in ask("consume", topic, "-g", topic, "-e")


def test_exit_at_end_does_not_pass_the_position_to_stop_at(ask: Ask, topic: str) -> None:
    ask("produce", topic, stdin="a\nb\n")
    assert ask("consume", topic, "-e", "--to", "1") == "a\n"


@pytest.mark.parametrize(
    ("arguments", "line", "reason"),
    [
        (("--format", "jsonl"), '{"id": 1, "value": 2}', "unknown field 'id'"),
        (("--format", "jsonl"), '{"key": "k"}', 'no "value"'),
        (("--format", "jsonl"), '{"value_base64": 1}', "not base64"),
        (("--format", "jsonl"), '{"value": "v", "timestamp_ms": "1"}', "timestamp_ms"),
        (("--tombstone", "-K", ":"), "k:v", "the whole line is the key"),
    ],
)
def test_a_line_that_would_lose_its_content_is_refused(
    ask: Ask,
    run: Run,
    topic: str,
    flowlog_broker: Broker,
    arguments: tuple[str, ...],
    line: str,
    reason: str,
) -> None:
    code, _, err = run("-b", flowlog_broker.bootstrap, "produce", topic, *arguments, stdin=line)
    assert (code != 0, reason in err) == (True, True), err
    assert ask("consume", topic, "-e") == ""


@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        (("--before", "end", "-p", "0", "-p", "9"), "no partition 9"),
        (("--before", "@1798367863"), "milliseconds"),
        (("--before", "@1798367863000000000"), "milliseconds"),
    ],
)
def test_a_trim_with_a_wrong_partition_or_unit_is_refused(
    run: Run, topic: str, flowlog_broker: Broker, arguments: tuple[str, ...], reason: str
) -> None:
    code, _, err = run("-b", flowlog_broker.bootstrap, "topics", "trim", topic, *arguments)
    assert (code != 0, reason in err) == (True, True), err


def test_a_group_and_a_position_do_not_go_together(run: Run) -> None:
    code, _out, err = run("consume", "t", "-g", "g", "--from", "start")
    assert code == 2
    assert err.startswith("error[USAGE]: -g reads from the group's offsets")


def test_a_closed_pipe_ends_it_quietly(ask: Ask, flowlog_broker: Broker, topic: str) -> None:
    ask("produce", topic, stdin="line\n" * 20_000)
    with Process(
        [sys.executable, "-m", "flowlog", "consume", topic, "--from", "start", "-b", flowlog_broker.bootstrap],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
    ) as process:  # fmt: skip
        assert process.stdout is not None
        assert process.stderr is not None
        assert process.stdout.readline() == b"line\n"
        process.stdout.close()
        assert process.wait(20) == 141
        assert process.stderr.read() == b""


def test_ctrl_c_ends_a_tail_with_a_count(ask: Ask, flowlog_broker: Broker, topic: str) -> None:
    ask("produce", topic, stdin="a\nb\n")
    with Process(
        [sys.executable, "-m", "flowlog", "consume", topic, "--from", "start", "-b", flowlog_broker.bootstrap],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    ) as process:  # fmt: skip
        assert process.stdout is not None
        assert process.stderr is not None
        assert [process.stdout.readline() for _ in range(2)] == ["a\n", "b\n"]
        process.send_signal(signal.SIGINT)
        assert process.wait(20) == 130
        assert process.stderr.read().startswith("2 records, 2B in ")


def test_consuming_stops_at_records_that_cannot_be_read(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Not a word came of them once, nor of those behind them."""
    topic = "unreadable"
    m = messages.produce
    row = m.PartitionProduceData(index=0, records=MANY_CUT_SHORT)
    data = m.TopicProduceData(name=topic, partition_data=(row,))
    request = m.ProduceRequest(acks=-1, timeout_ms=9000, topic_data=(data,))
    with embedded.Broker() as broker, RawConnection(broker.bootstrap) as connection:
        assert run("topics", "create", topic, "--partitions", "1", "-b", broker.bootstrap)[0] == 0
        assert run("produce", topic, "-b", broker.bootstrap, stdin="good\n")[0] == 0
        with monkeypatch.context() as patches:
            patches.setattr(native, "codec", None)  # With it the broker refuses the batch.
            answer = connection.call(0, 9, request)
        assert not answer.responses[0].partition_responses[0].error_code
        code, out, error = run("consume", topic, "-e", "-b", broker.bootstrap)
    assert code != 0
    assert out == "good\n"
    assert "at offset 1:" in error  # The damaged batch is refused as a whole.


@pytest.mark.parametrize("budget_bytes", [3_000, time_order.BUDGET_BYTES])
def test_partitions_that_are_read_to_an_end_are_merged_by_time(
    ask: Ask, monkeypatch: pytest.MonkeyPatch, budget_bytes: int
) -> None:
    """A copy places the records anew. If they came partition by partition, most would be late."""
    monkeypatch.setattr(time_order, "BUDGET_BYTES", budget_bytes)
    monkeypatch.setattr(BoundedReader, "poll", partialmethod(BoundedReader.poll, limit=100))
    topic, count = f"topic-{uuid4().hex[:8]}", 1_800
    ask("topics", "create", topic, "--partitions", "4")
    for partition in range(3):
        records = ({"value": n, "timestamp_ms": 10**12 + n} for n in range(partition, count, 3))
        lines = "\n".join(map(json.dumps, records))
        ask("produce", topic, "--format", "jsonl", "-p", str(partition), stdin=lines)
    assert ask("consume", topic, "-e").split() == [str(n) for n in range(count)]


def test_a_record_that_is_older_than_the_retention_is_written(ask: Ask) -> None:
    topic = f"topic-{uuid4().hex[:8]}"
    ask("topics", "create", topic, "-c", "retention.ms=86400000")
    line = json.dumps({"key": "k", "value": "v", "timestamp_ms": 10**12})
    ask("produce", topic, "--format", "jsonl", stdin=line)
    assert ask("consume", topic, "-e") == "v\n"


@pytest.mark.parametrize("transport", ["auto", "librdkafka"])
def test_a_trim_during_a_read_without_a_group_is_an_error_after_the_rest(
    ask, run, topic, flowlog_broker, monkeypatch, transport
):
    monkeypatch.setenv("FLOWLOG_TRANSPORT", transport)
    cluster = Cluster(ClientSettings(bootstrap=flowlog_broker.bootstrap))
    ask("produce", topic, stdin="a\nb\nc\n")
    with before_reading(lambda: delete_records(cluster, {Partition(topic, 0): 2})):
        code, out, err = run("-b", flowlog_broker.bootstrap, "consume", topic, "-e")
    assert (code, out) == (1, "c\n")
    assert "does not have offset 0" in err
    assert "error[RECORDS_SKIPPED]" in err


@pytest.mark.parametrize("transport", ["auto", "librdkafka"])
@pytest.mark.parametrize(("start", "end", "printed"), [(5, NO_END, "a\n"), (5, 9, ""), (1, 9, "")])
def test_a_log_that_has_become_shorter_is_an_error(
    ask, run, topic, flowlog_broker, monkeypatch, transport, start, end, printed
):
    monkeypatch.setenv("FLOWLOG_TRANSPORT", transport)
    ask("produce", topic, stdin="a\n")
    ranges = {Partition(topic, 0): OffsetRange(start, end)}
    monkeypatch.setattr("flowlog.cli.data.consume.ranges_to_read", lambda *_: ranges)
    monkeypatch.setattr(tail, "CHECK_INTERVAL_S", 0.1)
    code, out, err = run("-b", flowlog_broker.bootstrap, "consume", topic, "-n", "1")
    assert (code, out, "error[RECORDS_SKIPPED]" in err) == (1, printed, True), err
