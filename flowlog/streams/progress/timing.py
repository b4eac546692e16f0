"""The durations that decide when a task stops waiting, and how they depend on each other."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final


@dataclass(frozen=True, slots=True)
class Timing:
    """In seconds, unless the name says commits."""

    # One partition

    arrival_s: float = 0.05
    """Records that are written to several topics together arrive within this time."""
    skew_s: float = 2.0
    """A record waits this long for a busy topic whose timestamps are behind, perhaps for good."""
    hidden_s: float = 0.25
    """A transactional producer nearly always hides its newest records. Older ones are a backlog."""
    silent_s: float = 1.5
    """A leader that has not answered for this long may have failed. A planned change is quicker."""
    busy_s: float = 10.0
    """A partition that got a record this long before its leader fell silent has producers."""
    takeover_s: float = 2.0
    """Within this time, a new leader has shown its epoch and the records of the old one."""

    # A worker's polls

    gap_s: float = 1.0
    """After such a gap between two polls the process may have been frozen, and its client too."""
    thaw_s: float = 0.5
    """The time that the client then gets to fetch again."""
    rebalance_pause_s: float = 1.5
    """librdkafka may take a second to resume the partitions that stay."""

    # What a task reports

    check_s: float = 0.2
    """How often a task looks at the clock. One without input then sends a mark."""
    fresh_s: float = 0.05
    """After this long without a poll, a task does not know that it is at the end of its input."""
    recent_s: float = 1.0
    """A task keeps up if it has processed all that was in its topics this long ago."""
    idle_s: float = 1.0
    """A task without input for this long is idle: its readers do not wait for it."""
    quiet_s: float = 10.0
    """So is a task that keeps up, and has filtered out all records for this long."""
    loop_s: float = 3.0
    """A task cannot see the records in its loop. After keeping up this long it assumes none is old."""
    repeat_s: float = 3.0
    """A task that has finished for a rebuild repeats its marks, for readers that have moved. It does
    so rarely, because a rebuild switches only while nothing is in flight."""

    # What a task expects of its writers

    settle_s: float = 0.5
    """The usual upper bound on the time from a task receiving a record to its next mark."""
    idle_writer_check_s: float = 0.3
    """How often a worker asks the cluster whether idle writers on other workers have input."""
    stall_s: float = 0.5
    """A writer that keeps up sends marks more often than this, unless it is in a slow step or dead."""
    near_end_s: float = 2.0
    """How long live records wait for a writer that is `NEAR_END`; its times may be behind for good."""
    delay_commits: int = 2
    """How many commit intervals a live record waits for earlier ones of other writers."""
    hop_commits: int = 6
    """How many a live record may take to pass a task: waking, reordering, committing."""
    patience_s: float = 30.0
    """A writer that is waited for, and silent for this long, is given up. Other waits are logged."""

    def __post_init__(self) -> None:
        assert self.arrival_s < self.hidden_s < self.recent_s < self.skew_s, "live input would wait"
        assert self.fresh_s < self.recent_s, "no task would be NEAR_END"
        assert 2 * self.check_s < self.recent_s, "a task needs two checks to see that it keeps up"
        assert 2 * self.check_s < self.stall_s, "a writer would stall between two marks"
        assert self.check_s < self.idle_writer_check_s < self.settle_s, "time would pass unchecked"
        assert self.near_end_s >= 2 * self.recent_s, "a writer that keeps up would be overtaken"
        assert self.thaw_s < self.gap_s, "a thaw would count as another gap"
        assert self.idle_s < self.loop_s < self.quiet_s, "a filter would be idle before its input"
        assert max(self.quiet_s, self.repeat_s) < self.patience_s, "a live writer would be given up"


TIMING: Final = Timing()
