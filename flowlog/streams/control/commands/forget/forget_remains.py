"""For the report of `flowlog app forget`: where an erased key's data remains, and until when."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping
from contextlib import closing
from typing import Final

from flowlog.client.bounded import BoundedReader, skip_deleted, stable_ranges
from flowlog.streams.control.own_settings import MAX_LAG, wanted_compaction_lag
from flowlog.streams.durations import to_text
from flowlog.streams.operators.event_sourcing.sealed_events import ERASURE_EPOCH
from flowlog.streams.ports import Admin
from flowlog.streams.state.layout import Retention
from flowlog.streams.stored.erased_keys import key_in_topic
from flowlog.streams.stored.erasures import Erasure
from flowlog.streams.topology.graph.connectors import DeclaredSink
from flowlog.streams.topology.graph.names import calls_topic, erasure_topic
from flowlog.streams.topology.identity.definition import output_topics
from flowlog.streams.topology.identity.view_names import ViewNames
from flowlog.streams.topology.topology import Topology
from flowlog.streams.topology.upkeep.key_lineage import late_writers, steps_before

from .forget_plan import ForgetStep, is_affected
from .forget_records import rewritable_topics

_UNLIMITED_MS: Final = 2**62
_WEEK_MS: Final = 7 * 86_400_000
_REWRITTEN: Final = (
    "the key's records; where a partition has any, its other records are written again"
)
_MIN_LAG: Final = "min.compaction.lag.ms"
_BY_HAND: Final = "until you delete them there"


def list_remains(
    admin: Admin,
    topology: Topology,
    request: Erasure,
    inputs: Collection[str],
    unused_topics: Collection[str],
) -> Iterator[ForgetStep]:
    """The places that may still hold the key.

    They follow from the topics' settings. No records are searched.
    """
    places = *_topics(admin, topology, request, inputs), *_other_places(topology, request)
    views = ViewNames(topology)
    grouped = defaultdict[tuple[str, str, str], list[str]](list)
    for kind, name, detail in places:
        step = name.removeprefix(f"{topology.app}-").removesuffix(f"-{kind}")
        view = views.view_of(step) if kind in ("changelog", "repartition") else ""
        grouped[kind, view or name, detail].append(name)
    for (kind, view, detail), names in grouped.items():
        shown = names[0] if len({*names}) == 1 else f"{topology.app}-{view}-*"
        yield ForgetStep("remove" if detail == _REWRITTEN else "remains", kind, shown, detail)
    for topic in unused_topics:
        yield ForgetStep("remains", "removed step", topic, "until you delete the topic")


def kept_until(settings: Mapping[str, str], *, has_delete: bool) -> str:
    """How long a topic keeps a record. `has_delete`: a later record of the key replaces it."""
    if not settings:
        return "as long as the topic's settings say, which cannot be read"
    policy = settings.get("cleanup.policy", "delete")
    limits = []
    if "delete" in policy and (kept_ms := int(settings.get("retention.ms", -1))) >= 0:
        limits.append(f"until {to_text(kept_ms)} after the last record in their segment")
    if "compact" in policy and not has_delete:
        limits.append("until you write a delete for the key, and the topic is compacted")
    elif "compact" in policy:
        least_ms = int(settings.get(_MIN_LAG, 0))
        lag_ms = max(least_ms, int(settings.get(MAX_LAG, _UNLIMITED_MS)))
        due = f"due within {to_text(lag_ms)}" if lag_ms < _UNLIMITED_MS else f"no {MAX_LAG} is set"
        if least_ms:
            due += f"; {_MIN_LAG} delays it for {to_text(least_ms)}"
        limits.append(f"until compaction ({due})")
    return ", or ".join(limits) or "without a time limit"


def affected_changelogs(topology: Topology, request: Erasure) -> list[str]:
    """The changelogs that may have the key's values."""
    affected = [node for _, node in topology.stores() if is_affected(node, request.tables)]
    changelogs = [
        topology.changelog_of(store) for node in affected for store in (node, *node.side_stores)
    ]
    changelogs += (
        topology.changelog_of(store)
        for _, store in topology.stores()
        if any(
            earlier.name in request.tables
            for step in store.failing_steps
            for earlier in steps_before(step)
        )
    )
    return [*changelogs, calls_topic(topology.app)]


def _topics(
    admin: Admin, topology: Topology, request: Erasure, inputs: Collection[str]
) -> Iterator[tuple[str, str, str]]:
    affected = [node for _, node in topology.stores() if is_affected(node, request.tables)]
    changelogs = affected_changelogs(topology, request)
    outputs = [topic for node in affected for topic in output_topics(node)]
    deleted = {*changelogs, *outputs, *request.secrets.values()}
    obstacles = rewritable_topics(admin, topology)
    late = late_writers(topology)
    for topic in obstacles.keys() & late.keys():
        if key_in_topic(late[topic], request) is None:
            obstacles[topic] = "it has the late records of steps with other keys"
    sinks = [connector for connector in topology.connectors if isinstance(connector, DeclaredSink)]
    kinds = dict.fromkeys(inputs, "input")
    kinds |= {topic.name: "topic" for topic in topology.external_topics if topic.name not in kinds}
    kinds |= {table.topic.name: "global table" for table in topology.global_tables}
    kinds |= {sink.topic.name: "sink topic" for sink in sinks if sink.owns_topic}
    kinds |= dict.fromkeys(request.secrets.values(), "secrets")
    kinds |= dict.fromkeys(changelogs, "changelog")
    kinds |= {topic: "late records" if topic in late else "dead letters" for topic in obstacles}
    events = {node.events.topic for node in affected if node.events}
    existing = admin.partition_counts()
    for topic, kind in kinds.items():
        if topic in events:
            plain = ""
            if _has_plain_events(admin, topic):
                plain = "; those from before erasable=True are not encrypted"
            yield (
                "events",
                topic,
                f"for ever: the key, times, ids, and encrypted values and metadata{plain}",
            )
        elif kind == "sink topic":
            sink = next(sink for sink in sinks if sink.topic.name == topic)
            yield kind, topic, _kept_results(sink, request)
        elif obstacles.get(topic) == "":
            yield kind, topic, _REWRITTEN
        elif topic in existing:
            settings = dict(admin.topic_settings(topic))
            if kind == "changelog":
                settings |= wanted_compaction_lag(admin, topic)
            detail = kept_until(settings, has_delete=topic in deleted)
            if topic in obstacles:
                detail += f"; forget leaves the topic as it is, because {obstacles[topic]}"
            elif kind == "changelog" and int(settings.get(MAX_LAG) or _UNLIMITED_MS) > _WEEK_MS:
                detail += "; forget leaves the compaction lags that you have set"
            yield kind, topic, detail
    for node in affected:
        if isinstance(node.layout.main.expiry, Retention):
            yield from (
                ("expired windows", topic, f"and its sinks, {_BY_HAND}")
                for topic in output_topics(node)
            )
    for sink in sinks:
        detail = "only if the target keeps deleted rows, as Parquet files do"
        yield (
            "sink target",
            sink.name,
            detail if sink.is_table and sink.topic.name in deleted else _BY_HAND,
        )


def _kept_results(sink: DeclaredSink, request: Erasure) -> str:
    detail = f"until {to_text(sink.keep_ms)} (keep=) after the sink has written their whole segment"
    earlier = {step.name for step in steps_before(sink.node)} if sink.node else set()
    if aggregates := sorted(earlier & request.secrets.keys()):
        detail += f"; what it has of the events of {', '.join(aggregates)} is not encrypted"
    return detail


def _other_places(topology: Topology, request: Erasure) -> Iterator[tuple[str, str, str]]:
    for topic in (topic for topic in topology.internal_topics if topic.kind == "repartition"):
        yield "repartition", topic.name, "until the workers have trimmed their whole segment"
    for source in (connector for connector in topology.connectors if connector.kind == "source"):
        again = (
            "it keeps no positions, so a record that is delivered again"
            if source.info.on_every_worker
            else "a copied file, or a record that it reads again without a position,"
        )
        if topology.dead_letter_topics:
            yield (
                "bad rows",
                source.name,
                "in their dead letters, which have no key to find them by",
            )
        yield "source", source.name, f"{_BY_HAND}; {again} counts as new and brings the key back"
    for version in request.others:
        yield "kept version", version, "until it is deleted; a rollback erases the key there first"
    yield "files", "state folders", "until RocksDB compacts them, or you delete the folders"
    yield (
        "files",
        "backups and logs",
        "until you delete them; after a restore, forget the key again",
    )
    yield "erasure log", erasure_topic(topology.app), "for ever: the key, without any value"


def _has_plain_events(admin: Admin, topic: str) -> bool:
    for part, offsets in stable_ranges(admin, admin.partitions([topic])).items():
        with closing(BoundedReader(admin, {part: offsets}, on_deleted=skip_deleted)) as reader:
            first = next(iter(reader), None)
        if first is not None and ERASURE_EPOCH not in dict(first.headers() or ()):
            return True
    return False
