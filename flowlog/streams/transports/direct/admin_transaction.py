"""The transaction that repartitions an app's state, on flowlog's own (direct) client.

This `Admin.transaction` writes whole batches, which is several times faster than librdkafka's.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from typing import Final

from flowlog.client.direct.brokers import Brokers
from flowlog.client.direct.offset_commit import OffsetEntry
from flowlog.client.direct.transaction import TransactionalProducer
from flowlog.client.errors import TIMED_OUT, ClientError
from flowlog.client.offsets import Partition
from flowlog.client.settings import ClientSettings
from flowlog.streams.ports import GiveUp, OutRow
from flowlog.streams.transports.shared import upgrade_rules

from .topic_batches import TopicBatches

_BATCH_BYTES: Final = 256 << 10
_QUEUE_BYTES: Final = 8 << 20


class BatchTransaction:
    """A transaction that writes whole record batches and a group's offsets with the direct client."""

    def __init__(self, producer: TransactionalProducer, group: str) -> None:
        self._producer = producer
        self._group = group
        self._topics: dict[str, TopicBatches] = {}

    def write(self, part: Partition, *rows: OutRow) -> None:
        """Queue records, blocking while the queue is full."""
        producer = self._producer
        for refusal, _ in self._batches(part).add(rows, part.number):
            raise refusal
        if producer.size_bytes:
            _finish(lambda end: producer.wait(lambda: producer.size_bytes < _QUEUE_BYTES, end))

    def commit(self, offsets: Mapping[Partition, tuple[int, str]]) -> None:
        self._flush()
        if entries := [
            OffsetEntry(part.topic, part.number, *commit, -1) for part, commit in offsets.items()
        ]:
            _finish(
                lambda end: self._producer.send_offsets(entries, (self._group, "", -1, None), end)
            )
        _finish(self._producer.commit)

    def abort(self) -> None:
        self._flush()
        self._producer.reset()
        _finish(self._producer.initialize)

    def _flush(self) -> None:
        for batches in self._topics.values():
            batches.hand_over()
        _finish(self._producer.flush)

    def _batches(self, part: Partition) -> TopicBatches:
        producer = self._producer
        known = self._topics.get(part.topic)
        if known is not None:
            if part.number < known.partition_count:
                return known
            known.hand_over()

        def has_partition() -> bool:
            if 0 < (count := producer.partition_count(part.topic)) <= part.number:
                producer.brokers.refresh()  # The topic has just grown.
            return count > part.number

        _finish(lambda end: producer.wait(has_partition, end))
        batches = self._topics[part.topic] = TopicBatches(
            producer,
            part.topic,
            producer.partition_count(part.topic),
            batch_bytes=_BATCH_BYTES,
            record_bytes_max=upgrade_rules.RECORD_BYTES_MAX,
            sticky_s=upgrade_rules.CALL_S,
        )
        return batches


@contextmanager
def batch_transaction(settings: ClientSettings, app: str) -> Iterator[BatchTransaction]:
    """Begin a `BatchTransaction`, which is aborted unless the block commits it.

    It has the same transactional id as `upgrade_transaction.transaction`.
    """
    with closing(Brokers(settings, timeout_s=settings.timeout_s)) as brokers:
        producer = TransactionalProducer(
            brokers,
            upgrade_rules.transactional_id(app),
            timeout_ms=upgrade_rules.TIMEOUT_MS,
            delivery_timeout_s=upgrade_rules.TIMEOUT_MS / 1000,
        )
        is_fenced = False
        try:
            brokers.wait_for_topics([], settings.timeout_s)
            _finish(producer.initialize)
            yield BatchTransaction(producer, app)
        except ClientError as error:
            if is_fenced := error.code in upgrade_rules.FENCED:
                raise upgrade_rules.interrupted(app, str(error)) from None
            raise
        finally:
            if producer.is_open and not is_fenced:
                with suppress(ClientError):  # The next attempt aborts it too.
                    producer.reset()
                    _finish(producer.initialize, 1.0)


def _finish(call: Callable[[GiveUp], bool], timeout_s: float = upgrade_rules.CALL_S) -> None:
    end_s = time.monotonic() + timeout_s
    if not call(lambda: time.monotonic() > end_s):
        raise ClientError("the cluster does not respond to a transaction", code=TIMED_OUT)
