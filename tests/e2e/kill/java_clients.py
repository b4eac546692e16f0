"""The programs of Apache Kafka's own system tests as part of the load, unchanged.

They come from the distribution of FLOWLOG_KAFKA_SCRIPT, which needs the test jars of Kafka Streams.
"""

from __future__ import annotations

import json
import os
import shutil
import tempfile
import time
from collections.abc import Mapping
from contextlib import closing
from pathlib import Path
from typing import Any, Final

from tests.e2e.kafka_broker import QUICK_START, distribution
from tests.e2e.kill.checker import broken_promises
from tests.e2e.kill.history import History, Outcome
from tests.e2e.kill.load import PARTITION_COUNT, create_topic
from tests.e2e.kill.rounds import read_log
from tests.process import Process
from tests.waiting import wait_until

DEADLINE_S: Final = 420.0
TOOLS: Final = "org.apache.kafka.tools"
VERIFIED: Final = "verified"
SMOKE_TEST: Final = "org.apache.kafka.streams.tests.StreamsSmokeTest"
SMOKE_TOPICS: Final = (
    "data echo max min min-suppressed min-raw dif sum sws-raw sws-suppressed cnt avg tagg fk"
)


class Programs:
    """JVMs by name, each with a file for its output."""

    def __init__(self) -> None:
        self.folder = Path(tempfile.mkdtemp(prefix="flowlog-java-"))
        self.processes: dict[str, Process] = {}
        distribution(Path(os.environ["FLOWLOG_KAFKA_SCRIPT"]), self.folder)

    def start(self, name: str, *arguments: str) -> None:
        command = [str(self.folder / "bin" / "kafka-run-class.sh"), *arguments]
        with (self.folder / name).open("wb") as log:
            self.processes[name] = Process(command, env=QUICK_START, stdout=log, stderr=log)

    def properties(self, settings: Mapping[str, object]) -> str:
        path = self.folder / "client.properties"
        path.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
        return str(path)

    def output(self, name: str) -> str:
        return (self.folder / name).read_text()

    def events(self, name: str, event: str) -> list[Any]:
        complete_lines = self.output(name).split("\n")[:-1]
        return [json.loads(line) for line in complete_lines if f'"name":"{event}"' in line]

    def wait_for(self, name: str, text: str) -> None:
        """Until a program has printed it."""
        try:
            wait_until(lambda: text in self.output(name), what=f"{name}: {text}", deadline_s=120)
        except TimeoutError:
            self.close()
            raise

    def close(self) -> None:
        for process in self.processes.values():
            process.kill()
            process.wait()

    def report(self, history: History, broken: list[str]) -> None:
        """The output is kept if something was broken."""
        history.complaints += [f"{line} (see {self.folder})" for line in broken]
        if not broken:
            shutil.rmtree(self.folder)


class VerifiableClients:
    """The verifiable producer and consumer. What they print goes through the usual checker."""

    def __init__(self, bootstrap: str, history: History) -> None:
        self._bootstrap, self._history = bootstrap, history
        create_topic(bootstrap, VERIFIED)
        programs = self._programs = Programs()
        common = ("--bootstrap-server", bootstrap, "--topic", VERIFIED)
        retrying = programs.properties({"enable.idempotence": "true", "retries": 2**31 - 1})
        producing = ("--throughput", "50", "--repeating-keys", "30", "--command-config", retrying)
        consuming = ("--group-id", VERIFIED, "--group-protocol", "consumer", "--verbose")
        programs.start("producer", f"{TOOLS}.VerifiableProducer", *common, *producing)
        programs.start("consumer", f"{TOOLS}.VerifiableConsumer", *common, *consuming)
        programs.wait_for("consumer", "offsets_committed")

    def step(self) -> None:
        time.sleep(0.5)

    def finish(self) -> None:
        with closing(self._programs) as programs:
            programs.processes["producer"].terminate()
            programs.processes["producer"].wait(DEADLINE_S)
            acknowledged = programs.events("producer", "producer_send_success")
            for last in {event["partition"]: event for event in acknowledged}.values():
                programs.wait_for("consumer", f'"value":"{last["value"]}"')
        told = History()
        told.complaints += map(str, programs.events("producer", "producer_send_error"))
        for event in programs.events("consumer", "record_data"):
            told.see(event["partition"], event["offset"], int(event["value"]))
        for event in acknowledged:
            partition, offset, number = event["partition"], event["offset"], int(event["value"])
            told.sent.setdefault(partition, []).append(number)
            told.acknowledged.setdefault(partition, {})[number] = offset
            if (partition, offset) not in told.seen:
                told.complaints.append(f"never consumed: {partition}@{offset}")
        logs = {p: read_log(self._bootstrap, VERIFIED, p) for p in range(PARTITION_COUNT)}
        self._history.counts["records of the verifiable producer"] = len(acknowledged)
        programs.report(self._history, broken_promises(told, Outcome(logs, {}, {})))


class StreamsSmokeTest:
    """Kafka Streams with exactly-once: the driver writes for half a minute, then verifies all results."""

    def __init__(self, bootstrap: str, history: History) -> None:
        self._history = history
        for topic in SMOKE_TOPICS.split():
            create_topic(bootstrap, topic)
        programs = self._programs = Programs()
        properties = programs.properties(
            {
                "bootstrap.servers": bootstrap,
                "processing.guarantee": "exactly_once_v2",
                "state.dir": programs.folder / "state",
                "commit.interval.ms": 1_000,
            }
        )
        programs.start("app", SMOKE_TEST, properties, "process")
        programs.wait_for("app", "-> RUNNING")
        programs.start("driver", SMOKE_TEST, properties, "run")

    def step(self) -> None:
        time.sleep(0.5)

    def finish(self) -> None:
        with closing(self._programs) as programs:
            programs.processes["driver"].wait(DEADLINE_S)
        missing = {"ALL-RECORDS-DELIVERED", "SUCCESS"} - set(programs.output("driver").splitlines())
        self._history.counts["Kafka Streams tests passed"] = int(not missing)
        programs.report(self._history, [f"Kafka Streams did not say {word}" for word in missing])
