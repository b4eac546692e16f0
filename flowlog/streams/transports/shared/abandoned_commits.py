"""Aborts a dead worker's transaction that blocks an app's offsets, when no commit names its id.

A worker's first commit for a task tells the next owner whose transaction to end. If the worker dies
within that commit, nobody can read the task's offsets until the transaction times out.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Callable
from typing import Final

from flowlog.client.cluster import Cluster
from flowlog.client.errors import ClientError
from flowlog.errors import ConfigError
from flowlog.streams.ports import CommitRefusedError

from .producer_rules import PRODUCER_SUFFIX

log: Final = logging.getLogger("flowlog.streams.commit")

ABANDONED_MS: Final = 5_000
"""The age from which a transaction that holds offsets counts as abandoned.

A live worker adds its offsets last, so its transaction is seldom this old and has them.
"""
_OFFSETS_TOPIC: Final = "__consumer_offsets"


def end_abandoned_commits(
    cluster: Cluster, app: str, end_transaction_of: Callable[[str], None]
) -> None:
    """End the app's old transactions that hold offsets. Call it when those cannot be read.

    If this fails, the transactions end at their timeout.
    """
    from flowlog.client.transactions import Filters, TransactionAdmin

    try:
        admin = TransactionAdmin(cluster)
        old_transactions = admin.list_online(Filters(("Ongoing",), longer_than_ms=ABANDONED_MS))
        for name in [transaction.transactional_id for transaction in old_transactions]:
            if re.fullmatch(re.escape(app) + PRODUCER_SUFFIX, name) and any(
                topic == _OFFSETS_TOPIC for topic, _ in admin.describe(name).partitions
            ):
                end_transaction_of(name)
    except (ClientError, ConfigError, CommitRefusedError) as error:
        log.info("%s: cannot look for abandoned commits: %s", app, error)
