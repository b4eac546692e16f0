"""Idle-partition detection: samples a task's input for the activity and delay of its producers.

`Producers` keeps the findings. Only *useful* records count as activity: those whose event time is
readable, not far in the future, and not late for all steps.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from math import inf
from typing import Any, Final

from .inputs import InputTopic
from .timing import Timing
from .waits import StuckTime

MEASURE_S: Final = 1.0
"""The delay of at most one record is measured in this time, because that decodes it once more."""


class ProducerWatch:
    """A watcher of the producers of one input.

    That input advances event time, and is no repartition topic.
    """

    def __init__(
        self, topic: InputTopic, timing: Timing, reach_ms: int, wall_clock: Callable[[], int]
    ) -> None:
        """`reach_ms`: see `Plan`. `wall_clock` gives ms since 1970."""
        self._topic = topic
        self._producers = topic.progress.producers
        self._reach_ms = reach_ms
        self._wall_clock = wall_clock
        self._delay_max_s = max(0.0, timing.wait_s - timing.wake_s)
        self._arrived_s = self._measured_s = -inf
        self._batch: Sequence[Any] = ()
        self._wait_s = timing.wait_s
        self._stuck: StuckTime | None = None

    @property
    def stuck(self) -> StuckTime | None:
        """The records that have kept the partition from being silent for a whole `wait`, without moving time.

        Any thread may ask.
        """
        stuck = self._stuck
        is_long = stuck is not None and stuck.last_s - stuck.since_s > self._wait_s
        return stuck if is_long and not self._topic.progress.is_silent else None

    def note_arrival(self, first: Any, partition_ms: int, now_s: float) -> None:
        """Note that messages have arrived, and now and then measure the delay of the first.

        `partition_ms` is the greatest event time before them.
        """
        self._arrived_s = now_s
        if not self._delay_max_s or now_s < self._measured_s + MEASURE_S:
            return
        self._measured_s = now_s
        if (time_ms := self._usable_ms(first, partition_ms)) is None:
            return
        ends = self._topic.progress.ends
        if ends.complete_s(first.offset()) == -inf:  # It was there before the task started.
            written_ms = first.timestamp()[1]
        else:
            written_ms = self._wall_clock() - (now_s - ends.written_s(first.offset())) * 1000
        self._producers.note_delay(min((written_ms - time_ms) / 1000, self._delay_max_s))

    def begin_batch(self, messages: Sequence[Any]) -> None:
        """Note the messages that are about to be processed. Until then they count as useful."""
        self._batch = messages
        self._producers.send_only_useless = False

    def end_batch(self, partition_ms: int, *, has_moved_time: bool, is_history: bool) -> bool:
        """Return whether the messages have ended a silence.

        Unless they have moved time or belong to a history, it decodes them until it finds one that is not late.
        """
        messages = self._batch
        self._batch = ()
        if has_moved_time or is_history:
            self._stuck = None
        elif (useful := self._last_useful(messages, partition_ms)) is not None:
            since_s = self._arrived_s if self._stuck is None else self._stuck.since_s
            self._stuck = StuckTime(partition_ms, since_s, self._arrived_s, useful.key())
        else:
            self._producers.send_only_useless = True
            return False
        self._producers.note_heard(self._arrived_s)
        return True

    def _last_useful(self, messages: Sequence[Any], partition_ms: int) -> Any:
        """The last useful one of messages that have not moved time; None if there is none."""
        for message in reversed(messages):
            # A later timestamp is that of a record which could not be decoded.
            time_ms = self._usable_ms(message, partition_ms)
            if time_ms is not None and time_ms <= partition_ms:
                return message
        return None

    def _usable_ms(self, message: Any, partition_ms: int) -> int | None:
        """A record's time; None if it has none, is far ahead, or is late for all steps."""
        time_ms = self._topic.believed_ms(message)
        if time_ms is None or time_ms + self._reach_ms < partition_ms:
            return None
        return time_ms
