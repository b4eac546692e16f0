"""Workers of both transports share a group, and a worker changes to librdkafka if it has to."""

import ctypes
import logging
import time
from collections import Counter
from contextlib import ExitStack
from uuid import uuid4

import pytest

import flowlog as fl
from flowlog.client.choice import choose_transport
from flowlog.client.errors import ClientError
from flowlog.client.settings import ClientSettings
from flowlog.errors import ConfigError
from flowlog.records import native
from flowlog.streams.transports.direct import group_input
from tests.e2e.running_worker import RunningWorker, producing, read_committed

PARTITIONS = 4


def choice(wanted, **properties):
    return str(choose_transport(ClientSettings("a:1", properties), wanted))


def test_the_choice_names_its_reason(monkeypatch):
    assert choice("auto") == choice("direct", **{"client.id": "a"}) == "the direct transport"
    assert choice("librdkafka") == "librdkafka (it was selected)"
    static = {"group.instance.id": "a"}
    assert choice("auto", **static).startswith("librdkafka (the direct transport does not support")
    with pytest.raises(ConfigError, match=r"group\.instance\.id"):
        choice("direct", **static)
    with pytest.raises(ConfigError, match="one of auto, direct, librdkafka"):
        choice("fast")
    monkeypatch.setattr(native, "why_missing", "no codec")
    assert choice("auto") == "librdkafka (no codec)"
    with pytest.raises(ConfigError, match="no codec"):
        choice("direct")


def numbering(name, before_each=lambda: None):
    """Gives each record its number among those of its key, behind a repartition."""
    app = fl.App(name, partitions=PARTITIONS)

    keyed = app.topic(name, value=int).by(lambda value: str(value % 16), name="keyed")

    @app.stream(keyed, to=f"{name}-out")
    def number(_: int, count: fl.State[int]) -> int:
        before_each()
        count.value = (count.value or 0) + 1
        return count.value

    return app


def share_a_group(bootstrap, folder, transports, **config):
    """The first worker leads a classic group. Records are written between all changes."""
    name, sent = f"app-{uuid4().hex[:8]}", 0

    def send_and_check(worker):
        nonlocal sent
        with producing(bootstrap) as producer:
            for value in range(16):
                producer.produce(name, str(value), partition=value % PARTITIONS)
        sent += 1
        worker.wait_until(
            lambda: len(read_committed(bootstrap, f"{name}-out")) >= 16 * sent, "read"
        )
        found = Counter(int(one.value()) for one in read_committed(bootstrap, f"{name}-out"))
        assert found == dict.fromkeys(range(1, sent + 1), 16)

    def start(number):
        app, disk = numbering(name), folder / str(number)
        return RunningWorker(app, bootstrap, disk, transport=transports[number], **config)

    with ExitStack() as first_stack:
        first = first_stack.enter_context(start(0))
        send_and_check(first)
        with start(1) as second:
            workers = first.worker, second.worker
            second.wait_until(lambda: {len(w.running()) for w in workers} == {PARTITIONS}, "shared")
            send_and_check(second)
            first_stack.close()
            send_and_check(second)
    assert (first.error, second.error) == (None, None)


ORDERS = pytest.mark.parametrize(
    "transports", [("direct", "librdkafka"), ("librdkafka", "direct")], ids="-".join
)


@pytest.mark.thorough
@ORDERS
@pytest.mark.parametrize("protocol", ["consumer", "classic"])
def test_workers_of_both_kinds_share_a_group(flowlog_broker, tmp_path, transports, protocol):
    share_a_group(flowlog_broker.bootstrap, tmp_path, transports, **{"group.protocol": protocol})


@pytest.mark.kafka
@ORDERS
def test_they_share_a_group_on_apache_kafka(kafka, tmp_path, transports):
    share_a_group(kafka.bootstrap, tmp_path, transports)


@pytest.mark.thorough
@pytest.mark.parametrize("computes", [True, False])
def test_a_call_that_holds_the_interpreter_is_redone_on_librdkafka(
    flowlog_broker, tmp_path, caplog, monkeypatch, computes
):
    caplog.set_level(logging.INFO, "flowlog.streams.worker")
    monkeypatch.setattr(group_input, "IDLE_STALLS_MAX", 99 if computes else 1)

    def hold():
        if computes:  # No Python code runs, so no other thread gets a turn.
            all(map((time.monotonic() + 4).__gt__, iter(time.monotonic, None)))
        else:
            ctypes.PyDLL(None).sleep(4)

    name, bootstrap = f"app-{uuid4().hex[:8]}", flowlog_broker.bootstrap
    config, out, numbers = {"session.timeout.ms": "2000"}, f"{name}-out", []
    with RunningWorker(
        numbering(name, hold), bootstrap, tmp_path, transport="auto", **config
    ) as one:
        # A broker that is starved itself may not drop the worker in time.
        while "with librdkafka" not in caplog.text and len(numbers) < 5:
            numbers.append(b"%d" % (len(numbers) + 1))
            with producing(bootstrap) as producer:
                producer.produce(name, "1")
            one.wait_until(lambda: len(read_committed(bootstrap, out)) >= len(numbers), "processed")
    assert [found.value() for found in read_committed(bootstrap, out)] == numbers
    assert "with the direct transport" in caplog.text
    assert "with librdkafka (a call held the interpreter" in caplog.text


@pytest.mark.parametrize(
    "broker", ["flowlog_broker", pytest.param("kafka", marks=pytest.mark.kafka)]
)
def test_a_connection_goes_on_after_a_record_that_is_refused(request, broker):
    app = fl.App(name := f"app-{uuid4().hex[:8]}", partitions=1)
    topic = app.topic(name, value=str, config={"max.message.bytes": "500"})
    with app.connect(request.getfixturevalue(broker).bootstrap) as client:
        for offset in range(3):
            assert client.send(topic, "small").offset == offset
            with pytest.raises(ClientError) as raised:
                client.send(topic, "large" * 200)
            assert raised.value.code == "RECORD_TOO_LARGE"
