"""What a worker's parts share during one `Session`, which is one membership in the app's group."""

from __future__ import annotations

import threading
from collections.abc import Callable
from dataclasses import dataclass

from flowlog.streams.control.logs.matches import MatchWatch
from flowlog.streams.control.watches.app_topics import AppTopics
from flowlog.streams.ports import Admin, Clock, GroupInput, Output

from .version_guard import VersionGuard


@dataclass(frozen=True, slots=True, kw_only=True)
class SessionContext:
    """A session's Kafka clients (see `ports`), its clock and stop signal, and its checks of the cluster.

    app: the application id, which is also the group's.
    stop: set when the worker is asked to stop, or has to make way.
    is_making_way: whether it is cut off, and leaves without a last commit; see `ReachWatch`.
    quick_admin: like `admin`, with a short timeout.
    guard: restricts what this version of the app reads and writes, as while it is being rebuilt.
    matches: notices when other topics match the app's patterns.
    topics: prepares, watches and trims the app's topics.
    output, input: the producer, and the group's consumer.
    """

    app: str
    clock: Clock
    stop: threading.Event
    is_making_way: Callable[[], bool]
    admin: Admin
    quick_admin: Admin
    guard: VersionGuard
    matches: MatchWatch
    topics: AppTopics
    output: Output
    input: GroupInput
