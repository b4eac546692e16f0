"""An app's declared source and sink connectors, and the names of their topics and consumer groups.

The names leave out the app's version: a new version goes on where the old one stopped.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, ClassVar, Literal

from flowlog.streams.on_error import OnError
from flowlog.streams.records import TIMESTAMP_MAX_MS, refuse_timestamp
from flowlog.streams.serdes.serde import Serde, plain_of
from flowlog.streams.windows.keys import SPAN_BYTES, START_BYTES

from .nodes import Node, StoreNode
from .topics import Topic
from .walks import skips_old_events

if TYPE_CHECKING:
    from flowlog.streams.connectors.protocols import Sink, SinkInfo, Source, SourceInfo


@dataclass(frozen=True, slots=True, kw_only=True)
class DeclaredSource:
    """A source, named after the topic that it writes."""

    kind: ClassVar[Literal["source"]] = "source"
    app: str
    topic: Topic[Any, Any]
    source: Source[Any, Any]
    on_error: OnError
    is_history: bool = False

    @property
    def info(self) -> SourceInfo:
        return self.source.info

    @property
    def name(self) -> str:
        return self.topic.name

    @property
    def group(self) -> str:
        """Its consumer group, which elects the worker that reads it, and its transactional id."""
        return f"{self.app}.{self.name}-source"

    @property
    def positions_topic(self) -> str:
        return f"{self.app}-{self.name}-positions"


@dataclass(frozen=True, slots=True, kw_only=True)
class DeclaredSink:
    """A sink, and the topic that it reads.

    owns_topic: the topic exists only for the sink, which trims it.
    keep_ms: how long that topic keeps a record after the sink has written it.
    node: the step that writes that topic.
    """

    kind: ClassVar[Literal["sink"]] = "sink"
    app: str
    name: str
    topic: Topic[Any, Any]
    sink: Sink
    on_error: OnError
    is_table: bool
    owns_topic: bool
    table: StoreNode | None = None
    keep_ms: int
    node: Node | None

    @property
    def repeats_after_reset(self) -> bool:
        """Whether the app then writes the sink's results again."""
        return self.node is not None and not skips_old_events(self.node)

    @property
    def state_key_serde(self) -> Serde[Any]:
        """How a store would encode its keys."""
        return plain_of(self.topic.key_serde_or_text)

    @property
    def window_bytes(self) -> int:
        """How many bytes at the end of its keys are the times of windows."""
        if self.node is not None:
            return self.node.window_bytes
        sizes = {"windowed": START_BYTES, "session": SPAN_BYTES}
        return sizes.get(self.topic.key_serde_or_text.format, 0)

    @property
    def info(self) -> SinkInfo:
        return self.sink.info

    @property
    def group(self) -> str:
        """Its consumer group, which shares out the partitions and shows the lag."""
        return sink_group(self.app, self.name)

    def time_of(self, value: Any, written_ms: int) -> int:
        """A record's time: that of its topic's `ts=`, if it has one and the record is no delete.

        Raises:
            Exception: `ts=` fails, or gives no valid time.
        """
        if self.topic.timestamp_of is None or value is None:
            return written_ms
        time_ms = self.topic.timestamp_of(value)
        if not 0 <= time_ms <= TIMESTAMP_MAX_MS:
            refuse_timestamp(time_ms, given_by="ts")
        return time_ms


DeclaredConnector = DeclaredSource | DeclaredSink


def sink_topic(app: str, name: str) -> str:
    """The name of a sink's own topic."""
    return f"{app}-{name}-sink"


def sink_group(app: str, name: str) -> str:
    """The name of a sink's consumer group."""
    return f"{app}.{name}-sink"


def is_connector_group(group: str) -> bool:
    """Whether a group is named like a connector's."""
    return "." in group and group.endswith(("-source", "-sink"))
