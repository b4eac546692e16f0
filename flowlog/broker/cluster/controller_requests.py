"""A broker's own requests to the active controller, about topics, groups and producer ids."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import anyio
from kio.schema.errors import ErrorCode

from flowlog.base.clock import Clock
from flowlog.broker.admin.config_kinds import Operation
from flowlog.broker.admin.topics import Admit, CreatedTopic, NewTopic, TopicAdmin
from flowlog.broker.config.broker_config import BrokerConfig
from flowlog.broker.controller.image import ResourceType
from flowlog.broker.controller.producer_ids import ProducerIds
from flowlog.errors import KafkaError
from flowlog.wire import messages

from .cluster import Cluster
from .joining import for_voters

CREATE_TOPICS = 19
VERSION = 7
ALTER_CONFIGS = 44
ALTER_CONFIGS_VERSION = 1
TIMEOUT_MS: Final = 30_000
SEEN_S: Final = 5.0


class ClusterTopics(TopicAdmin):
    """A client through which this broker creates topics at the active controller.

    Clients' requests are forwarded earlier.
    """

    def __init__(self, cluster: Cluster, config: BrokerConfig) -> None:
        super().__init__(cluster.controller, config)
        self._cluster = cluster

    @property
    def config(self) -> BrokerConfig:
        """The quorum may have grown since this broker started."""
        return for_voters(self._config, len(self._cluster.quorum.addresses))

    async def create(
        self,
        new_topics: Sequence[NewTopic],
        *,
        validate_only: bool = False,
        admit: Admit | None = None,
    ) -> list[CreatedTopic | KafkaError]:
        if self._cluster.quorum.is_active:
            return await super().create(new_topics, validate_only=validate_only, admit=admit)
        try:
            response = await self._cluster.call_controller(
                CREATE_TOPICS,
                VERSION,
                _request(new_topics),
                error_of=lambda response: max(
                    (row.error_code for row in response.topics), default=0
                ),
            )
        except KafkaError as error:
            return [error] * len(new_topics)
        rows = {row.name: row for row in response.topics}
        outcomes = [_outcome(rows.get(topic.name)) for topic in new_topics]
        await self._wait_until_seen(
            [outcome.name for outcome in outcomes if isinstance(outcome, CreatedTopic)]
        )
        return outcomes

    async def _wait_until_seen(self, names: Sequence[str]) -> None:
        """Wait until the topics are in the local metadata, which the caller reads next."""
        image = self._cluster.controller.image
        with anyio.move_on_after(SEEN_S):
            while any(name not in image.topics for name in names):
                await self._cluster.quorum.wait_changed(0.1)


def _request(new_topics: Sequence[NewTopic]) -> Any:
    m = messages.create_topics.request
    return m.CreateTopicsRequest(
        topics=tuple(
            m.CreatableTopic(
                name=topic.name,
                num_partitions=topic.partition_count,
                replication_factor=topic.replication_factor,
                assignments=(),
                configs=tuple(
                    m.CreatableTopicConfig(name=name, value=value)
                    for name, value in topic.configs.items()
                ),
            )
            for topic in new_topics
        ),
        timeout_ms=TIMEOUT_MS,
    )


def _outcome(row: Any) -> CreatedTopic | KafkaError:
    if row is None:
        return KafkaError(ErrorCode.unknown_server_error)
    if row.error_code:
        return KafkaError(ErrorCode(row.error_code), row.error_message)
    return CreatedTopic(row.name, row.topic_id, row.num_partitions, row.replication_factor)


async def delete_group_setting(cluster: Cluster, group: str, name: str) -> None:
    """Have the active controller delete one setting of a group. Raises KafkaError."""
    m = messages.incremental_alter_configs.request
    change = m.AlterableConfig(name=name, config_operation=Operation.DELETE, value=None)
    resource = m.AlterConfigsResource(
        resource_type=ResourceType.GROUP, resource_name=group, configs=(change,)
    )
    response = await cluster.call_controller(
        ALTER_CONFIGS,
        ALTER_CONFIGS_VERSION,
        m.IncrementalAlterConfigsRequest(resources=(resource,), validate_only=False),
        error_of=lambda response: response.responses[0].error_code,
    )
    if error_code := response.responses[0].error_code:
        raise KafkaError(ErrorCode(error_code))


class ClusterProducerIds(ProducerIds):
    """A source of producer ids, from blocks that the active controller hands out."""

    def __init__(self, cluster: Cluster, clock: Clock) -> None:
        super().__init__(cluster.controller, cluster.quorum.node_id, clock)
        self._cluster = cluster

    async def _take_block(self) -> None:
        self._block = await self._cluster.allocate_producer_ids()
