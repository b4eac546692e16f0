"""Changes the levels of cluster features such as `transaction.version`, for UpdateFeatures.

An update becomes a metadata record or an error.

Everything except `FeatureAdmin` is pure.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from enum import IntEnum

from kio.schema.errors import ErrorCode

from flowlog.broker.controller.controller import Controller
from flowlog.broker.controller.image import (
    FEATURES,
    KRAFT_VERSION,
    METADATA_VERSION,
    MetadataImage,
    level,
)
from flowlog.broker.controller.records import FeatureLevelRecord, MetadataRecord
from flowlog.errors import KafkaError


class UpgradeType(IntEnum):
    """Which way a level may move, numbered as in the protocol."""

    UPGRADE = 1
    SAFE_DOWNGRADE = 2
    UNSAFE_DOWNGRADE = 3


@dataclass(frozen=True, slots=True)
class FeatureUpdate:
    """A requested feature level."""

    name: str
    level: int
    upgrade_type: int


def decide_feature(image: MetadataImage, update: FeatureUpdate) -> list[MetadataRecord]:
    """The records that set the feature's new level; none if it is unchanged.

    Raises:
        KafkaError: INVALID_UPDATE_VERSION.
    """
    feature = FEATURES.get(update.name)
    if feature is None:
        raise _refused(update, "this cluster has no such feature")
    if update.upgrade_type not in tuple(UpgradeType):
        raise _refused(update, f"there is no upgrade type {update.upgrade_type}")
    if not feature.min_level <= update.level <= feature.max_level:
        raise _refused(
            update, f"levels {feature.min_level} to {feature.max_level} are supported here"
        )
    if (
        update.name in (METADATA_VERSION, KRAFT_VERSION)
        and update.upgrade_type != UpgradeType.UPGRADE
    ):
        raise _refused(update, "it cannot be downgraded")
    now = level(image, update.name)
    if update.level < now and update.upgrade_type == UpgradeType.UPGRADE:
        raise _refused(update, f"it is at level {now}; a downgrade must be requested explicitly")
    if update.level > now and update.upgrade_type != UpgradeType.UPGRADE:
        raise _refused(update, f"it is at level {now}; that is not a downgrade")
    if update.level == now or update.name == KRAFT_VERSION:  # The quorum writes that one itself.
        return []
    return [FeatureLevelRecord(update.name, update.level)]


def _refused(update: FeatureUpdate, reason: str) -> KafkaError:
    return KafkaError(
        ErrorCode.invalid_update_version,
        f"feature {update.name!r} cannot go to level {update.level}: {reason}",
    )


class FeatureAdmin:
    """The broker's service that changes features through the controller.

    It applies all of a request or none.
    """

    def __init__(
        self, controller: Controller, upgrade_quorum: Callable[[], Awaitable[None]] | None = None
    ) -> None:
        """`upgrade_quorum` raises `kraft.version` to 1; a standalone broker is already at 1."""
        self._upgrade_quorum = upgrade_quorum
        self._controller = controller

    async def update(
        self, updates: Sequence[FeatureUpdate], *, validate_only: bool = False
    ) -> None:
        """Apply all updates; the last one for a feature wins, as in Kafka.

        Raises:
            KafkaError: as `decide_feature`.
        """
        last = {update.name: update for update in updates}

        def decide(image: MetadataImage) -> list[MetadataRecord]:
            records = [row for update in last.values() for row in decide_feature(image, update)]
            return [] if validate_only else records

        kraft = last.get(KRAFT_VERSION)
        if kraft and kraft.level and self._upgrade_quorum and not validate_only:
            decide(self._controller.image)  # Nothing changes if any update is refused.
            await self._upgrade_quorum()
        await self._controller.change_for_client(decide)
