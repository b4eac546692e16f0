"""The negative control: bugs in held retention that a seed must find."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import Any
from unittest.mock import AsyncMock, patch

from flowlog.broker.coordinators import groups
from flowlog.broker.coordinators.committed_offsets import CommittedOffsets
from flowlog.broker.handlers import delete_groups
from flowlog.broker.maintenance import short_disks
from flowlog.broker.maintenance.short_disks import ShortDisks
from flowlog.broker.retention_holds import HeldOffsets, RetentionHolds
from flowlog.broker.server import BrokerServer
from flowlog.broker.storage import partition_log
from flowlog.broker.storage.segment_policy import NOT_HELD
from tests.simulation.full.search import Bugs

_for_retention, _facts_of = HeldOffsets.for_retention, partition_log.facts_of


def _unread_by(choose: Any, unknown: int) -> Any:
    def first_unread(held: HeldOffsets, log: Any) -> int:
        holders = held._holds.groups_by_topic.get(log.topic, ())
        return int(choose((held._committed.get((one, log), unknown) for one in holders), default=0))

    return first_unread


def _ahead_of_leader(held: HeldOffsets, replica: Any) -> int:
    return _for_retention(held, replica) if hasattr(replica, "is_led_here") else NOT_HELD


def _by_timestamps(segment: Any) -> Any:
    return replace(_facts_of(segment), retained_from_ms=1)


async def _delete_alone(followed: Any, end_offset: int) -> bool:
    followed.log.delete_records_before(end_offset)
    return True


def planted_bugs() -> Bugs:
    bugs: dict[str, tuple[object, str, object]] = {
        "an unknown offset holds nothing": (
            HeldOffsets,
            "_first_unread",
            _unread_by(min, NOT_HELD),
        ),
        "the fastest group counts": (HeldOffsets, "_first_unread", _unread_by(max, 0)),
        "followers ignore holds": (HeldOffsets, "for_retention", _ahead_of_leader),
        "compaction ignores holds": (HeldOffsets, "for_compaction", lambda *_: NOT_HELD),
        "other coordinators are not asked": (CommittedOffsets, "_fetch_from", AsyncMock()),
        "held offsets expire": (groups, "parse_held", lambda _: frozenset()),
        "every topic is held": (RetentionHolds, "may_be_held", lambda *_: True),
        "old metadata is trusted": (BrokerServer, "has_current_metadata", True),
        "a deleted group holds": (delete_groups, "HELD_TOPICS", "another.setting"),
        "age goes by timestamps": (partition_log, "facts_of", _by_timestamps),
        "no hold is released": (ShortDisks, "check", AsyncMock(return_value=False)),
        "every disk is short": (ShortDisks, "_missing_bytes", lambda *_: 1),
        "young records are released": (short_disks, "facts_of", _by_timestamps),
        "a short follower deletes alone": (ShortDisks, "_ask_leader", staticmethod(_delete_alone)),
    }
    return {name: partial(patch.object, *bug) for name, bug in bugs.items()}
