"""A deadlocked consumer ends the process. In a child process, a fake stands in for librdkafka."""

from __future__ import annotations

import signal
import subprocess
import sys

import pytest

from tests.e2e.running_worker import producing
from tests.waiting import stretched

pytestmark = pytest.mark.thorough

PROGRAM = """
import ctypes, time
from unittest.mock import Mock
from flowlog.client.fallback import watched_consumer as module

module.PATIENCE_S, module.TICK_S, module.PROBE_S = 1.0, 0.05, 0.1

def hang(*_, **__):
    time.sleep(600)

def hang_with_gil(*_, **__):
    ctypes.PyDLL(None).sleep(600)

client = Mock()
consumer = module.WatchedConsumer(client)
"""
CONNECTOR_HANGS = """
import confluent_kafka
from flowlog.client.settings import ClientSettings
from flowlog.streams.ports import GroupTerms
from flowlog.streams.runtime.connectors.turn import Seat
from flowlog.streams.transports.kafka.transport import KafkaTransport

confluent_kafka.Consumer = lambda _: client
terms = GroupTerms("group", ["topic"], connector_id="client")
member = Seat(KafkaTransport(ClientSettings("127.0.0.1:1")).open_input(terms, None)).member
client.poll = lambda *_: client.subscribe.call_args.kwargs["on_assign"](client, [])
client.assign = hang_with_gil
member.poll(0.1)
"""
ON_LINUX = pytest.mark.skipif(sys.platform != "linux", reason="needs POSIX timers")


def run(code):
    command = [sys.executable, "-c", PROGRAM + code]
    return subprocess.run(command, capture_output=True, text=True, timeout=stretched(60))


@pytest.mark.parametrize(
    "code",
    [
        "client.poll = hang; consumer.poll(0.1)",
        "client.commit = hang; consumer.commit(offsets=[])",
        "client.close = hang; consumer.close()",
        pytest.param(
            "client.assignment = hang\nwhile True: consumer.consume(1, 0)",
            id="polls return nothing",
        ),
        pytest.param("client.pause = hang_with_gil; consumer.pause([])", marks=ON_LINUX),
        pytest.param("client.close = hang_with_gil; consumer.close()", marks=ON_LINUX),
        pytest.param(CONNECTOR_HANGS, marks=ON_LINUX, id="a connector's assignment"),
        pytest.param(
            "client.get_watermark_offsets = hang_with_gil; consumer.seen_ends([('in', 0)])",
            marks=ON_LINUX,
        ),
    ],
)
def test_a_call_that_never_returns_ends_the_process_with_its_code(code):
    done = run(code)
    assert done.returncode == 1
    assert "error[CLIENT_STUCK]" in done.stderr


def test_the_workers_own_time_is_not_taken_for_a_deadlock():
    done = run("""
def rebalance(_):
    with consumer.in_callback():
        consumer.pause([])
        time.sleep(1.5)

client.poll = rebalance
consumer.poll(0.1)
ctypes.PyDLL(None).sleep(3)  # a step that holds the GIL
consumer.close()
""")
    assert (done.returncode, done.stderr) == (0, "")


def test_a_process_that_is_frozen_in_a_poll_goes_on():
    code = """
def frozen(_):
    waker = subprocess.Popen(["sh", "-c", f"sleep 3; kill -CONT {os.getpid()}"])
    os.kill(os.getpid(), %d)
    time.sleep(0.2)  # The watching thread runs again before the poll returns.
    waker.wait()

import os, subprocess
client.poll = frozen
consumer.poll(0.1)
consumer.close()
"""
    done = run(code % signal.SIGSTOP)
    assert (done.returncode, done.stderr) == (0, "")


WORKER = """
import os
import confluent_kafka
import flowlog as fl

class Deadlocking(confluent_kafka.Consumer):
    is_stuck = False

    def get_watermark_offsets(self, *arguments, **options):
        if self.is_stuck:
            hang_with_gil()
        return super().get_watermark_offsets(*arguments, **options)

confluent_kafka.Consumer = Deadlocking
os.environ["FLOWLOG_TRANSPORT"] = "librdkafka"
module.PATIENCE_S = 3.0
app = fl.App("{topic}-app")

def deadlock(line: str) -> str:
    print("processing", flush=True)
    Deadlocking.is_stuck = True
    return line

app.topic("{topic}", value=str).map(deadlock).to(app.topic("{topic}-out", value=str))
app.run("{bootstrap}", state_dir="{folder}", http=None)
"""


@ON_LINUX
@pytest.mark.e2e
def test_a_worker_whose_consumer_deadlocks_exits(flowlog_broker, flowlog_topic, tmp_path):
    topic = flowlog_topic()
    with producing(flowlog_broker.bootstrap) as producer:
        producer.produce(topic, "line")
    done = run(WORKER.format(topic=topic, bootstrap=flowlog_broker.bootstrap, folder=tmp_path))
    assert (done.returncode, done.stdout) == (1, "processing\n")
    assert "error[CLIENT_STUCK]" in done.stderr
