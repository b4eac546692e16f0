"""Sources and sinks: `app.source("sales", fl.io.files(...))` and `totals.to(fl.io.sql(...))`.

Each module imports its libraries only when its connector is made, so importing this is quick.
"""

from flowlog.io.csv_sink import csv as csv
from flowlog.io.csv_sink import jsonl as jsonl
from flowlog.io.http_sink import http as http
from flowlog.io.iceberg_sink import iceberg as iceberg
from flowlog.io.mqtt_source import mqtt as mqtt
from flowlog.io.parquet_sink import parquet as parquet
from flowlog.io.postgres_source import postgres as postgres
from flowlog.io.sql_sink import sql as sql
from flowlog.io.webhook_source import webhook as webhook
from flowlog.streams.connectors.protocols import BadRow as BadRow
from flowlog.streams.connectors.protocols import BadRowError as BadRowError
from flowlog.streams.connectors.protocols import Chunk as Chunk
from flowlog.streams.connectors.protocols import ConnectorError as ConnectorError
from flowlog.streams.connectors.protocols import Diagnosis as Diagnosis
from flowlog.streams.connectors.protocols import MissedChangesError as MissedChangesError
from flowlog.streams.connectors.protocols import OutsideResource as OutsideResource
from flowlog.streams.connectors.protocols import RepairableWriter as RepairableWriter
from flowlog.streams.connectors.protocols import RetryLaterError as RetryLaterError
from flowlog.streams.connectors.protocols import Sink as Sink
from flowlog.streams.connectors.protocols import SinkBatch as SinkBatch
from flowlog.streams.connectors.protocols import SinkInfo as SinkInfo
from flowlog.streams.connectors.protocols import SinkRow as SinkRow
from flowlog.streams.connectors.protocols import SinkRun as SinkRun
from flowlog.streams.connectors.protocols import SinkWriter as SinkWriter
from flowlog.streams.connectors.protocols import Source as Source
from flowlog.streams.connectors.protocols import SourceInfo as SourceInfo
from flowlog.streams.connectors.protocols import SourceRun as SourceRun

from .files_source import files as files
from .tail_source import tail as tail
