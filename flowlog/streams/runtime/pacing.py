"""Paces a worker's loop: how long it waits for input, and when it commits and looks at the clock.

It reads no clock and changes no task. `LivePacing` is for workers, `LockstepPacing` for `app.test()`.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable
from math import inf
from typing import Final, NamedTuple

from flowlog.streams.progress.timing import TIMING
from flowlog.streams.topology.code.batch_plan import plan_batches
from flowlog.streams.topology.topology import Topology

from .workload import Workload

BACKLOG_COMMIT_S: Final = 1.0  # results are late anyway then, and fewer commits catch up sooner
TURNOVER_COMMIT_S: Final = 3.0
TURNOVER_ROWS: Final = 10_000
"""A row that expires before its first commit is never written. So on a backlog the commit waits
for `TURNOVER_COMMIT_S` once so many rows have expired, or for `DIRTY_KEYS_MAX` rows that have not."""
DIRTY_KEYS_MAX: Final = 100_000
IDLE_POLL_S: Final = 0.1
ENDING_S: Final = 0.01
"""The longest wait for input or a commit at the end of a run, where each step waits for the one before."""
QUIET_POLL_S: Final = 0.3
"""Once no partition counts as busy. A pass visits all tasks, and a message ends the wait at once."""
EARLY_SHARE: Final = 0.08
"""A commit after lingering begins this share of the interval early, to make up for its fetch and its work."""
TRICKLE_SHARE: Final = 0.3
"""Polls linger while the batches between two commits take less than this share of the interval."""
POLL_RECORDS: Final = 4_000  # a pass costs as much as 100 records; more fall out of the cache
JOIN_POLL_RECORDS: Final = 10_000  # tasks with several inputs need to see further ahead
FRAME_POLL_RECORDS: Final = 32_000  # a call with a frame costs as much as 1,000 records
COLUMN_POLL_RECORDS: Final = 16_000  # see MOST_IN_COLUMNS
PAUSE_S: Final = 1.0
"""Long enough for every periodic check to be due, and too short to count as a frozen process."""


class PollWait(NamedTuple):
    """The decision how long a poll waits for input.

    lingers: the poll lets a trickle arrive for the whole time, and no message ends it early.
    """

    seconds: float
    lingers: bool = False


NO_WAIT: Final = PollWait(0.0)


class Pacing(ABC):
    """The policy that decides when a worker's loop polls, works and commits.

    Times are monotonic.
    """

    holds_commits = False
    """Whether steps leave their work for a commit that the caller makes."""
    in_lockstep = False
    """Whether no other worker can come, and no broker can refuse a commit."""

    def __init__(self, topology: Topology) -> None:
        parts = topology.sub_topologies
        self._has_joins = any(len(part.sources) > 1 for part in parts)
        wanted = [
            FRAME_POLL_RECORDS for part in parts for stage in part.stages if stage.node.takes_frames
        ]
        plans = (plan_batches(topology, part) for part in parts)
        wanted += [COLUMN_POLL_RECORDS for plan in plans if plan and plan.folds_input]
        self.poll_records = max([JOIN_POLL_RECORDS if self._has_joins else POLL_RECORDS, *wanted])
        self._next_check_s = 0.0

    @abstractmethod
    def poll_wait(self, now_s: float, load: Workload) -> PollWait: ...

    @abstractmethod
    def note_poll(self, now_s: float, *, has_input: bool, is_behind: bool) -> None: ...

    @abstractmethod
    def take_turn(self) -> bool:
        """Whether each task may process another batch."""

    @abstractmethod
    def is_commit_due(self, now_s: float, load: Workload) -> bool: ...

    @abstractmethod
    def note_commit(self, busy_s: float) -> None:
        """`busy_s`: how long all batches so far have taken."""

    def take_check(self, now_s: float) -> bool:
        """Whether the tasks are to look at the clock."""
        if is_due := now_s >= self._next_check_s:
            self._next_check_s = now_s + TIMING.check_s
        return is_due


class LivePacing(Pacing):
    """A real worker's pacing: it keeps results fresh on light input, and commits less often on a backlog."""

    def __init__(
        self,
        topology: Topology,
        now_s: float,
        *,
        interval_s: float,
        has_transactions: bool,
        is_ending: Callable[[], bool] = lambda: False,
    ) -> None:
        """`is_ending`: see `InputEnd.is_pending`."""
        super().__init__(topology)
        self._is_ending = is_ending
        self._interval_s = interval_s
        self._answers = [aggregate.outcomes for aggregate in topology.aggregate_topics()]
        self._linger_max_s = TIMING.arrival_s / 2 if self._has_joins else IDLE_POLL_S
        """A join compares its topics' ends over time, so it looks more often."""
        if self._answers or not has_transactions:
            self._linger_max_s = 0.0  # Callers wait, or results are visible before their commit.
        self._follows_clock = any(node.time.uses_wall_clock for _, node in topology.stores())
        self._last_input_s = now_s
        self._is_trickle = self._is_lingering = self._is_behind = False
        self._was_behind = False
        """Since the last commit. A backlog looks the same as a pause while its next fetch is under way."""
        self._committed_busy_s = 0.0

    def poll_wait(self, now_s: float, load: Workload) -> PollWait:
        linger_s = self._linger_s(now_s, load)
        self._is_lingering = linger_s > 0
        if self._is_lingering:
            return PollWait(linger_s, lingers=True)
        if load.ready_count or load.has_busy_job:
            return NO_WAIT
        wait_s = QUIET_POLL_S if self._is_quiet(now_s, load) else IDLE_POLL_S
        if load.has_waiting_records:
            wait_s = TIMING.arrival_s / 2
        if self._hurries(load):
            wait_s = ENDING_S
        if load.awaits_calls:
            wait_s = min(wait_s, load.call_check_s)
        if load.wants_commit:
            wait_s = min(wait_s, max(0.0, load.last_commit_s + self._interval_s - now_s))
        return PollWait(wait_s)

    def _hurries(self, load: Workload) -> bool:
        """Whether a run has done the bulk of its work, so that waiting would only delay its end."""
        if not (self._is_ending() and self._is_trickle):
            return False
        return not (load.has_more_work or load.has_async_steps)

    def _linger_s(self, now_s: float, load: Workload) -> float:
        """How long the next poll may linger for more input.

        No result is visible before the next commit, and a pass for each message costs far more
        than the message. Async calls start at once, because they take time.
        """
        if not (self._is_trickle and self._linger_max_s) or load.has_more_work:
            return 0.0
        if load.has_busy_job or load.has_async_steps or self._hurries(load):
            return 0.0
        commit_s = load.last_commit_s + self._interval_s * (1 - EARLY_SHARE)
        return min(commit_s - now_s, self._linger_max_s)

    def _is_quiet(self, now_s: float, load: Workload) -> bool:
        """Whether nothing has happened for long, and nothing follows the wall clock."""
        if now_s < max(self._last_input_s + TIMING.busy_s, load.last_commit_s + BACKLOG_COMMIT_S):
            return False
        return not (self._follows_clock or load.is_restoring or load.has_unfinished_job)

    def note_poll(self, now_s: float, *, has_input: bool, is_behind: bool) -> None:
        self._is_behind = is_behind
        self._was_behind |= is_behind
        self._is_trickle &= not is_behind
        if has_input:
            self._last_input_s = now_s

    def take_turn(self) -> bool:
        return True

    def is_commit_due(self, now_s: float, load: Workload) -> bool:
        dirty_count, expired_count = load.changed_rows()
        interval_s = ENDING_S if self._hurries(load) else self._interval_s
        if self._is_behind and not load.has_timely_input:
            turns_over = expired_count >= TURNOVER_ROWS and load.may_stay_open(TURNOVER_COMMIT_S)
            interval_s = max(interval_s, TURNOVER_COMMIT_S if turns_over else BACKLOG_COMMIT_S)
        if now_s >= load.last_commit_s + interval_s * (1 - EARLY_SHARE * self._is_lingering):
            return True
        if self._answers and not load.has_more_work and load.has_rows_for(self._answers):
            return True  # Callers wait, so nothing is gained by waiting.
        return load.awaits_commit or dirty_count - expired_count >= DIRTY_KEYS_MAX

    def note_commit(self, busy_s: float) -> None:
        is_light = busy_s - self._committed_busy_s < self._interval_s * TRICKLE_SHARE
        self._is_trickle = is_light and not self._was_behind
        self._was_behind = False
        self._committed_busy_s = busy_s


class LockstepPacing(Pacing):
    """The pacing of `app.test()`: each step processes all it polled, and commits. Time passes only in pauses.

    Input is written only between steps, so no record is in flight; see docs/decisions/0050-ports.md.
    """

    in_lockstep = True
    turns_left = inf
    """How many more records each task may take."""
    _paused_at = -inf, 0
    """The monotonic and the wall clock at the end of the last pause."""

    def poll_wait(self, now_s: float, load: Workload) -> PollWait:
        return NO_WAIT

    def note_poll(self, now_s: float, *, has_input: bool, is_behind: bool) -> None:
        """A backlog changes nothing."""

    def take_turn(self) -> bool:
        self.turns_left -= 1
        return self.turns_left >= 0

    def is_commit_due(self, now_s: float, load: Workload) -> bool:
        return not self.holds_commits

    def note_commit(self, busy_s: float) -> None:
        """Durations change nothing."""

    def take_check(self, now_s: float) -> bool:
        return self._paused_at[0] > -inf and super().take_check(now_s)

    def next_pause_s(self, now_s: float, wall_ms: int, load: Workload) -> float:
        """How long to wait before the next step; inf if nothing is left to do.

        After that only new input, or a change of the wall clock, gives the tasks more work.
        """
        if load.has_open_calls:
            return load.call_check_s
        if load.has_busy_job or load.has_new_job:
            return 0.0
        if self.holds_commits:
            return inf
        if load.has_more_work or load.has_due_work:
            return 0.0
        if load.has_unfinished_job:
            return self.begin_pause(now_s, wall_ms)
        if load.last_commit_s >= now_s and load.is_unsettled_by_commit:
            return 0.0
        paused_s, paused_ms = self._paused_at
        has_changed = load.last_commit_s >= paused_s or wall_ms != paused_ms
        return self.begin_pause(now_s, wall_ms) if has_changed and load.has_wall_timers else inf

    def begin_pause(self, now_s: float, wall_ms: int) -> float:
        """Return how much time the caller must let pass. The next step does what is then due."""
        self._paused_at = now_s + PAUSE_S, wall_ms
        return PAUSE_S
