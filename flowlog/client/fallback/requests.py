"""Carries out flowlog's admin requests with confluent-kafka, where its own client cannot be used.

That is for old brokers, and for settings that only librdkafka supports. Callers pass the same
Kafka request objects to either client.

A response has only the fields that our callers read, and is None if they read none.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from concurrent.futures import Future, wait
from functools import partial
from importlib import import_module
from types import SimpleNamespace as Row
from typing import Any, Final
from uuid import UUID

from kio.schema.errors import ErrorCode

from flowlog.base.background import in_background
from flowlog.client.direct.rows import api_key_of, topic_rows
from flowlog.client.errors import NOT_ALLOWED, ClientError, client_error, code_of
from flowlog.wire.schema import api_name

NO_RESPONSE: Final = -1001
"""The offset that librdkafka returns, without an error, if a request times out or its connection fails."""
_NEVER_S: Final = 3600
"""librdkafka aborts the process if a coordinator comes back after it has timed out a request for it
(confluentinc/librdkafka#4605). So the wait for the future keeps the time limit instead."""


class Translator:
    """An adapter between flowlog's admin requests and confluent-kafka.

    It turns a Kafka request object into a call, and the result into a response.

    Each private method is named after the API that it stands in for. They raise `ClientError`.
    """

    def __init__(
        self,
        admin: Any,
        consumer_of: Callable[[str], Any],
        result: Callable[..., Any],
        timeout_s: float,
    ) -> None:
        """`result`: waits for a future; it takes the margin beyond the time limit too."""
        self.admin = admin
        self.consumer_of = consumer_of
        self.result = result
        self.limit = {"request_timeout": timeout_s}
        self.limits = {"operation_timeout": timeout_s, **self.limit}
        self.kafka: Any = import_module("confluent_kafka")

    @classmethod
    def knows(cls, request: Any) -> bool:
        return hasattr(cls, _method_name(request))

    def answer(self, request: Any) -> Any:
        return getattr(self, _method_name(request))(request)

    def only(self, futures: Mapping[Any, Future[Any]], *margin_s: float) -> Any:
        [future] = futures.values()
        return self.result(future, *margin_s)

    def row(self, future: Future[Any], fields_of: Callable[[Any], Any], **fields: Any) -> Row:
        """A broker's refusal becomes the row's error code."""
        try:
            return Row(**{"error_code": 0, **fields, **fields_of(self.result(future))})
        except ClientError as error:
            if error.code == "LEADER_NOT_AVAILABLE":  # librdkafka has a code of its own for it.
                return Row(error_code=ErrorCode.leader_not_available, **fields)
            cause = future.exception() if future.done() else None
            if cause is None or (code := cause.args[0].code()) < 0:
                raise
            return Row(error_code=ErrorCode(code), **fields)

    def by_partition(
        self, futures: Mapping[Any, Future[Any]], fields_of: Callable[[Any], Any]
    ) -> Row:
        rows = [
            (k.topic, self.row(f, fields_of, partition_index=k.partition))
            for k, f in futures.items()
        ]
        return Row(topics=topic_rows(Row, rows))

    def partitions(self, request: Any, *fields: str) -> list[Any]:
        """A TopicPartition for each row, with these fields as its offset and metadata."""
        return [
            self.kafka.TopicPartition(
                t.name, row.partition_index, *(getattr(row, f) for f in fields)
            )
            for t in request.topics
            for row in t.partitions
        ]

    # Topics

    def describe_topics(self, names: Collection[str]) -> Row:
        def fields(topic: Any) -> dict[str, Any]:
            high = topic.topic_id.get_most_significant_bits()
            low = topic.topic_id.get_least_significant_bits()
            number = (high % 2**64) << 64 | low % 2**64
            rows = [
                _partition(
                    p.id,
                    p.leader.id if p.leader else -1,
                    [n.id for n in p.replicas],
                    [n.id for n in p.isr],
                )
                for p in topic.partitions
            ]
            return {
                "topic_id": UUID(int=number),
                "is_internal": topic.is_internal,
                "partitions": rows,
            }

        futures = self.admin.describe_topics(self.kafka.TopicCollection(list(names)), **self.limit)
        return Row(topics=[self.row(future, fields, name=name) for name, future in futures.items()])

    def _create_topics(self, request: Any) -> None:
        [t] = request.topics
        config = {setting.name: setting.value for setting in t.configs}
        new = self.kafka.admin.NewTopic(
            t.name, t.num_partitions, t.replication_factor, config=config
        )
        self.only(
            self.admin.create_topics([new], validate_only=request.validate_only, **self.limits)
        )

    def _create_partitions(self, request: Any) -> None:
        new = [self.kafka.admin.NewPartitions(topic.name, topic.count) for topic in request.topics]
        self.only(
            self.admin.create_partitions(new, validate_only=request.validate_only, **self.limits)
        )

    def _delete_topics(self, request: Any) -> None:
        self.only(self.admin.delete_topics(list(request.topic_names), **self.limits))

    def _delete_records(self, request: Any) -> Row:
        futures = self.admin.delete_records(self.partitions(request, "offset"), **self.limits)
        return self.by_partition(futures, lambda found: {"low_watermark": found.low_watermark})

    def _list_offsets(self, request: Any) -> Row:
        kind = self.kafka.admin.OffsetSpec
        level = self.kafka.IsolationLevel(request.isolation_level)
        named = {-1: kind.latest(), -2: kind.earliest()}
        asked = self.partitions(request, "timestamp")
        specs = {
            partition: named.get(partition.offset) or kind.for_timestamp(partition.offset)
            for partition in asked
        }
        lost = {"error_code": ErrorCode.request_timed_out}
        return self.by_partition(
            self.admin.list_offsets(specs, isolation_level=level, **self.limit),
            lambda found: lost if found.offset == NO_RESPONSE else {"offset": found.offset},
        )

    # Settings

    def resources(self, request: Any, changes: list[Any] | None = None) -> list[Any]:
        [resource] = request.resources
        kind = {2: "topic", 4: "broker", 32: "group"}[resource.resource_type]
        return [
            self.kafka.admin.ConfigResource(
                kind, resource.resource_name, incremental_configs=changes
            )
        ]

    def _describe_configs(self, request: Any) -> Row:
        found = self.only(self.admin.describe_configs(self.resources(request), **self.limit))
        rows = [
            Row(**vars(e), config_source=e.source, read_only=e.is_read_only) for e in found.values()
        ]
        return Row(results=[Row(configs=rows)])

    def _incremental_alter_configs(self, request: Any) -> None:
        entry = self.kafka.admin.ConfigEntry
        operation = self.kafka.admin.AlterConfigOpType
        changes = [
            entry(
                setting.name,
                setting.value,
                incremental_operation=operation(setting.config_operation),
            )
            for setting in request.resources[0].configs
        ]
        options = {"validate_only": request.validate_only, **self.limit}
        self.only(self.admin.incremental_alter_configs(self.resources(request, changes), **options))

    # Groups

    def _list_groups(self, _request: Any) -> Row:
        listed = self.result(self.admin.list_consumer_groups(**self.limit))
        if listed.errors:
            raise client_error(listed.errors[0], "list the groups of all brokers")
        return Row(groups=[*map(_group, listed.valid)])

    def _describe_groups(self, request: Any) -> Row:
        """Describe a group of either protocol, classic or consumer."""
        futures = self.admin.describe_consumer_groups([*request.groups], request_timeout=_NEVER_S)
        group = _group(found := self.only(futures, 0))
        group.protocol_data = found.partition_assignor or ""
        for member in group.members:
            own = member.assignment.topic_partitions if member.assignment else []
            member.assignment = Row(
                topic_partitions=[Row(topic_name=p.topic, partitions=[p.partition]) for p in own]
            )
            member.client_host = member.host
        return Row(groups=[group])

    def _delete_groups(self, request: Any) -> None:
        self.only(
            self.admin.delete_consumer_groups([*request.groups_names], request_timeout=_NEVER_S), 0
        )

    def _offset_commit(self, request: Any) -> Row:
        entries = [
            self.kafka.TopicPartition(
                t.name, p.partition_index, p.committed_offset, p.committed_metadata[:-1]
            )
            for t in request.topics
            for p in t.partitions
        ]
        asked = [self.kafka.ConsumerGroupTopicPartitions(request.group_id, entries)]
        futures = self.admin.alter_consumer_group_offsets(asked, request_timeout=_NEVER_S)
        return _offsets(self.only(futures, 0).topic_partitions)

    def _offset_fetch(self, request: Any) -> Row:
        """By a consumer: the AdminClient crashes on NOT_COORDINATOR (confluentinc/librdkafka#5040)."""
        consumer = self.consumer_of(request.group_id)
        kind = self.kafka.TopicPartition
        wanted = [
            kind(topic.name, number)
            for topic in request.topics
            for number in topic.partition_indexes
        ]
        ask = partial(consumer.committed, wanted, timeout=self.limit["request_timeout"])
        future = in_background(ask, "flowlog-offsets")
        while wait([future], 0.25).not_done:  # A denied group shows only in a poll.
            if (event := consumer.poll(0)) is not None and code_of(event.error()) == NOT_ALLOWED:
                return Row(error_code=ErrorCode(event.error().code()))
        return _offsets(self.result(future))


def metadata_response(found: Any) -> Row:
    """A Metadata response, made from confluent-kafka's ClusterMetadata."""
    brokers = [
        Row(node_id=broker.id, host=broker.host, port=broker.port)
        for broker in found.brokers.values()
    ]
    topics = [
        Row(
            name=name,
            partitions=[
                _partition(p.id, p.leader, p.replicas, p.isrs) for p in topic.partitions.values()
            ],
        )
        for name, topic in found.topics.items()
    ]
    return Row(**vars(found) | {"brokers": brokers, "topics": topics})


def _method_name(request: Any) -> str:
    return f"_{api_name(api_key_of(request))}"


def _partition(number: int, leader: int, replicas: list[int], in_sync: list[int]) -> Row:
    return Row(partition_index=number, leader_id=leader, replica_nodes=replicas, isr_nodes=in_sync)


def _group(found: Any) -> Row:
    state, kind = (
        value.name.replace("_", " ") if value else "" for value in (found.state, found.type)
    )
    return Row(**vars(found), protocol_type="", group_state=state, group_type=kind)


def _offsets(entries: list[Any]) -> Row:
    def row(entry: Any) -> Row:
        code = ErrorCode(max(-1, entry.error.code()) if entry.error else 0)
        fields = {
            "committed_offset": entry.offset,
            "committed_leader_epoch": -1,
            "error_code": code,
        }
        return Row(partition_index=entry.partition, metadata=entry.metadata, **fields)

    return Row(topics=topic_rows(Row, ((entry.topic, row(entry)) for entry in entries)))
