"""An app's definition: what its stored state depends on, and how two definitions differ.

Workers store it in the app's definition log, and each commit has its id. Rationale and alternatives:
docs/decisions/0053-definition-log.md.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from hashlib import sha256
from typing import Literal
from zlib import crc32

import msgspec

from flowlog.client.topics import known_id

from .nodes import FoldNode
from .row_paths import output_topics
from .state_forms import form_change, state_form
from .topology import Topology
from .wiring import code_checksums, is_other_code, wiring


class StoreDefinition(msgspec.Struct, frozen=True, omit_defaults=True):
    """An empty field is unknown, or does not apply.

    form: see `state_form`.
    wiring: see `wiring`.
    code: see `code_checksums`.
    subtracts: it is a fold that undoes old rows.
    outputs: see `output_topics`; None if they are unknown.
    columns: a hash of how an `fl.agg` makes a row from its state.
    """

    form: str = ""
    wiring: tuple[str, ...] = ()
    code: str = ""
    subtracts: bool = False
    outputs: tuple[str, ...] | None = None
    columns: str = ""


class Definition(msgspec.Struct, frozen=True, omit_defaults=True):
    """One version of an app's code, on one set of topics.

    stores: by name.
    topics: by `topic_checksum`, the start of each topic's id: the internal topics, and the inputs of the
        tasks that write repartition topics.
    id: "STATE.ALL", a hash of what the stored state must fit and a hash of everything.
    """

    stores: dict[str, StoreDefinition] = {}
    topics: dict[str, str] = {}
    id: str = ""

    def is_same_topic(self, topic: str, topic_id: str) -> bool | None:
        """Whether the topic had this id; None if either id is unknown."""
        known = known_id(self.topics.get(topic_checksum(topic), ""))
        return known == topic_id[:8] if known and topic_id else None

    def fits_state_of(self, other_id: str) -> bool:
        """Whether the definition with that id differs at most in its functions and its inputs."""
        return self.id.partition(".")[0] == other_id.partition(".")[0]


@dataclass(frozen=True, slots=True)
class Change:
    """A difference in one store. Its state cannot follow a change of its form or its wiring.

    detail: the change of the form, or the fact of the wiring that is gone.
    """

    store: str
    kind: Literal["form", "wiring", "code"]
    detail: str = ""


def define(topology: Topology, topic_ids: Mapping[str, str]) -> Definition:
    """The definition of a compiled app. It is empty, and has no id, if the app has no internal topics."""
    own = sorted(topic.name for topic in topology.internal_topics)
    if not own:
        return Definition()
    stores, watched = {}, set(own)
    for sub_topology in topology.sub_topologies:
        facts, code = wiring(sub_topology), code_checksums(sub_topology)
        watched |= topology.topics_before(sub_topology)
        for node in sub_topology.stores:
            subtracts = isinstance(node, FoldNode) and node.folds_rows
            aggregation = node.aggregation if isinstance(node, FoldNode) else None
            stores[node.name] = StoreDefinition(
                state_form(node),
                facts.get(node.name, ()),
                code[node.name],
                subtracts,
                output_topics(node),
                _hash(aggregation.formula) if aggregation else "",
            )
    topics = {topic_checksum(name): topic_ids.get(name, "")[:8] for name in sorted(watched)}
    state = {name: (store.form, store.wiring) for name, store in stores.items()}
    own_ids = {name: topic_ids.get(name, "") for name in own}
    return Definition(stores, topics, f"{_hash(state, own_ids)}.{_hash(stores, topics)}")


def compare(before: Definition, now: Definition) -> Iterator[Change]:
    """The changes in the stores that both have. A new fact in the wiring is not a change."""
    for name, new in now.stores.items():
        if (old := before.stores.get(name)) is None:
            continue
        if change := form_change(old.form, new.form, subtracts=new.subtracts):
            yield Change(name, "form", change)
        yield from (Change(name, "wiring", fact) for fact in old.wiring if fact not in new.wiring)
        if is_other_code(old.code, new.code):
            yield Change(name, "code")


def topic_checksum(topic: str) -> str:
    """Eight characters that stand for a topic's name."""
    return f"{crc32(topic.encode()):08x}"


def _hash(*values: object) -> str:
    return sha256(msgspec.json.encode(values, order="sorted")).hexdigest()[:12]
