"""Tracks how far the upstream tasks are, which write the repartition topics that a task reads.

It learns that from their watermarks and their committed offsets.
"""

from __future__ import annotations

from base64 import b64decode, b64encode
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any

from .plan import Plan, Saved
from .waits import Reason, Wait
from .watermarks import BUSY, numbers_in, watermark_in
from .writer_commits import WriterCommits
from .writers import Writers


class Upstream:
    """The watermarks and the commits of a task's upstream writers, by topic."""

    def __init__(self, plan: Plan, saved: Saved, commits: Mapping[str, WriterCommits]) -> None:
        self._plan = plan
        self.commits = {name: commits[name] for name in plan.reads}
        self.writers = {
            name: Writers(len(read.writers), read.absent) for name, read in plan.reads.items()
        }
        """According to the watermarks that the task has processed."""
        for name, writers in self.writers.items():
            if name in saved.writers:
                writers.restore_times(b64decode(saved.writers[name]), saved.stream_time_ms)
            elif saved.is_idle and not plan.follows_watermarks:
                writers.restore_idle()
        self._watermark_ms: dict[str, tuple[int, int]] = {}
        """By topic: the latest time in any watermark that was received, and that in the last busy one."""

    def have_input(self, besides: Collection[str] = ()) -> bool:
        """Whether the input of any writer is not silent, except for the writers of these topics."""
        return any(
            writers.has_input for topic, writers in self.writers.items() if topic not in besides
        )

    def may_hold(self, topic: str) -> bool:
        """Whether a writer holds results back, or is not idle yet and so has not said."""
        return self.writers[topic].has_holding or self.writers[topic].has_busy

    def is_news(self, topic: str, messages: Sequence[Any]) -> bool:
        """Whether received messages have a record, or a watermark that shows one for another partition."""
        if topic not in self.writers or messages[0].key() is not None:
            return True
        before = greatest_ms, busy_ms = self._watermark_ms.get(topic, (-1, -1))
        for message in messages:
            if message.key() is not None:
                return True
            watermark = watermark_in(message)
            greatest_ms = max(greatest_ms, watermark.latest_ms)
            busy_ms = watermark.latest_ms if watermark.state == BUSY else busy_ms
        self._watermark_ms[topic] = greatest_ms, busy_ms
        return self._watermark_ms[topic] != before

    def wait_for(self, reason: Reason, topic: str, numbers: Iterable[int] | int) -> Wait:
        """The wait for these writers; `numbers` may also be a bit for each."""
        read = self._plan.reads[topic]
        numbers = numbers_in(numbers) if isinstance(numbers, int) else numbers
        tasks = tuple(
            read.writers[number] if number < len(read.writers) else None for number in numbers
        )
        inputs = tuple(
            f"{name}-{task.partition}"
            for task in filter(None, tasks)
            for name in read.writer_inputs.get(task.sub_topology, ())
        )
        return Wait(reason, topic, self._plan.task.partition, tasks, inputs)

    def pack_times(self, stream_time_ms: int) -> dict[str, str]:
        """Encode the writers' times for `Saved.writers`."""
        packed = {
            name: writers.pack_times(stream_time_ms) for name, writers in self.writers.items()
        }
        return {name: b64encode(times).decode() for name, times in packed.items()}
