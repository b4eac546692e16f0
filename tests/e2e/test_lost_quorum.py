"""A cluster of three loses two disks, and is recovered with the commands of the guide."""

from __future__ import annotations

import json
import os
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition

from flowlog.cli.main import main
from tests.docs.blocks import commands
from tests.docs.terminal import Terminal
from tests.e2e.waiting import DEADLINE_S
from tests.waiting import wait_until

pytestmark = [pytest.mark.e2e, pytest.mark.thorough]

SETTINGS = """
[broker]
"authorizer.class.name" = "StandardAuthorizer"
"super.users" = "User:ANONYMOUS"
"offsets.topic.num.partitions" = 2
"transaction.state.log.num.partitions" = 2
"""


class Machines(Terminal):
    """Three free ports stand for the guide's."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        self.addresses = [self.with_free_ports(f"127.0.0.1:{port}") for port in (9092, 9093, 9094)]
        (self.folder / "flowlog.toml").write_text(SETTINGS)

    def commands(self, page: str) -> list[str]:
        return [self.with_free_ports(line) for line in commands(page)]

    def start_brokers(self, *lines: str) -> list[subprocess.Popen[bytes]]:
        spawned = [self.spawn(line) for line in lines]
        for process, output in spawned:
            wait_until(
                lambda p=process, o=output: "\nready" in f"\n{o.read_text()}" or p.poll(),
                what="ready",
            )
            assert process.poll() is None, output.read_text()
        return [process for process, _ in spawned]

    def fail(self, *lines: str) -> list[str]:
        """Run these at once; each must end with an error."""
        spawned = [self.spawn(line) for line in lines]
        assert all(process.wait(2 * DEADLINE_S) for process, _ in spawned)
        return [output.read_text() for _, output in spawned]

    def kill(self, *processes: subprocess.Popen[bytes]) -> None:
        for process in processes:
            os.killpg(process.pid, signal.SIGKILL)
        for process in processes:
            process.wait()

    def close(self) -> None:
        self.kill(*(process for process in self._processes if process.poll() is None))


@pytest.fixture
def machines(tmp_path: Path) -> Iterator[Machines]:
    machines = Machines(tmp_path)
    yield machines
    machines.close()


def transactional(bootstrap: str, name: str) -> Any:
    own = {"transactional.id": name, "transaction.timeout.ms": 900_000, "log_level": 0}
    producer = Producer({"bootstrap.servers": bootstrap, **own})
    producer.init_transactions(DEADLINE_S)
    return producer


def send(producer: Any, value: str, offset: int) -> None:
    """Begin a transaction with a record in each partition, and an offset of the group `app`."""
    producer.begin_transaction()
    for partition in range(2):
        producer.produce("orders", value, partition=partition)
    assert not producer.flush(DEADLINE_S)
    offsets = [TopicPartition("orders", 0, offset)]
    group = Consumer({"group.id": "app", "log_level": 0})
    producer.send_offsets_to_transaction(offsets, group.consumer_group_metadata(), DEADLINE_S)
    group.close()


def segments(folder: Path) -> dict[Path, bytes]:
    found = {path: path.read_bytes() for path in folder.glob("*/*.log")}
    return {path: data for path, data in found.items() if not path.parent.name.startswith("0000")}


def test_the_third_node_serves_all_that_it_had_and_grows_to_three_again(
    machines: Machines, capsys: pytest.CaptureFixture[str]
) -> None:
    third = machines.addresses[2]

    def ask(line: str, bootstrap: str = third) -> Any:
        code = main([*line.split(), "-b", bootstrap, "-o", "jsonl", "--timeout", "60"])
        out, err = capsys.readouterr()
        assert code == 0, err
        return [json.loads(row) for row in out.splitlines()]

    def values(bootstrap: str = third) -> list[str]:
        return sorted(
            row["value"] for row in ask("consume orders --from start --to end", bootstrap)
        )

    def kept(bootstrap: str = third) -> list[Any]:
        offsets = [ask(f"groups lag {group}", bootstrap) for group in ("app", "readers")]
        return [
            [[row["committed_offset"] for row in rows] for rows in offsets],
            *(ask(line, bootstrap) for line in ("users list", "acl list", "quotas list")),
            ask("topics config orders", bootstrap),
        ]

    nodes = machines.start_brokers(*machines.commands("operating/deploy")[1:4])
    (password := machines.folder / "password").write_text("a long enough secret")
    ask("topics create orders -p 2 -c retention.ms=-1 -c max.message.bytes=54321")
    ask(f"users add ada --password-file {password}")
    ask("acl add --user ada --operation Read --topic orders")
    ask("quotas set --user ada producer_byte_rate=1000")
    producer = transactional(third, "writer")
    send(producer, "committed", 1)
    producer.commit_transaction(DEADLINE_S)
    send(producer, "aborted", 2)
    producer.abort_transaction(DEADLINE_S)
    ask("groups reset readers --to 2 -t orders --execute")
    before = kept()
    assert before[0] == [[1, None], [2, 2]]
    assert all(before)
    send(producer, "open", 3)
    look, apply, survivor, *rest = machines.commands("operating/lost-quorum")[:9]
    assert "in use" in machines.fail(apply)[0]
    machines.kill(*nodes)
    del producer

    assert "in-sync" in machines.run(look)
    machines.run(apply)
    [last] = machines.start_brokers(survivor)
    assert values() == ["committed"] * 2
    assert kept() == before
    producer = transactional(third, "writer")
    send(producer, "later", 1)
    producer.commit_transaction(DEADLINE_S)
    del producer

    # The lost disks turn up, and are a majority of the old voters.
    had = [segments(machines.folder / name) for name in ("node1", "node2")]
    for output in machines.fail(*machines.commands("operating/deploy")[1:3]):
        assert "CLUSTER_RECOVERED" in output
    for files in had:
        assert files
        assert all(path.read_bytes().startswith(data) for path, data in files.items())

    machines.start_brokers(*rest[:2])
    for line in rest[2:]:
        machines.run(line)
    machines.press_ctrl_c(last)
    first = machines.addresses[0]
    assert values(first) == ["committed"] * 2 + ["later"] * 2
    assert kept(first) == before
    ask("topics create new", first)
    assert [row["replication_factor"] for row in ask("topics list", first)] == [3, 3]
