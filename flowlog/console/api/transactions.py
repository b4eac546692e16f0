"""Web console API: lists transactions, and finds and aborts hanging ones."""

from __future__ import annotations

from typing import Any, Final

from flowlog.base.clock import SystemClock
from flowlog.client.errors import ClientError
from flowlog.client.transactions import Filters, Listing, TransactionAdmin

from ..context import Context
from ..endpoints import Change, Count, Limit, Name, PartitionNumber, paged

MAX_TIMEOUT_S: Final = 900
"""Kafka's transaction.max.timeout.ms: no transaction may take longer."""


def list_transactions(
    context: Context, search: str = "", offset: Count = 0, limit: Limit = 50
) -> dict[str, Any]:
    """A page of transactional ids. Open ones come first."""
    folded = search.casefold()
    admin = TransactionAdmin(context.catalog)
    listed = admin.list_transactions(Filters())
    matching = [listing for listing in listed if folded in listing.transactional_id.casefold()]
    matching.sort(key=lambda listing: (listing.state != "Ongoing", listing.transactional_id))
    shown, page = paged(matching, offset, limit)
    rows = [_row(admin, listing) for listing in shown]
    return {
        "transactions": rows,
        "open": sum(listing.state == "Ongoing" for listing in listed),
        **page,
    }


def _row(admin: TransactionAdmin, listing: Listing) -> dict[str, Any]:
    try:
        found = admin.describe(listing.transactional_id)
    except ClientError:  # It has expired, or its coordinator has changed.
        return {**listing._asdict(), "partitions": []}
    age_s = None
    if found.started_ms is not None and found.partitions:
        age_s = max(0, SystemClock().now_ms() - found.started_ms) / 1000
    return {**found._asdict(), "age_seconds": age_s}


def find_hanging(context: Context, max_timeout_s: Count = MAX_TIMEOUT_S) -> dict[str, Any]:
    """Find hanging transactions.

    It asks about every partition, so pages call it only on request.
    """
    now_ms = SystemClock().now_ms()
    admin = TransactionAdmin(context.cluster)
    found = admin.find_hanging(now_ms=now_ms, max_timeout_ms=max_timeout_s * 1000)
    rows = [
        {
            "topic": state.partition[0],
            "partition": state.partition[1],
            "start_offset": state.start_offset,
            "producer_id": state.producer_id,
            "transactional_id": transactional_id,
            "silent_seconds": (now_ms - state.last_timestamp_ms) / 1000,
        }
        for state, transactional_id in found
    ]
    return {"hanging": rows}


def abort(context: Context, topic: Name, partition: PartitionNumber, start_offset: Count) -> Change:
    """Abort a transaction, but only one that hangs."""
    admin = TransactionAdmin(context.cluster)
    state = admin.abortable((topic, partition), start_offset)

    def apply() -> str:
        admin = TransactionAdmin(context.cluster)
        admin.abort(state)
        return f"Aborted the transaction in {topic}-{partition}."

    return Change(
        f"This hides the transaction's records in {topic}-{partition}, from offset"
        f" {start_offset} on, from readers of committed records. It cannot be undone. If the"
        " transaction was committed, that loses its records: use flowlog txn commit instead.",
        context.command("txn abort", topic, partition, start_offset),
        apply,
    )
