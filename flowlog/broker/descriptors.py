"""The process's file descriptor limit, and how it is divided between logs and connections.

Storage comes first: a refused connection delays one client, but a log that cannot be opened affects
all of them.
"""

from __future__ import annotations

import resource
from typing import Final, NamedTuple

OPEN_FILES_MAX: Final = 4096
OPEN_FILES_SHARE: Final = 4
"""A quarter of a small limit is for log files."""
OTHERS: Final = 64
"""Reserved for locks, short-lived files, the event loop, compaction and files already open."""

CONNECTIONS_MIN: Final = 8
"""Enough for two clients. Under a very small descriptor limit, opening them may fail."""


class DescriptorPlan(NamedTuple):
    """The numbers of log files and connections that fit within the descriptor limit."""

    open_files_max: int
    """Log files that one data directory keeps open."""
    connections_max: int


def descriptor_limit() -> int:
    """How many descriptors this process may have open at once."""
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return 2**31 - 1 if soft == resource.RLIM_INFINITY else soft


def plan(limit: int, directory_count: int) -> DescriptorPlan:
    """Divide `limit` descriptors between log files and connections."""
    open_files_max = min(OPEN_FILES_MAX, limit // OPEN_FILES_SHARE // directory_count)
    open_files_max = max(open_files_max, 8)
    left = limit - directory_count * open_files_max
    return DescriptorPlan(open_files_max, max(left - min(OTHERS, limit // 2), CONNECTIONS_MIN))
