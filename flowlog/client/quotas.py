"""`QuotaAdmin`: a cluster's quotas. librdkafka has no API for them."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from flowlog.wire import messages

from .cluster_admin import ClusterAdmin
from .permissions import Permission
from .wire_client import check

DESCRIBE, ALTER = 48, 49
VERSIONS: Final = (0, 1)

Entity = Mapping[str, str | None]
"""Names by type (`user`, `client-id` or `ip`); None is the type's default."""


class QuotaAdmin(ClusterAdmin):
    """Lists and changes quotas."""

    def quotas(self) -> list[tuple[Entity, dict[str, float]]]:
        """Every entity that has quotas, with their values."""
        request = messages.describe_client_quotas.DescribeClientQuotasRequest(
            components=(), strict=False
        )
        response = self._call(DESCRIBE, VERSIONS, request)
        needs = [Permission("DescribeConfigs", "cluster")]
        check(response.error_code, "list the quotas", response.error_message, needs=needs)
        return [
            (
                {part.entity_type: part.entity_name for part in entry.entity},
                {row.key: row.value for row in entry.values},
            )
            for entry in response.entries or ()
        ]

    def change(self, entity: Entity, values: Mapping[str, float | None]) -> None:
        """Set quotas of one entity, all or none; None removes one."""
        m = messages.alter_client_quotas.request
        entry = m.EntryData(
            entity=[m.EntityData(entity_type=kind, entity_name=entity[kind]) for kind in entity],
            ops=[
                m.OpData(key=key, value=value or 0.0, remove=value is None)
                for key, value in values.items()
            ],
        )
        request = m.AlterClientQuotasRequest(entries=(entry,), validate_only=False)
        needs = [Permission("AlterConfigs", "cluster")]
        for row in self._call(ALTER, VERSIONS, request).entries:
            check(row.error_code, "change the quotas", row.error_message, needs=needs)
