"""Web console API: lists, shows, creates, alters and deletes topics.

The list comes from memory; sizes are asked for afterwards, for the rows on the page.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Annotated, Any, Final, Literal

from msgspec import Meta

from flowlog.base.text_values import plural
from flowlog.client import topics as admin
from flowlog.client.admin.cluster_admin import PartitionState
from flowlog.client.admin.log_dirs import describe_log_dirs, topic_tiers
from flowlog.client.configs import ResourceKind, alter_settings, describe_settings
from flowlog.client.direct.rows import grouped
from flowlog.client.offsets import Partition, last_stable_offsets, offset_ranges
from flowlog.client.settings import parse_property
from flowlog.errors import ConfigError, FlowlogError
from flowlog.streams.topology.graph.names import dlq_topic, name_and_version

from ..catalog import is_internal
from ..context import Context
from ..endpoints import Change, Count, Limit, Name, paged
from ..sample import Sample

_TIERED: Final = "remote.storage.enable"
_DELETING_SETTINGS: Final = frozenset(("cleanup.policy", "retention.bytes", "retention.ms"))


def list_topics(
    context: Context,
    search: str = "",
    internal: bool = False,
    sort: Literal["name", "partitions", "rate"] = "name",
    descending: bool = False,
    offset: Count = 0,
    limit: Limit = 50,
) -> dict[str, Any]:
    topics = context.catalog.recent().topics
    sample = context.sampler.peek()
    rates = sample.rates if sample else {}
    folded = search.casefold()
    matching = [name for name in topics if folded in name.casefold()]
    names = [name for name in matching if internal or not is_internal(name)]
    orders: Mapping[str, Any] = {
        "name": str.casefold,
        "partitions": lambda name: len(topics[name]),
        "rate": lambda name: rates.get(name, 0.0),
    }
    shown, page = paged(sorted(names, key=orders[sort], reverse=descending), offset, limit)
    rows = [
        {**_summary(name, topics[name]), **_rate(sample, name)}
        | {"trend": context.sampler.trend(("written", name))}
        for name in shown
    ]
    return {"topics": rows, "hidden": len(matching) - len(names), **page}


def _rate(sample: Sample | None, name: str) -> Mapping[str, object]:
    return sample.rate_of(name) if sample else {"rate": None, "is_rate_bound": False}


def _summary(name: str, partitions: Sequence[PartitionState | admin.PartitionDetail]) -> Any:
    return {
        "name": name,
        "is_internal": is_internal(name),
        "partition_count": len(partitions),
        "replication_factor": min((len(state.replicas) for state in partitions), default=0),
        "offline": sum(state.leader is None for state in partitions),
        "under_replicated": sum(len(state.in_sync) < len(state.replicas) for state in partitions),
    }


def sizes(
    context: Context, name: Annotated[tuple[Name, ...], Meta(max_length=500)] = ()
) -> dict[str, Any]:
    """By topic: `records`, an upper bound, and `size_bytes` of one replica. None if unknown."""
    known = context.catalog.recent().topics
    topics = {topic: known[topic] for topic in name if topic in known}
    online = [t for t, parts in topics.items() if all(state.leader is not None for state in parts)]
    parts = [Partition(topic, state.partition) for topic in online for state in topics[topic]]
    records: Counter[str] = Counter()
    for part, bounds in offset_ranges(context.cluster, parts).items():
        records[part.topic] += bounds.record_count
    size_bytes: Counter[str] = Counter()
    for part, size in _partition_sizes(context, parts).items():
        size_bytes[part.topic] += size
    rows = [{"name": t, "records": records.get(t), "size_bytes": size_bytes.get(t)} for t in topics]
    return {"topics": rows}


def _partition_sizes(context: Context, parts: Collection[Partition]) -> dict[Partition, int]:
    """The size of each partition's largest replica.

    It is empty if a broker does not tell, as the sums would be too low.
    """
    numbers = grouped((part.topic, part.number) for part in parts)
    found: dict[Partition, int] = {}
    with suppress(FlowlogError):
        for broker in context.catalog.recent().brokers if parts else ():
            for folder in describe_log_dirs(context.cluster.wire, broker.address, numbers):
                found |= {p: max(size, found.get(p, 0)) for p, size in folder.sizes.items()}
        return found
    return {}


def show_topic(context: Context, name: Name) -> dict[str, Any]:
    """One topic in full.

    `groups` is None while they are not known, and `groups_problem` says why some are missing.

    `letters_of`: the app whose dead letters it has.
    """
    detail = admin.describe_topic(context.cluster, name, partial=True)
    sample = context.sampler.peek()
    led = [Partition(name, partition.number) for partition in detail.partitions if partition.range]
    stable = dict[Partition, int]()
    size_bytes = _partition_sizes(context, led)
    with suppress(FlowlogError):  # The page shows these offsets as unknown.
        stable = last_stable_offsets(context.cluster, led)
    partitions = [
        {
            "partition": partition.number,
            "leader": partition.leader,
            "replicas": partition.replicas,
            "in_sync": partition.in_sync,
            "start_offset": partition.range and partition.range.start,
            "end_offset": partition.range and partition.range.end,
            "stable_offset": stable.get(Partition(name, partition.number)),
            "size_bytes": size_bytes.get(Partition(name, partition.number)),
        }
        for partition in detail.partitions
    ]
    leaders = {
        partition.number: partition.leader for partition in detail.partitions if partition.range
    }
    tiers = topic_tiers(context.cluster.wire, name, leaders) if size_bytes else {}
    groups = sample and [
        {"name": group_id, "state": group.summary.state, "is_app": group.is_app}
        | group.lag(name)._asdict()
        for group_id, group in sample.groups.items()
        if any(part.topic == name for part in group.commits or ())
    ]
    apps = [app for app, group in sample.groups.items() if group.is_app] if sample else []
    owners = [app for app in apps if dlq_topic(app) == name]
    return {
        **_summary(name, detail.partitions),
        "topic_id": detail.topic_id,
        **_rate(sample, name),
        "partitions": partitions,
        "tiers": list(tiers.values()),
        "groups": None if sample and sample.groups_error else groups,
        "groups_problem": sample and _groups_problem(sample),
        "letters_of": max(owners, key=name_and_version, default=None),
        "history": context.sampler.chart(
            written=("written", name), written_is_bound=("written_is_bound", name)
        ),
    }


def _groups_problem(sample: Sample) -> str | None:
    if sample.groups_error:
        return str(sample.groups_error)
    count = len(sample.unreadable_groups)
    return f"the offsets of {plural(count, 'group')} cannot be read" if count else None


def settings(context: Context, name: Name) -> dict[str, Any]:
    return {"settings": describe_settings(context.cluster, ResourceKind.TOPIC, name)}


def alter(
    context: Context, name: Name, settings: tuple[Name, ...] = (), reset: tuple[Name, ...] = ()
) -> Change:
    """Change a topic's settings.

    `settings`: each as KEY=VALUE. `reset`: the keys that go back to their default.

    The broker checks the change before anyone is asked. In the plan, a `new` of None is the default.
    """
    values = dict(map(parse_property, settings))
    if not values and not reset:
        raise ConfigError("nothing to change")
    resource = context.cluster, ResourceKind.TOPIC, name
    send = partial(alter_settings, *resource, to_set=values, to_reset=reset)
    send(validate_only=True)
    old = {setting.name: setting.value for setting in describe_settings(*resource)}
    keys = [*values, *reset]
    plan = [{"name": key, "old": old.get(key), "new": values.get(key)} for key in keys]
    options = [word for key, value in values.items() for word in ("--set", f"{key}={value}")]
    options += [word for key in reset for word in ("--delete", key)]

    def apply() -> str:
        send()
        return f"Changed the settings of {name}."

    summary = f"This changes {', '.join(keys)} of the topic {name}."
    if _DELETING_SETTINGS.intersection(keys):
        summary += " Records that the new value does not keep are deleted, which cannot be undone."
    if _TIERED in keys and old.get(_TIERED) == "true" != values.get(_TIERED, "").lower():
        summary += " Its records in remote storage are deleted, which cannot be undone."
    if is_internal(name):
        summary += (
            " An app or the brokers keep their state in this topic, and rely on its settings."
        )
    return Change(summary, context.command("topics alter", name, options=options), apply, plan)


def create(
    context: Context,
    name: Name,
    partitions: Annotated[int, Meta(ge=1, lt=2**31)] | None = None,
    replication_factor: Annotated[int, Meta(ge=1, lt=2**15)] | None = None,
    settings: tuple[Name, ...] = (),
) -> Change:
    """Create a topic.

    `settings`: each as KEY=VALUE. The broker checks the topic before anyone is asked.
    """
    values = dict(map(parse_property, settings))
    topic = admin.NewTopic(name, partitions or -1, replication_factor or -1, values)
    admin.create_topic(context.cluster, topic, validate_only=True)
    options: list[object] = ["-p", partitions] if partitions else []
    options += ["-r", replication_factor] if replication_factor else []
    options += [word for key, value in values.items() for word in ("-c", f"{key}={value}")]

    def apply() -> str:
        admin.create_topic(context.cluster, topic)
        admin.with_new_topic(context.cluster, lambda: admin.describe_topic(context.cluster, name))
        return f"Created the topic {name}."

    command = context.command("topics create", name, options=options)
    return Change(f"This creates the topic {name}.", command, apply)


def delete(context: Context, name: Name) -> Change:
    ranges = [
        partition.range for partition in admin.describe_deletable(context.cluster, name).partitions
    ]
    count = sum(offsets.record_count for offsets in ranges if offsets)
    records = f"up to {plural(count, 'record')}" if all(ranges) else "its records"

    def apply() -> str:
        admin.delete_topic(context.cluster, name)
        return f"Deleted the topic {name}."

    summary = f"This deletes the topic {name} with {records}. It cannot be undone."
    return Change(summary, context.command("topics delete", name), apply)
