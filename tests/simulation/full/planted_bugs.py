"""The negative control: bugs in handlers, coordinators and replication that a seed must find."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager
from functools import partial
from typing import Any, Final
from unittest.mock import patch

from flowlog.broker.handlers import produce
from flowlog.broker.replication.partition import Partition
from flowlog.broker.replication.replicas import Replicas
from flowlog.broker.shard_runtime.machine import CoordinatorRecord
from flowlog.broker.shard_runtime.partition_commit_log import PartitionCommitLog
from flowlog.broker.storage.producer_state import ProducerStateTable
from tests.simulation.mistakes import MISTAKES

_read_all = PartitionCommitLog.read_all


def _replacing(target: object, name: str, value: object) -> Callable[[], Any]:
    return partial(patch.object, target, name, value)


PLANTED_BUGS: Final[Mapping[str, Callable[[], AbstractContextManager[Any]]]] = {
    "a coordinator responds before its records commit": _replacing(
        PartitionCommitLog, "is_committed", lambda *_: True
    ),
    "a new coordinator skips the last record": _replacing(
        PartitionCommitLog, "read_all", lambda log: list(_read_all(log))[:-1]
    ),
    "a new coordinator skips markers": _replacing(
        PartitionCommitLog,
        "read_all",
        lambda log: (one for one in _read_all(log) if isinstance(one, CoordinatorRecord)),
    ),
    "a deposed leader acknowledges": _replacing(produce, "replication_error", lambda *_: None),
    "open transactions are readable": _replacing(
        Partition, "readable_end", lambda partition, _: partition.high_watermark
    ),
    "deletions do not wait for followers": _replacing(Replicas, "have_deleted", lambda *_: True),
    "retries are not recognized": _replacing(ProducerStateTable, "check", lambda *_: None),
    **{
        name: MISTAKES[name]
        for name in (
            "votes for short logs",
            "metadata counts one copy",
            "commits what one follower has",
            "commits below the least isr",
            "truncates below the high watermark",
            "never truncates",
        )
    },
}
