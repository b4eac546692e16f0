"""`flowlog txn`: inspect transactions and producers, and find, commit or abort hanging transactions."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

import click

from flowlog.base.clock import SystemClock
from flowlog.cli.common import options
from flowlog.cli.common.commands import Group, confirm
from flowlog.cli.common.output import Column, emit, emit_document, table_section

if TYPE_CHECKING:
    from flowlog.client.transactions import Hanging, ProducerState, TransactionAdmin

LIST_COLUMNS = (
    Column("transactional_id"),
    Column("state"),
    Column("producer_id", "number"),
    Column("coordinator", "number"),
)
PARTITION_COLUMNS = (Column("topic"), Column("partition", "number"))
PRODUCER_COLUMNS = (
    Column("topic"),
    Column("partition", "number"),
    Column("producer_id", "number"),
    Column("producer_epoch", "number"),
    Column("coordinator_epoch", "number", wide=True),
    Column("last_sequence", "number"),
    Column("last_timestamp_ms", "number"),
    Column("start_offset", "number"),
)
HANGING_COLUMNS = (
    Column("topic"),
    Column("partition", "number"),
    Column("start_offset", "number"),
    Column("producer_id", "number"),
    Column("producer_epoch", "number"),
    Column("coordinator_epoch", "number", wide=True),
    Column("transactional_id"),
    Column("silent_seconds", "seconds"),
)
MAX_TIMEOUT_S = 900.0
"""Kafka's transaction.max.timeout.ms: no transaction may take longer."""
HANGING_ADVICE = (
    "a hanging transaction may have been committed, and then an abort loses its records."
    " flowlog consume --uncommitted shows them, and flowlog txn describe shows how the producer's"
    " last transaction ended. Then give each of its partitions the same outcome, with flowlog txn commit"
    " or flowlog txn abort TOPIC PARTITION START_OFFSET"
)


@click.group("txn", cls=Group)
def command() -> None:
    """Inspect transactions; find and end hanging ones."""


@command.command("list")
@click.option("-s", "--state", "states", multiple=True, help="Only in this state, as Ongoing.")
@click.option("--producer-id", "producer_ids", multiple=True, type=int, help="Only this producer.")
@click.option(
    "--longer-than", type=options.Seconds(min=0), metavar="SECONDS", help="Minimum duration."
)
@click.option("--match", "pattern", metavar="REGEX", help="Only ids that match this pattern.")
def list_command(
    states: tuple[str, ...],
    producer_ids: tuple[int, ...],
    longer_than: float | None,
    pattern: str | None,
) -> None:
    """List the transactional ids.

    Fails while a coordinator's partition is offline, as the list would be incomplete.
    """
    from flowlog.client.transactions import Filters

    chosen = options.current()
    longer_than_ms = None if longer_than is None else round(longer_than * 1000)
    admin = _admin(chosen)
    listed = admin.list_transactions(Filters(states, producer_ids, longer_than_ms, pattern))
    rows = sorted((row._asdict() for row in listed), key=lambda row: row["transactional_id"])
    emit(chosen, LIST_COLUMNS, rows)


@command.command("describe")
@click.argument("transactional_id")
def describe_command(transactional_id: str) -> None:
    """Show a transactional id's producer, and the partitions of its transaction."""
    chosen = options.current()
    admin = _admin(chosen)
    transaction = admin.describe(transactional_id)
    partitions = [{"topic": topic, "partition": index} for topic, index in transaction.partitions]
    age_s = None
    if transaction.started_ms is not None and partitions:
        age_s = (SystemClock().now_ms() - transaction.started_ms) / 1000
    document = {**transaction._asdict(), "age_seconds": age_s, "partitions": partitions}
    summary = [
        f"transactional id {transaction.transactional_id}",
        transaction.state,
        f"producer {transaction.producer_id} epoch {transaction.producer_epoch}",
        f"timeout {transaction.timeout_ms / 1000:g} s",
        f"coordinator {transaction.coordinator}",
    ]
    sections = []
    if age_s is not None:
        summary.append(f"for {age_s:.1f} s")
        sections.append(table_section(chosen, "partitions", PARTITION_COLUMNS, partitions))
    emit_document(chosen, document, sections, summary=summary)


@command.command("describe-producers")
@click.argument("topic")
@click.option("-p", "--partition", type=click.IntRange(min=0), help="Only this partition.")
def describe_producers_command(topic: str, partition: int | None) -> None:
    """Show the producers that a topic's partitions remember, and their open transactions."""
    chosen = options.current()
    admin = _admin(chosen)
    rows = [_producer_row(state) for state in _producers(admin, topic, partition)]
    emit(chosen, PRODUCER_COLUMNS, rows)


@command.command("find-hanging")
@click.option("-t", "--topic", "topics", multiple=True, help="Only this topic (default: all).")
@click.option(
    "--max-timeout",
    type=options.Seconds(min=0),
    default=MAX_TIMEOUT_S,
    show_default=True,
    metavar="SECONDS",
    help="Only transactions idle for longer than this maximum transaction timeout.",
)
def find_hanging_command(topics: tuple[str, ...], max_timeout: float) -> None:
    """Find transactions that no coordinator will end: they block read_committed consumers."""
    chosen = options.current()
    now_ms = SystemClock().now_ms()
    admin = _admin(chosen)
    hanging = admin.find_hanging(topics, now_ms=now_ms, max_timeout_ms=round(max_timeout * 1000))
    emit(chosen, HANGING_COLUMNS, [_hanging_row(transaction, now_ms) for transaction in hanging])
    if hanging:
        chosen.note(HANGING_ADVICE)


@command.command("commit")
@click.argument("topic")
@click.argument("partition", type=click.IntRange(min=0))
@click.argument("start_offset", type=click.IntRange(min=0))
@click.option("-y", "--yes", is_flag=True, help="Do not ask.")
def commit_command(topic: str, partition: int, start_offset: int, yes: bool) -> None:
    """Commit the transaction that hangs in a partition from START_OFFSET on.

    Use it for a transaction that its coordinator has committed, and that lacks its marker in this
    partition. If the transaction was aborted, its producer may have written the records again, and
    readers then get them twice.
    """
    chosen = options.current()
    admin = _admin(chosen)
    state = admin.abortable((topic, partition), start_offset)
    if not yes:
        confirm(topic, f"committing it shows its records in {topic}-{partition} permanently")
    admin.commit(state)
    chosen.note(f"committed in {topic}-{partition} from offset {start_offset} on")


@command.command("abort")
@click.argument("topic")
@click.argument("partition", type=click.IntRange(min=0))
@click.argument("start_offset", type=click.IntRange(min=0))
@click.option("-y", "--yes", is_flag=True, help="Do not ask.")
@click.option("--force", is_flag=True, help="Abort even if it is not known to hang.")
def abort_command(topic: str, partition: int, start_offset: int, yes: bool, force: bool) -> None:
    """Abort the transaction that is open in a partition from START_OFFSET on.

    If its coordinator knows the transaction, --force is required: it will end by itself, and may
    still be committed in other partitions. It is also required if ACLs may hide the transaction.

    A hanging transaction may have been committed, and only lack its marker in this partition.
    Aborting it then hides records that their producer will not write again: use `txn commit`.
    """
    chosen = options.current()
    admin = _admin(chosen)
    state = admin.abortable((topic, partition), start_offset, force=force)
    if not yes:
        confirm(topic, f"aborting it hides its records in {topic}-{partition} permanently")
    admin.abort(state)
    chosen.note(f"aborted in {topic}-{partition} from offset {start_offset} on")


def _admin(chosen: options.Options) -> TransactionAdmin:
    from flowlog.client.transactions import TransactionAdmin

    return TransactionAdmin(chosen.cluster())


def _producers(
    admin: TransactionAdmin, topic: str, partition: int | None
) -> Iterator[ProducerState]:
    partitions = admin.partitions_of(topic)
    return admin.producers_of(partitions if partition is None else [(topic, partition)])


def _producer_row(state: ProducerState) -> dict[str, Any]:
    topic, index = state.partition
    return {"topic": topic, **state._asdict(), "partition": index}


def _hanging_row(hanging: Hanging, now_ms: int) -> dict[str, Any]:
    return {
        **_producer_row(hanging.state),
        "transactional_id": hanging.transactional_id,
        "silent_seconds": (now_ms - hanging.state.last_timestamp_ms) / 1000,
    }
