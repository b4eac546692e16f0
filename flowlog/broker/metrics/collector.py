"""`Collector`: gathers a broker's metrics for a Prometheus scrape, and tells whether it is ready.

It runs on the broker's event loop, and often yields to requests.

Between scrapes the broker only adds to plain numbers. All else is derived from its state here.
"""

from __future__ import annotations

import asyncio
import time
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Final
from uuid import UUID

from anyio import to_thread

from flowlog.broker.admin.quotas import QUOTAS
from flowlog.broker.background_tasks import failure_counts
from flowlog.broker.controller.last_backup import last_backup_ms
from flowlog.broker.controller.records import MetadataRecord, PartitionChangeRecord
from flowlog.broker.durations import Durations
from flowlog.broker.replication.partition import Partition
from flowlog.broker.server import BrokerServer
from flowlog.wire.schema import api_name

from .catalogue import OTHER, SERIES_MAX, Row, Snapshot, with_certificates
from .group_lag import GroupLags
from .slices import Slices
from .tiers import tier_metrics

PROBE_S: Final = 0.1
DISK_WAIT_S: Final = 1.0
TRAFFIC: Final = ("records_in_total", "bytes_in_total", "bytes_out_total")


class Collector:
    """The metrics of one run of a `BrokerServer`. Made and used on its event loop."""

    def __init__(self, server: BrokerServer) -> None:
        self._server = server
        self._node = server.node
        self._services = server.services
        self._image = self._services.metadata
        self._requests: defaultdict[int, Durations] = defaultdict(Durations)
        self._services.request_durations = self._requests
        self._lags = GroupLags(self._services)
        self._traffic: dict[str, list[int]] = {}
        """By topic, in the order of `TRAFFIC`. Kept here, since a log may move to another broker."""
        self._has_caught_up = False
        self._isr_shrinks = 0
        self._elections = Counter({"true": 0, "false": 0})
        self._isr_sizes: dict[tuple[UUID, int], int] = {
            (topic.topic_id, partition.index): len(partition.isr)
            for topic in self._image.topics.values()
            for partition in topic.partitions
            if len(partition.isr) < len(partition.replicas)
        }
        """The ISR sizes of the partitions whose ISR is not full."""
        self._node.controller.add_listener(self._on_metadata)
        self._disks: asyncio.Future[Snapshot] | None = None
        self._loop = asyncio.get_running_loop()
        self._delays = Durations()
        self._start_probe()

    def close(self) -> None:
        """Stop the timer, and hang up on other brokers."""
        self._probe.cancel()
        self._lags.close()

    def why_not_ready(self) -> str:
        """Empty if the broker serves clients, and has caught up since it started.

        A rolling restart that waits for this never takes a partition's last in-sync replica.
        """
        cluster = self._services.cluster
        if self._server.is_stopping:
            return "the broker is stopping"
        if cluster is not None and (cluster.membership.is_fenced or cluster.is_outdated):
            return "the broker is fenced, or its metadata is out of date"
        if all(status.is_offline for status in self._node.directory.statuses()):
            return "every data directory is offline"
        if not self._has_caught_up and (count := self._replicas_behind()):
            return f"{count} replica(s) are catching up"
        self._has_caught_up = True
        return ""

    async def snapshot(self) -> Snapshot:
        """Every metric of the catalogue."""
        slices = Slices()
        found = await self._lags.snapshot(slices)
        found |= await self._topics(slices)
        found |= await self._disk_space()
        found |= await tier_metrics(self._services, slices)
        values = self._cluster_values() | await self._partition_values(slices)
        found |= {name: [((), value)] for name, value in values.items()}
        found["broker_info"] = [((str(self._services.node_id), self._services.cluster_id), 1)]
        found["elections_total"] = _labelled(self._elections)
        found["holds_released_total"] = [*self._node.holds.release_counts.most_common(SERIES_MAX)]
        throttled_ms = self._services.rate_limits.throttled_ms
        found["throttled_seconds_total"] = [((key,), throttled_ms[key] / 1000) for key in QUOTAS]
        found["fsync_duration_seconds"] = [_histogram(self._node.group_commit.durations)]
        found["event_loop_delay_seconds"] = [_histogram(self._delays)]
        found["request_duration_seconds"] = [
            _histogram(durations, api_name(key)) for key, durations in self._requests.items()
        ]
        return with_certificates({f"flowlog_{name}": rows for name, rows in found.items()})

    @property
    def _is_controller(self) -> bool:
        return self._node.quorum is None or self._node.quorum.is_active

    def _cluster_values(self) -> dict[str, float]:
        live_count = len(self._image.live_brokers())
        return {
            "broker_ready": int(not self.why_not_ready()),
            "controller_active": int(self._is_controller),
            "brokers_live": live_count,
            "brokers_fenced": len(self._image.brokers) - live_count,
            "metadata_offset": self._image.offset,
            "isr_shrinks_total": self._isr_shrinks,
            "log_dirs_offline": sum(
                status.is_offline for status in self._node.directory.statuses()
            ),
            "set_aside_records": sum(
                aside.offset_count for aside in self._node.directory.aside() if aside.is_reported
            ),
            "task_failures_total": failure_counts.total(),
            "connections": self._server.connection_count,
            "broker_cpu_seconds_total": time.process_time(),
            "last_backup_timestamp_seconds": last_backup_ms(self._image) / 1000,
        }

    async def _topics(self, slices: Slices) -> Snapshot:
        """Move the logs' counts to their topics' totals."""
        partitions = self._services.partitions
        traffic = self._traffic
        for deleted in traffic.keys() - self._image.topics.keys() - {OTHER}:
            del traffic[deleted]
        sizes: Counter[str] = Counter()
        async for replica in slices.of(partitions.local_replicas()):
            log = replica.log
            label = log.topic if log.topic in traffic or len(traffic) < SERIES_MAX else OTHER
            totals = traffic.setdefault(label, [0, 0, 0])
            totals[0] += log.records_in
            totals[1] += log.bytes_in
            totals[2] += log.bytes_out
            log.records_in = log.bytes_in = log.bytes_out = 0
            sizes[label] += log.size_bytes
        found = {"log_size_bytes": _labelled(sizes)}
        async for index, name in slices.of(enumerate(TRAFFIC)):
            found[name] = [((topic,), totals[index]) for topic, totals in traffic.items()]
        return found

    async def _partition_values(self, slices: Slices) -> dict[str, float]:
        services = self._services
        late_ms = services.config.integer("transaction.max.timeout.ms")
        led = under_replicated = under_min_isr = offline = late = longest_ms = 0
        async for topic in slices.of(list(self._image.topics.values())):
            here = services.partitions.of_topic(topic.name)
            for image in topic.partitions:
                partition = here.get(image.index)
                if partition is None or partition.log.failure is not None:
                    offline += image.leader < 0 or image.leader == services.node_id
                    continue
                led += 1
                under_replicated += len(image.isr) < len(image.replicas) - len(
                    image.adding_replicas
                )
                under_min_isr += partition.lacks_replicas
                open_ms = self._open_transaction_ms(partition)
                late += open_ms > late_ms
                longest_ms = max(longest_ms, open_ms)
        return {
            "partitions_led": led,
            "partitions_under_replicated": under_replicated,
            "partitions_under_min_isr": under_min_isr,
            "partitions_offline": offline,
            "transactions_late": late,
            "lso_lag_seconds": longest_ms / 1000,
        }

    def _open_transaction_ms(self, partition: Partition) -> int:
        offset = partition.log.first_unstable_offset
        appended = None if offset is None else partition.log.append_times.time_of(offset)
        return 0 if appended is None else self._services.clock.now_ms() - appended.time_ms

    async def _disk_space(self) -> Snapshot:
        """The disk space metrics, which are read in a thread.

        A disk that hangs holds up one thread, and no scrape.
        """
        if self._disks is None or self._disks.done():
            paths = [
                status.path for status in self._node.directory.statuses() if not status.is_offline
            ]
            self._disks = asyncio.ensure_future(to_thread.run_sync(self._ask_disks, paths))
        done, _ = await asyncio.wait([self._disks], timeout=DISK_WAIT_S)
        return self._disks.result() if done else {}

    def _ask_disks(self, paths: Iterable[str]) -> Snapshot:
        files = self._node.directory.files
        free = {}
        size = {}
        for path in paths:
            with suppress(OSError):
                label = path.encode(errors="replace").decode()
                # At once: a disk has both figures or neither.
                free[label], size[label] = files.free_bytes(path), files.total_bytes(path)
        return {"disk_free_bytes": _labelled(free), "disk_size_bytes": _labelled(size)}

    def _replicas_behind(self) -> int:
        """Followers that have a leader to catch up with, and are not new to their partition."""
        me = self._services.node_id
        count = 0
        for topic_id, index in self._services.partitions.followed:
            if (topic := self._image.topics_by_id.get(topic_id)) is not None:
                partition = topic.partitions[index]
                count += (
                    partition.leader >= 0
                    and me not in partition.isr
                    and me not in partition.adding_replicas
                )
        return count

    async def _on_metadata(self, records: Sequence[MetadataRecord]) -> None:
        for record in records:
            if isinstance(record, PartitionChangeRecord):
                self._count_change(record)

    def _count_change(self, record: PartitionChangeRecord) -> None:
        topic = self._image.topics_by_id.get(record.topic_id)
        if topic is None:
            return
        key = (record.topic_id, record.partition_id)
        image = topic.partitions[record.partition_id]
        isr_size = self._isr_sizes.pop(key, len(image.replicas))
        if len(image.isr) < len(image.replicas):
            self._isr_sizes[key] = len(image.isr)
        if self._is_controller:
            self._isr_shrinks += record.replicas is None and len(image.isr) < isr_size
            if record.leader is not None and record.leader >= 0:
                self._elections["false" if record.leader_recovery_state else "true"] += 1

    def _start_probe(self) -> None:
        self._probe = self._loop.call_later(PROBE_S, self._on_probe, time.monotonic() + PROBE_S)

    def _on_probe(self, due_s: float) -> None:
        """Record how late the event loop ran a probe, and start the next one.

        A long stall counts once for each probe that it held up.
        """
        delay_s = max(0.0, time.monotonic() - due_s)
        self._delays.add(delay_s, 1 + int(delay_s / PROBE_S))
        self._start_probe()


def _labelled(values: Mapping[str, int]) -> list[Row]:
    return [((label,), value) for label, value in values.items()]


def _histogram(durations: Durations, *labels: str) -> Row:
    return labels, [*durations.counts, durations.sum_s]
