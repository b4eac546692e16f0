"""The sources and sinks of an app, and the names of what they keep in the cluster.

The names leave out the app's version: a new version goes on where the old one stopped.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from flowlog.streams.on_error import OnError

from .topics import Topic

if TYPE_CHECKING:
    from flowlog.streams.connectors.protocols import Sink, Source


@dataclass(frozen=True, slots=True, kw_only=True)
class DeclaredSource:
    """A source, named after the topic that it writes."""

    app: str
    topic: Topic[Any, Any]
    source: Source[Any, Any]
    on_error: OnError

    @property
    def name(self) -> str:
        return self.topic.name

    @property
    def group(self) -> str:
        """Its consumer group, which elects the worker that reads it, and its transactional id."""
        return f"{self.app}-{self.name}-source"

    @property
    def positions_topic(self) -> str:
        return f"{self.app}-{self.name}-positions"


@dataclass(frozen=True, slots=True, kw_only=True)
class DeclaredSink:
    """A sink, and the topic that it reads.

    owns_topic: the topic exists only for the sink, which trims it.
    """

    app: str
    name: str
    topic: Topic[Any, Any]
    sink: Sink
    on_error: OnError
    is_table: bool
    owns_topic: bool

    @property
    def group(self) -> str:
        """Its consumer group, which shares out the partitions and shows the lag."""
        return sink_group(self.app, self.name)


DeclaredConnector = DeclaredSource | DeclaredSink


def sink_group(app: str, name: str) -> str:
    """The name of a sink's group, and of its own topic if it has one."""
    return f"{app}-{name}-sink"
