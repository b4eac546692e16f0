"""Warns of restored group offsets that are so old that the broker will delete them.

Offsets expire by today's clock, not the backup's. Records count as written by the restore.
"""

from __future__ import annotations

from typing import Final

from flowlog.broker.admin.topics import OFFSETS_TOPIC
from flowlog.broker.config.broker_config import BrokerConfig
from flowlog.errors import ConfigError

from .manifest import Manifest

_WARNING: Final = (
    "offsets expire by today's clock, so soon after its start the broker will delete the offsets of"
    " groups without members, unless they hold records. To keep them, start the broker with"
    " -X offsets.retention.check.interval.ms=86400000. That leaves a day to start the consumers"
)


def expiry_warning(manifest: Manifest, *, now_ms: int) -> str:
    """What will be deleted, and the remedy; "" if nothing will.

    It assumes that the broker is started with the old cluster's settings.
    """
    kept_ms = _old_config(manifest).integer("offsets.retention.minutes") * 60_000
    has_offsets = any(copy.pieces for copy in manifest.partitions if copy.topic == OFFSETS_TOPIC)
    return _WARNING if has_offsets and now_ms - manifest.time_ms > kept_ms else ""


def _old_config(manifest: Manifest) -> BrokerConfig:
    """The old cluster's settings that this release accepts.

    A setting that only another release accepts must not fail the restore.
    """
    settings = manifest.broker_settings
    known = {name: value for name, value in settings.items() if _is_accepted(name, value)}
    return BrokerConfig.from_properties(known, quiet=True)


def _is_accepted(name: str, value: str) -> bool:
    try:
        BrokerConfig.from_properties({name: value}, quiet=True)
    except ConfigError:
        return False
    return True
