"""Plans `flowlog app forget`: decides from which stores and sinks a key is erased. Pure."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, Literal, NamedTuple

from flowlog.errors import ConfigError
from flowlog.streams.errors import StateError
from flowlog.streams.stored.erased_keys import key_in_sink, key_in_topic
from flowlog.streams.stored.erasures import Erasure
from flowlog.streams.topology.graph.connectors import DeclaredSink
from flowlog.streams.topology.graph.nodes import Node, StoreNode
from flowlog.streams.topology.graph.nodes.sources import source_topics
from flowlog.streams.topology.identity.definition import output_topics
from flowlog.streams.topology.topology import Topology
from flowlog.streams.topology.upkeep import key_lineage as lineage

EncodeKey = Callable[[StoreNode | DeclaredSink], bytes]
"""Returns the key as a store or a sink has it. Raises ConfigError if their keys have another type."""

_BY_TIME: Final = "; only records with a later timestamp count as new"


class ForgetStep(NamedTuple):
    """A line of the plan: what happens to a table or a sink, or where bytes remain and until when."""

    action: Literal["erase", "remove", "follow", "skip", "keep", "remains"]
    kind: str
    name: str
    detail: str


@dataclass(frozen=True, slots=True)
class ForgetPlan:
    """The request to append to the erasure log, and its effects as they are shown to the user."""

    request: Erasure
    steps: tuple[ForgetStep, ...]


def plan_forget(
    topology: Topology, text: str, encode: EncodeKey, tables: Collection[str] = ()
) -> ForgetPlan:
    """The plan for a key, given as text. Without `tables`, for all that can have such a key.

    Raises:
        ConfigError: a table is unknown, or the key fits no table.
        StateError: CANNOT_FORGET.
    """
    if not text:
        raise ConfigError("the key is empty", hint="give the key to forget")
    stores = lineage.keyed_stores(topology)
    for node in (store for store in stores if not tables or store.public_name in tables):
        if not (node.rows and node.rows.is_total) and (holder := lineage.unerasable_records(node)):
            raise StateError(
                f"{node.public_name} has the records of {_topics_of(holder)} as rows that nothing retracts",
                code="CANNOT_FORGET",
                hint="choose the other tables to erase from; or make a table of those records first",
            )
    keys = _chosen_keys(stores, encode, tables)
    origins: dict[str, bytes] = {}
    spared: set[str] = set()
    for node in (store for store in stores if not store.follows_tables):
        for earlier in lineage.stores_before(node, keeping_keys=True):
            if earlier.name in keys:
                keys.setdefault(node.name, keys[earlier.name])
        if node.name in keys:
            origins |= dict.fromkeys(
                [*lineage.origins_of(node), *output_topics(node)], keys[node.name]
            )
        else:
            spared |= {node.name, *lineage.origins_of(node)}
    sinks = lineage.stream_sinks(topology)
    for sink in (sink for sink in sinks if not (tables or sink.window_bytes)):
        new = lineage.origins_of_sink(sink) - origins.keys() - spared
        try:
            origins |= dict.fromkeys(new, encode(sink))
        except ConfigError:
            spared |= new
    secrets = {
        store.name: store.events.secrets_topic
        for store in stores
        if store.events and store.name in keys
    }
    if plain := [name for name, topic in secrets.items() if not topic]:
        raise StateError(
            f"aggregate {plain[0]} is not erasable: its events would bring the key back",
            code="CANNOT_FORGET",
            hint="declare it with erasable=True and restart the workers, or choose other tables",
        )
    request = Erasure(
        text.encode(errors="surrogateescape"),
        keys,
        origins,
        frozenset(spared),
        is_everywhere=not tables,
        secrets=secrets,
    )
    rewritten = lineage.rewritten_topics(topology)
    steps = [_step(node, request, rewritten) for node in stores if _is_shown(node)]
    steps += (_sink_step(sink, request, rewritten) for sink in sinks)
    outputs = lineage.stream_outputs(topology).items()
    steps += (
        _output_step(topic, writers, request)
        for topic, writers in outputs
        if any(step.written_topic for step in writers)
    )
    return ForgetPlan(request, tuple(steps))


def _is_shown(node: StoreNode) -> bool:
    """Whether the plan lists a store. One that only follows tables must be named by the user."""
    is_named = node.is_table and node.name == node.public_name
    return is_named or not node.follows_tables


def _has_own_keys(node: StoreNode) -> bool:
    """Whether a key can be erased from this store directly.

    No user can spell the keys that a view packs from several values.
    """
    return not (node.follows_tables or node.window_bytes or lineage.has_packed_keys(node))


def _topics_of(node: Node) -> str:
    return " and ".join(sorted(source_topics(node)))


def _chosen_keys(
    stores: list[StoreNode], encode: EncodeKey, tables: Collection[str]
) -> dict[str, bytes]:
    choices = {store.name: store for store in stores if _has_own_keys(store)}
    # The name of a view stands for all its stores that can have such a key.
    parts = {
        name: store
        for name, store in choices.items()
        if store.in_view and store.public_name in tables
    }
    views = {store.public_name for store in parts.values()}
    is_everywhere = not tables
    tables = [name for name in tables if name not in views]
    for node in (store for store in stores if store.name in tables and store.name not in choices):
        raise StateError(
            f"{node.name} is computed from the rows of {_sources_of(node)}",
            code="CANNOT_FORGET",
            hint=f"forget those rows there, by their own keys; {node.name} then follows",
        )
    if unknown := set(tables) - choices.keys():
        raise ConfigError(
            f"the app has no table {min(unknown)!r} to erase from",
            hint=f"it has {', '.join(choices) or 'none'}",
        )
    keys = {name: encode(choices[name]) for name in tables}
    for name, node in (choices if is_everywhere else parts).items():
        with suppress(ConfigError):
            keys[name] = encode(node)
    for view in sorted(views - {choices[name].public_name for name in keys}):
        raise ConfigError(f"view {view} has no keys of this type", hint="choose other tables")
    if choices and not keys:
        kinds = sorted({node.state_key_serde.name for node in choices.values()})
        raise ConfigError(
            "no table has keys of this type", hint=f"their keys are {', '.join(kinds)}"
        )
    return keys


def _step(node: StoreNode, request: Erasure, rewritten: Collection[str]) -> ForgetStep:
    kind = "aggregate" if node.events else "table" if node.is_table else "step"
    if node.follows_tables:
        if not is_affected(node, request.tables):
            return ForgetStep("keep", kind, node.name, f"computed from {_sources_of(node)}")
        detail = f"computed from the rows that {_sources_of(node)} still has, whatever their keys"
        holders = map(lineage.unerasable_records, (node, *lineage.steps_before(node)))
        if kept := sorted({_topics_of(holder) for holder in holders if holder}):
            detail += f"; it keeps what it has of the records of {' and '.join(kept)}"
        return ForgetStep("follow", kind, node.name, detail)
    detail = f"keys of {', '.join(sorted(lineage.origins_of(node)))}"
    earlier = (
        step
        for step in lineage.steps_before(node)
        if step.has_store and step.name in request.tables
    )
    if others := sorted(
        step.name for step in earlier if lineage.origins_of(step) != lineage.origins_of(node)
    ):
        detail += (
            f"; a rebuild or reset leaves out what the key gave it through {', '.join(others)}"
        )
    if node.name not in request.tables:
        reason = f"they are {node.state_key_serde.name}" if request.is_everywhere else "not chosen"
        reason = "it cannot look for such keys" if lineage.has_packed_keys(node) else reason
        return ForgetStep("keep", kind, node.name, f"{detail}; {reason}")
    if lineage.record_sides(node):
        detail += "; records under other keys stay, whatever their fields are"
    if not lineage.is_traceable(node, request.tables, rewritten):
        detail += _BY_TIME
    return ForgetStep("erase", kind, node.name, detail)


def _sink_step(sink: DeclaredSink, request: Erasure, rewritten: Collection[str]) -> ForgetStep:
    detail = f"keys of {', '.join(sorted(lineage.origins_of_sink(sink)))}"
    if key_in_sink(sink, request) is None:
        return ForgetStep("keep", "sink", sink.name, f"{detail}; a resync writes all results again")
    detail += "; it skips the key's old results, also those that it has not read yet"
    if sink.node and not lineage.is_traceable(sink.node, request.tables, rewritten):
        detail += _BY_TIME
    return ForgetStep("skip", "sink", sink.name, detail)


def _output_step(topic: str, writers: Collection[Node], request: Erasure) -> ForgetStep:
    origins = {origin for step in writers for origin in lineage.origins_of(step)}
    detail = f"keys of {', '.join(sorted(origins))}"
    if topic in request.spared or key_in_topic(writers, request) is None:
        return ForgetStep("keep", "output", topic, f"{detail}; a reset writes their results again")
    detail += "; it gets no more results of the key's old records, also after a reset"
    return ForgetStep("skip", "output", topic, detail)


def is_affected(node: StoreNode, erased: Mapping[str, bytes]) -> bool:
    """Whether the store loses the key, or follows a table that does."""
    return any(store.name in erased for store in (node, *lineage.followed_stores(node)))


def _sources_of(node: StoreNode) -> str:
    return " or ".join(
        sorted({store.name for store in lineage.stores_before(node, keeping_keys=False)})
    )
