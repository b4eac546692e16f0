"""The time of the last completed backup, which the metadata keeps for the brokers' metrics.

It is stored as a setting for all brokers. Apache Kafka skips a setting that it does not know,
whereas it could not read a new type of record.
"""

from __future__ import annotations

from typing import Final

from .image import MetadataImage, ResourceType
from .records import ConfigRecord

LAST_BACKUP: Final = "flowlog.last.backup.ms"


def last_backup_record(time_ms: int) -> ConfigRecord:
    return ConfigRecord(ResourceType.BROKER, "", LAST_BACKUP, str(time_ms))


def last_backup_ms(image: MetadataImage) -> int:
    """The time of that backup's cut, or 0 if no backup was recorded."""
    text = image.overrides(ResourceType.BROKER, "").get(LAST_BACKUP, "")
    return int(text) if text.isdecimal() else 0
