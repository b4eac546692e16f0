"""An open cluster is secured with the settings and commands of the guide, while clients run."""

from __future__ import annotations

import os
import re
import subprocess
import sys
import threading
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path

import pytest
from confluent_kafka import Consumer, KafkaException, Producer
from confluent_kafka.admin import AdminClient

from flowlog.base.ports import free_ports
from flowlog.testing.broker_process import BrokerProcess
from flowlog.testing.cluster_process import REPLICATED
from tests.broker.security.secured import Keys
from tests.broker.security.test_secured_cluster import create
from tests.waiting import stretched, wait_until

pytestmark = pytest.mark.slow

GUIDE = Path(__file__).parents[2] / "docs/operating/secure-a-running-cluster.md"
STEPS, _, WITH_CONTROLLERS = GUIDE.read_text().partition("## With controller listeners")
HEALTH, *COMMANDS = re.findall(r"^\$ (.*)", STEPS, re.MULTILINE)
NODES, PORTS = (1, 2, 3), (9092, 9093, 9094, 9095)
PASSWORD = "correct-horse"
ADMIN = """
security.protocol = "sasl_ssl"
ssl.ca.location = "ca.pem"
sasl.mechanism = "SCRAM-SHA-512"
sasl.username = "admin"
sasl.password.file = "password"
"""


def changes(text, title):
    """The settings under the comment `# TITLE`."""
    found = re.search(rf"^# {title}\n((?:[\w.]+=.*\n)+)", text, re.MULTILINE)
    return dict(line.split("=", 1) for line in found[1].splitlines()) if found else {}


class Operator:
    """Edits the nodes' files, restarts the nodes and types the commands."""

    def __init__(self, folder, more_steps, *, has_grown):
        """`has_grown`: nodes 2 and 3 joined node 1, so that the voters are in the metadata."""
        self.folder, self.more_steps, self.has_grown = folder, more_steps, has_grown
        self.keys = Keys(folder)
        self.keys.write("password", PASSWORD)
        free = iter(free_ports(len(NODES) * len(PORTS)))
        self.addresses = {(n, port): f"127.0.0.1:{next(free)}" for n in NODES for port in PORTS}
        self.settings = {node: {**REPLICATED, "node.id": node} for node in NODES}
        self.nodes = {node: BrokerProcess(folder / str(node)) for node in NODES}
        self.commands = list(COMMANDS)

    def bootstrap(self, port):
        return ",".join(self.addresses[node, port] for node in NODES)

    def configure_commands(self, port, login=""):
        client = f'[client]\nbootstrap = "{self.bootstrap(port)}"\ntimeout = 60\n'
        self.keys.write("flowlog.toml", client + login)

    def client(self, user):
        login = self.keys.client() | {"sasl.username": user, "sasl.password": PASSWORD}
        return login | {"bootstrap.servers": self.bootstrap(9094)}

    def type(self, command):
        path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
        done = subprocess.run(
            ["sh", "-c", command],
            cwd=self.folder,
            env=os.environ | {"PATH": path},
            input=PASSWORD,
            capture_output=True,
            text=True,
            timeout=stretched(120),
            check=False,
        )
        assert done.returncode == 0, f"{command}\n{done.stdout}{done.stderr}"
        return done.stdout

    def type_next(self, start):
        """The guide's next commands, as long as they begin with `start`; returns their output."""
        outputs = []
        while self.commands and self.commands[0].startswith(start):
            outputs.append(self.type(self.commands.pop(0)))
        assert outputs, f"the guide has no {start} here"
        return "".join(outputs)

    def edit(self, node, title):
        own = self.settings[node]
        own |= changes(STEPS, title) | changes(self.more_steps, title)
        if self.has_grown and (voters := own.pop("controller.quorum.voters", "")) and node > 1:
            own["controller.quorum.bootstrap.servers"] = re.sub(r"\d@", "", voters)
        text = "".join(f"{key}={value}\n" for key, value in own.items())
        text = re.sub(
            r"node(\d):(\d+)",
            lambda found: self.addresses[int(found[1]), int(found[2])],
            text.replace("://node1", f"://node{node}"),
        )
        path = self.keys.write(f"{node}.properties", text)
        self.nodes[node] = BrokerProcess(self.folder / str(node), config=Path(path))

    def start(self):
        for node in NODES:
            self.edit(node, "before")
        with ThreadPoolExecutor(len(NODES)) as threads:
            list(threads.map(BrokerProcess.start, self.nodes.values()))
        self.configure_commands(9092)
        for node in NODES[1:] if self.has_grown else ():
            self.type(HEALTH)
            self.type(f"flowlog cluster quorum add {node} --apply")

    def roll(self, number, traffic):
        for node in NODES:
            print(f"restart {number} of node {node}")
            assert self.nodes[node].stop() == 0
            self.edit(node, f"restart {number}")
            self.nodes[node].start()
            self.type(HEALTH)
            traffic.wait_until_read()

    def close(self):
        for number, node in self.nodes.items():
            node.kill()
            print(f"node {number}:", *node.lines, sep="\n")


class Traffic:
    """A producer that writes numbers all the time, and a member of a group that reads them."""

    def __init__(self):
        self.sent_count, self.errors = 0, []
        self.read = defaultdict(list)
        """By number, the offsets where it was found."""

    @contextmanager
    def running(self, writer, reader):
        stopping = threading.Event()
        with ThreadPoolExecutor(1) as threads:
            self._done = threads.submit(self._run, writer, reader, stopping)
            try:
                yield
            finally:
                stopping.set()
            self._done.result()

    def wait_until_read(self):
        """Wait for a new record in each partition, and all before them."""
        wanted = set(range(self.sent_count + 3))
        wait_until(
            lambda: self.errors or self._done.done() or wanted <= self.read.keys(),
            what="all records read",
            deadline_s=120,
        )
        assert not self.errors
        assert not self._done.done(), self._done.exception()

    def _run(self, writer, reader, stopping):
        quick = {"log_level": 0, "reconnect.backoff.max.ms": 500}
        producer = Producer(writer | quick | {"enable.idempotence": True})
        group = {"group.id": "reports", "auto.offset.reset": "earliest"}
        with closing(Consumer(reader | quick | group)) as consumer:
            consumer.subscribe(["orders"])
            while not stopping.is_set():
                number = self.sent_count
                producer.produce("orders", str(number), partition=number % 3, callback=self._check)
                self.sent_count += 1
                producer.poll(0)
                for message in consumer.consume(100, 0.05):
                    self._check(message.error(), message)
                    if not message.error():
                        self.read[int(message.value())].append(message.offset())
        assert producer.flush(120) == 0

    def _check(self, error, _message):
        if error:
            self.errors.append(error)


@pytest.mark.parametrize(
    ("more_steps", "has_grown"),
    [
        pytest.param("", False, id="one port"),
        pytest.param("", True, id="grown by joining"),
        pytest.param(WITH_CONTROLLERS, False, id="controller listeners"),
    ],
)
def test_no_record_is_lost_or_written_twice(tmp_path, monkeypatch, more_steps, has_grown):
    monkeypatch.setenv("BROKER_PASSWORD", PASSWORD)
    monkeypatch.setattr("flowlog.testing.broker_process.START_SECONDS", 120)
    monkeypatch.chdir(tmp_path)
    traffic = Traffic()
    with closing(Operator(tmp_path, more_steps, has_grown=has_grown)) as operator:
        operator.start()
        anyone = {"bootstrap.servers": operator.bootstrap(9092)}
        create(AdminClient(anyone), "orders")
        with traffic.running(anyone, anyone):
            operator.type_next("(umask 077; flowlog users initial")
            operator.roll(1, traffic)
            operator.roll(2, traffic)
            operator.configure_commands(9094, ADMIN)
            operator.type_next("flowlog users add")
        with traffic.running(operator.client("shop"), operator.client("reports")):
            operator.roll(3, traffic)
            assert "reports" in operator.type_next("flowlog users list")
            operator.roll(4, traffic)
            operator.type_next("flowlog acl add")
            operator.roll(5, traffic)
            operator.type_next("flowlog acl remove")
            with pytest.raises(KafkaException, match="TOPIC_AUTHORIZATION_FAILED"):
                create(AdminClient(operator.client("shop")), "more")
            traffic.wait_until_read()
        with pytest.raises(KafkaException, match="_TRANSPORT"):
            AdminClient(anyone | {"log_level": 0}).list_topics(timeout=1)
    assert operator.commands == []
    assert traffic.errors == []
    assert all(len(set(offsets)) == 1 for offsets in traffic.read.values())
    assert all(offsets[0] == number // 3 for number, offsets in traffic.read.items())
