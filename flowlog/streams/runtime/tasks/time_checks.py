"""Checks event times for a wrong unit, and for lying too far in the future.

That applies to times from a topic, from `fl.rec`, and on their way into a repartition topic.

Generated code compares each time with `floor_ms` and `limit_ms`, and calls a check only beyond them.
`Horizon` has the rule for times that are too far ahead.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, Literal

from flowlog.base.logs import RARELY
from flowlog.streams.durations import to_text
from flowlog.streams.errors import TimeAheadError
from flowlog.streams.losses import note_loss
from flowlog.streams.on_error import Dlq
from flowlog.streams.operators.steps.timers import source_message
from flowlog.streams.progress.horizon import DAY_MS, Horizon, TimeRules
from flowlog.streams.records import TIMESTAMP_MAX_MS, Tombstone, refuse_timestamp
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.serdes.stand_ins import whole_value
from flowlog.streams.time_units import MODERN_MS, YEAR_MS, is_in_seconds, time_text, unit_advice
from flowlog.streams.topology.analysis.delays import is_awaited
from flowlog.streams.topology.graph.nodes import Node
from flowlog.streams.topology.operator_chain import Gate
from flowlog.streams.topology.topology import Source

if TYPE_CHECKING:
    from .task import Task

log: Final = logging.getLogger("flowlog.streams.tasks")

TIME_HEADER: Final = "flowlog.event_time"
"""Set on a record in a `late=` topic that was too far ahead: its time in ms, as text."""

_FUTURE_START: Final = (
    "%s: task %s has seen only times in the future, such as %s, and takes them for its stream's."
    " Records of today will be late. If a clock is wrong, set future_start=False in fl.App and"
    " reset or rebuild the app"
)
_FIRST_AHEAD: Final = (
    "%s: %s has the time %s, far ahead of the clock. It is the first record, so it is processed,"
    " but does not move time"
)
_TOO_FAR_TO_CLOSE: Final = (
    "%s, partition %d: idle_close does nothing while the step holds a record that is far ahead of"
    " the clock and of the stream. Later records still close windows"
)
_AFTER_WRITING: Final = (
    "%s: %s has the time %s, but was written at %s: is its producer's clock wrong? That time has"
    " come, so it counts, and may make the next records late"
)


class AheadCheck:
    """A check whether a record's time is too far in the future to advance stream time.

    It applies a `Horizon` to one clock of a task.
    """

    __slots__ = ("_clock", "_name", "_task", "horizon", "latest_ms", "limit_ms")

    def __init__(self, task: Task, name: str, rules: TimeRules, clock: Callable[[], int]) -> None:
        """`name`: that of the same check in other tasks. `clock`: its time as of the last batch."""
        self.limit_ms = -1
        """Times up to this one count; it is raised when one goes beyond it."""
        self.latest_ms = -1
        """The latest time that counted, where the clock does not show it."""
        self._task = task
        self._name = name
        self._clock = clock
        self.horizon = Horizon(rules)

    @property
    def stream_ms(self) -> int:
        """The time that the stream has reached in this task; -1 if it has none."""
        return max(self._clock(), self.latest_ms)

    def judge(self, time_ms: int, clock_ms: int, message: Any, key: Any) -> tuple[int, bool]:
        """The clock after a record beyond `limit_ms`, and whether the record is too far ahead."""
        task = self._task
        wall_ms = self._task.wall_clock()
        stream_ms = max(clock_ms, self.stream_ms)
        self.limit_ms = self.horizon.limit_ms(stream_ms=stream_ms, wall_ms=wall_ms)
        if time_ms <= max(self.limit_ms, task.time_checks.input.limit_ms):
            self.latest_ms = max(self.latest_ms, time_ms)
            return time_ms, False
        known_ms = self._known_ms(stream_ms)
        if known_ms < 0 and self.horizon.first_ms is None:
            firsts = (
                peer.time_checks.checks[self._name].horizon.first_ms
                for peer in task.time_checks.peers()
            )
            self.horizon.first_ms = next(filter(None, firsts), None)
        moved_ms = self.horizon.judge(time_ms, stream_ms=known_ms, wall_ms=wall_ms)
        if moved_ms is None:
            return clock_ms, True
        if known_ms < 0 and task.time_checks.is_reported(self._name):
            if moved_ms < 0:
                log.warning(_FIRST_AHEAD, task.app, _record_text(message, key), time_text(time_ms))
            else:
                log.warning(_FUTURE_START, task.app, task.id, time_text(time_ms))
        return max(clock_ms, moved_ms), False

    def is_beyond(self, time_ms: int) -> bool:
        """Whether a time is far ahead of the wall clock and of this task's stream."""
        if time_ms > self.limit_ms:
            wall_ms = self._task.wall_clock()
            self.limit_ms = self.horizon.limit_ms(stream_ms=self.stream_ms, wall_ms=wall_ms)
        return time_ms > self.limit_ms

    def _known_ms(self, stream_ms: int) -> int:
        """The stream's time, also by its other partitions and by the records that wait.

        A device with a wrong clock may have a partition to itself, or be the first in it.
        """
        peers = self._task.time_checks.peers()
        known_ms = max(
            stream_ms, *(peer.time_checks.checks[self._name].stream_ms for peer in peers)
        )
        if known_ms < 0 and self is self._task.time_checks.input:
            waiting = (time_ms for peer in peers for time_ms in peer.time_checks.waiting_ms())
            return next((time_ms for time_ms in waiting if 0 <= time_ms <= self.limit_ms), -1)
        return known_ms


class UnitCheck:
    """A check of the unit of the times that one topic or step gives."""

    __slots__ = ("_is_needed", "_is_step", "_name", "_rules", "_task", "floor_ms")

    def __init__(self, task: Task, node: Node, rules: TimeRules) -> None:
        self.floor_ms = MODERN_MS
        """Earlier times are checked, until one is accepted."""
        self._task = task
        self._name = node.name
        self._rules = rules
        self._is_step = not (node.decodes_stream or node.mirrors_topic)
        self._is_needed = is_awaited(node)

    def check(self, time_ms: int, message: Any, key: Any) -> None:
        """Check a time outside [`floor_ms`, `TIMESTAMP_MAX_MS`]; warn once of one before 1973.

        Raises:
            ValueError: it is no time, or the stream's times are in seconds.
        """
        if time_ms > TIMESTAMP_MAX_MS or (time_ms < 0 and not self._is_step):
            refuse_timestamp(time_ms, given_by=self._given_by)
        message = source_message(message)
        written_ms = self._task.wall_clock() if message is None else message.timestamp()[1]
        if self._is_needed and self._begins_in_seconds(time_ms, written_ms):
            refuse_timestamp(time_ms, given_by=self._given_by)
        self.floor_ms = 0
        is_odd = is_in_seconds(time_ms, near_ms=written_ms, within_ms=YEAR_MS)
        if is_odd or (written_ms >= MODERN_MS and not self._rules.is_test):
            log.warning(
                "%s: %s gives %s the time %d, which is %s, far from its timestamp %s; %s",
                self._task.app,
                self._name,
                _record_text(message, key),
                time_ms,
                time_text(time_ms),
                time_text(written_ms),
                unit_advice(time_ms, given_by=self._given_by)
                or "is a clock not set, or is it not in ms since 1970?",
            )

    @property
    def _given_by(self) -> Literal["code", "ts"]:
        return "code" if self._is_step else "ts"

    def _begins_in_seconds(self, time_ms: int, written_ms: int) -> bool:
        """Whether a stream's first time seems to be in seconds.

        Small numbers are valid times, and one device in a running stream must not stop the app.
        """
        if time_ms % DAY_MS == 0 or not unit_advice(time_ms):
            return False
        if self._is_step:
            times = self._task.time_checks
            is_first = times.checks[self._name].stream_ms < 0 and times.input.stream_ms >= MODERN_MS
            return is_first and is_in_seconds(time_ms, near_ms=written_ms, within_ms=30 * YEAR_MS)
        is_first = all(
            peer.time_checks.input.stream_ms < 0 for peer in self._task.time_checks.peers()
        )
        return is_first and time_ms * 1000 < self._task.wall_clock() + 5 * YEAR_MS


class TimeChecks:
    """The event-time checks of one task, and the records that they set aside as too far in the future."""

    def __init__(
        self, task: Task, rules: TimeRules, tasks: Iterable[Task], first_times: Mapping[str, int]
    ) -> None:
        """`tasks`: a live view of the worker's tasks. `first_times`: as of the last commit."""
        self._first_times = first_times
        self.ahead_ms = rules.ahead_ms
        self.checks: dict[str, AheadCheck] = {}
        self._task = task
        self._rules = rules
        self._tasks = tasks
        self._last: tuple[Any, Any, int] | None = None
        self._is_kept = False
        """Whether the last record that was set aside has a dead letter."""
        sources = task.sub_topology.sources
        self._sources = {
            source.topic.name: source
            for source in sources
            if source.moves_time and not source.is_repartition
        }
        self._is_needed = any(is_awaited(source.node) for source in sources)
        self.input = self.ahead_check(None)
        """The check of the times that the task reads."""

    def ahead_check(self, name: str | None) -> AheadCheck:
        """The check for the input (None), a repartition topic or a step, by name."""
        task = self._task
        key = name or ""

        def clock() -> int:
            if name is None:
                return task.stream_time_ms
            return (
                task.progress.watermarks.sent[name].time_ms
                if name in task.progress.watermarks.sent
                else -1
            )

        if key not in self.checks:
            self.checks[key] = AheadCheck(task, key, self._rules, clock)
            self.checks[key].horizon.first_ms = self._first_times.get(key)
        return self.checks[key]

    def first_times(self) -> dict[str, int]:
        """For a commit: the first time of each stream that the next record has to confirm."""
        waiting = {
            name: check.horizon for name, check in self.checks.items() if check.stream_ms < 0
        }
        return {
            name: horizon.first_ms
            for name, horizon in waiting.items()
            if horizon.first_ms is not None
        }

    def unit_check(self, node: Node) -> UnitCheck:
        """A new check for the times of a topic or a step."""
        return UnitCheck(self._task, node, self._rules)

    def is_reported(self, name: str) -> bool:
        """Whether to log a start in the future: if a step depends on time, and not for a step."""
        is_clock = not name or name in self._task.progress.watermarks.sent
        return is_clock and self._is_needed and not self._rules.expects_future

    def may_close(self, step: Node, time_ms: int) -> bool:
        """Whether `idle_close` may move time there: a step may hold a wrong first record."""
        last_ms = time_ms - (step.time.own_delay_ms or 0) - 1
        is_first = self.input.stream_ms < 0 and self._rules.expects_future
        if is_first or not self.input.is_beyond(last_ms):
            return True
        log.warning(_TOO_FAR_TO_CLOSE, step.name, self._task.partition, extra=RARELY)
        return False

    def peers(self) -> list[Task]:
        """This task, and the worker's tasks for other partitions of the same topics."""
        own = self._task
        others = (task for task in self._tasks if task.id.sub_topology == own.id.sub_topology)
        return [own, *(task for task in others if task.id != own.id)]

    def waiting_ms(self) -> Iterator[int]:
        """The times of some buffered records that move time."""
        for topic in self._sources.keys() & self._task.topics:
            for message in self._task.inputs[topic].sample():
                yield _time_of(self._sources[topic], message)

    def note_jump(self, topic: str, messages: Sequence[Any]) -> None:
        """A batch has moved time far. On old data only its timestamps can show a wrong clock: warn."""
        task = self._task
        ahead_ms = self.ahead_ms
        written_ms = messages[-1].timestamp()[1]
        is_early = self._is_needed and MODERN_MS <= written_ms < task.stream_time_ms - ahead_ms
        if not is_early or topic not in self._sources or task.stream_time_ms > task.wall_clock():
            return
        for message in messages:
            time_ms = _time_of(self._sources[topic], message)
            written_ms = message.timestamp()[1]
            if time_ms > written_ms + ahead_ms:
                record = _record_text(message, None)
                times = map(time_text, (time_ms, written_ms))
                log.warning(_AFTER_WRITING, task.app, record, *times, extra=RARELY)
                return

    def set_aside(self, gate: Gate, key: Any, value: Any, time_ms: int, message: Any) -> None:
        """Keep a record that is too far ahead in `late=` topics, or else as a dead letter."""
        task = self._task
        message = source_message(message)
        for topic in gate.late_topics:
            # With its own time, the topic would refuse it.
            headers = [(TIME_HEADER, b"%d" % time_ms)]
            encoded = _encoded(value, gate.serde, message)
            task.pipeline.writer.append_to(topic)(
                (key, encoded, task.wall_clock(), headers, message)
            )
        identity = (message, None if message is not None else key, time_ms)
        if identity != self._last:  # It may be kept from several steps.
            self._last = identity
            self._is_kept = False
            task.pipeline.tally.steps[gate.steps[0].name]["set_aside"] += 1
            log.warning(
                "%s: set aside %s: %s",
                task.app,
                _record_text(message, key),
                self._error(time_ms),
            )
        default = task.pipeline.writer.failures.default
        steps = [step for step in gate.steps if isinstance(step.on_error or default, Dlq)]
        if not (steps or gate.late_topics or self._is_kept):
            note_loss("ahead")
        if steps and not gate.late_topics and not self._is_kept:
            self._is_kept = True
            row = key, value, time_ms
            task.pipeline.writer.failures.handle(
                self._error(time_ms),
                steps[0],
                message,
                row,
                gate.serde,
                "its time is too far ahead",
            )

    def _error(self, time_ms: int) -> TimeAheadError:
        return TimeAheadError(time_text(time_ms), to_text(self._rules.ahead_ms))


def _time_of(source: Source, message: Any) -> int:
    """A message's event time; -1 if it has none."""
    topic = source.topic
    if topic.timestamp_of is None or source.node.mirrors_topic:
        return int(message.timestamp()[1])
    with suppress(Exception):  # The step that reads it reports the error.
        return topic.timestamp_of(topic.value_serde.decode(message.value()))
    return -1


def _encoded(value: Any, serde: Serde[Any] | None, message: Any) -> bytes | None:
    """The value's bytes. `value` is None where it is not decoded."""
    if value is Tombstone:
        return None
    if value is not None and serde is not None:
        return serde.encode(whole_value(value))
    return None if message is None else message.value()


def _record_text(message: Any, key: bytes | None) -> str:
    """A record's place and key in its source topic."""
    place = "a record"
    if source_message(message) is not None:
        place = f"{message.topic()}-{message.partition()}@{message.offset()}"
        key = message.key()
    return place if key is None else f"{place} (key {key.decode(errors='replace')!r:.80})"
