"""Finds a consistent point for a backup, the *cut*: where all logs ended at one instant.

All brokers are asked for their logs, round after round. Logs only grow, so if two rounds agree,
there was an instant between them at which all logs were just so. The cut is then what a crash of all
brokers would have left, the coordinators' logs included: whatever is in it has its causes in it,
and recovery ends each transaction as its coordinator had decided.

Under load no two rounds would agree, so the brokers pause clients' writes meanwhile. The cut is
right whether or not a pause holds.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any
from uuid import uuid4

import msgspec

from flowlog.broker.controller.image import MetadataImage
from flowlog.broker.controller.snapshot import SnapshotId, decode_snapshot
from flowlog.broker.controller.tiered_topics import tiered_topics
from flowlog.client.direct.brokers import ANY, Target
from flowlog.client.direct.rows import raise_worst
from flowlog.client.errors import ClientError, is_transient, refusal
from flowlog.client.permissions import Permission
from flowlog.client.wire_client import WireClient, without_errors
from flowlog.errors import FlowlogError
from flowlog.wire import messages
from flowlog.wire.backup import (
    HOLD_MS_MAX,
    PAUSE_MS_MAX,
    VERSIONS,
    Answer,
    CompletedBackup,
    LogState,
    Question,
)

from .errors import DisturbedError
from .manifest import PartitionKey


@dataclass(frozen=True, slots=True)
class LogCut:
    """A partition at the cut, and its leader."""

    topic: str
    state: LogState
    node_id: int

    @property
    def key(self) -> PartitionKey:
        return self.state.topic_id, self.state.index

    @property
    def name(self) -> str:
        return f"{self.topic}-{self.state.index}"


@dataclass(frozen=True, slots=True)
class Cut:
    """A backup's consistent point: the cluster's metadata, and where each log ended at one instant."""

    time_ms: int
    paused_s: float
    logs: list[LogCut]
    answers: Mapping[int, Answer]
    """By node id."""
    described: Answer
    """The answer with the metadata."""


class CutTaker:
    """The part of one backup that finds its consistent points.

    Takes the cuts of one backup, and pauses the brokers' compaction for it. For one thread.
    """

    def __init__(self, wire: WireClient) -> None:
        self._wire = wire
        self._backup_id = uuid4()
        self._nodes: list[int] = []
        self._hold_ms = self._retention_hold_ms = 0

    def close(self) -> None:
        self._hold(cleaners_ms=0, retention_ms=0)

    def discover(self) -> str:
        """Learn which brokers are live, and return the cluster's id. Raises ClientError."""
        answer: Answer = without_errors(self._ask([ANY]))[ANY]
        self._nodes = list(answer.brokers)
        return answer.cluster_id

    def take_cut(self) -> Cut:
        """Take a cut, and hold the cleaners from then on. Raises DisturbedError or ClientError."""
        self.discover()
        self._hold_ms = self._retention_hold_ms = HOLD_MS_MAX
        if len(self._nodes) == 1:  # One answer is of one instant.
            answers = self._ask_all(with_logs=True, with_metadata=True)
            time_ms = time.time_ns() // 10**6
            paused_s = 0.0
            [described] = answers.values()
        else:
            self._ask_all()  # Pause nobody while a broker is silent.
            started_s = time.monotonic()
            answers = self._ask_until_still(started_s + PAUSE_MS_MAX / 1000)
            time_ms = time.time_ns() // 10**6
            paused_s = time.monotonic() - started_s
            newest = max(answers.values(), key=lambda answer: answer.metadata_offset).node_id
            described = without_errors(self._ask([newest], with_metadata=True))[newest]
        return Cut(time_ms, paused_s, self._logs(answers, described), answers, described)

    def hold_cleaners(self, is_held: bool) -> None:
        """Renew or end their hold. The hold on remote retention is renewed until `close`."""
        self._hold(cleaners_ms=HOLD_MS_MAX if is_held else 0, retention_ms=self._retention_hold_ms)

    def _hold(self, *, cleaners_ms: int, retention_ms: int) -> None:
        """Tell the brokers that answer."""
        if cleaners_ms or self._hold_ms or self._retention_hold_ms:
            self._hold_ms = cleaners_ms
            self._retention_hold_ms = retention_ms
            with suppress(FlowlogError, DisturbedError):
                self._ask_all()

    def states(self) -> dict[int, Answer]:
        """The brokers that answer, with their logs."""
        found = self._ask(self._nodes, with_logs=True).values()
        raise_worst(
            outcome
            for outcome in found
            if isinstance(outcome, ClientError) and not is_transient(outcome)
        )
        return {answer.node_id: answer for answer in found if isinstance(answer, Answer)}

    def announce(self, completed: CompletedBackup) -> list[Answer]:
        """Tell every live broker of a completed backup, and return the answers that came."""
        self.discover()
        found = self._ask(self._nodes, completed=completed).values()
        return [answer for answer in found if isinstance(answer, Answer)]

    def _ask_until_still(self, deadline_s: float) -> dict[int, Answer]:
        before = None
        try:
            while (left_ms := int((deadline_s - time.monotonic()) * 1000)) > 0:
                answers = self._ask_all(pause_ms=min(left_ms, PAUSE_MS_MAX), with_logs=True)
                now = {node: (answer.run_id, answer.logs) for node, answer in answers.items()}
                if now == before:
                    return answers
                before = now
        finally:
            with suppress(FlowlogError, DisturbedError):  # The pause ends by itself, too.
                self._ask_all()
        raise DisturbedError(f"the logs did not stand still within {PAUSE_MS_MAX} ms")

    def _logs(self, answers: Mapping[int, Answer], described: Answer) -> list[LogCut]:
        """Check that each partition was reported by its leader, and by no other broker."""
        if any(
            answer.brokers.keys() != answers.keys() for answer in (*answers.values(), described)
        ):
            raise DisturbedError("a broker has joined or left")
        if not described.metadata:
            raise DisturbedError("the metadata is being changed")
        image = image_of(described.metadata)
        if not tiered_topics(image):
            self._retention_hold_ms = 0
        claims = {
            (node, log.topic_id, log.index): log for node in answers for log in answers[node].logs
        }
        logs = []
        for topic in image.topics.values():
            for partition in topic.partitions:
                state = claims.pop((partition.leader, topic.topic_id, partition.index), None)
                if state is None or state.leader_epoch != partition.leader_epoch:
                    raise DisturbedError(
                        f"{topic.name}-{partition.index} is offline or has no leader"
                    )
                logs.append(LogCut(topic.name, state, partition.leader))
        if claims:
            raise DisturbedError("the brokers disagree on topics or leaders")
        return logs

    def _ask_all(self, **fields: Any) -> dict[int, Answer]:
        """One round: it ends when every broker has answered or failed."""
        answers = without_errors(self._ask(self._nodes, **fields))
        if any(answer.node_id != node for node, answer in answers.items()):
            raise DisturbedError("a broker's address leads to another broker")
        return answers

    def _ask(self, targets: Iterable[Target], **fields: Any) -> dict[Any, Any]:
        """Each broker's `Answer` to the `Question` with these fields, or its `ClientError`."""
        question = Question(
            self._backup_id,
            hold_ms=self._hold_ms,
            retention_hold_ms=self._retention_hold_ms,
            **fields,
        )
        request = messages.describe_log_dirs.DescribeLogDirsRequest(
            topics=(), backup_question=msgspec.msgpack.encode(question)
        )
        found = self._wire.call_each(dict.fromkeys(targets, request), VERSIONS).items()
        return {
            to: outcome if isinstance(outcome, ClientError) else _answer(to, outcome)
            for to, outcome in found
        }


def _answer(target: Target, response: Any) -> Answer:
    if code := response.error_code:
        raise refusal(code, "back up", needs=[Permission("ClusterAction", "cluster")])
    if not response.backup_answer:
        broker = "the broker" if target == ANY else f"broker {target}"
        raise FlowlogError(
            f"{broker} does not serve backups",
            code="BACKUP_FAILED",
            hint="every broker must be flowlog's",
        )
    return msgspec.msgpack.decode(response.backup_answer, type=Answer)


def image_of(metadata: bytes) -> MetadataImage:
    """Decode a snapshot of the metadata.

    Raises StorageError for a snapshot that this release cannot read.
    """
    return decode_snapshot(SnapshotId(0, 0), metadata).image()


def uncleaned(logs: Iterable[LogCut], cut: Cut, now: Mapping[int, Answer]) -> set[PartitionKey]:
    """The logs among these that are known not to have been compacted since the cut."""
    counts = {
        (node, log.topic_id, log.index): (log.leader_epoch, log.cleanings)
        for node, answer in now.items()
        if answer.run_id == cut.answers[node].run_id
        for log in answer.logs
    }
    return {
        log.key
        for log in logs
        if counts.get((log.node_id, *log.key)) == (log.state.leader_epoch, log.state.cleanings)
    }
