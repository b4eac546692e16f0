"""Implements `app.source(...)` and `stream.to(sink)`, which add connectors to an app.

A source always writes to a topic, and a sink always reads from one.
"""

from __future__ import annotations

import re
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import TYPE_CHECKING, Any, Final, overload

from flowlog.errors import ConfigError
from flowlog.streams import on_error as policies
from flowlog.streams.connectors.function_source import FunctionSource
from flowlog.streams.connectors.protocols import Sink, Source
from flowlog.streams.durations import Duration, to_ms
from flowlog.streams.functions.signatures import caller_locals
from flowlog.streams.on_error import OnError
from flowlog.streams.records import Rec
from flowlog.streams.time_units import TimeUnit
from flowlog.streams.topology.graph.connectors import DeclaredSink, DeclaredSource, sink_topic
from flowlog.streams.topology.graph.names import checked_name
from flowlog.streams.topology.graph.nodes import StoreNode

from .stream import StreamLike, Topic
from .stream_steps import add_sink

if TYPE_CHECKING:
    from .app_core import AppCore


_SINK_TOPIC_CONFIG: Final = {
    "cleanup.policy": "delete",
    "retention.ms": "-1",
    "retention.bytes": "-1",
}
"""Its records wait however long the target is away. The sink trims them, by `keep=`."""
_DEFAULT_KEEP: Final = "7d"
_HISTORY_CONFIG: Final = {"retention.ms": "-1"}
"""A rebuild needs its records again."""
_PATH: Final = re.compile(r"(/[A-Za-z0-9_~-][A-Za-z0-9._~-]*)+/?")
_WORKER_PATHS: Final = (
    *("api", "console", "healthz", "livez", "login", "logout", "metrics", "readyz", "v1"),
)


@dataclass(frozen=True, slots=True)
class SourceDecorator:
    """The decorator that `app.source(name)` returns; see `App.source` for the options."""

    app: AppCore
    name: str
    ts: str | Callable[[Any], float | str | datetime] | None
    ts_unit: TimeUnit | None
    partitions: int | None
    config: Mapping[str, str] | None
    on_error: OnError | None
    history: bool = False

    # An `fl.Rec` is also a value, so order matters: the first matching overload wins.
    @overload
    def __call__[K, V, P](  # type: ignore[overload-overlap]  # The narrower overload comes first, and wins.
        self,
        function: Callable[
            [Any], Iterator[tuple[Rec[K, V], P]] | AsyncIterator[tuple[Rec[K, V], P]]
        ],
    ) -> Topic[K, V]: ...
    @overload
    def __call__[V, P](
        self, function: Callable[[Any], Iterator[tuple[V, P]] | AsyncIterator[tuple[V, P]]]
    ) -> Topic[str, V]: ...
    def __call__(self, function: Callable[[Any], Any]) -> Topic[Any, Any]:
        """Add a generator function as the source.

        Raises:
            ConfigError: it is not one, or its annotations do not say what it yields.
        """
        return self.add(FunctionSource(function, caller_locals(1)))

    def add(self, source: Source[Any, Any]) -> Topic[Any, Any]:
        """Declare the source and its topic."""
        if not isinstance(source, Source):
            raise ConfigError(f"{source!r} is not a source", hint="as in fl.io.files(...)")
        app = self.app
        info = source.info
        if self.history and (info.is_endless or info.on_every_worker):
            raise ConfigError(
                f"source {self.name} never ends, so with history=True no window would ever close",
                hint="read the history with another source, such as fl.io.files, and merge the two",
            )
        if info.http_path:
            _check_path(app, info.http_path)
        topic = app.topic(
            self.name,
            key=info.key,
            value=info.value,
            ts=self.ts,
            ts_unit=self.ts_unit,
            partitions=self.partitions,
            config={**_HISTORY_CONFIG, **(self.config or {})} if self.history else self.config,
        )
        on_error = policies.checked(self.on_error or app.on_error)
        declared = DeclaredSource(
            app=app.name, topic=topic, source=source, on_error=on_error, is_history=self.history
        )
        checked_name(declared.positions_topic, "topic")
        app._add_connector(declared)
        return topic


def _check_path(app: AppCore, path: str) -> None:
    if not _PATH.fullmatch(path) or path.split("/")[1] in _WORKER_PATHS:
        raise ConfigError(
            f"a source cannot have the path {path!r}",
            hint=f'as in "/hooks/pay"; the worker itself serves /{", /".join(_WORKER_PATHS)}',
        )
    for other in app._connectors.values():
        if isinstance(other, DeclaredSource) and other.info.http_path == path:
            raise ConfigError(f"source {other.name} has the path {path} already")


def add_connector_sink(
    app: AppCore,
    stream: StreamLike[Any, Any],
    sink: Sink,
    *,
    name: str | None,
    on_error: OnError | None,
    keep: Duration | None,
    backfill: bool,
) -> None:
    """Implement `stream.to(sink)`. Anything but a topic is first written to a topic of the sink's own."""
    if not isinstance(sink, Sink):
        raise ConfigError(
            f"{sink!r} is not a topic or a sink", hint="app.topic(...), its name, or fl.io.sql(...)"
        )
    owns_topic = not isinstance(stream, Topic)
    origin = stream.name if isinstance(stream, Topic) else stream._as_node().name
    name = checked_name(name or f"{origin}-{sink.info.kind}", "sink")
    on_error = policies.checked(on_error or app.on_error)
    app._check_connector_name(name)
    table = None
    keep_ms = to_ms(_DEFAULT_KEEP if keep is None else keep)
    writer = None
    if isinstance(stream, Topic):
        if keep is not None:
            raise ConfigError(
                f"sink {name} reads the topic {origin}, whose retention decides what is kept",
                hint="leave out keep=",
            )
        topic = stream
    else:
        node = stream._as_node()
        topic = app._sink_topic(checked_name(sink_topic(app.name, name), "topic"), node)
        topic.config = dict(_SINK_TOPIC_CONFIG)
        writer = add_sink(node, topic)
        writer.backfill = backfill and not stream._is_table
        if stream._is_table and isinstance(node, StoreNode):
            table = node
            writer.feeds_table_sink = True
    app._add_connector(
        DeclaredSink(
            app=app.name,
            name=name,
            topic=topic,
            sink=sink,
            on_error=on_error,
            is_table=stream._is_table,
            owns_topic=owns_topic,
            table=table,
            keep_ms=keep_ms,
            node=writer,
        )
    )
