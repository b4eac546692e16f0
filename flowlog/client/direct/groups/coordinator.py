"""Requests to a group's coordinator, wherever that is at the moment."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection
from typing import Any, Final

from kio.schema.errors import ErrorCode

from flowlog.client.direct.brokers import GROUP, RETRY_S, Brokers, TopicPart
from flowlog.client.direct.connection import Range
from flowlog.client.errors import CANNOT_CONNECT, TIMED_OUT, ClientError, is_transient
from flowlog.client.permissions import Permission
from flowlog.client.wire_client import check
from flowlog.wire import messages

OFFSET_FETCH: Final = 9
LOOK_AGAIN_S: Final = 1.0
"""A dead machine is silent, so after this silence the cluster is asked for the coordinator again."""
_LANE: Final = "group"
_MOVED: Final = (ErrorCode.not_coordinator, ErrorCode.coordinator_not_available)


class Coordinator:
    """Used by the thread that uses its `Brokers`."""

    def __init__(self, brokers: Brokers, group: str, pump: Callable[[float], object]) -> None:
        """`pump`: waits up to so many seconds in `Brokers.pump`. It may raise to end a call."""
        self._brokers, self._group, self._pump = brokers, group, pump
        self._node_id: int | None = None

    def call(self, api_key: int, versions: Range, request: Any, *, timeout_s: float) -> Any:
        """Send a request once. The error codes in the response are the caller's to check.

        Raises:
            ClientError: there is no response, or the cluster refuses to name the coordinator.
        """
        brokers = self._brokers
        node_id = self._node_id = self._find(min(timeout_s, brokers.timeout_s))
        pending = brokers.send(node_id, api_key, versions, request, lane=_LANE, timeout_s=timeout_s)
        look_s = time.monotonic() + LOOK_AGAIN_S
        while not pending.is_done:
            if time.monotonic() >= look_s:
                look_s = time.monotonic() + LOOK_AGAIN_S
                brokers.forget_coordinator(GROUP, self._group)
            if brokers.coordinator(GROUP, self._group) not in (None, node_id):
                self.hang_up()
                raise ClientError("the group has a new coordinator", code=CANNOT_CONNECT)
            self._pump(look_s - time.monotonic())
        if pending.error is not None or pending.response.error_code in _MOVED:
            brokers.forget_coordinator(GROUP, self._group)
        return pending.result()

    def hang_up(self) -> None:
        """Drop a request that the coordinator has not answered, so that it holds up no other."""
        if self._node_id is not None:
            self._brokers.link(self._node_id, _LANE).close()

    def pause(self, duration_s: float) -> None:
        """Let time pass, and the links work."""
        end_s = time.monotonic() + duration_s
        while (left_s := end_s - time.monotonic()) > 0:
            self._pump(left_s)

    def stable_offsets(
        self, parts: Collection[TopicPart], *, timeout_s: float
    ) -> dict[TopicPart, tuple[int, str | None]]:
        """The committed offset, or -1, and its metadata. It waits for the transactions that hold one.

        Raises:
            ClientError: the cluster refuses, or the time is over.
        """
        end_s = time.monotonic() + timeout_s
        while True:
            try:
                return self._fetch_offsets(parts, max(RETRY_S, end_s - time.monotonic()))
            except ClientError as error:
                if not is_transient(error) or time.monotonic() >= end_s:
                    raise
            self.pause(RETRY_S)

    def _fetch_offsets(
        self, parts: Collection[TopicPart], timeout_s: float
    ) -> dict[TopicPart, tuple[int, str | None]]:
        api = messages.offset_fetch
        topics = [
            api.OffsetFetchRequestTopic(name=name, partition_indexes=numbers)
            for name, numbers in by_topic(parts).items()
        ]
        request = api.OffsetFetchRequest(group_id=self._group, topics=topics, require_stable=True)
        response = self.call(OFFSET_FETCH, (7, 7), request, timeout_s=timeout_s)
        action, needs = "read the committed offsets", [Permission("Describe", "group", self._group)]
        check(response.error_code, action, needs=needs)
        found = {}
        for topic in response.topics:
            for row in topic.partitions:
                check(row.error_code, action, needs=[Permission("Describe", "topic", topic.name)])
                metadata = row.metadata and row.metadata.removesuffix("\0")  # by confluent-kafka
                found[topic.name, row.partition_index] = row.committed_offset, metadata
        if missing := set(parts) - found.keys():
            raise ClientError(f"cannot {action}: the response lacks {min(missing)}", code=TIMED_OUT)
        return found

    def _find(self, timeout_s: float) -> int:
        end_s = time.monotonic() + timeout_s
        while (node_id := self._brokers.coordinator(GROUP, self._group)) is None:
            if (left_s := end_s - time.monotonic()) <= 0:
                raise ClientError(f"found no coordinator of group {self._group!r}", code=TIMED_OUT)
            self._pump(left_s)
        return node_id


def by_topic(parts: Collection[tuple[Any, int]]) -> dict[Any, list[int]]:
    """The sorted partition numbers of each topic, which is a name or an id."""
    found: dict[Any, list[int]] = {}
    for topic, number in sorted(parts):
        found.setdefault(topic, []).append(number)
    return found
