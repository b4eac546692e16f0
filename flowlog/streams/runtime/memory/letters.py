"""An app's dead letters on a cluster in memory; `AppLetters` is the same for a real one."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Literal

from flowlog.client.records import ReceivedRecord
from flowlog.errors import ConfigError
from flowlog.streams.dead_letters import Letter, ReplayLog, letters_of, request
from flowlog.streams.topology.names import name_and_version, replay_topic
from flowlog.streams.topology.topology import Topology
from flowlog.streams.transports.memory.cluster import MemoryCluster


class MemoryLetters:
    """It keeps no state of its own."""

    def __init__(self, cluster: MemoryCluster, topology: Topology) -> None:
        self._cluster = cluster
        self._app = name_and_version(topology.app)[0]
        self._topics = sorted(topology.dead_letter_topics)
        self._log_topic = replay_topic(self._app)

    def read(self) -> list[Letter]:
        """All letters, oldest first."""
        messages = (message for topic in self._topics for message in self._cluster.read(topic))
        return letters_of(self._app, map(ReceivedRecord.of, messages), self._log())

    def ask(self, letters: Sequence[Letter], state: Literal["waiting", "dropped"]) -> None:
        """Ask the workers to replay the letters, or drop them.

        Raises:
            ConfigError: one of them is not a letter.
        """
        for letter in letters:
            if not isinstance(letter, Letter):
                raise ConfigError(
                    f"{letter!r:.60} is not a dead letter", hint="t.replay(*t.dead_letters())"
                )
        if self._log_topic not in self._cluster.topics:
            self._cluster.create_topic(self._log_topic, 1)
        now_ms = self._cluster.clock.now_ms()
        for letter in letters:
            self._cluster.write(self._log_topic, (None, request(letter, state), now_ms, None, None))

    def outcomes(self, letters: Sequence[Letter]) -> list[Letter]:
        """The letters with their current state."""
        return list(map(self._log().applied_to, letters))

    def _log(self) -> ReplayLog:
        log = ReplayLog()
        if self._log_topic in self._cluster.topics:
            for message in self._cluster.read(self._log_topic):
                log.take(message.offset(), message.value())
        return log
