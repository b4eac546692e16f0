"""A real `Worker` with real tasks. Everything that would talk to a cluster is a mock."""

from __future__ import annotations

import threading
from collections import Counter
from math import inf
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

import flowlog as fl
from flowlog.streams.runtime import watchdog
from flowlog.streams.runtime import worker as module
from flowlog.streams.runtime.kafka.group_reader import Polled
from flowlog.streams.runtime.kafka.positions import TaskPosition, decode_position
from flowlog.streams.runtime.sandbox import Message
from flowlog.streams.runtime.tasks import freshness, task_set
from flowlog.streams.runtime.tasks.task_set import Assigned, TopicPart
from flowlog.streams.state.memory import MemoryStore

CLASSES = {
    "AsyncRunner": "runner",
    "Cluster": "cluster",
    "GlobalReader": "global_reader",
    "GroupReader": "reader",
    "VersionGuard": "guard",
    "HttpServer": "server",
    "KafkaSender": "sender",
    "LeaderWatch": "leaders",
    "Owners": "owners",
    "Restorer": "restorer",
    "RoutedTables": "tables",
    "Standbys": "standbys",
    "TopicWatch": "topics",
    "TransactionalSender": "sender",
    "Trimmer": "trimmer",
}
FUNCTIONS = (
    "check_start",
    "committed_positions",
    "end_offsets",
    "end_transaction_of",
    "detect_backlogs",
    "is_waiting_for",
    "prepare_group",
    "prepare_topics",
)


class MockedWorker:
    """`mocks` records all calls in order. Time stands still unless a test moves `now_s`."""

    def __init__(
        self, patch: pytest.MonkeyPatch, app: fl.App, *, is_incremental: bool = True, **options: Any
    ) -> None:
        self.now_s = 1_000.0
        self.stop = threading.Event()
        self.committed: dict[TopicPart, Any] = {}
        self.sent: list[tuple[str, bytes]] = []
        """Topic and value of each output row."""
        self.hidden: Counter[TopicPart] = Counter()
        """How many records an open transaction hides at the end of each partition."""
        self.cut_off: set[TopicPart] = set()
        self._offsets: Counter[TopicPart] = Counter()
        self._restored: list[Any] = []
        mocks = self.mocks = Mock()
        for name, instance in CLASSES.items():
            getattr(mocks, name).return_value = getattr(mocks, instance)
        for name in (*CLASSES, *FUNCTIONS):
            patch.setattr(module, name, getattr(mocks, name))
        time = self.time = SimpleNamespace(
            monotonic=lambda: self.now_s, time_ns=lambda: int(self.now_s * 1e9)
        )
        patch.setattr(module, "time", time)
        patch.setattr(task_set, "time", time)
        patch.setattr(watchdog, "time", time)
        patch.setattr(freshness, "GAP_S", inf)  # A jump in time stands for polls without messages.
        topics = app.topology().source_topics()
        mocks.prepare_topics.return_value = dict.fromkeys(topics, 2)
        mocks.check_start.return_value.sorted_topics = frozenset()
        mocks.prepare_group.return_value.is_incremental = is_incremental
        mocks.committed_positions.return_value = {}
        mocks.is_waiting_for.return_value = False
        mocks.end_offsets.side_effect = lambda _, parts: dict.fromkeys(parts, 40)
        mocks.topics.configure_mock(
            ids=dict.fromkeys(topics, "id"),
            maybe_check=bool,
            take_growth=bool,
            check_before_commit=bool,
        )
        mocks.guard.configure_mock(
            wrap_sender=lambda sender: sender,
            admit=lambda polled, _: polled,
            held_count=lambda _: 0,
            limit=lambda _: None,
            query_refusal_reason=lambda: None,
            will_admit_more=lambda _: False,
            drain_request=0,
        )
        mocks.reader.configure_mock(
            member_id=lambda: "member",
            last_error_s=0,
            poll_interval_s=300,
            seen_ends=lambda parts: {p: self._offsets[p] + self.hidden[p] for p in parts},
            committed=lambda parts: [self.committed[part] for part in parts],
        )
        mocks.leaders.find_cut_off = lambda *_: self.cut_off
        mocks.sender.configure_mock(transactional_id="producer", send=self._send, is_expiring=bool)
        mocks.sender.commit.side_effect = self.commit
        mocks.restorer.configure_mock(
            submit=self._restored.extend, finished_jobs=self._restored.copy
        )
        self.worker: Any = module.Worker(
            app, bootstrap="127.0.0.1:1", open_store=lambda *_: MemoryStore(), **options
        )

    def start(self) -> MockedWorker:
        """Let the worker create its parts, but leave the loop to `step`. Closed mocks still work."""
        self.stop.set()
        self.worker._run(self.stop)
        self.stop.clear()
        return self

    def assign(self, *parts: TopicPart) -> list[TopicPart]:
        """Return the partitions that wait for a restore, which ends with the next step."""
        whole = self.worker._before_assigned(parts)
        waiting: list[TopicPart] = self.worker._on_assigned(
            [Assigned(*part, -1, None) for part in whole]
        )
        return waiting

    def step(self, counts: dict[TopicPart, int] | None = None, *, after_s: float = 0) -> None:
        """One pass of the loop. Its poll returns so many records, and the end of each partition."""
        self.now_s += after_s
        polled = self.mocks.reader.poll.return_value = Polled()
        for part, count in (counts or {}).items():
            start = self._offsets[part]
            end = polled.ends[part] = self._offsets[part] = start + count
            if count:
                row = b"k", b"1", 5, None, None
                polled.batches[part] = [Message(*part, at, row) for at in range(start, end)]
        self.worker._step()

    def calls(self, *wanted: str) -> list[str]:
        """The calls since the last look whose names end with one of these."""
        names = [name for name, _, _ in self.mocks.method_calls if name.endswith(wanted)]
        self.mocks.method_calls.clear()
        return names

    def position(self, part: TopicPart) -> TaskPosition:
        position = decode_position(self.committed[part].metadata)
        assert position is not None
        return position

    def commit(self, offsets: list[Any], *_: Any) -> bool:
        self.committed |= {(part.topic, part.partition): part for part in offsets}
        return True

    def _send(self, topic: str, rows: Any) -> tuple[()]:
        self.sent += [(topic, row[1]) for row in rows]
        return ()
