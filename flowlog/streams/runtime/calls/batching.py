"""Gathers records into batches, for a step whose user function takes several records in one call."""

from __future__ import annotations

from .call_pool import Call, Caller, CallPool


class Batcher:
    """A buffer that collects one step's records, and starts a call for each batch.

    Each record has a `Call` that never runs itself: it is a member of one that does.
    """

    @classmethod
    def of(cls, caller: Caller, pool: CallPool) -> Batcher:
        """The batcher for a task. With `independent=True`, all tasks of the worker share one."""
        batcher = cls(caller, pool)
        if caller.step.options.independent:
            batcher = pool.shared_batchers.setdefault(caller.step, batcher)
        return batcher

    def __init__(self, caller: Caller, pool: CallPool) -> None:
        self._caller = caller
        self._pool = pool
        self._size = caller.step.options.batch or 1
        self._within_s = 0 if pool.is_test else caller.step.options.within_ms / 1000
        self._ordering_key = None if caller.step.ordered == "none" else caller.task
        self._waiting: list[Call] = []
        self._since_s = 0.0
        """When the first waiting record came."""
        self._last: Call | None = None

    def add(self, members: list[Call]) -> None:
        """Start the batches that these records fill."""
        if not members:
            return
        waiting = [member for member in self._waiting if not member.is_cancelled]
        if not waiting or len(waiting) + len(members) >= self._size:
            self._since_s = self._pool.now_s()
        waiting += members
        full_count = len(waiting) - len(waiting) % self._size
        self._waiting = waiting[full_count:]
        self._start(waiting[:full_count])

    def maybe_flush(self, *, may_grow: bool) -> None:
        """Start a batch that is not full, unless it should wait. Behind another it goes on growing."""
        is_behind = (
            self._ordering_key is not None and self._last is not None and not self._last.is_done
        )
        if self._waiting and not is_behind:
            is_due = self._pool.now_s() >= self._since_s + self._within_s
            if is_due or not may_grow:
                self.flush()

    def flush(self) -> None:
        """Start the waiting records."""
        waiting = self._waiting
        self._waiting = []
        self._start([member for member in waiting if not member.is_cancelled])

    def _start(self, members: list[Call]) -> None:
        calls = []
        for start in range(0, len(members), self._size):
            batch_members = members[start : start + self._size]
            self._last = Call(self._caller, self._ordering_key, (), members=batch_members)
            calls.append(self._last)
            for member in batch_members:
                member.batch = self._last
        self._pool.start(calls)
