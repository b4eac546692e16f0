"""`flowlog bench`: produce and consume benchmarks for any Kafka cluster.

Flags are named as in Kafka's performance tools, where those have an equivalent.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

import click

from flowlog.cli.common import options
from flowlog.cli.common.commands import Group
from flowlog.cli.common.exits import ExitCode
from flowlog.cli.common.options import Options
from flowlog.cli.common.output import Column, Style, emit_document, render
from flowlog.cli.common.text import plural
from flowlog.errors import FlowlogError

if TYPE_CHECKING:
    from collections.abc import Iterator


topic_option = click.option("--topic", required=True, help="The topic; it must exist.")
count_option = click.option(
    "--num-records",
    type=click.IntRange(min=1),
    required=True,
    metavar="N",
    help="How many records.",
)
partitions_option = click.option(
    "--partitions",
    type=click.IntRange(min=1),
    metavar="N",
    help="Create the topic with N partitions if it does not exist.",
)
interval_option = click.option(
    "--reporting-interval",
    type=click.IntRange(min=1),
    default=5000,
    show_default=True,
    metavar="MS",
    help="How often to report progress on standard error.",
)
warmup_option = click.option(
    "--warmup-records",
    type=click.IntRange(min=0),
    default=0,
    metavar="N",
    help="Exclude the first N records from the results.",
)


def producer_props(function: Callable[..., Any]) -> Callable[..., Any]:
    """Add the options that Kafka's tools have in place of -X."""
    return click.option(
        "--producer-props",
        "--producer-prop",
        "--consumer-prop",
        "--command-property",
        "props",
        multiple=True,
        type=options.property_text,
        metavar="KEY=VALUE",
        help="Alias of -X, as in Kafka's tools.",
    )(function)


_LATENCY: Final = ("avg_ms", "p50_ms", "p95_ms", "p99_ms", "p999_ms", "max_ms")
_RATES: Final = ("seconds", "records_per_second", "mb_per_second")
PRODUCE: Final = ("records", "failed", *_RATES, *_LATENCY)
CONSUME: Final = (
    "records",
    "mb",
    *_RATES,
    "rebalance_ms",
    "fetch_ms",
    "fetch_records_per_second",
    "fetch_mb_per_second",
)
LATENCY: Final = ("records", "record_size", *_RATES, *_LATENCY)


def show_result(chosen: Options, names: tuple[str, ...], result: dict[str, Any]) -> None:
    """Print one row. Numbers are not abbreviated, so that runs can be compared."""
    if chosen.output in ("json", "jsonl"):
        emit_document(chosen, result, ())
        return
    columns = [Column(name, "number") for name in names]
    row = {name: _text(result[name]) for name in names}
    style = Style(dim_header=chosen.use_color())
    sys.stdout.write(render(chosen.output or "table", columns, [row], style=style))


def _text(value: Any) -> str:
    return "-" if value is None else f"{value:.3f}" if isinstance(value, float) else str(value)


_SIZE_DEFAULT: Final = 100


@click.group("bench", cls=Group)
def command() -> None:
    """Measure a cluster's throughput and latency."""


@command.command("produce")
@topic_option
@count_option
@click.option(
    "--record-size",
    type=click.IntRange(min=0),
    metavar="BYTES",
    help="Size of each value (default 100).",
)
@click.option(
    "--throughput",
    type=float,
    default=-1,
    show_default=True,
    metavar="N",
    help="At most N records a second; -1: unlimited.",
)
@click.option(
    "--payload-file", metavar="FILE", help="Take the values from a file, in random order."
)
@click.option(
    "--payload-delimiter", default="\\n", show_default=True, help="Separates the file's values."
)
@click.option("--payload-monotonic", is_flag=True, help="The values are 0, 1, 2 and so on.")
@warmup_option
@interval_option
@partitions_option
@producer_props
def produce_command(
    topic: str,
    num_records: int,
    record_size: int | None,
    throughput: float,
    payload_file: str | None,
    payload_delimiter: str,
    payload_monotonic: bool,
    warmup_records: int,
    reporting_interval: int,
    partitions: int | None,
    props: tuple[str, ...],
) -> int:
    """Produce records and report throughput and acknowledgement latency.

    A megabyte is 1,048,576 bytes, as in Kafka's tools. Python's overhead is about two
    microseconds a record.
    """
    from .loads import ProduceLoad, writing_to

    if warmup_records >= num_records:
        raise click.UsageError("--warmup-records must be fewer than --num-records")
    chosen = options.current()
    chosen.properties.extend(props)
    payloads = _payloads(record_size, payload_file, payload_delimiter, monotonic=payload_monotonic)
    cluster = _cluster_with(chosen, topic, partitions)
    with writing_to(topic) as log:
        load = ProduceLoad(
            cluster,
            topic,
            log,
            num_records=num_records,
            warmup_records=warmup_records,
            throughput=throughput,
            report=chosen.note,
            reporting_interval_s=reporting_interval / 1000,
        )
        result = load.run(payloads)
    show_result(chosen, PRODUCE, result)
    if load.failed_count:
        error = load.first_error or FlowlogError("no response in time", code="TIMED_OUT")
        raise FlowlogError(
            f"{plural(load.failed_count, 'record')} not written to {topic!r}; first: {error}",
            code=error.code,
            hint=error.hint,
        )
    return ExitCode.OK


@command.command("consume")
@topic_option
@click.option(
    "--num-records",
    "--messages",
    type=click.IntRange(min=1),
    required=True,
    metavar="N",
    help="How many records.",
)
@click.option(
    "--group",
    callback=options.replacing("group.id"),
    help="Read as a member of this group; by default, assign partitions directly.",
)
@click.option(
    "--from-latest",
    is_flag=True,
    callback=options.replacing("auto.offset.reset"),
    help="Read only new records.",
)
@interval_option
@producer_props
def consume_command(
    topic: str,
    num_records: int,
    group: str | None,
    from_latest: bool,
    reporting_interval: int,
    props: tuple[str, ...],
) -> int:
    """Consume records from the start and report throughput.

    With fewer records than asked for, it ends --timeout after the last one, with exit code 5.
    """
    from .loads import consume_load

    chosen = options.current()
    chosen.properties.extend(props)
    result = consume_load(
        chosen.cluster(),
        topic,
        num_records=num_records,
        group=group,
        from_latest=from_latest,
        report=chosen.note,
        reporting_interval_s=reporting_interval / 1000,
    )
    show_result(chosen, CONSUME, result)
    if result["timed_out"]:
        raise FlowlogError(f"only {plural(result['records'], 'record')} arrived", code="TIMED_OUT")
    return ExitCode.OK


@command.command("latency")
@topic_option
@count_option
@click.option(
    "--record-size",
    type=click.IntRange(min=12),  # loads.PAYLOAD_MIN_BYTES, not imported for --help
    default=_SIZE_DEFAULT,
    show_default=True,
    metavar="BYTES",
    help="Size of each value.",
)
@click.option(
    "--producer-acks",
    type=click.Choice(["1", "all"]),
    default="all",
    show_default=True,
    callback=options.replacing("acks", "request.required.acks"),
    help="Wait for the leader, or for all in-sync replicas.",
)
@click.option(
    "--warmup-records",
    type=click.IntRange(min=0),
    default=10,
    show_default=True,
    metavar="N",
    help="Warm-up records, not measured; the first waits for connections.",
)
@partitions_option
@producer_props
def latency_command(
    topic: str,
    num_records: int,
    record_size: int,
    producer_acks: str,
    warmup_records: int,
    partitions: int | None,
    props: tuple[str, ...],
) -> int:
    """Measure end-to-end latency, one record at a time."""
    from .loads import latency_load, writing_to

    chosen = options.current()
    chosen.properties.extend(props)
    cluster = _cluster_with(chosen, topic, partitions)
    with writing_to(topic) as log:
        result = latency_load(
            cluster,
            topic,
            log,
            num_records=num_records,
            warmup_records=warmup_records,
            record_size=record_size,
            acks=producer_acks,
        )
    show_result(chosen, LATENCY, result)
    return ExitCode.OK


def _payloads(
    record_size: int | None, file: str | None, delimiter: str, *, monotonic: bool
) -> Iterator[bytes]:
    from flowlog.cli.common.record_text import unescape

    from .loads import file_payloads, numbered_payloads, random_payloads

    if sum((record_size is not None, file is not None, monotonic)) > 1:
        raise click.UsageError(
            "--record-size, --payload-file and --payload-monotonic are mutually exclusive"
        )
    if file is not None:
        return file_payloads(file, unescape(delimiter))
    if monotonic:
        return numbered_payloads()
    return random_payloads(_SIZE_DEFAULT if record_size is None else record_size)


def _cluster_with(chosen: options.Options, topic: str, partitions: int | None) -> Any:
    """The cluster; if `partitions` is given, a missing topic is created first."""
    from flowlog.client.topics import NewTopic, create_topic, with_new_topic

    cluster = chosen.cluster()
    if partitions is None:
        return cluster
    try:
        create_topic(cluster, NewTopic(topic, partitions))
    except FlowlogError as error:
        if error.code != "TOPIC_ALREADY_EXISTS":
            raise
    else:
        with_new_topic(cluster, lambda: cluster.partitions_of(topic))
    return cluster
