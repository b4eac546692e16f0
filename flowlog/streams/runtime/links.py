"""The open connections of one `Session`, which its parts share."""

from __future__ import annotations

import threading
from dataclasses import dataclass

from flowlog.streams.ports import AppTopics, Clock, ClusterView, GroupInput, Output, TopicMatches

from .version_guard import VersionGuard


@dataclass(frozen=True, slots=True, kw_only=True)
class Links:
    """See `ports`.

    app: the application id, which is also the group's.
    stop: set when the worker is asked to stop.
    quick_view: like `view`, with a short timeout.
    """

    app: str
    clock: Clock
    stop: threading.Event
    view: ClusterView
    quick_view: ClusterView
    guard: VersionGuard
    matches: TopicMatches
    topics: AppTopics
    output: Output
    input: GroupInput
