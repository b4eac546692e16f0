"""Web console API: brokers, the replicas on them, and the metadata quorum."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Any, Literal

from flowlog.client.admin.cluster_admin import Broker, QuorumState
from flowlog.client.admin.log_dirs import LogDir, describe_log_dirs
from flowlog.client.configs import ResourceKind, describe_settings
from flowlog.errors import FlowlogError

from ..context import Context
from ..endpoints import Count, Limit, paged
from ..sample import Sample


def list_brokers(context: Context) -> dict[str, Any]:
    """The brokers, the counts of partitions, and the quorum.

    `quorum` is null if it has no leader, or if the cluster does not tell: see `has_quorum`.
    """
    sample = context.sampler.latest()
    state = sample.state
    return {
        "cluster_id": state.cluster_id,
        "brokers": _broker_rows(sample),
        "partition_count": len(state.partitions),
        "offline": sum(partition.leader is None for partition in state.partitions),
        "under_replicated": sum(
            len(partition.in_sync) < len(partition.replicas) for partition in state.partitions
        ),
        "moving": len(state.moves) if state.quorum else None,
        "has_quorum": sample.has_quorum,
        "quorum": state.quorum and _quorum(state.quorum, sample.cluster_ms),
    }


def state_of(sample: Sample, broker: Broker | None) -> Literal["up", "unreachable", "down"]:
    if broker is None or broker.is_away:
        return "down"
    return "unreachable" if broker.node_id in sample.unreachable else "up"


def _broker_rows(sample: Sample) -> list[dict[str, Any]]:
    state = sample.state
    leaders = Counter(partition.leader for partition in state.partitions)
    replicas = Counter(node for partition in state.partitions for node in partition.replicas)
    in_sync = Counter(node for partition in state.partitions for node in partition.in_sync)
    known: dict[int, Broker | None] = dict.fromkeys(
        replicas
    )  # Not every cluster lists absent ones.
    known |= {broker.node_id: broker for broker in state.brokers}
    return [
        {
            "id": node,
            "address": broker and str(broker.address),
            "rack": broker and broker.rack,
            "version": sample.versions.get(node),
            "state": state_of(sample, broker),
            "is_controller": state.quorum is not None and state.quorum.leader == node,
            "leaders": leaders[node],
            "replicas": replicas[node],
            "out_of_sync": replicas[node] - in_sync[node],
        }
        for node, broker in sorted(known.items())
    ]


def _quorum(quorum: QuorumState, now_ms: int) -> dict[str, Any]:
    members = [
        {
            "id": member.node_id,
            "role": "leader" if is_leader else "voter" if member.is_voter else "observer",
            "end_offset": member.end_offset,
            "lag": member.end_offset and max(0, quorum.high_watermark - member.end_offset),
            "silent_seconds": member.fetched_ms and max(0, now_ms - member.fetched_ms) / 1000,
            "is_away": not is_leader and member.is_away(now_ms),
        }
        for member in quorum.members
        for is_leader in [member.is_voter and member.node_id == quorum.leader]
    ]
    return {**quorum._asdict(), "members": members}


def show_broker(context: Context, id: int) -> dict[str, Any]:
    """One broker in full.

    `directories` and `settings` are null if the broker does not tell; `refusals` say why.
    """
    sample = context.sampler.latest()
    row = next((listed for listed in _broker_rows(sample) if listed["id"] == id), None)
    if row is None:
        raise FlowlogError(f"no broker {id}", code="NOT_FOUND")
    refusals: list[str] = []

    def ask[T](call: Callable[[Broker], T]) -> T | None:
        for broker in sample.state.brokers:
            if broker.node_id == id and not broker.is_away:
                try:
                    return call(broker)
                except FlowlogError as error:
                    refusals.append(str(error))
        return None

    folders = ask(lambda broker: describe_log_dirs(context.cluster.wire, broker.address, {}))
    return {
        **row,
        "directories": None if folders is None else [*map(_directory, folders)],
        "settings": ask(lambda _: describe_settings(context.cluster, ResourceKind.BROKER, str(id))),
        "refusals": refusals,
    }


def list_replicas(
    context: Context,
    search: str = "",
    broker: int | None = None,
    offset: Count = 0,
    limit: Limit = 50,
) -> dict[str, Any]:
    """A page of partitions with their replicas.

    Offline partitions come first, then those with a replica that is not in sync.
    """
    state = context.sampler.latest().state
    folded = search.casefold()
    moves = {(move.topic, move.partition): move for move in state.moves}
    matching = sorted(
        (
            partition
            for partition in state.partitions
            if folded in partition.topic.casefold()
            and (broker is None or broker in partition.replicas)
        ),
        key=lambda partition: (
            partition.leader is not None,
            len(partition.in_sync) >= len(partition.replicas),
            partition.topic.startswith("__"),
        ),
    )
    shown, page = paged(matching, offset, limit)
    rows = [
        {**partition._asdict(), "is_moving": (partition.topic, partition.partition) in moves}
        for partition in shown
    ]
    return {"partitions": rows, **page}


def _directory(folder: LogDir) -> dict[str, Any]:
    return {name: value for name, value in folder._asdict().items() if name != "set_aside"}
