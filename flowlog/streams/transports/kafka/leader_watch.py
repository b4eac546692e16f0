"""Tells idle partitions from those whose leader a worker's librdkafka consumer cannot reach.

A task must wait for the latter, or it would advance event time past records that it has not seen.

A quiet partition and one whose leader is silent look the same: the client delivers nothing, and keeps
the end offset of its last fetch. It may take ten seconds to notice, while producers already write to
a new leader. So a thread asks the leaders for their end offsets, and the two are compared.
While records wait in a join, the task thread asks too, so that the answer is there when their wait ends.

A short `socket.timeout.ms` is no alternative: a large fetch on a slow link would never finish.
Neither are librdkafka's statistics, which pile up while a worker does not poll.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Collection, Mapping
from concurrent.futures import Future
from functools import partial
from itertools import cycle
from math import inf
from typing import Any, Final

from flowlog.base.logs import RARELY
from flowlog.client.cluster import Cluster
from flowlog.client.fallback.requests import NO_RESPONSE
from flowlog.streams.ports import TopicPart
from flowlog.streams.transports.shared.group_input import CUT_OFF, SILENT_S, WARN_S

log: Final = logging.getLogger("flowlog.streams.group")

ASK_S: Final = 0.25
TIMEOUT_S: Final = 3.0
RECONNECT_S: Final = 5.0


class LeaderWatch:
    """A watcher that compares the end offsets that the consumer has seen with the leaders' own.

    The task thread calls it. Its own thread, which asks the leaders, starts with the first
    partition.
    """

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._seen_ends: Mapping[TopicPart, int] = {}
        self._checked_s = -inf
        self._current_s: dict[TopicPart, float] = {}
        """When the consumer's end offset was last known to be the leader's."""
        self._answers: dict[TopicPart, tuple[int, float]] = {}
        """Each leader's latest end offset, and when it arrived."""
        self._proofs: dict[TopicPart, tuple[int, float]] = {}
        """Each leader's latest end offset, and when it was asked: the end was no higher then."""
        self._epochs: dict[TopicPart, int] = {}
        self._moved_s: dict[TopicPart, float] = {}
        """The consumer has fetched a new end offset since this time."""
        self._urgent: set[TopicPart] = set()
        """The partitions for which `ask_now` has no answer yet."""
        self._admin: Any = None
        self._stop = threading.Event()
        self._thread: threading.Thread | None = None

    def find_cut_off(
        self, parts: Collection[TopicPart], seen_ends: Mapping[TopicPart, int], now_s: float
    ) -> set[TopicPart]:
        """The partitions that the consumer fetches but is cut off from. Call it periodically.

        `seen_ends`: its end offsets. It has none before the first fetch, and after a failed one.
        """
        seen_ends = {
            **{part: end for part, end in self._seen_ends.items() if part in parts},
            **seen_ends,
        }
        current_s = {}
        for part, end in seen_ends.items():
            known_s = self._current_s.get(part, now_s)
            if end != self._seen_ends.get(part):  # It was fetched since the last call.
                known_s = max(known_s, self._checked_s)
                if part in self._seen_ends:  # Else it may be from before a pause.
                    self._moved_s[part] = self._checked_s
            leaders_end, answered_s = self._answers.get(part, (0, -inf))
            current_s[part] = max(known_s, answered_s) if leaders_end <= end else known_s
            if now_s - current_s[part] > WARN_S > now_s - self._checked_s:
                log.warning(CUT_OFF, *part, now_s - current_s[part], extra=RARELY)
        self._seen_ends = seen_ends
        self._checked_s = now_s
        self._current_s = current_s
        if seen_ends and self._thread is None:
            self._thread = threading.Thread(target=self._work, name="flowlog-leaders", daemon=True)
            self._thread.start()
        return {part for part, at_s in current_s.items() if now_s - at_s > SILENT_S}

    def confirmed_s(self, part: TopicPart, seen_end: int) -> float:
        """A time at which the leader had no records beyond the consumer's end offset, or -inf."""
        leaders_end, asked_s = self._proofs.get(part, (0, -inf))
        return max(self._moved_s.get(part, -inf), asked_s if leaders_end <= seen_end else -inf)

    def epoch(self, part: TopicPart) -> int:
        """The leader epoch in the latest answer, or -1."""
        return self._epochs.get(part, -1)

    def ask_now(self, parts: Collection[TopicPart]) -> None:
        """Ask these leaders without waiting for them, unless the last such question is open."""
        if (admin := self._admin) is not None and (new := set(parts) - self._urgent):
            futures = self._ask(admin, new)
            self._urgent.update(futures)
            for part, future in futures.items():
                future.add_done_callback(partial(self._end_urgent, part))

    def _end_urgent(self, part: TopicPart, _: Future[Any]) -> None:
        self._urgent.discard(part)

    def close(self) -> None:
        """End the thread."""
        self._stop.set()
        if self._thread is not None:
            self._thread.join()
        self._admin = None

    def _work(self) -> None:
        while not self._stop.is_set():
            try:
                self._keep_asking()
            except Exception as error:
                log.warning("cannot ask the leaders for their end offsets: %s", error, extra=RARELY)
                self._stop.wait(TIMEOUT_S)

    def _keep_asking(self) -> None:
        from confluent_kafka import TopicCollection

        admin = self._cluster.new_admin()
        reconnect_s = inf
        next_lookup_s = -inf
        for retries_late in cycle((True, False)):
            parts = set(self._seen_ends)
            now_s = time.monotonic()
            late = {
                part for part in parts if self._answers.get(part, (0, -inf))[1] < now_s - 2 * ASK_S
            }
            if now_s > reconnect_s:  # See `Cluster.reconnect`.
                admin = self._cluster.new_admin()
                reconnect_s = inf
            patience_s = RECONNECT_S + 2 * self._cluster.connect_s
            reconnect_s = min(reconnect_s, now_s + patience_s) if late else inf
            self._ask(admin, parts - late)
            if late and retries_late:
                for part in late:  # One silent leader holds up all answers to a request.
                    self._ask(admin, [part])
                if now_s >= next_lookup_s:  # Slow metadata must not pile up before the answers.
                    next_lookup_s = now_s + 2 * self._cluster.connect_s
                    topics = TopicCollection(list({topic for topic, _ in late}))
                    admin.describe_topics(topics, request_timeout=TIMEOUT_S)  # for the new leaders
            if self._stop.wait(ASK_S):
                return

    def _ask(self, admin: Any, parts: Collection[TopicPart]) -> dict[TopicPart, Future[Any]]:
        from confluent_kafka import TopicPartition
        from confluent_kafka.admin import OffsetSpec

        if threading.current_thread() is self._thread:
            self._admin = admin
        asked_s = time.monotonic()
        futures = {}
        if specs := {TopicPartition(*part): OffsetSpec.latest() for part in parts}:
            for key, future in admin.list_offsets(specs, request_timeout=TIMEOUT_S).items():
                part = key.topic, key.partition
                future.add_done_callback(partial(self._note_answer, part, asked_s))
                futures[part] = future
        return futures

    def _note_answer(self, part: TopicPart, asked_s: float, future: Future[Any]) -> None:
        if future.exception() is None and future.result().offset != NO_RESPONSE:
            self._epochs[part] = future.result().leader_epoch or 0  # None if it is not known.
            self._answers[part] = future.result().offset, time.monotonic()
            if asked_s > self._proofs.get(part, (0, -inf))[1]:
                self._proofs[part] = future.result().offset, asked_s
