"""The negative control: bugs that the controller once had, and brokers that set nothing aside."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import replace
from functools import partial
from typing import Any
from unittest.mock import patch

from msgspec import structs

from flowlog.broker.admin import configs, topics
from flowlog.broker.cluster import cluster
from flowlog.broker.controller import reassignment
from flowlog.broker.controller.image import NO_LEADER, MetadataImage, PartitionImage
from flowlog.broker.controller.leadership import clear_elr
from flowlog.broker.controller.records import MetadataRecord, PartitionChangeRecord
from flowlog.broker.node import Node
from flowlog.broker.storage.log_manager import LogManager
from tests.simulation.full.search import Bugs

Planted = AbstractContextManager[Any]


def _may_drop(
    needed: Callable[[MetadataImage, PartitionImage, int, set[int]], set[int]],
) -> Planted:
    """Replace what a reassignment must keep. `needed` also gets the right answer."""
    right = reassignment._needed_replicas

    def wrong(image: MetadataImage, one: PartitionImage, isr_count: int, min_isr: int) -> set[int]:
        return needed(image, one, isr_count, right(image, one, isr_count, min_isr))

    return patch.object(reassignment, "_needed_replicas", wrong)


def _a_dead_replica_counts_as_a_copy() -> Planted:
    """Before 1670b928: the only in-sync replica may go if an eligible one stays."""

    def needed(_: MetadataImage, one: PartitionImage, isr_count: int, right: set[int]) -> set[int]:
        stays = set(one.elr) - set(one.adding_replicas)
        return set() if one.isr and not isr_count and stays else right

    return _may_drop(needed)


def _new_partitions_count_leaving_replicas() -> Planted:
    """Before 1670b928."""
    decide = topics.decide_more_partitions

    def wrong(image: MetadataImage, name: str, *others: Any) -> list[MetadataRecord]:
        topic = image.topics[name]
        first, *rest = topic.partitions
        with patch.object(topic, "partitions", [replace(first, removing_replicas=()), *rest]):
            return decide(image, name, *others)

    return patch.object(topics, "decide_more_partitions", wrong)


def _an_offline_partition_drops_a_copy() -> Planted:
    """Before ae260723: only replicas that may have all records were kept."""

    def needed(image: MetadataImage, one: PartitionImage, _: int, right: set[int]) -> set[int]:
        crashed = (node for node in one.last_known_elr if node in image.brokers)
        return {*one.isr, *one.elr, *crashed} if one.leader == NO_LEADER else right

    return _may_drop(needed)


def _an_unregistered_broker_takes_an_empty_folder() -> Planted:
    """Before ae260723."""
    check = Node._check_unreplicated_partitions

    def check_registered(node: Node, image: MetadataImage) -> None:
        if node.node_id in image.brokers:
            check(node, image)

    return patch.object(Node, "_check_unreplicated_partitions", check_registered)


def _a_cancel_keeps_too_few_copies() -> Planted:
    """Before b40b7bc7: one in-sync replica was enough, whatever the minimum."""
    return _may_drop(lambda _, one, count, right: set() if count and one.leader >= 0 else right)


def _a_move_stays_open_after_an_election() -> Planted:
    """Before b40b7bc7."""
    return patch.object(cluster, "finish_moves", lambda _: [])


def _the_only_complete_replica_takes_an_empty_folder() -> Planted:
    """Before b40b7bc7: only a partition with one replica was guarded."""

    def depends_on(one: PartitionImage, node_id: int, _: object) -> bool:
        return {*one.replicas} - {*one.adding_replicas} == {node_id}

    return patch.object(PartitionImage, "depends_on", depends_on)


def _a_higher_minimum_forgets_complete_replicas() -> Planted:
    """Before 21768262."""

    def clear(
        image: MetadataImage, topic: str | None, value: str | None
    ) -> list[PartitionChangeRecord]:
        return [structs.replace(one, last_known_elr=()) for one in clear_elr(image, topic, value)]

    return patch.object(configs, "clear_elr", clear)


def planted_bugs() -> Bugs:
    bugs = (
        _a_dead_replica_counts_as_a_copy,
        _new_partitions_count_leaving_replicas,
        _an_offline_partition_drops_a_copy,
        _an_unregistered_broker_takes_an_empty_folder,
        _a_cancel_keeps_too_few_copies,
        _a_move_stays_open_after_an_election,
        _the_only_complete_replica_takes_an_empty_folder,
        _a_higher_minimum_forgets_complete_replicas,
    )
    return {
        **{bug.__name__.strip("_").replace("_", " "): bug for bug in bugs},
        "a truncation sets nothing aside": partial(
            patch.object, LogManager, "keeper", lambda *_, **__: None
        ),
        "a dropped replica is deleted at once": partial(
            patch.object, LogManager, "hold", LogManager.delete
        ),
    }
