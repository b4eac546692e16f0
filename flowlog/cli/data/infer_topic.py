"""`flowlog infer` for a topic: finds the type and the format of its values."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from typing import Any, Final, NamedTuple

from flowlog.cli.common import options
from flowlog.cli.common.text import plural
from flowlog.client.cluster import Cluster
from flowlog.client.offsets import OffsetRange, partitions_of
from flowlog.client.reading.time_order import read_by_time
from flowlog.errors import FlowlogError
from flowlog.frames.formats import DELETED, Formats, Reading, is_outage
from flowlog.frames.published import PublishedTypes
from flowlog.registry.display import open_decoder
from flowlog.registry.schemas import is_framed
from flowlog.schema.class_finder import ClassFinder, with_declared_kinds
from flowlog.schema.model import DataType
from flowlog.streams.transports.direct.transport import admin_of

from .consume import ranges_to_read

END_RECORDS: Final = 10_000
"""How many records are read from the start of a topic, and from its end."""
_FORMAT_RECORDS: Final = 1000


class TopicSurvey(NamedTuple):
    """The type and the format of a topic's values.

    format: the function of `fl` that takes the type; empty if the type says enough.
    """

    type: DataType
    format: str = ""
    has_binary_keys: bool = False


def survey_topic(topic: str, registry: str | None) -> TopicSurvey:
    """Find the type and the format of a topic's values, from a sample.

    Raises FlowlogError if the topic has no values, or no class can be printed for them.
    """
    cluster = options.current().cluster()
    messages = [message for message in _sample(cluster, topic) if message.value() is not None]
    if not (values := [message.value() for message in messages]):
        raise FlowlogError(f"{topic} has no records with a value", code="INVALID_RECORD")
    declared = PublishedTypes(cluster).of_topic(topic).value
    with ExitStack() as stack:
        formats = Formats(open_decoder(cluster, stack, registry))
        reading = formats.value_reading(values[-_FORMAT_RECORDS:], "auto", declared)
        survey = _of_values(topic, values, reading, formats)
    keys = (message.key() or b"" for message in messages)
    return survey._replace(
        has_binary_keys=any(key != key.decode(errors="ignore").encode() for key in keys)
    )


def _sample(cluster: Cluster, topic: str) -> Iterator[Any]:
    ranges = ranges_to_read(cluster, list(partitions_of(cluster, topic)), "start", "end", False)
    count = END_RECORDS // max(1, len(ranges)) + 1
    heads = {}
    tails = {}
    for part, bounds in ranges.items():
        heads[part] = head = OffsetRange(bounds.start, min(bounds.start + count, bounds.end))
        if head.end < bounds.end:
            tails[part] = OffsetRange(max(head.end, bounds.end - count), bounds.end)
    if any(bounds.record_count > 2 * count for bounds in ranges.values()):
        options.current().note(f"the class is for the first and last records of {topic}")
    for sampled in filter(None, (heads, tails)):
        with closing(read_by_time(admin_of(cluster), sampled)) as batches:
            for messages in batches:
                yield from messages


def _of_values(topic: str, values: list[bytes], reading: Reading, formats: Formats) -> TopicSurvey:
    form = reading.format
    if form == "text":
        return TopicSurvey(DataType("text"))
    if form not in ("json", "msgpack", "debezium"):
        if all(map(is_framed, values)):
            _warn(f"if the values of {topic} have a schema, name its registry with --registry")
        return TopicSurvey(DataType("bytes"))
    if form == "json" and is_framed(values[-1]):
        with suppress(ValueError):
            form, schema = formats.schema_of(values[-1])
            if form == "protobuf":
                hint = "give value=fl.protobuf(...) the class that protoc has generated"
                raise FlowlogError(f"{topic} is in Protobuf", code="USAGE", hint=hint)
            if form == "avro":
                return TopicSurvey(schema.data_type(), form)
            form = "json_schema"
    finder = ClassFinder()
    problems = []
    for data in values:
        try:
            if (value := reading.decode(data)) is not DELETED:
                finder.add(value)
        except Exception as error:  # Each library has errors of its own.
            if is_outage(error):
                raise
            problems.append(error)
    if problems:
        _warn(f"{plural(len(problems), 'value')} could not be decoded; the first: {problems[0]}")
    value_type = with_declared_kinds(finder.class_type(), reading.type)
    return TopicSurvey(value_type, "" if form == "json" else form)


def _warn(text: str) -> None:
    options.current().note(f"warning: {text}")
