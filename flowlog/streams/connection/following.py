"""The background consumer thread (`Follower`) of subscriptions such as `topic.subscribe`.

It polls a consumer, the `Cursor`, and hands the committed records to a callback.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Mapping
from contextlib import closing
from dataclasses import dataclass, field
from typing import Final, Protocol

from flowlog.client.offsets import Partition
from flowlog.client.records import ReceivedRecord
from flowlog.client.topics import TopicIdentity
from flowlog.errors import FlowlogError

POLL_S: Final = 0.1
"""How soon a reader notices that it has to stop. A record ends the wait at once."""
JOIN_WAIT_S: Final = 5.0

Offsets = dict[Partition, int]


@dataclass(slots=True)
class Batch:
    """A batch of committed records from a `Cursor`, each partition's in order.

    offsets: the next offset of each partition that has advanced. It also passes transaction markers,
        so a batch may have offsets and no records.
    """

    records: list[ReceivedRecord] = field(default_factory=list)
    offsets: Offsets = field(default_factory=dict)


class Cursor(Protocol):
    """The interface of a consumer that reads the committed records of some partitions.

    One thread uses it at a time.
    """

    def poll(self, timeout_s: float) -> Batch:
        """What has arrived; waits only if nothing has.

        Raises:
            FlowlogError: FEED_OVERTAKEN, or the cluster refuses for good.
        """
        ...

    def add(self, offsets: Offsets) -> None:
        """Read these partitions too."""
        ...

    def close(self) -> None:
        """Close its connections."""
        ...


def overtaken_error(part: Partition, offset: int) -> FlowlogError:
    """The error for a reader whose next record is gone."""
    return FlowlogError(
        f"{part} has no offset {offset}: records were deleted before this reader got them",
        code="FEED_OVERTAKEN",
        hint="read faster, or raise the topic's retention.ms; then start again",
    )


def recreated_error(topic: str) -> FlowlogError:
    return FlowlogError(
        f"topic {topic} was deleted and created again while it was being read",
        code="TOPIC_RECREATED",
        hint="start again",
    )


class Follower:
    """A thread that polls a cursor and passes on its batches; see `Connection.follow`."""

    def __init__(
        self,
        cursor: Cursor,
        start: Offsets,
        identities: Mapping[str, TopicIdentity],
        identity_now: Callable[[str], TopicIdentity],
        on_batch: Callable[[Batch], None],
        on_error: Callable[[Exception], None],
        check: Callable[[], None],
    ) -> None:
        self.start: Mapping[Partition, int] = start
        """The first offset of each partition."""
        self._cursor = cursor
        self._identities = dict(identities)
        self._identity_now = identity_now
        self._on_batch = on_batch
        self._on_error = on_error
        self._check = check
        self._is_stopping = False
        self._reason: Exception | None = None
        self._thread = threading.Thread(target=self._run, name="flowlog-follow", daemon=True)

    @property
    def is_alive(self) -> bool:
        """Whether its thread runs."""
        return self._thread.is_alive()

    def begin(self) -> None:
        """Start the thread; the connection calls this."""
        self._thread.start()

    def stop(self, reason: Exception | None = None) -> None:
        """End soon, and pass the reason to `on_error` if there is one. Does not block."""
        if not self._is_stopping:
            self._reason = reason
            self._is_stopping = True

    def join(self) -> None:
        """After `stop`, wait for the end."""
        if self._thread is not threading.current_thread():
            self._thread.join(JOIN_WAIT_S)

    def _run(self) -> None:
        with closing(self._cursor):
            try:
                while not self._is_stopping:
                    batch = self._cursor.poll(POLL_S)
                    self._check_topics()
                    if batch.offsets and not self._is_stopping:
                        self._on_batch(batch)
                    self._check()
            except Exception as error:
                self.stop(error)
            if self._reason is not None:
                self._on_error(self._reason)

    def _check_topics(self) -> None:
        for topic, known in self._identities.items():
            current = self._identity_now(topic)
            if current == known:
                continue
            if current.topic_id != known.topic_id:
                raise recreated_error(topic)
            added = range(known.partition_count, current.partition_count)
            if added:
                self._cursor.add({Partition(topic, number): 0 for number in added})
                self._identities[topic] = current
