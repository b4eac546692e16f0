"""A Faust app runs on the broker unchanged, so that its owner can move to flowlog step by step."""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.e2e.clients.cache import UnavailableError, made, run, skip_unless_ci
from tests.e2e.clients.model import Client, Outgoing
from tests.e2e.conftest import AnyBroker
from tests.process import Process
from tests.waiting import wait_until

pytestmark = pytest.mark.thorough

PROGRAMS = Path(__file__).with_name("faust")
REQUIREMENTS = PROGRAMS / "requirements.txt"
INSTALL_TIMEOUT_S = 300


@pytest.fixture(scope="module")
def packages() -> Path:
    """A folder with Faust, which needs another aiokafka than the other tests."""

    def install(folder: Path) -> None:
        options = ["--no-deps", "--no-compile", "--target", ".", "-r", str(REQUIREMENTS)]
        run([sys.executable, "-m", "pip", "install", *options], folder, timeout_s=INSTALL_TIMEOUT_S)

    try:
        return made(f"faust-{sys.implementation.cache_tag}", [REQUIREMENTS], install)
    except UnavailableError as reason:
        skip_unless_ci(reason)


def wait_for_line(worker: Process, text: str) -> None:
    wait_until(
        lambda: text in worker.log or worker.poll() is not None,
        what=f"logging {text!r}",
        explain=lambda: worker.log,
    )
    assert text in worker.log, worker.log


def test_a_faust_app_creates_its_topics_and_restores_its_table(
    packages: Path,
    flowlog_broker: AnyBroker,
    flowlog_topic: Callable[..., str],
    client_factory: Callable[[str], Client],
    tmp_path: Path,
) -> None:
    topic, client = flowlog_topic(), client_factory("confluent-kafka")
    variables = {"PYTHONPATH": str(packages), "BOOTSTRAP": flowlog_broker.bootstrap, "TOPIC": topic}

    def has_committed_all() -> bool:
        read = (name for name in client.topics() if name == topic or f"{topic}-Order" in name)
        ends = {name: client.end_offsets(name) for name in read}
        assert len(ends) == 2, "the input, and the topic of group_by"
        return all(client.committed(f"{topic}-app", name) == end for name, end in ends.items())

    def add_order(total: int, *, expected: str) -> None:
        order = json.dumps({"customer": "ada", "total": total}).encode()
        command = [sys.executable, PROGRAMS / "shop.py", "worker", "--without-web", "-l", "info"]
        log_path = tmp_path / f"{total}.log"
        with Process(command, log_path, cwd=tmp_path, env=os.environ | variables) as worker:
            # Faust empties its queues when a restore ends, and loses an order that has just arrived.
            wait_for_line(worker, "Worker ready")
            client.produce(topic, [Outgoing(value=order)])
            wait_for_line(worker, "has spent")
            assert expected in worker.log
            wait_until(has_committed_all, what="committing", explain=lambda: worker.log)
            worker.stop()

    add_order(20, expected="ada has spent 20.")
    add_order(5, expected="ada has spent 25.")
    assert client.topic_configs(f"{topic}-app-spent-changelog")["cleanup.policy"] == "compact"
