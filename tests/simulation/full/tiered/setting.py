"""A simulated cluster with a store, and the requests that change its tiered topic."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Final
from unittest.mock import patch

from kio.schema.errors import ErrorCode

from flowlog.broker.controller.image import ResourceType
from flowlog.broker.maintenance import housekeeping
from flowlog.broker.tiering import head_writer
from flowlog.wire import messages
from tests.fakes.object_store import SimulatedStore, simulated_store
from tests.fakes.simulated_cluster import SimulatedBroker, simulated_cluster
from tests.fakes.simulation import World
from tests.simulation.full.client import TOPIC, Client

ALTER_CONFIGS, DELETE_TOPICS = (44, 1), (20, 5)
PROPERTIES: Final = {
    "remote.log.storage.url": SimulatedStore.name,
    "remote.log.manager.task.interval.ms": "400",
    "log.retention.check.interval.ms": "1000",
    "offsets.topic.num.partitions": "1",
    "transaction.state.log.num.partitions": "1",
}
ON: Final = {"remote.storage.enable": "true"}
OFF: Final = {"remote.storage.enable": "false", "remote.log.delete.on.disable": "true"}
SMALL: Final = {"internal.segment.bytes": "220", "retention.ms": "-1", "local.retention.bytes": "1"}
"""A segment has three batches of one record."""


@contextmanager
def tiered_cluster(
    world: World, properties: Mapping[str, str], *, count: int = 3, voter_count: int = 3
) -> Iterator[tuple[list[SimulatedBroker], SimulatedStore]]:
    properties = {**PROPERTIES, **properties}
    with (
        patch.object(head_writer, "PAGE_ENTRIES", 3),
        patch.object(housekeeping, "MEMORY_CHECK_MS", 60_000),  # Idle timers take time.
        simulated_store(world) as store,
        simulated_cluster(world, properties, count=count, voter_count=voter_count) as brokers,
    ):
        yield brokers, store


async def configure(
    client: Client,
    settings: Mapping[str, str],
    *,
    kind: int = ResourceType.TOPIC,
    name: str = TOPIC,
) -> None:
    m = messages.incremental_alter_configs.request
    rows = tuple(
        m.AlterableConfig(name=k, config_operation=0, value=v) for k, v in settings.items()
    )
    resource = m.AlterConfigsResource(resource_type=kind, resource_name=name, configs=rows)
    request = m.IncrementalAlterConfigsRequest(resources=(resource,), validate_only=False)
    row = await client.call(None, ALTER_CONFIGS, request, lambda r: r.responses[0])
    if row.error_code == ErrorCode.not_controller:
        await configure(client, settings, kind=kind, name=name)
    else:
        assert not row.error_code, row


async def delete_topic(client: Client) -> None:
    request = messages.delete_topics.DeleteTopicsRequest(topic_names=(TOPIC,), timeout_ms=2_000)
    row = await client.call(None, DELETE_TOPICS, request, lambda r: r.responses[0])
    assert not row.error_code, row
