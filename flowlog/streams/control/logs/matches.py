"""Finds the topics that match an app's patterns, and notices when they change.

A worker that sees a change appends it to the topic `APP.matches`. All workers replay that log, so
they give each partition the same place, whatever they saw first; see `topology.passes.patterns`.
"""

from __future__ import annotations

import logging
import threading
from collections import Counter
from collections.abc import Sequence
from typing import Final

from flowlog.base.logs import RARELY
from flowlog.client.errors import TOPIC_NOT_FOUND, ClientError, is_transient
from flowlog.client.topics import ids_differ
from flowlog.streams.control.creating import RECHECK_AFTER_S
from flowlog.streams.ports import Admin, Background, CommitRefusedError, Transport, Work
from flowlog.streams.topology.passes.patterns import Changes, pattern_of, with_changes, with_matches
from flowlog.streams.topology.topology import Matches, Topology

from .control_log import ControlLog

log: Final = logging.getLogger("flowlog.streams.topics")

WATCH_S: Final = 2.0


def with_current_matches(admin: Admin, topology: Topology) -> Topology:
    """The topology with the topics that match now, for commands that run no tasks."""
    if not topology.patterns:
        return topology
    return with_matches(topology, with_changes((), find_changes(admin, topology, ())))


def find_changes(admin: Admin, topology: Topology, matches: Matches) -> Changes:
    """How the cluster's topics differ from `matches`.

    A topic that only another worker's pattern matches is left alone, or they would take turns.
    """
    ids = {match.topic: match.topic_id for match in matches if match is not None}
    counts = Counter(match.topic for match in matches if match is not None)
    names = {name for name in admin.partition_counts() if pattern_of(topology, name)}
    descriptions = admin.describe_topics(names | ids.keys())
    changes = {name: (ids[name], 0) for name in ids.keys() - descriptions.keys()}
    for name, topic in descriptions.items():
        if name not in ids or ids_differ(topic.topic_id, ids[name]):
            changes[name] = topic.topic_id, topic.partition_count
        elif topic.partition_count > counts[name]:
            changes[name] = ids[name], topic.partition_count
    return changes


def may_pass(error: Exception) -> bool:
    """Whether a later attempt may succeed: a broker was away, or a topic was just made or deleted."""
    return isinstance(error, ClientError) and (is_transient(error) or error.code == TOPIC_NOT_FOUND)


class _MatchLog(ControlLog[Changes]):
    """The control log whose changes add up to the topics that match the app's patterns."""

    matches: Matches = ()

    def take(self, offset: int, entry: Changes) -> None:
        self.matches = with_changes(self.matches, entry)

    def forget(self) -> None:
        self.matches = ()


class MatchWatch:
    """A watcher of the topics that match the app's patterns.

    It compares them with those that the worker's tasks were started for.

    It looks periodically in the background. Without patterns it does nothing.
    """

    def __init__(self, transport: Transport, admin: Admin, topology: Topology) -> None:
        """Nothing connects yet."""
        self.has_changed = False
        """Whether the worker has to stop its tasks, and call `start` again."""
        self._has_lost_topic = False
        self._admin = admin
        self._topology = topology
        self._log = _MatchLog(admin, f"{topology.app}.matches", dict[str, tuple[str, int]])
        self._transport = transport
        self._started: Matches = ()
        self._lock = threading.Lock()
        self._is_closed = False
        self._work: Background | None = None

    def start(self) -> Topology:
        """The topology with the topics that match now; later changes are relative to it.

        Raises:
            ClientError: the cluster does not respond, or refuses.
            TopologyError: a topic matches two patterns.
        """
        if not self._topology.patterns:
            return self._topology
        with self._lock:
            self._update()
            self._started = self._log.matches
            self.has_changed = self._has_lost_topic = False
        self._work = self._work or self._transport.start("flowlog-matches", self._watch())
        topology = with_matches(self._topology, self._started)
        for pattern in topology.patterns:
            names = ", ".join(topology.topics_matching(pattern.name)) or "no topic yet"
            log.info("%s: %s matches %s", topology.app, pattern.name, names)
        return topology

    def refresh(self) -> bool:
        """Look now; return `has_changed`."""
        if not self._topology.patterns:
            return False
        with self._lock:
            try:
                self._update()
            except Exception as error:
                log.warning("cannot check which topics match: %s", error, extra=RARELY)
                self.has_changed |= not may_pass(error)  # Then `start` raises it.
            self._has_lost_topic |= not set(self._started) <= {None, *self._log.matches}
            self.has_changed |= self._log.matches != self._started
        return self.has_changed

    def startable(self, parts: Sequence[tuple[str, int]]) -> Sequence[tuple[str, int]]:
        """The assigned partitions whose tasks may start; the others wait for the next `start`.

        After a change none may: a task would forget the watermarks of writers that it does not know.
        """
        if self.refresh():
            return []
        counts = Counter(match.topic for match in self._started if match is not None)
        return [
            (topic, number)
            for topic, number in parts
            if topic not in counts or number < counts[topic]
        ]

    def check_commit(self) -> None:
        """Raises CommitRefusedError if a topic is gone: its offsets might go to a new namesake."""
        if self._has_lost_topic:
            raise CommitRefusedError("a topic that matched a pattern was deleted")

    def close(self) -> None:
        """Stop looking."""
        self._is_closed = True
        if self._work is not None:
            self._work.join()

    def _watch(self) -> Work:
        yield WATCH_S
        while not self._is_closed:
            self.refresh()
            yield WATCH_S

    def _update(self) -> None:
        self._log.read()
        changes = find_changes(self._admin, self._topology, self._log.matches)
        if any(count == 0 for _, count in changes.values()):
            self._admin.clock.sleep(RECHECK_AFTER_S)  # This broker may not know a new topic yet.
            changes = find_changes(self._admin, self._topology, self._log.matches)
        if changes:
            self._log.append(changes)
            self._log.read()
