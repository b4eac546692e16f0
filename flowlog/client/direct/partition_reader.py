"""Direct Kafka client: reads assigned partitions, without a consumer group."""

from __future__ import annotations

import logging
import time
from collections.abc import Collection, Mapping
from typing import Any, Final

from flowlog.base.logs import RARELY
from flowlog.client.direct.fetcher import BEGINNING, Fetched, Fetcher, Jump
from flowlog.client.errors import NOT_ALLOWED, ClientError
from flowlog.client.polling import Polled, TopicPart
from flowlog.client.settings import ClientSettings

log: Final = logging.getLogger("flowlog.client")


class DirectPartitionReader:
    """A reader of assigned partitions that uses flowlog's own client.

    It waits for as long as a broker is away.
    """

    def __init__(
        self,
        settings: ClientSettings,
        *,
        is_strict: bool,
        committed_only: bool = True,
        logs_gaps: bool = True,
    ) -> None:
        self._fetcher = Fetcher(settings, reset=BEGINNING, committed_only=committed_only)
        self._is_strict = is_strict
        self._logs_gaps = logs_gaps
        self._failure: ClientError | None = None
        """To raise once the records before it are delivered."""

    def assign(self, offsets: Mapping[TopicPart, int]) -> None:
        self._fetcher.unassign(self._fetcher.assignment() - offsets.keys())
        self._fetcher.assign(offsets)

    def unassign(self, part: TopicPart) -> None:
        self._fetcher.unassign([part])

    def poll(self, timeout_s: float, *, limit: int) -> Polled:
        polled = Polled()
        deadline_s = time.monotonic() + timeout_s
        while self._failure is None:
            try:
                limit -= self._take(self._fetcher.poll(timeout_s, limit=limit), polled)
            except ClientError as error:
                self._note(error)
            if limit <= 0 or (timeout_s := deadline_s - time.monotonic()) <= 0:
                break
        if self._failure is not None and not polled.batches:
            failure = self._failure
            self._failure = None
            raise failure
        return polled

    def seen_ends(self, parts: Collection[TopicPart]) -> dict[TopicPart, int]:
        return self._fetcher.seen_ends(parts)

    def close(self) -> None:
        self._fetcher.close()

    def _take(self, fetched: Fetched[Any], polled: Polled) -> int:
        for error in fetched.errors:
            self._note(error)
        for jump in fetched.jumps:
            self._note_jump(jump)
        for part, messages in fetched.records.items():
            polled.batches.setdefault(part, []).extend(messages)
            polled.ends.pop(part, None)  # An end never lies before a message of the same poll.
        polled.ends.update(fetched.ends)
        return sum(map(len, fetched.records.values()))

    def _note(self, error: ClientError) -> None:
        if self._is_strict or error.code in (NOT_ALLOWED, "UNSUPPORTED_VERSION"):
            self._failure = self._failure or error
        else:
            log.warning("%s", error, extra=RARELY)

    def _note_jump(self, jump: Jump) -> None:
        """After a jump back, a restore has rows that are gone, and an end that it may never reach."""
        if self._is_strict and jump.new_offset < jump.offset:
            raise ClientError(str(jump), code="OFFSET_OUT_OF_RANGE", retriable=True)
        if self._logs_gaps:
            log.warning("%s; reading goes on at offset %d", jump, jump.new_offset)
