"""flowlog: stream processing in Python with a built-in broker that speaks the Kafka protocol."""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

# The public API. It is spelled out, because type checkers read only a literal list.
__all__ = [
    "Aggregate",
    "Answer",
    "App",
    "Batch",
    "Broker",
    "Client",
    "ClientError",
    "CommandError",
    "ConfigError",
    "Ctx",
    "Feed",
    "FlowlogError",
    "GlobalTable",
    "HistoryEntry",
    "Index",
    "NotHereError",
    "Outcome",
    "OutcomeUnknown",
    "ProcessingError",
    "Ranking",
    "Rec",
    "Record",
    "Registry",
    "Reject",
    "Resource",
    "RetryLaterError",
    "RunSummary",
    "Serde",
    "State",
    "StateError",
    "StateMap",
    "Stream",
    "Table",
    "TestDriver",
    "Tombstone",
    "Topic",
    "TopologyError",
    "VersionConflict",
    "Window",
    "Windowed",
    "WindowedTable",
    "agg",
    "avro",
    "calendar",
    "changes",
    "collect",
    "count",
    "count_distinct",
    "custom_windows",
    "debezium",
    "debezium_key",
    "distinct",
    "dlq",
    "earliest",
    "every",
    "first",
    "float64",
    "hopping",
    "int32",
    "int64",
    "io",
    "json_schema",
    "last",
    "latest",
    "max",
    "mean",
    "min",
    "msgpack",
    "protobuf",
    "quantile",
    "rec",
    "retry",
    "serde",
    "session",
    "sliding",
    "stddev",
    "sum",
    "testing",
    "top",
    "tracing",
    "tumbling",
]

if TYPE_CHECKING:
    from flowlog import io as io
    from flowlog import testing as testing
    from flowlog import tracing as tracing
    from flowlog.base.version import __version__ as __version__
    from flowlog.broker.embedded import Broker as Broker
    from flowlog.client.errors import ClientError as ClientError
    from flowlog.errors import ConfigError as ConfigError
    from flowlog.errors import FlowlogError as FlowlogError
    from flowlog.registry.client import Registry as Registry
    from flowlog.running.app import App as App
    from flowlog.running.client import Client as Client
    from flowlog.running.summary import RunSummary as RunSummary
    from flowlog.streams.aggregates.aggregation import agg as agg
    from flowlog.streams.aggregates.columns.collect import collect as collect
    from flowlog.streams.aggregates.columns.count import count as count
    from flowlog.streams.aggregates.columns.distinct import count_distinct as count_distinct
    from flowlog.streams.aggregates.columns.distinct import distinct as distinct
    from flowlog.streams.aggregates.columns.quantile import quantile as quantile
    from flowlog.streams.aggregates.columns.single_values import first as first
    from flowlog.streams.aggregates.columns.single_values import last as last
    from flowlog.streams.aggregates.columns.single_values import max as max
    from flowlog.streams.aggregates.columns.single_values import min as min
    from flowlog.streams.aggregates.columns.stddev import stddev as stddev
    from flowlog.streams.aggregates.columns.sums import mean as mean
    from flowlog.streams.aggregates.columns.sums import sum as sum
    from flowlog.streams.aggregates.columns.timed_values import earliest as earliest
    from flowlog.streams.aggregates.columns.timed_values import latest as latest
    from flowlog.streams.aggregates.columns.top import top as top
    from flowlog.streams.api.event_sourcing import Aggregate as Aggregate
    from flowlog.streams.api.indexes import Index as Index
    from flowlog.streams.api.indexes import Ranking as Ranking
    from flowlog.streams.api.stream import Stream as Stream
    from flowlog.streams.api.stream import Topic as Topic
    from flowlog.streams.api.table import GlobalTable as GlobalTable
    from flowlog.streams.api.table import Table as Table
    from flowlog.streams.api.table import WindowedTable as WindowedTable
    from flowlog.streams.connection.commands import Outcome as Outcome
    from flowlog.streams.connection.feeds import Feed as Feed
    from flowlog.streams.connection.records import Record as Record
    from flowlog.streams.errors import CommandError as CommandError
    from flowlog.streams.errors import NotHereError as NotHereError
    from flowlog.streams.errors import OutcomeUnknown as OutcomeUnknown
    from flowlog.streams.errors import ProcessingError as ProcessingError
    from flowlog.streams.errors import Reject as Reject
    from flowlog.streams.errors import RetryLaterError as RetryLaterError
    from flowlog.streams.errors import StateError as StateError
    from flowlog.streams.errors import TopologyError as TopologyError
    from flowlog.streams.errors import VersionConflict as VersionConflict
    from flowlog.streams.functions.call_options import retry as retry
    from flowlog.streams.functions.context import Batch as Batch
    from flowlog.streams.functions.context import Ctx as Ctx
    from flowlog.streams.functions.context import Resource as Resource
    from flowlog.streams.functions.context import State as State
    from flowlog.streams.functions.context import StateMap as StateMap
    from flowlog.streams.on_error import dlq as dlq
    from flowlog.streams.queries.event_history import HistoryEntry as HistoryEntry
    from flowlog.streams.queries.reading import Answer as Answer
    from flowlog.streams.queries.reading import Window as Window
    from flowlog.streams.records import Rec as Rec
    from flowlog.streams.records import Tombstone as Tombstone
    from flowlog.streams.records import Windowed as Windowed
    from flowlog.streams.records import rec as rec
    from flowlog.streams.serdes.formats.public import avro as avro
    from flowlog.streams.serdes.formats.public import debezium as debezium
    from flowlog.streams.serdes.formats.public import debezium_key as debezium_key
    from flowlog.streams.serdes.formats.public import json_schema as json_schema
    from flowlog.streams.serdes.formats.public import msgpack as msgpack
    from flowlog.streams.serdes.formats.public import protobuf as protobuf
    from flowlog.streams.serdes.formats.public import serde as serde
    from flowlog.streams.serdes.serde import Serde as Serde
    from flowlog.streams.serdes.serde import float64 as float64
    from flowlog.streams.serdes.serde import int32 as int32
    from flowlog.streams.serdes.serde import int64 as int64
    from flowlog.streams.testing import TestDriver as TestDriver
    from flowlog.streams.windows.calendar import calendar as calendar
    from flowlog.streams.windows.emit import changes as changes
    from flowlog.streams.windows.emit import every as every
    from flowlog.streams.windows.kinds import custom_windows as custom_windows
    from flowlog.streams.windows.kinds import hopping as hopping
    from flowlog.streams.windows.kinds import session as session
    from flowlog.streams.windows.kinds import sliding as sliding
    from flowlog.streams.windows.kinds import tumbling as tumbling

_HOMES = {
    "Aggregate": "streams.api.event_sourcing",
    "Answer": "streams.queries.reading",
    "App": "running.app",
    "Batch": "streams.functions.context",
    "Broker": "broker.embedded",
    "Client": "running.client",
    "ClientError": "client.errors",
    "CommandError": "streams.errors",
    "ConfigError": "errors",
    "Ctx": "streams.functions.context",
    "Feed": "streams.connection.feeds",
    "FlowlogError": "errors",
    "GlobalTable": "streams.api.table",
    "HistoryEntry": "streams.queries.event_history",
    "Index": "streams.api.indexes",
    "NotHereError": "streams.errors",
    "Outcome": "streams.connection.commands",
    "OutcomeUnknown": "streams.errors",
    "ProcessingError": "streams.errors",
    "Ranking": "streams.api.indexes",
    "Rec": "streams.records",
    "Record": "streams.connection.records",
    "Registry": "registry.client",
    "Reject": "streams.errors",
    "RetryLaterError": "streams.errors",
    "Resource": "streams.functions.context",
    "RunSummary": "running.summary",
    "Serde": "streams.serdes.serde",
    "State": "streams.functions.context",
    "StateError": "streams.errors",
    "StateMap": "streams.functions.context",
    "Stream": "streams.api.stream",
    "Table": "streams.api.table",
    "TestDriver": "streams.testing",
    "Tombstone": "streams.records",
    "Topic": "streams.api.stream",
    "TopologyError": "streams.errors",
    "VersionConflict": "streams.errors",
    "Window": "streams.queries.reading",
    "Windowed": "streams.records",
    "WindowedTable": "streams.api.table",
    "agg": "streams.aggregates.aggregation",
    "avro": "streams.serdes.formats.public",
    "calendar": "streams.windows.calendar",
    "changes": "streams.windows.emit",
    "collect": "streams.aggregates.columns.collect",
    "count": "streams.aggregates.columns.count",
    "count_distinct": "streams.aggregates.columns.distinct",
    "custom_windows": "streams.windows.kinds",
    "debezium": "streams.serdes.formats.public",
    "debezium_key": "streams.serdes.formats.public",
    "distinct": "streams.aggregates.columns.distinct",
    "dlq": "streams.on_error",
    "earliest": "streams.aggregates.columns.timed_values",
    "every": "streams.windows.emit",
    "first": "streams.aggregates.columns.single_values",
    "float64": "streams.serdes.serde",
    "hopping": "streams.windows.kinds",
    "int32": "streams.serdes.serde",
    "int64": "streams.serdes.serde",
    "json_schema": "streams.serdes.formats.public",
    "last": "streams.aggregates.columns.single_values",
    "latest": "streams.aggregates.columns.timed_values",
    "max": "streams.aggregates.columns.single_values",
    "mean": "streams.aggregates.columns.sums",
    "min": "streams.aggregates.columns.single_values",
    "msgpack": "streams.serdes.formats.public",
    "protobuf": "streams.serdes.formats.public",
    "quantile": "streams.aggregates.columns.quantile",
    "rec": "streams.records",
    "retry": "streams.functions.call_options",
    "serde": "streams.serdes.formats.public",
    "session": "streams.windows.kinds",
    "sliding": "streams.windows.kinds",
    "stddev": "streams.aggregates.columns.stddev",
    "sum": "streams.aggregates.columns.sums",
    "top": "streams.aggregates.columns.top",
    "tumbling": "streams.windows.kinds",
}


def __getattr__(name: str) -> Any:
    """The public names, imported when they are first used: `import flowlog` itself is quick."""
    if name in ("io", "testing", "tracing"):
        return import_module(f"flowlog.{name}")
    if name == "__version__":
        return import_module("flowlog.base.version").__version__
    if name not in _HOMES:
        raise AttributeError(f"module 'flowlog' has no attribute {name!r}")
    from flowlog.base.platforms import naming_platform

    with naming_platform():
        value = getattr(import_module(f"flowlog.{_HOMES[name]}"), name)
    globals()[name] = value
    return value


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__, "__version__"})
