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

    def end_batch(self, partition_ms: int, *, is_known_useful: bool) -> bool:
        """Return whether the messages have ended a silence.

        Unless they are known to be useful, it decodes them until it finds one that is not late.
        """
        messages, self._batch = self._batch, ()
        times_ms = (self._usable_ms(message, partition_ms) for message in reversed(messages))
        # A later timestamp that has not moved time is that of a record which could not be decoded.
        is_useful = is_known_useful or any(
            time_ms is not None and time_ms <= partition_ms for time_ms in times_ms
        )
        if is_useful:
            self._producers.note_heard(self._arrived_s)
        else:
            self._producers.send_only_useless = True
        return is_useful

    def _usable_ms(self, message: Any, partition_ms: int) -> int | None:
        """A record's time; None if it has none, is far ahead, or is late for all steps."""
        time_ms = self._topic.believed_ms(message)
        if time_ms is None or time_ms + self._reach_ms < partition_ms:
            return None
        return time_ms
