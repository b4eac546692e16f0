"""Reads an app's dead letters from a cluster, and appends requests to its replay log."""

from __future__ import annotations

import time
from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace
from typing import Final, Literal

from flowlog.client.cluster import Cluster
from flowlog.client.consuming import RecordReader
from flowlog.client.errors import TIMED_OUT, ClientError
from flowlog.client.offsets import (
    Partition,
    end_offsets,
    last_stable_offsets,
    partitions_of,
    start_offsets,
)
from flowlog.client.records import ReceivedRecord
from flowlog.streams.dead_letters import Letter, ReplayLog, State, letters_of, request
from flowlog.streams.errors import StateError
from flowlog.streams.topology.names import dlq_topic, name_and_version, replay_topic
from flowlog.streams.topology.topology import Topology

from .control_log import append_to_log, read_log
from .reset import ResetPlan

CHECK_S: Final = 0.2


class AppLetters:
    """Its methods raise `ClientError` when the cluster refuses or is away."""

    def __init__(
        self, cluster: Cluster, app: str, topology: Topology | None, topics: Collection[str] = ()
    ) -> None:
        """`topics`: the dead-letter topics; by default the topology's, and `<app>-dlq`."""
        self.app = name_and_version(app)[0]
        known = {dlq_topic(app), *(topology.dead_letter_topics if topology else ())}
        self.topics = sorted(set(topics) or known.intersection(cluster.topic_names()))
        expected = (topology and topology.dead_letter_topics) or known
        cluster.refuse_hidden(() if topics else set(expected).difference(self.topics))
        self._cluster = cluster
        self._log = ReplayLog()
        self._next_offset = 0
        self._unread: dict[str, State] = {}
        """Its own requests, by letter, while an open transaction before them hides them."""
        self._unread_end = 0

    def read(self) -> list[Letter]:
        """All letters, oldest first."""
        self._read_log()
        records = self._cluster.retry(lambda: list(self._records())) if self.topics else []
        return letters_of(self.app, records, self._log)

    def ask(
        self, letters: Sequence[Letter], state: Literal["waiting", "dropped"], note: str = ""
    ) -> None:
        """Ask the workers to replay the letters, or drop them."""
        if letters:
            entries = (request(letter, state, note) for letter in letters)
            append_to_log(self._cluster, replay_topic(self.app), *entries)
            part = Partition(replay_topic(self.app), 0)
            self._unread_end = end_offsets(self._cluster, [part])[part]
            self._unread |= {letter.identity: state for letter in letters}

    def outcomes(self, letters: Sequence[Letter], wait_s: float = 0.0) -> list[Letter]:
        """The letters as they are when none waits, or when `wait_s` have passed without news."""
        end_s = time.monotonic() + wait_s
        while True:
            if self._read_log():
                end_s = time.monotonic() + wait_s
            current = list(map(self._current, letters))
            if all(one.state != "waiting" for one in current) or time.monotonic() >= end_s:
                return current
            time.sleep(CHECK_S)

    def refuse_unsent_commands(self) -> None:
        """Before a reset: raises StateError, COMMANDS_UNSENT, if it may lose a letter's commands.

        Keeping such a letter would not do: its replay would add the event to the state twice.
        """
        letters = [letter for letter in self.read() if not letter.is_settled]
        if steps := {one.step for one in letters if one.input and one.input.may_owe_commands}:
            raise StateError(
                f"{', '.join(sorted(steps))} failed on events that may lead to commands: a reset"
                " would drop these dead letters, and sends no command for an old event",
                code="COMMANDS_UNSENT",
                hint="first have a worker replay the letters, or drop them to give up the commands",
                try_command=f"flowlog dlq list {self.app} --step {min(steps)}",
            )

    def drop_reread(self, plan: ResetPlan) -> int:
        """After a reset: drop the letters whose records the app reads again; return how many.

        Where a letter does not name an input record, it counts as read again.
        """
        letters = [letter for letter in self.read() if not letter.is_settled]
        letters = [one for one in letters if not (one.input and one.input.outlives_reset)]
        read = {letter.origin[0] for letter in letters if letter.origin} & set(plan.sources)
        parts = [part for topic in read for part in partitions_of(self._cluster, topic)]
        starts = {**start_offsets(self._cluster, parts), **plan.offsets} if parts else {}
        reread = [
            letter
            for letter in letters
            if (origin := letter.origin) is None
            or origin[2] >= starts.get(Partition(*origin[:2]), 0)
        ]
        self.ask(reread, "dropped", "the app was reset, and reads the record again")
        return len(reread)

    def _current(self, letter: Letter) -> Letter:
        letter = self._log.applied_to(letter)
        if letter.identity in self._unread and not letter.is_settled:
            return replace(letter, state=self._unread[letter.identity], note="")
        return letter

    def _read_log(self) -> bool:
        topic = replay_topic(self.app)
        if self._unread:
            part = Partition(topic, 0)
            if last_stable_offsets(self._cluster, [part])[part] >= self._unread_end:
                self._unread.clear()
        elif not self._next_offset and topic not in self._cluster.topic_names():
            self._cluster.refuse_hidden([topic])
            return False
        records = read_log(self._cluster, topic, self._next_offset)
        for record in records:
            self._log.take(record.offset, record.value)
            self._next_offset = record.offset + 1
        return bool(records)

    def _records(self) -> Iterator[ReceivedRecord]:
        cluster = self._cluster
        left = {part for topic in self.topics for part in partitions_of(cluster, topic)}
        with RecordReader(cluster, group=None, committed_only=True) as reader:
            reader.assign(start_offsets(cluster, left))
            end_s = time.monotonic() + cluster.timeout_s
            while left:
                for item in reader.poll(0.02):  # A poll waits for a full batch.
                    end_s = time.monotonic() + cluster.timeout_s
                    if isinstance(item, Partition):
                        left.discard(item)
                        reader.stop_partition(item)
                    else:
                        yield item
                if time.monotonic() > end_s:
                    raise ClientError(
                        f"cannot read {min(map(str, left))} to its end", code=TIMED_OUT
                    )
