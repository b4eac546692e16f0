"""`QuotaAdmin`: a cluster's quotas. librdkafka has no API for them."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from flowlog.client.permissions import Permission
from flowlog.wire import messages

from .cluster_admin import ClusterAdmin

VERSIONS: Final = (0, 1)

Entity = Mapping[str, str | None]
"""Names by type (`user`, `client-id` or `ip`); None is the type's default."""


class QuotaAdmin(ClusterAdmin):
    """An admin client that lists and changes quotas."""

    def quotas(self) -> list[tuple[Entity, dict[str, float]]]:
        """Every entity that has quotas, with their values."""
        request = messages.describe_client_quotas.DescribeClientQuotasRequest(
            components=(), strict=False
        )
        needed = Permission("DescribeConfigs", "cluster")
        response = self._ask(request, VERSIONS, "list the quotas", needed)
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
        self._ask(request, VERSIONS, "change the quotas", Permission("AlterConfigs", "cluster"))
