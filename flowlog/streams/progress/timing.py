"""The timeouts and intervals of event-time tracking.

Those that can change a result allow for slow producers or brokers, never for slow workers.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final


@dataclass(frozen=True, slots=True)
class Timing:
    """The durations that a task's progress depends on, in seconds."""

    # These can change a result.

    wait_s: float = 10.0
    """Time does not wait for a partition that has been silent for so long; `fl.App(wait=...)`."""
    join_wait_s: float = 300.0
    """A join keeps its rows for a silent partition this much longer; see `JoinTime`."""
    arrival_s: float = 0.05
    """Records that are written to several partitions together arrive within this time."""
    wake_s: float = 0.5
    """Time follows the other partitions this much later while one is silent, in case a load begins."""
    pause_s: float = 1.0
    """After so long without any input, it follows them a whole `wait_s` later."""

    # A failed leader; see `Failover`.

    silent_s: float = 1.5
    """A leader that has not answered for this long may have failed. A planned change is quicker."""
    busy_s: float = 10.0
    """A partition that got a record this long before its leader fell silent has producers."""
    timeout_s: float = 10.0
    """A connection that times out has been silent for so long."""
    reconnect_s: float = 10.0
    """The longest pause between a producer's attempts to connect, by librdkafka's default."""
    takeover_s: float = 2.0
    """Within this time, a new leader has shown its epoch and the records of the old one."""

    # These say only how soon something is noticed.

    check_s: float = 0.2
    """How often a task looks at the clock."""
    repeat_s: float = 3.0
    """A task that has finished for a rebuild repeats its watermarks, for readers that have moved. It does
    so rarely, because a rebuild switches only while nothing is in flight."""
    patience_s: float = 30.0
    """A wait that lasts this long is logged."""


TIMING: Final = Timing()
