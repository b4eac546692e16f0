"""Direct Kafka client: blocking requests to a group's coordinator, in a thread that has its own `Brokers`."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection
from typing import Any

from flowlog.client.direct.brokers import GROUP, RETRY_S, Brokers, CoordinatorOf
from flowlog.client.direct.call import Attempt
from flowlog.client.direct.connection import Range
from flowlog.client.direct.offset_commit import OffsetEntry, entries_in, offsets_request
from flowlog.client.direct.rows import Check, checking
from flowlog.client.errors import TIMED_OUT, ClientError, is_transient
from flowlog.client.permissions import Permission
from flowlog.client.polling import TopicPart


class Coordinator:
    """A blocking client of one group's coordinator. Its methods raise `ClientError`."""

    def __init__(self, brokers: Brokers, group: str, pump: Callable[[float], object]) -> None:
        """`pump`: waits up to so many seconds in `Brokers.pump`. It may raise to end a call."""
        self._brokers = brokers
        self._group = group
        self._pump = pump
        self._attempt: Attempt | None = None

    def call(self, request: Any, versions: Range, check: Check | None, *, timeout_s: float) -> Any:
        """Send a request once."""
        target = CoordinatorOf(GROUP, self._group)
        attempt = Attempt(self._brokers, target, request, versions, check, timeout_s=timeout_s)
        find_s = time.monotonic() + min(timeout_s, self._brokers.timeout_s)
        self._attempt = attempt
        while (response := attempt.poll()) is None:
            if attempt.pending is None and time.monotonic() >= find_s:
                raise ClientError(f"found no coordinator of group {self._group!r}", code=TIMED_OUT)
            self._pump(max(0.0, (attempt.due_s if attempt.pending else find_s) - time.monotonic()))
        return response

    def hang_up(self) -> None:
        """Drop the request of a call that `pump` has ended."""
        if self._attempt is not None:
            self._attempt.hang_up()

    def pause(self, duration_s: float) -> None:
        """Let time pass, and the links work."""
        end_s = time.monotonic() + duration_s
        while (left_s := end_s - time.monotonic()) > 0:
            self._pump(left_s)

    def stable_offsets(
        self, parts: Collection[TopicPart], *, timeout_s: float
    ) -> list[OffsetEntry]:
        """An entry for each partition. It waits for the transactions that hold one."""
        request = offsets_request(self._group, parts, is_stable=True)
        needs = Permission("Describe", "group", self._group), Permission("Describe", "topic")
        check = checking("read the committed offsets", *needs)
        end_s = time.monotonic() + timeout_s
        while True:
            try:
                left_s = max(RETRY_S, end_s - time.monotonic())
                response = self.call(request, (7, 7), check, timeout_s=left_s)
                found = {(entry.topic, entry.partition): entry for entry in entries_in(response)}
                if missing := set(parts) - found.keys():
                    raise ClientError(f"the committed offsets lack {min(missing)}", code=TIMED_OUT)
                return [found[part] for part in parts]
            except ClientError as error:
                if not is_transient(error) or time.monotonic() >= end_s:
                    raise
            self.pause(RETRY_S)
