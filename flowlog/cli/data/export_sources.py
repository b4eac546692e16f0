"""`flowlog export`: reads the topic or the table of an export, as rows of JSON or into a Parquet file."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, closing
from typing import IO, Any, Final

from flowlog.cli.apps.state import whole_table
from flowlog.cli.common import options
from flowlog.cli.common.export_rows import RECORD_COLUMNS, RecordRows, Row, entry_rows, free_name
from flowlog.cli.common.text import plural
from flowlog.client.offsets import partitions_of
from flowlog.client.reading.time_order import read_by_time
from flowlog.frames.caveats import unfilled_caveat
from flowlog.frames.formats import Format, Formats
from flowlog.frames.json_values import from_json
from flowlog.frames.published import PublishedTypes, table_types
from flowlog.registry.display import open_decoder
from flowlog.schema.model import DataType
from flowlog.streams.transports.direct.transport import admin_of

from . import export_csv
from .consume import ranges_to_read
from .consume_loops import TopicChecks

_FORMATS: Final[Mapping[str, Format]] = {"raw": "raw", "registry": "framed", "msgpack": "msgpack"}
_SAMPLE_RECORDS: Final = 1000


class TopicExport:
    """The source of a topic's export.

    It reads the committed records that the options select, merged by timestamp.
    """

    def __init__(self, topic: str, given: Mapping[str, Any], stack: ExitStack) -> None:
        self._cluster = cluster = options.current().cluster()
        self._checks = TopicChecks(cluster, [topic], group=None, follows_growth=False)
        wanted = list(partitions_of(cluster, topic, only=given["numbers"]))
        self._ranges = ranges_to_read(
            cluster, wanted, given["start"] or "start", given["stop"] or "end", False
        )
        self._topic = topic
        self._values_only = given["values_only"]
        self._formats = Formats(open_decoder(cluster, stack, given["registry"]))
        self._key, self._value = (
            _FORMATS.get(given[f"{part}_format"], "any") for part in ("key", "value")
        )
        self._types = PublishedTypes(cluster).of_topic(topic)
        self.own_columns = () if self._values_only else RECORD_COLUMNS
        self.count = 0
        self.count_max = sum(bounds.record_count for bounds in self._ranges.values())
        self.warnings = [
            *self._types.warnings,
            *(caveat.text(topic) for caveat in self._types.caveats),
        ]

    def declared_columns(self) -> list[str]:
        declared = self._formats.value_reading((), self._value, self._types.value).type
        return _field_names(declared, RECORD_COLUMNS)

    def rows(self) -> Iterator[list[Row]]:
        rows = None
        for messages in self._messages():
            rows = rows or RecordRows(
                self._formats, self._key, self._value, self._types, messages[:_SAMPLE_RECORDS]
            )
            yield rows.rows(messages, values_only=self._values_only)
        if rows:
            self.warnings += [
                unfilled_caveat(path).text(self._topic) for path in sorted(rows.unfilled)
            ]
            self._warn_of_undecoded(rows.bad_counts, rows.first_problems)

    def write_parquet(self, file: IO[bytes]) -> None:
        from flowlog.frames.records import TopicOptions
        from flowlog.frames.source import Watch
        from flowlog.frames.topics import TopicSource

        from .export_parquet import write_topic

        ranges = {part.number: bounds for part, bounds in self._ranges.items()}
        watch = Watch()
        chosen = TopicOptions(
            self._key, self._value, columns_max=export_csv.COLUMNS_MAX, keeps_text=True
        )
        source = TopicSource(
            self._cluster, self._topic, ranges, chosen, self._types, self._formats, watch
        )
        plan = write_topic(source, self._messages, file, values_only=self._values_only)
        self.warnings += [
            *watch.warnings.values(),
            *(caveat.text(self._topic) for caveat in source.caveats()),
        ]
        self._warn_of_undecoded(plan.bad_counts, plan.first_problems)

    def _messages(self) -> Iterator[list[Any]]:
        self.count = 0
        with closing(read_by_time(admin_of(self._cluster), self._ranges)) as batches:
            for messages in batches:
                self.count += len(messages)
                yield messages
        self._checks.check_ids()

    def _warn_of_undecoded(self, counts: Mapping[str, int], problems: Mapping[str, str]) -> None:
        for part, count in counts.items():
            where = " and is null" if part == "timestamp" else f"; see the column _{part}_base64"
            self.warnings.append(
                f"{plural(count, part)} could not be decoded{where}. The first is {problems[part]}"
            )


class TableExport:
    """The source of a table's export, which reads the rows from a running app."""

    own_columns = ()
    count_max = None

    def __init__(self, table: str, given: Mapping[str, Any], stack: ExitStack) -> None:
        self._listed, self._pages = whole_table(given["http"], table, from_json)
        self._table = table
        self._stack = stack
        self._types = table_types(self._listed)
        self.count = 0
        self.warnings = list(self._types.warnings)

    def declared_columns(self) -> list[str]:
        before = ["key"]
        after = ["timestamp", "partition"]
        if self._listed.get("kind") == "window":
            before = ["key", "start", "end"]
            after = ["timestamp", "closed", "partition"]
        return before + _field_names(self._types.value.type, before + after) + after

    def rows(self) -> Iterator[list[Row]]:
        return (entry_rows(entries, self._types) for entries in self._entries())

    def write_parquet(self, file: IO[bytes]) -> None:
        from flowlog.frames.source import Watch
        from flowlog.frames.tables import TableSource

        from .export_parquet import write_table

        source = TableSource(
            self._table, self._listed, self._entries(), self._stack, Watch(), keeps_text=True
        )
        write_table(source, file)
        self.warnings += [caveat.text(self._table) for caveat in source.caveats()]

    def _entries(self) -> Iterator[list[Row]]:
        for entries in self._pages:
            self.count += len(entries)
            yield entries


def _field_names(declared: DataType, taken: Sequence[str]) -> list[str]:
    names = (
        [field.name for field in declared.fields]
        if declared.kind in ("record", "map", "null")
        else ["value"]
    )
    return [free_name(name, taken, names) for name in names]
