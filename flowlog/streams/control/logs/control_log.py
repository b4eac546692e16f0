"""Reads and writes *control logs*, the topics through which workers and commands coordinate.

Each has one partition and keeps its few records forever, so all readers see the same order.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Mapping
from concurrent.futures import Future
from itertools import chain
from math import inf
from typing import Any, Final, Self

import msgspec

from flowlog.client.bounded import NO_END, BoundedReader
from flowlog.client.errors import NOT_ALLOWED, ClientError
from flowlog.client.offsets import OffsetRange, Partition
from flowlog.client.topics import NewTopic, TopicIdentity
from flowlog.errors import FlowlogError
from flowlog.streams.control.creating import SAFE_REPLICAS, on_new_topic
from flowlog.streams.formats import FORMAT, LOG_FORMAT, check_format
from flowlog.streams.ports import Admin

log: Final = logging.getLogger("flowlog.streams.start")


LOOK_S: Final = 2.0
"""How often `poll` looks whether the topic exists, or has been replaced."""
SETTINGS: Final = {"cleanup.policy": "delete", "retention.ms": "-1", "retention.bytes": "-1"}
_FORMAT_HEADER: Final = "flowlog.format"


class ControlLog[E]:
    """A reader and writer of one control log, whose entries have type E. It is not thread-safe.

    Nothing connects until it is used, and a missing topic is an empty log.

    Its methods raise `ClientError`, and `NewerFormatError` for an entry of a later release.
    """

    def __init__(
        self,
        admin: Admin,
        topic: str,
        kind: type[E],
        codec: Any = msgspec.json,
        *,
        refuses_hidden: bool = False,
    ) -> None:
        """`refuses_hidden`: raise NOT_ALLOWED if ACLs hide the topic.

        Otherwise a hidden topic counts as missing, unless it was seen before: most apps never have
        it, and their users may lack the right to ask.
        """
        self.is_hidden = False
        self._refuses_hidden = refuses_hidden
        self.part = Partition(topic, 0)
        self.entries: list[E] = []
        self.next_offset = 0
        self.format = 0
        """The highest of its entries; 0 if it has none."""
        self._admin = admin
        self._kind = kind
        self._codec = codec
        self._topic_id: str | None = None
        self._reader: BoundedReader | None = None
        self._looking: Future[Mapping[str, TopicIdentity]] | None = None
        self._next_look_s = 0.0

    def take(self, offset: int, entry: E) -> None:
        """Called with each entry. A subclass may keep only what the entries add up to."""
        self.entries.append(entry)

    def forget(self) -> None:
        """Called when the topic has been deleted or replaced."""
        self.entries = []

    def on_trimmed(self, part: Partition, offsets: OffsetRange) -> None:
        """Called when entries were deleted before they were read."""
        log.warning("the entries of %s before offset %d were deleted", part.topic, offsets.end)

    def offset_of(self, message: Any) -> int:
        """The offset that `take` gets with the message's entry."""
        return int(message.offset())

    def read(self) -> Self:
        """Read up to the end, or to the first open transaction."""
        on_new_topic(self._admin, self._read)
        return self

    def poll(self) -> None:
        """Take what has arrived, without waiting for more."""
        if (
            self._looking is None
            and (now_s := self._admin.clock.monotonic_s()) >= self._next_look_s
        ):
            self._next_look_s = now_s + LOOK_S
            self._looking = self._admin.in_background(self._describe)
        if self._looking is not None and self._looking.done():
            looked = self._looking
            self._looking = None
            if looked.exception() is None:
                self._note_topic(looked.result())
        if self._topic_id is None:
            return
        reader = self._reader = self._reader or self._open(NO_END, inf)
        try:
            self.take_messages(chain(*reader.poll(0).batches.values()))
        except FlowlogError:
            self.close()
            raise
        self.next_offset = max(self.next_offset, reader.left[self.part].start)

    def append(self, *entries: E, data_format: int = LOG_FORMAT) -> None:
        """Append entries, and create the topic if necessary."""
        admin = self._admin
        headers = [(_FORMAT_HEADER, str(data_format).encode())]
        if self.part.topic not in admin.partition_counts():
            # Whatever the broker's default: the topic is tiny, and no worker starts without it.
            has_brokers = admin.describe_cluster().broker_count >= SAFE_REPLICAS
            self._create(SAFE_REPLICAS if has_brokers else -1)
        now_ms = admin.clock.now_ms()
        values = map(self._codec.encode, entries)
        admin.append(self.part.topic, [(None, value, now_ms, headers, None) for value in values])

    def mark(self) -> None:
        """Append an empty entry, which says that the app has today's format."""
        self.append(self._kind(), data_format=FORMAT)

    def close(self) -> None:
        """Close the connection of `poll`, which opens it again."""
        reader = self._reader
        self._reader = None
        if reader is not None:
            reader.close()

    def _describe(self) -> Mapping[str, TopicIdentity]:
        try:
            identities = self._admin.describe_topics([self.part.topic])
        except ClientError as error:
            if error.code != NOT_ALLOWED or self._refuses_hidden or self._topic_id is not None:
                raise
            self.is_hidden = True
            return {}
        self.is_hidden = False
        return identities

    def _note_topic(self, identities: Mapping[str, TopicIdentity]) -> None:
        topic_id = next((identity.topic_id for identity in identities.values()), None)
        if self._topic_id not in (None, topic_id):
            self._start_over()
        self._topic_id = topic_id

    def _start_over(self) -> None:
        self.close()
        self.next_offset = self.format = 0
        self.forget()

    def _read(self) -> None:
        self._looking = None  # Its answer would be older.
        self._note_topic(self._describe())
        if self._topic_id is not None:
            end_offset = self._admin.stable_offsets([self.part])[self.part]
            if end_offset < self.next_offset:  # It was replaced, on a cluster without topic ids.
                self._start_over()
            self.take_messages(self._open(end_offset, None))
            self.next_offset = end_offset

    def _open(self, end_offset: int, patience_s: float | None) -> BoundedReader:
        ranges = {self.part: OffsetRange(self.next_offset, end_offset)}
        return BoundedReader(self._admin, ranges, patience_s=patience_s, on_deleted=self.on_trimmed)

    def take_messages(self, messages: Iterable[Any]) -> None:
        """Decode the entries, and move `next_offset`."""
        for message in messages:
            if (offset := message.offset()) < self.next_offset:  # `read` has overtaken `poll`.
                continue
            header = dict(message.headers() or ()).get(_FORMAT_HEADER) or b"%d" % LOG_FORMAT
            check_format(header.decode(errors="replace"), f"topic {self.part.topic}", FORMAT)
            self.format = max(self.format, int(header))
            try:
                entry = self._codec.decode(message.value() or b"", type=self._kind)
                self.take(self.offset_of(message), entry)
            except msgspec.DecodeError as error:
                log.warning("ignored offset %d of %s: %s", offset, self.part.topic, error)
            self.next_offset = offset + 1

    def _create(self, replicas: int) -> None:
        try:
            self._admin.create_topic(NewTopic(self.part.topic, 1, replicas, SETTINGS))
        except ClientError as error:
            if replicas > 0 and error.code in ("POLICY_VIOLATION", "INVALID_REPLICATION_FACTOR"):
                self._create(-1)
            elif error.code != "TOPIC_ALREADY_EXISTS":
                raise
