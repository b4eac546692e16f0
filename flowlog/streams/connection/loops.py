"""Lets `app.caught_up` finish for an app that reads its own output in a loop of topics.

It tells when the loop holds only the results of input that came after the call.

Under steady input, each round of the wait finds new records in a loop such as a process manager's.
They are told apart by their *origin*: the time of the input that they stem from. That is a record's
timestamp, which results inherit. A command gets a new timestamp, so it has its origin in a header.

A *lap* is as many rounds as a record needs to go once through the app. The wait notes all origins of
one lap, which include those of the earlier input that is still under way. It ends after a lap without them.

A step may give its result another origin. So the wait ends early only while input keeps coming from
outside the app, and otherwise follows the loop to its end.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import closing

from flowlog.client.offsets import Partition
from flowlog.client.records import ReceivedRecord
from flowlog.errors import FlowlogError
from flowlog.streams.operators.event_sourcing.command_records import COPY_OF, ORIGIN, origin_in
from flowlog.streams.ports import Admin
from flowlog.streams.topology.topology import Topology

from .connection import Connection
from .following import POLL_S, Offsets

Writes = Mapping[str, set[str]]
"""For each topic that the app reads, those of them that its records may lead to."""


class LoopWatch:
    """A check, for one `app.caught_up`, whether a loop holds only the results of later input."""

    def __init__(
        self,
        connection: Connection,
        admin: Admin,
        topology: Topology,
        writes: Writes,
        is_cancelled: Callable[[], bool],
    ) -> None:
        self._connection = connection
        self._admin = admin
        self._topology = topology
        self._is_cancelled = is_cancelled
        self._lap_rounds = lap_rounds(writes)
        self._commands = {topics.commands for topics in topology.aggregate_topics()}
        written = {topic for targets in writes.values() for topic in targets}
        self._watched = written - {topic.name for topic in topology.internal_topics}
        """Each loop passes one of these topics."""
        self._passed: Offsets | None = None
        self._input_ends: Offsets = {}
        self._origins: set[int] = set()
        self._round_count = 0
        """The rounds since input from outside was first seen."""
        self._last_awaited_round = 0

    def has_only_later_input(self, passed: Offsets) -> bool:
        """Whether the wait may end. Call it after each round, with the offsets that are processed."""
        if not self._lap_rounds:
            return False
        before = self._passed
        self._passed = dict(passed)
        has_input = self._has_input_grown()
        if before is None:
            return False
        origins = set()
        topics = self._watched if has_input or self._round_count else set()
        try:
            for record in self._records(topics | self._commands, before, passed):
                origins.add(origin_in(record.headers) or record.timestamp_ms)
                has_input = has_input or self._is_command_from_outside(record)
        except FlowlogError as error:
            if error.code != "FEED_OVERTAKEN":
                raise
            self._round_count = 0  # Retention has removed records, so their origins are not known.
            return False
        if not (has_input or self._round_count):
            return False
        self._note_round(origins)
        return has_input and self._round_count >= self._last_awaited_round + self._lap_rounds

    def _note_round(self, origins: set[int]) -> None:
        self._round_count += 1
        # The first of these rounds may have read only commands, so a whole lap follows it.
        is_first_lap = self._round_count <= 1 + self._lap_rounds
        if is_first_lap:
            self._origins |= origins
        if is_first_lap or origins & self._origins:
            self._last_awaited_round = self._round_count

    def _has_input_grown(self) -> bool:
        """Whether a topic that the app does not write has got records since the last round."""
        topology = self._topology
        streams = topology.stream_topics()
        unwritten = set(topology.source_topics()) - self._watched
        unwritten -= {topic.name for topic in topology.internal_topics}
        unwritten -= {topic for topics in topology.aggregate_topics() for topic in topics}
        described = self._admin.describe_topics(streams | unwritten)
        parts = [
            Partition(topic, number)
            for topic, identity in described.items()
            for number in range(identity.partition_count)
        ]
        before = self._input_ends
        self._input_ends = dict(self._admin.stable_offsets(parts)) if parts else {}
        grown = {
            part.topic for part in parts if part in before and self._input_ends[part] > before[part]
        }
        if grown:  # If a step computes the topic of a send, only its commits name that topic.
            for position in self._admin.positions(topology.app).values():
                grown.difference_update(position.own_inputs)
        return bool(grown)

    def _is_command_from_outside(self, record: ReceivedRecord) -> bool:
        names = {name for name, _ in record.headers}
        return record.topic in self._commands and names.isdisjoint([ORIGIN, COPY_OF])

    def _records(
        self, topics: set[str], before: Offsets, ends: Offsets
    ) -> Iterator[ReceivedRecord]:
        """The committed records of these topics between two rounds' offsets."""
        offsets = {
            part: before.get(part, 0)
            for part, end in ends.items()
            if part.topic in topics and before.get(part, 0) < end
        }
        if not offsets:
            return
        with closing(self._connection.open_cursor(dict(offsets))) as cursor:
            while any(offsets[part] < ends[part] for part in offsets) and not self._is_cancelled():
                self._connection.check_open()
                batch = cursor.poll(POLL_S)
                offsets |= batch.offsets
                for record in batch.records:
                    if record.offset < ends[Partition(record.topic, record.partition)]:
                        yield record


def lap_rounds(writes: Writes) -> int:
    """Enough rounds for a record to pass all loops once, and the topics behind them; 0 without loops."""
    looped = set(writes)
    outer_layers = 0
    while looped:
        written = {target for topic in looped for target in writes[topic]}
        inner = {topic for topic in looped & written if writes[topic] & looped}
        if inner == looped:
            return len(looped) + outer_layers
        looped = inner
        outer_layers += 1
    return 0
