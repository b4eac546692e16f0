"""The cluster connections that a worker's parts share during one `Session`, or group membership."""

from __future__ import annotations

import threading
from dataclasses import dataclass

from flowlog.streams.control.logs.matches import MatchWatch
from flowlog.streams.control.watches.app_topics import AppTopics
from flowlog.streams.ports import Admin, Clock, GroupInput, Output

from .format_gate import FormatGate
from .version_guard import VersionGuard


@dataclass(frozen=True, slots=True, kw_only=True)
class Links:
    """A session's connections to the cluster; see `ports`.

    app: the application id, which is also the group's.
    stop: set when the worker is asked to stop.
    quick_admin: like `admin`, with a short timeout.
    """

    app: str
    clock: Clock
    stop: threading.Event
    admin: Admin
    quick_admin: Admin
    guard: VersionGuard
    formats: FormatGate
    matches: MatchWatch
    topics: AppTopics
    output: Output
    input: GroupInput
