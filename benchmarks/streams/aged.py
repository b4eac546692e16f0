"""What do a broker's start and a restore cost when an app has run for ten minutes, and for a day?

A day has 864,000 commits, so they are not all made. A real worker runs the soak's app for half a minute, with
event time ten times as fast, so that rows expire. Then the broker is stopped, and its storage layer appends
those batches again and again, with later offsets and an injected clock:

- The coordinators' logs are repeated whole, and the real cleaner compacts them whenever they are due.
- Of each changelog and of the input, only partition 0 is repeated, or a day would take 10 GB.
- The changelogs are not compacted, which can only make a start and a restore dearer. The real `Rewrite`
  decides when rows are written again. Keys repeat, so the live state stays that of the recording.

At each age, a recovery point is taken, one more half minute is appended, and the files are left as `kill -9`
leaves them. A real broker starts on them, and a real restorer reads the changelogs from it.
"""

from __future__ import annotations

import argparse
import tempfile
import time
from collections.abc import Sequence
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Final

from benchmarks.report import machine, markdown, number
from benchmarks.servers import cpu_seconds
from benchmarks.streams.aging import AgingLog, Changelog, CoordinatorLog
from benchmarks.streams.drain import WrongAnswersError
from benchmarks.streams.program import Program
from benchmarks.streams.programs import flowlog_trickle as trickle
from benchmarks.streams.soak import wait_for_topics
from flowlog.broker.admin.topics import OFFSETS_TOPIC, TRANSACTIONS_TOPIC
from flowlog.broker.storage.log_directory import LogDirectory
from flowlog.client.cluster import Cluster
from flowlog.client.offsets import Partition
from flowlog.client.settings import ClientSettings
from flowlog.streams.runtime.restoring.follower import StoreToRestore
from flowlog.streams.runtime.restoring.restorer import RestoreJob, Restorer
from flowlog.streams.state.memory import MemoryStore
from flowlog.streams.state.store import StorePosition
from flowlog.streams.stored.positions import decode_position
from flowlog.streams.topology.topology import TaskId
from flowlog.streams.transports.kafka.admin import KafkaAdmin
from flowlog.streams.transports.kafka.transport import KafkaTransport
from flowlog.testing.broker_process import BrokerProcess

RECORDING_S: Final = 30
SPEED: Final = 10
COORDINATORS: Final = OFFSETS_TOPIC, TRANSACTIONS_TOPIC
QUIET: Final = {"log.cleaner.enable": "false"}
"""While a broker is measured, so that the changelogs stay as the aging has left them."""


class AgedCluster:
    """A data directory with a recording, which gets older step by step."""

    def __init__(self, folder: Path) -> None:
        self._data = folder / "data"
        self._topology = trickle.build().topology()
        self._nodes = {self._topology.changelog_of(x): x for _, x in self._topology.stores()}
        self._logs: list[AgingLog] = []
        self._age_s = RECORDING_S
        with (
            BrokerProcess(self._data) as broker,
            Program(trickle.command(broker.bootstrap, str(folder / "state"))) as worker,
        ):
            admin = _admin(broker)
            wait_for_topics(worker, admin)
            worker.wait_until(lambda: _producer_of(admin), "commit", 120)
            self._producer = _producer_of(admin)
            with closing(trickle.Events(broker.bootstrap, SPEED)) as events:
                events.write_for(RECORDING_S)
            worker.check_running()
            names = [*self._nodes, *COORDINATORS, trickle.CLICKS]
            self._ids = {n: one.topic_id for n, one in admin.describe_topics(names).items()}
            self._sizes = {n: int(admin.topic_settings(n)["segment.bytes"]) for n in names}
        self._began_ms = time.time_ns() // 1_000_000

    def age_to(self, age_s: float) -> None:
        """Leave the files as a broker does that is killed at this age."""
        directory = LogDirectory.open(self._data)
        try:
            self._adopt(directory)
            while self._age_s + RECORDING_S < age_s:
                self._repeat()
            for one in self._logs:
                one.move_recovery_point()
            self._repeat()
            for one in self._logs:
                if one.log.flusher.has_sealed:
                    one.move_recovery_point()
            directory.note_written()
        finally:
            directory.close(clean=False)

    def _repeat(self) -> None:
        self._age_s += RECORDING_S
        for one in self._logs:
            one.repeat(self._began_ms + self._age_s * 1000)

    def _adopt(self, directory: LogDirectory) -> None:
        logs = [log for log in directory.all() if log.topic in self._sizes and log.size_bytes]
        for log in logs:
            log.config = replace(log.config, segment_bytes=self._sizes[log.topic])
        for one in self._logs:
            log = next(log for log in logs if log.name == one.log.name)
            one.directory, one.log = directory, log
        for log in () if self._logs else logs:
            if log.topic in COORDINATORS:
                self._logs.append(CoordinatorLog(directory, log))
            elif log.partition == 0 and (node := self._nodes.get(log.topic)):
                topic_id = self._ids[log.topic]
                self._logs.append(Changelog(directory, log, node, topic_id, self._began_ms))
            elif log.partition == 0:
                self._logs.append(AgingLog(directory, log))

    def measure(self) -> dict[str, str]:
        """Raises WrongAnswersError if a restore gives other rows than the recording has."""
        found = {"logs, MB": number(sum(one.log.size_bytes for one in self._logs) / 1e6)}
        for what in "after `kill -9`", "after a clean stop":
            with BrokerProcess(self._data, QUIET) as broker:
                admin = _admin(broker)
                admin.commits(trickle.NAME)
                admin.end_transaction_of(self._producer)
                name = f"a start {what}, until both coordinators answer, CPU s"
                found[name] = number(cpu_seconds(broker.pid))
        for one in self._logs:
            if isinstance(one, CoordinatorLog):
                sizes = f"{number(one.log.size_bytes / 1e6)} ({number(one.peak_bytes / 1e6)})"
                found[f"loaded from {one.log.topic}, MB (peak)"] = sizes
        with BrokerProcess(self._data, QUIET) as broker:
            changelogs = [one for one in self._logs if isinstance(one, Changelog)]
            return found | self._restore(broker, sorted(changelogs, key=lambda one: one.node.name))

    def _restore(self, broker: BrokerProcess, logs: Sequence[Changelog]) -> dict[str, str]:
        items = [StoreToRestore(x.node, MemoryStore(), Partition(x.log.topic, 0)) for x in logs]
        for item in items:
            item.store.write((), StorePosition(changelog_id=self._ids[item.changelog.topic]))
        job, began_s = RestoreJob(TaskId(0, 0), -1, items), time.process_time()
        transport = KafkaTransport(ClientSettings(broker.bootstrap))
        with closing(Restorer(transport, _admin(broker))) as restorer:
            restorer.submit([job])
            job.finished.wait()
        if job.error is not None:
            raise job.error
        found = {"a restore of these partitions, CPU s": number(time.process_time() - began_s)}
        for one, item in zip(logs, items, strict=True):
            if list(item.store.scan(b"", None)) != list(one.store.scan(b"", None)):
                raise WrongAnswersError(f"the restore of {one.log.name} gave other rows")
            read_bytes = one.bytes_from(job.start_offsets.get(item.changelog, 0))
            name = f"read to restore {one.node.name} ({one.live_bytes / 1e6:.2f} MB of rows)"
            sizes = f"{number(read_bytes / 1e6)} ({number(one.peak_bytes / 1e6)})"
            found[f"{name}, MB (peak)"] = sizes
        return found


def _admin(broker: BrokerProcess) -> KafkaAdmin:
    return KafkaAdmin(Cluster(ClientSettings(broker.bootstrap)))


def _producer_of(admin: KafkaAdmin) -> str:
    """The worker's transactional id, once it has committed."""
    positions = (decode_position(x.metadata, x.offset) for x in admin.commits(trickle.NAME))
    return next((one.producer for one in positions if one is not None), "")


def main() -> None:
    parser = argparse.ArgumentParser(description="Age an app's logs; measure starts and restores.")
    parser.add_argument("--hours", type=float, default=24, help="a day takes 2 GB of disk")
    options = parser.parse_args()
    columns = []
    with tempfile.TemporaryDirectory(prefix="flowlog-bench-") as folder:
        cluster = AgedCluster(Path(folder))
        for age_s in 600, options.hours * 3600:
            cluster.age_to(age_s)
            columns.append(cluster.measure())
    rows = [[name, *(column[name] for column in columns)] for name in columns[0]]
    print(f"{machine()}\n")
    print(markdown(["", "10 minutes", f"{options.hours:g} hours"], rows))


if __name__ == "__main__":
    main()
