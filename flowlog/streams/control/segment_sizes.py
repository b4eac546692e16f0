"""Gives changelog and repartition topics small segments.

Brokers neither compact nor delete the newest segment, so with their default of 1 GiB a restore would
read every change of the last week. The limit is in bytes: one in time would use event times, and
make a segment for each hour of a history that is replayed.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Mapping
from functools import partial
from typing import Final

from flowlog.client.errors import ClientError
from flowlog.streams.ports import Admin
from flowlog.streams.topology.topology import DELETES_KEPT_MS

from .creating import on_new_topic

log: Final = logging.getLogger("flowlog.streams.topics")

SETTING: Final = "segment.bytes"
BROKERS_DEFAULT: Final = 2**30
SIZES: Final = tuple(8_400_000 << doublings for doublings in range(8))
"""A segment must hold the largest batch. The odd numbers tell our values from those of users."""


def fit_segment_sizes(admin: Admin, names: Iterable[str]) -> None:
    """Set these topics' segment sizes, unless a user has, on the topic or on the brokers.

    A refusal is logged.
    """
    refused: dict[str, ClientError] = {}
    for name in names:
        try:
            on_new_topic(admin, partial(_fit, admin, name))
        except ClientError as error:
            refused[name] = error
    if refused:
        log.warning(
            "the segment size of %s is not changed, so restores may read more and disks fill: %s."
            " An administrator can set it: flowlog topics alter %s -s %s=%d%s",
            ", ".join(refused),
            refused[first := min(refused)],
            first,
            SETTING,
            SIZES[0],
            admin.settings.option,
        )


def _fit(admin: Admin, name: str) -> None:
    settings = admin.topic_settings(name)
    size = int(settings.get(SETTING) or 0)
    batch_bytes = int(settings.get("max.message.bytes") or 0)
    if size in SIZES:
        if batch_bytes <= size:
            return
    elif (
        size != BROKERS_DEFAULT
        or _drops_deletes_early(settings)
        or admin.has_own_setting(name, SETTING)
    ):
        return
    wanted = next((candidate for candidate in SIZES if candidate >= batch_bytes), batch_bytes)
    admin.alter_topic(name, {SETTING: str(wanted)})


def _drops_deletes_early(settings: Mapping[str, str]) -> bool:
    """Whether compaction removes the topic's deletes too soon.

    Then only its large segment keeps the deletes for readers that were away.
    """
    is_compacted = "compact" in settings.get("cleanup.policy", "")
    return is_compacted and int(settings.get("delete.retention.ms") or 0) < DELETES_KEPT_MS
