"""UpdateFeatures (API key 57): raise or lower the cluster's features.

Versions 0-2. v1 replaces v0's "allow downgrade" flag with an upgrade type (upgrade, safe or unsafe
downgrade) and adds `validate_only`. v2 returns one error for the whole request.
Source: UpdateFeaturesRequest.json in apache/kafka; KIP-584, KIP-1022.
"""

from __future__ import annotations

from typing import Any, Final

from kio.schema.errors import ErrorCode

from flowlog.broker.admin.features import FeatureUpdate, UpgradeType
from flowlog.broker.handlers.common.context import RequestContext
from flowlog.errors import KafkaError
from flowlog.wire import messages

API_KEY: Final = 57
VERSIONS: Final = (0, 2)
UPGRADE_TYPE_SINCE: Final = 1
ROWS_UNTIL: Final = 1


async def handle(request: Any, context: RequestContext) -> Any:
    m = messages.update_features
    updates = [_update(row, context.version) for row in request.feature_updates]
    try:
        await context.services.features.update(updates, validate_only=request.validate_only)
    except KafkaError as error:
        return m.UpdateFeaturesResponse(error_code=error.error_code, error_message=error.message)
    rows = updates if context.version <= ROWS_UNTIL else ()
    results = [
        m.UpdatableFeatureResult(feature=row.name, error_code=ErrorCode.none) for row in rows
    ]
    return m.UpdateFeaturesResponse(results=tuple(results))


def _update(row: Any, version: int) -> FeatureUpdate:
    upgrade_type = row.upgrade_type
    if version < UPGRADE_TYPE_SINCE:
        upgrade_type = UpgradeType.SAFE_DOWNGRADE if row.allow_downgrade else UpgradeType.UPGRADE
    return FeatureUpdate(row.feature, row.max_version_level, upgrade_type)
