"""Combines the watermarks that a worker's tasks send to a repartition topic.

So the number of watermarks in one commit grows with the partitions, and not with their square.

Writers in the same state, and at nearly the same time, share a watermark. Readers then take each of
them to be as far as the slowest. The others are told so, and report again soon: the slowest may have
moved on.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final, NamedTuple

from .watermarks import HOLDING, IDLE, joint_headers, pack_watermark

SPREAD_MS: Final = 5_000
"""Readers sort a watermark after the records of all its writers. One far ahead would hold the others up."""


class Report(NamedTuple):
    """One task's watermark, before it is combined with those of the other writers.

    `note_understated` is called with the topic if readers hear less than this.
    """

    processed_ms: int
    time_ms: int
    number: int
    note_understated: Callable[[str], None]


class JointWatermarks:
    """A combiner of the watermarks that a worker's tasks send in one commit."""

    def __init__(self) -> None:
        self._reports = defaultdict[tuple[str, int], list[Report]](list)

    def add(self, topic: str, state: int, report: Report) -> None:
        """Collect a writer's watermark.

        A writer that is `HOLDING` must send its own watermark: it does not report again.
        """
        assert state != HOLDING
        self._reports[topic, state].append(report)

    def rows(self) -> Iterator[tuple[str, Any]]:
        """Each topic, with a row for each of its partitions. They must follow the writers' records."""
        for (topic, state), reports in self._reports.items():
            for group in _groups(sorted(reports)):
                yield topic, _row(topic, state, group)


def _groups(reports: Sequence[Report]) -> Iterator[list[Report]]:
    group: list[Report] = []
    for report in reports:
        if group and not _is_near(report, group[0]):
            yield group
            group = []
        group.append(report)
    yield group


def _is_near(report: Report, first: Report) -> bool:
    """Whether a report is close enough to the first of a group to share its watermark.

    The first must be the slowest in both times, so that it need not report again.
    """
    leads_ms = report.processed_ms - first.processed_ms, report.time_ms - first.time_ms
    return min(leads_ms) >= 0 and max(leads_ms) <= SPREAD_MS


def _row(topic: str, state: int, group: Sequence[Report]) -> Any:
    slowest = group[0]
    writers = 0
    latest_ms = slowest.time_ms
    for report in group:
        writers |= 1 << report.number
        latest_ms = max(latest_ms, report.time_ms)
        if state != IDLE and report[:2] != slowest[:2]:
            report.note_understated(topic)
    headers = joint_headers(writers, latest_ms) if len(group) > 1 else None
    watermark = pack_watermark(slowest.number, slowest.time_ms, state)
    return None, watermark, max(0, slowest.processed_ms), headers, None
