"""A topic as of one moment: which offsets that is, which columns it has, and its scans."""

from __future__ import annotations

import os
from collections import deque
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass
from functools import cached_property, partial
from typing import Any, Final

import pyarrow.compute as pc

from flowlog.client import offsets
from flowlog.client.cluster import Cluster
from flowlog.client.offsets import OffsetRange, Partition
from flowlog.registry.display import Decoder
from flowlog.registry.schemas import is_framed

from .formats import Decode, Format, Formats
from .raw import read_raw
from .records import MisfitError, OnError, Plan, RecordColumns
from .source import EVERYTHING, Batches, ColumnsChangedError, Mixed, Selection, Source, Watch

SAMPLE_RECORDS: Final = 1000
"""From the start of a topic, and as many from its end."""
_SAMPLE_BYTES: Final = 16 << 20
_LEAST_PER_PARTITION: Final = 20
_THREADS: Final = min(os.cpu_count() or 1, 8)


@dataclass(frozen=True, slots=True)
class TopicOptions:
    """How to decode a topic.

    on_error: with "null", what cannot be decoded is null, and the watch gets a warning.
    samples_all: find the columns from all records, at the price of reading them twice.
    """

    key: Format | Decode = "auto"
    value: Format | Decode = "auto"
    on_error: OnError = "fail"
    samples_all: bool = False


def open_topics(
    cluster: Cluster, topics: Mapping[str, TopicOptions], schemas: Decoder, watch: Watch
) -> dict[str, TopicSource]:
    """The topics with what is committed now. `schemas` is from `registry.display.open_decoder`.

    Raises:
        ClientError: TOPIC_NOT_FOUND, or the cluster does not respond.
    """
    ranges, formats = committed_ranges(cluster, topics, watch), Formats(schemas)
    return {
        topic: TopicSource(cluster, topic, ranges[topic], options, formats, watch)
        for topic, options in topics.items()
    }


def committed_ranges(
    cluster: Cluster, topics: Collection[str], watch: Watch
) -> dict[str, dict[int, OffsetRange]]:
    """What can be read now, by topic and partition. Raises as `open_topics`."""
    wanted = [one for topic in topics for one in offsets.partitions_of(cluster, topic)]
    written = offsets.end_offsets(cluster, wanted)
    ends, starts = (
        offsets.last_stable_offsets(cluster, wanted),
        offsets.start_offsets(cluster, wanted),
    )
    if held := [str(one) for one in wanted if ends[one] < written[one]]:
        watch.warnings["open"] = f"an open transaction hides the last records of {', '.join(held)}"
    ranges: dict[str, dict[int, OffsetRange]] = {topic: {} for topic in topics}
    for one in wanted:
        ranges[one.topic][one.number] = OffsetRange(starts[one], max(starts[one], ends[one]))
    return ranges


class TopicSource(Source):
    """The committed records within `ranges`. A record without a value is a row with `_deleted`."""

    def __init__(
        self,
        cluster: Cluster,
        topic: str,
        ranges: Mapping[int, OffsetRange],
        options: TopicOptions,
        formats: Formats,
        watch: Watch,
    ) -> None:
        self.name = topic
        self.ranges = ranges
        self.options = options
        self._cluster, self._formats, self._watch = cluster, formats, watch

    @property
    def schema(self) -> Any:
        """It reads a sample when it is first used."""
        return self.columns.schema

    @cached_property
    def columns(self) -> RecordColumns:
        """The converter of its raw batches."""
        sample, form = self._sample(), self.options.value
        if form == "auto":
            values = [one for raw in sample for one in raw["value"].drop_null().to_pylist()]
            form = self._formats.detect(values)
            if form == "bytes" and all(map(is_framed, values)):
                self._watch.warnings[f"format {self.name}"] = (
                    f"the values of {self.name} are read as bytes; if they have a schema, name its"
                    " registry in FLOWLOG_REGISTRY"
                )
        columns = RecordColumns(self.name, self._formats, self.options.key, form)
        self._learn(columns, self.raw if self.options.samples_all else lambda: sample)
        return columns

    @property
    def is_blank(self) -> bool:
        """Whether no value has been seen to take columns from."""
        return not self.columns.layout.columns

    def mixed(self) -> list[Mixed]:
        return self.columns.mixed()

    def move_to(self, ranges: Mapping[int, OffsetRange]) -> None:
        """Stand for other records from now on. The columns stay, if there are any."""
        if self.is_blank:
            del self.columns
        self.ranges = ranges

    def learn_all(self) -> None:
        """Widen the columns to hold every record, not only the sample."""
        self._learn(self.columns, self.raw)

    def _sample(self) -> list[Any]:
        """Compaction and aborted transactions leave holes, so the window grows until it has values."""
        count = max(SAMPLE_RECORDS // len(self.ranges), _LEAST_PER_PARTITION)
        while True:
            heads, tails = {}, {}
            for number, one in self.ranges.items():
                heads[number] = OffsetRange(one.start, min(one.start + count, one.end))
                tails[number] = OffsetRange(max(heads[number].end, one.end - count), one.end)
            sample = [*self._some(heads), *self._some(tails)]
            is_whole = all(one.record_count <= 2 * count for one in self.ranges.values())
            if is_whole or any(raw["value"].null_count < len(raw) for raw in sample):
                return sample
            count *= 16

    def _some(self, ranges: Mapping[int, OffsetRange]) -> Batches:
        size_bytes = 0
        with closing(read_raw(self._cluster, self.name, ranges, Watch(self._watch.check))) as found:
            for raw in found:
                yield raw
                if (size_bytes := size_bytes + raw.nbytes) > _SAMPLE_BYTES:
                    return

    def _learn(self, columns: RecordColumns, read: Callable[[], Iterable[Any]]) -> None:
        """A new type for fractions may not hold the numbers that fitted the old: then it reads again."""
        while True:
            fitted = {field for raw in read() if columns.learn(raw) for field in columns.schema}
            kinds = {field.name: field.type for field in columns.schema}
            changed = [str(kinds[one.name]) for one in fitted if kinds[one.name] != one.type]
            if not any("double" in kind or "decimal" in kind for kind in changed):
                break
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
            own, asked = self.ranges[partition.number], wanted[partition.number]
            start = max(own.start, asked.start, firsts.get(partition, 0))
            ranges[partition.number] = OffsetRange(start, max(start, min(own.end, asked.end)))
        return ranges

    def raw(self, selection: Selection = EVERYTHING) -> Batches:
        """The selected records as batches of `raw.RAW`, none of them empty."""
        ranges = self.select(selection)
        self._watch.total_count += sum(one.record_count for one in ranges.values())
        with closing(read_raw(self._cluster, self.name, ranges, self._watch)) as batches:
            for raw in batches:
                if len(raw := within(raw, selection)):
                    yield raw

    def scan(
        self,
        columns: Sequence[str] | None = None,
        selection: Selection = EVERYTHING,
        *,
        finds_new_fields: bool = True,
    ) -> Batches:
        plan = self.columns.plan(columns, finds_new_fields, self.options.on_error)
        try:
            with closing(self.raw(selection)) as batches:
                yield from _in_threads(partial(self.columns.convert, plan=plan), batches)
        except MisfitError as misfit:
            raise ColumnsChangedError(
                f"the columns of {self.name} were taken from a sample, but {misfit}",
                lambda: self._learn(self.columns, partial(self.raw, selection)),
            ) from None
        finally:
            self.warn_of_bad_records(plan)

    def warn_of_bad_records(self, plan: Plan) -> None:
        """Tell the watch what a scan could not decode."""
        if plan.bad_count:
            self._watch.warnings[f"bad {plan.first_problem}"] = (
                f"{plan.bad_count:,} could not be decoded and became null; the first is"
                f" {plan.first_problem}"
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


def _in_threads(convert: Callable[[Any], Any], batches: Iterable[Any]) -> Batches:
    """In order, and only a few batches ahead."""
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
