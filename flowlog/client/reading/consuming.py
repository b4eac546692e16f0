"""The group consumer of `flowlog consume`, on librdkafka. To read without a group, see `bounded`."""

from __future__ import annotations

import re
import signal
import threading
import time
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from math import inf
from typing import Any, Final

from flowlog.client.cluster import Cluster
from flowlog.client.errors import is_transient, reading_error
from flowlog.client.fallback.partition_reader import EmptyBatches
from flowlog.client.offsets import Partition
from flowlog.client.records import ReceivedRecord
from flowlog.client.settings import librdkafka_log, new_client

_BATCH: Final = 500
_COMMITTED_WAIT_S: Final = 1.0
_OFFSET_RESET: Final = re.compile(r"(\S+) \[(\d+)\]: offset reset \(at offset (\d+).*out of range")
_INTERRUPTS: Final = (signal.SIGINT, signal.SIGTERM)


class ConsumerLog:
    """A consumer's logger.

    Only in its log does librdkafka say that it skips deleted records, or that a fetch has timed out.
    """

    def __init__(self) -> None:
        self.fetch_timed_out_s = -inf
        self._skipped: dict[tuple[str, int], int] = {}

    def log(self, level: int, form: str, *arguments: object) -> None:
        if reset := _OFFSET_RESET.search(text := form % arguments):
            self._skipped.setdefault((reset[1], int(reset[2])), int(reset[3]))
        elif "Timed out FetchRequest in flight" in text:
            self.fetch_timed_out_s = time.monotonic()
        librdkafka_log.log(level, form, *arguments)

    def take_skipped(self) -> dict[tuple[str, int], int]:
        """The offsets that were out of range since the last call, by topic and partition."""
        skipped = self._skipped
        self._skipped = {}
        return skipped


class GroupConsumer:
    """A consumer that yields records and end-of-partition events.

    A context manager. The offsets given to `store` are committed every 5 seconds,
    in rebalances and when it closes.
    """

    def __init__(self, cluster: Cluster, *, group: str, committed_only: bool) -> None:
        self.reached_ends: dict[Partition, int] = {}
        """Where each partition ended when `poll` last yielded it."""
        self.confirmed: dict[Partition, int] = {}
        """This reader's commits that the coordinator has confirmed."""
        self.log = ConsumerLog()
        callbacks = {"logger": self.log, "on_commit": self._note_commit}
        self._consumer = _consumer(cluster, callbacks, group=group, committed_only=committed_only)
        self._cluster = cluster
        self._group = group
        self._empty_batches = EmptyBatches()

    def __enter__(self) -> GroupConsumer:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the consumer, releasing its partitions. Waits no longer than the timeout."""
        # Without a coordinator, librdkafka waits for a whole session timeout.
        closing = threading.Thread(target=self._consumer.close, daemon=True)
        closing.start()
        closing.join(self._cluster.timeout_s)

    def subscribe(self, topics: Sequence[str]) -> None:
        """Read the topics together with the group's other members."""
        self._consumer.subscribe(list(topics))

    def stop_partition(self, partition: Partition) -> None:
        """Pause fetching from the partition."""
        from confluent_kafka import TopicPartition

        self._consumer.pause([TopicPartition(partition.topic, partition.number)])

    def poll(self, timeout_s: float) -> Iterator[ReceivedRecord | Partition]:
        """Records in partition order; a `Partition` says that its end was reached.

        Raises:
            ClientError: the broker refuses (unknown topic, no permission, a bad group).
        """
        # An interrupt inside a callback would come out as a SystemError.
        blocked = signal.pthread_sigmask(signal.SIG_BLOCK, _INTERRUPTS)
        try:
            messages = self._consumer.consume(_BATCH, timeout_s)
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, blocked)
        for message in messages:
            error = message.error()
            if error is None:
                yield ReceivedRecord.of(message)
            elif error.name() == "_PARTITION_EOF":
                partition = Partition(message.topic(), message.partition())
                self.reached_ends[partition] = message.offset()
                yield partition
            elif not self._empty_batches.explain(message):
                failure = reading_error(error, message.topic(), self._group)
                if error.fatal() or not is_transient(failure):
                    raise failure

    def store(self, next_offsets: Mapping[Partition, int]) -> None:
        """Let the group's next commit pass the records below these offsets."""
        from confluent_kafka import KafkaException, TopicPartition

        for partition, offset in next_offsets.items():
            entry = TopicPartition(partition.topic, partition.number, offset)
            with suppress(KafkaException):  # The partition's new owner reads them again.
                self._consumer.store_offsets(offsets=[entry])

    def _note_commit(self, error: Any, entries: Sequence[Any]) -> None:
        for entry in entries:
            if not (error or entry.error) and entry.offset >= 0:
                self.confirmed[Partition(entry.topic, entry.partition)] = entry.offset

    def committed(self, partitions: Collection[Partition]) -> dict[Partition, int]:
        """The offsets that any member of the group has committed, as far as they are known."""
        from confluent_kafka import KafkaException, TopicPartition

        requested = [TopicPartition(p.topic, p.number) for p in partitions]
        try:
            found = self._consumer.committed(requested, timeout=_COMMITTED_WAIT_S)
        except KafkaException:
            return {}
        return {Partition(t.topic, t.partition): t.offset for t in found if t.offset >= 0}


def _consumer(
    cluster: Cluster, callbacks: Mapping[str, Any], *, group: str, committed_only: bool
) -> Any:
    from confluent_kafka import Consumer

    cluster.connect()  # Connect first: a consumer would retry forever, silently
    own = {
        "topic.metadata.refresh.interval.ms": 10_000,  # Finds new partitions.
        **callbacks,
        "auto.offset.reset": "earliest",
        "enable.partition.eof": True,
        "isolation.level": "read_committed" if committed_only else "read_uncommitted",
        "allow.auto.create.topics": False,
        "fetch.wait.max.ms": 100,
        "fetch.queue.backoff.ms": 5,  # By default a full queue stops fetching for a second.
    }
    config = cluster.settings.librdkafka({**own, "group.id": group})
    config["enable.auto.offset.store"] = False  # It would pass records that were only fetched.
    return new_client(Consumer, config)
