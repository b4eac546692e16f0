"""Reads a topic as a table, for SQL and dataframes: fixes its offsets, finds its columns, scans it."""

from __future__ import annotations

import os
from collections import deque
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing
from functools import cached_property, partial
from typing import Any, Final

import pyarrow.compute as pc

from flowlog.client import offsets
from flowlog.client.cluster import Cluster
from flowlog.client.offsets import OffsetRange, Partition
from flowlog.client.topics import describe_topics
from flowlog.registry.display import Decoder
from flowlog.registry.schemas import is_framed
from flowlog.schema.inference import FieldPath

from .caveats import Caveat
from .field_index import IndexedScan, as_integers
from .formats import Formats
from .known import KnownTopics
from .layout import MisfitError
from .published import PublishedTypes, SourceTypes
from .raw import read_raw
from .records import Plan, RecordColumns, TopicOptions
from .source import EVERYTHING, Batches, ColumnsChangedError, FieldRange, Selection, Source, Watch

SAMPLE_RECORDS: Final = 1000
"""From the start of a topic, and as many from its end."""
_SAMPLE_BYTES: Final = 16 << 20
_LEAST_PER_PARTITION: Final = 20
_THREADS: Final = min(os.cpu_count() or 1, 8)


def open_topics(
    cluster: Cluster,
    topics: Mapping[str, TopicOptions],
    schemas: Decoder,
    watch: Watch,
    published: PublishedTypes | None = None,
    known: KnownTopics | None = None,
) -> dict[str, TopicSource]:
    """The topics with what is committed now. `schemas` is from `registry.display.open_decoder`.

    With `known`, the topics are expected to be asked for their recent records; see `TopicSource`.

    Raises:
        ClientError: TOPIC_NOT_FOUND, or the cluster does not respond.
    """
    ranges = committed_ranges(cluster, topics, watch)
    formats = Formats(schemas)
    published = published or PublishedTypes(cluster)
    return {
        topic: TopicSource(
            cluster, topic, ranges[topic], options, published.of_topic(topic), formats, watch, known
        )
        for topic, options in topics.items()
    }


def committed_ranges(
    cluster: Cluster, topics: Collection[str], watch: Watch
) -> dict[str, dict[int, OffsetRange]]:
    """What can be read now, by topic and partition. Raises as `open_topics`."""
    wanted = [part for topic in topics for part in offsets.partitions_of(cluster, topic)]
    written = offsets.end_offsets(cluster, wanted)
    ends = offsets.last_stable_offsets(cluster, wanted)
    starts = offsets.start_offsets(cluster, wanted)
    if held := [str(part) for part in wanted if ends[part] < written[part]]:
        watch.warnings["open"] = f"an open transaction hides the last records of {', '.join(held)}"
    ranges: dict[str, dict[int, OffsetRange]] = {topic: {} for topic in topics}
    for part in wanted:
        ranges[part.topic][part.number] = OffsetRange(starts[part], max(starts[part], ends[part]))
    return ranges


class TopicSource(Source):
    """A topic's committed records within `ranges`, as a table. A tombstone is a row with `_deleted`.

    With the cache `known`, its columns are at first those of its last records, and a few stray
    strings do not make a field text. A scan of selected records widens them as far as those need.
    """

    def __init__(
        self,
        cluster: Cluster,
        topic: str,
        ranges: Mapping[int, OffsetRange],
        options: TopicOptions,
        types: SourceTypes,
        formats: Formats,
        watch: Watch,
        known: KnownTopics | None = None,
    ) -> None:
        self.name = topic
        self.ranges = ranges
        self.options = options
        self._cluster = cluster
        self._formats = formats
        self._watch = watch
        self._types = types
        self._has_values = False
        self.is_sampled = not options.samples_all
        """Whether some records have had no say in the columns."""
        self._known = known
        self._has_learned = False
        self._as_stored: set[str] = set()
        self._starts = {number: span.start for number, span in ranges.items()}
        self._is_from_end = known is not None and self.is_sampled
        watch.warnings |= {text: text for text in types.warnings}

    @property
    def schema(self) -> Any:
        """The topic's columns. It reads a sample when it is first used."""
        return self.columns.schema

    @cached_property
    def columns(self) -> RecordColumns:
        """The converter of its raw batches."""
        if self._known is None or not self._is_from_end:
            return self._columns_of(self._sample())
        key = *self._identity, repr((self._types.key, self._types.value, self._types.caveats))
        columns, formats, self._has_values = self._known.recent(key, self._last_columns)
        if not self._has_values or columns.reading.format == "bytes":
            self._known.forget(key)
        formats.use(self._formats.schemas)
        self._warn_of_names(columns)
        return columns.copy()

    @cached_property
    def _identity(self) -> tuple[str, str, TopicOptions]:
        found = describe_topics(self._cluster, [self.name]).get(self.name)
        return self.name, found.topic_id if found else "", self.options

    def _last_columns(self) -> tuple[RecordColumns, Formats, bool]:
        sample = self._sample()
        columns = self._columns_of(sample)
        columns.presume_unmixed(sample)
        return columns, self._formats, self._has_values

    def sample_both_ends(self) -> bool:
        """Take the columns from both ends of the topic. Returns whether they were only from its end."""
        was_from_end = self._is_from_end
        self._is_from_end = False
        if was_from_end and vars(self).pop("columns", None) and self._as_stored:
            self.read_as_stored(self._as_stored)
        return was_from_end

    def check_sample(self, selection: Selection) -> None:
        """Raises ColumnsChangedError if the selection needs `sample_both_ends`, which it then calls."""
        if not self.is_narrowed_by(selection) and self.sample_both_ends():
            raise ColumnsChangedError(f"{self.name} is read from its start", lambda: None)

    def is_narrowed_by(self, selection: Selection) -> bool:
        """Whether a scan may skip the first records."""
        asked = self.ranges if selection.offsets is None else selection.offsets
        skips_some = any(span.start > self._starts.get(n, 0) for n, span in asked.items())
        return bool(skips_some or selection.since_ms or selection.field)

    def _columns_of(self, sample: list[Any]) -> RecordColumns:
        columns = RecordColumns(self.name, self._formats, self.options, self._types, sample)
        values = [value for raw in sample for value in raw["value"].drop_null().to_pylist()]
        self._has_values = bool(values)
        is_unknown = (self.options.value, columns.reading.format) == ("auto", "bytes")
        if is_unknown and values and all(map(is_framed, values)):
            self._watch.warnings[f"format {self.name}"] = (
                f"the values of {self.name} are read as bytes; if they have a schema, name its"
                " registry in FLOWLOG_REGISTRY"
            )
        self._learn_first(columns, sample)
        return columns

    def _learn_first(self, columns: RecordColumns, sample: list[Any]) -> None:
        for raw in sample:
            columns.learn(raw, is_sample=True)
        self._learn(columns, sample.copy if self.is_sampled else self.raw)

    @property
    def is_blank(self) -> bool:
        """Whether no value has been seen to take columns from."""
        return not (self.columns.layout.columns and self._has_values)

    def caveats(self) -> list[Caveat]:
        return self.columns.caveats()

    def interpreted(self) -> list[str]:
        return self.columns.interpreted()

    def respelled(self) -> dict[FieldPath, str]:
        return self.columns.respelled()

    def map_keys(self) -> dict[tuple[str, ...], set[str]]:
        return self.columns.map_keys()

    def read_as_stored(self, names: Collection[str]) -> None:
        self._as_stored = set(names)
        self.columns.read_as_stored(names)
        self._learn_first(self.columns, self._sample())

    def move_to(self, ranges: Mapping[int, OffsetRange]) -> None:
        """Stand for other records from now on. The columns stay, if there are any."""
        if self.is_blank:
            vars(self).pop("columns", None)
        self.ranges = ranges

    def learn_from(self, read: Callable[[], Iterable[Any]]) -> None:
        """Widen the columns to hold the raw batches that each call of `read` gives."""
        self._learn(self.columns, read)

    def learn_all(self) -> None:
        """Widen the columns to hold every record, not only the sample."""
        self.sample_both_ends()
        self.learn_from(self.raw)
        self.is_sampled = False

    def _sample(self) -> list[Any]:
        """Compaction and aborted transactions leave holes, so the window grows until it has values."""
        count = max(SAMPLE_RECORDS // max(1, len(self.ranges)), _LEAST_PER_PARTITION)
        if self._is_from_end and (sample := self._last_records(count)):
            return sample
        while True:
            heads = {}
            tails = {}
            for number, span in self.ranges.items():
                heads[number] = OffsetRange(span.start, min(span.start + count, span.end))
                tails[number] = OffsetRange(max(heads[number].end, span.end - count), span.end)
            sample = [*self._some(heads), *self._some(tails)]
            is_whole = all(span.record_count <= 2 * count for span in self.ranges.values())
            if is_whole or any(raw["value"].null_count < len(raw) for raw in sample):
                return sample
            count *= 16

    def _last_records(self, count: int) -> list[Any]:
        """Only those that the brokers have themselves: an object store may be slow, or away."""
        parts = [Partition(self.name, number) for number in self.ranges]
        local = offsets.local_start_offsets(self._cluster, parts)
        tails = {}
        for part in parts:
            span = self.ranges[part.number]
            start = max(span.start, local.get(part, 0), span.end - count)
            tails[part.number] = OffsetRange(min(start, span.end), span.end)
        sample = list(self._some(tails))
        return sample if any(raw["value"].null_count < len(raw) for raw in sample) else []

    def _some(self, ranges: Mapping[int, OffsetRange]) -> Batches:
        size_bytes = 0
        with closing(read_raw(self._cluster, self.name, ranges, Watch(self._watch.check))) as found:
            for raw in found:
                yield raw
                if (size_bytes := size_bytes + raw.nbytes) > _SAMPLE_BYTES:
                    return

    def _learn(self, columns: RecordColumns, read: Callable[[], Iterable[Any]]) -> None:
        """Widen the columns to hold what `read` gives.

        A new type may not hold the values that fitted the old one: then it reads again.
        """
        while True:
            fitted = {
                (column.field.name, column.type) for raw in read() for column in columns.learn(raw)
            }
            now = {name: column.type for name, column in columns.layout.columns.items()}
            if all(
                old == now[name] or old.kind == "null" or now[name].kind in ("text", "json")
                for name, old in fitted
            ):
                break
        self._warn_of_names(columns)

    def _warn_of_names(self, columns: RecordColumns) -> None:
        if renamed := columns.layout.renamed():
            names = ", ".join(f'{key!r} is the column "{name}"' for key, name in renamed.items())
            self._watch.warnings[f"names {self.name}"] = f"in {self.name}, the field {names}"

    def select(self, selection: Selection) -> dict[int, OffsetRange]:
        """The offsets that may hold the selected records.

        Timestamps may be out of order. So an earliest time moves the start, but a latest time cannot
        move the end.
        """
        wanted = self.ranges if selection.offsets is None else selection.offsets
        partitions = [Partition(self.name, number) for number in wanted if number in self.ranges]
        firsts = {}
        if selection.since_ms is not None and selection.since_ms > 0:
            firsts = offsets.offsets_for_time(self._cluster, partitions, selection.since_ms)
        ranges = {}
        for partition in partitions:
            own = self.ranges[partition.number]
            asked = wanted[partition.number]
            start = max(own.start, asked.start, firsts.get(partition, 0))
            ranges[partition.number] = OffsetRange(start, max(start, min(own.end, asked.end)))
        return ranges

    def raw(self, selection: Selection = EVERYTHING) -> Batches:
        """The selected records as batches of `raw.RAW`, none of them empty."""
        ranges = self.select(selection)
        field = selection.field
        with closing(self._read(ranges) if field is None else self._by(field, ranges)) as batches:
            for raw in batches:
                if len(raw := within(raw, selection)):
                    yield raw

    def _read(self, ranges: Mapping[int, OffsetRange]) -> Batches:
        self._watch.total_count += sum(span.record_count for span in ranges.values())
        return read_raw(self._cluster, self.name, ranges, self._watch)

    def _by(self, field: FieldRange, ranges: Mapping[int, OffsetRange]) -> Batches:
        """The records whose field is in this range.

        It decodes only this field of the other records, so those have no say in other columns.
        """
        columns = self.columns
        column = columns.layout.columns[field.column]
        key = *self._identity, columns.reading.format, column.key, repr(column.type)
        index = {} if self._known is None else self._known.index(key)
        scan = IndexedScan(index, ranges, self._starts, field.low)
        plan = columns.plan([field.column], False, self.options.on_error)

        def with_values(raw: Any) -> tuple[Any, Any]:
            return raw, as_integers(columns.convert(raw, plan)[0])

        try:
            with closing(self._read(scan.ranges)) as batches:
                for raw, values in in_threads(with_values, batches):
                    scan.note(raw, values)
                    is_in = pc.greater_equal(values, field.low), pc.less_equal(values, field.high)
                    yield raw.filter(pc.and_(*is_in))
            scan.finish()
        except MisfitError as misfit:
            raise self._changed(
                misfit, lambda: self.learn_from(partial(self._read, ranges))
            ) from None
        finally:
            self.warn_of_bad_records(plan)

    def _changed(self, misfit: MisfitError, learn: Callable[[], None]) -> ColumnsChangedError:
        message = f"the columns of {self.name} were taken from a sample, but {misfit}"
        return ColumnsChangedError(message, learn)

    def _learn_selected(self, selection: Selection) -> None:
        """A field that is mixed only together with the sample gets the type of the selected records."""
        self.learn_from(partial(self.raw, selection))
        is_first = not self._has_learned
        self._has_learned = True  # Else two scans might take turns.
        if is_first and self._is_from_end and self.columns.layout.forget_mixed():
            self.learn_from(partial(self.raw, selection))

    def scan(
        self,
        columns: Sequence[str] | None = None,
        selection: Selection = EVERYTHING,
        *,
        finds_new_fields: bool = True,
    ) -> Batches:
        self.check_sample(selection)
        plan = self.columns.plan(columns, finds_new_fields, self.options.on_error)
        try:
            with closing(self.raw(selection)) as batches:
                yield from in_threads(partial(self.columns.convert, plan=plan), batches)
        except MisfitError as misfit:
            raise self._changed(misfit, partial(self._learn_selected, selection)) from None
        finally:
            self.warn_of_bad_records(plan)

    def warn_of_bad_records(self, plan: Plan) -> None:
        """Tell the watch what a scan could not decode."""
        for part, problem in plan.first_problems.items():
            self._watch.warnings[f"bad {part} {problem}"] = (
                f"{plan.bad_counts[part]:,} could not be decoded and became null; the first is"
                f" the {part} {problem}"
            )


def within(raw: Any, selection: Selection) -> Any:
    """The rows of a raw batch at the selected times."""
    for limit_ms, holds in (selection.since_ms, pc.greater_equal), (selection.until_ms, pc.less):
        if (
            limit_ms is not None
            and not pc.all(mask := holds(raw["timestamp_ms"], limit_ms)).as_py()
        ):
            raw = raw.filter(mask)
    return raw


def in_threads(convert: Callable[[Any], Any], batches: Iterable[Any]) -> Batches:
    """Convert batches in threads. They come in order, and only a few are read ahead."""
    pending = deque[Future[Any]]()
    pool = ThreadPoolExecutor(_THREADS, "flowlog-frames")
    try:
        for raw in batches:
            pending.append(pool.submit(convert, raw))
            if len(pending) > _THREADS:
                yield pending.popleft().result()
        while pending:
            yield pending.popleft().result()
    finally:
        pool.shutdown(cancel_futures=True)
