"""Records what an app's stored state depends on (its *definition*), to detect incompatible new code.

Workers store it in the app's definition log, and each commit has its id. Rationale and alternatives:
docs/decisions/0010-changing-a-running-app.md.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from hashlib import sha256
from typing import Final, Literal
from zlib import crc32

import msgspec
from msgspec.structs import replace

from flowlog.client.topics import known_id
from flowlog.streams.topology.graph.nodes import StoreNode
from flowlog.streams.topology.graph.type_forms import TypeForm, retyped_fields
from flowlog.streams.topology.graph.wiring import Gathered
from flowlog.streams.topology.topology import SubTopology, Topology

from .checksums import (
    KEY_FIELD,
    code_checksums,
    is_other_code,
    is_other_origin,
    origin_of,
    row_functions,
    time_origins,
    topics_with_keys_of,
)
from .enum_members import Enums, enums_in, enums_of, enums_of_app, moved_members
from .state_forms import form_change, have_same_values, state_form
from .table_code import Checksums, are_comparable, edited_names, table_checksums

MIGRATED_AWAY: Final = "rows were migrated from the type that this code has"


class StoreDefinition(msgspec.Struct, frozen=True, omit_defaults=True):
    """The stored description of what one store's state depends on.

    An empty field is unknown, or does not apply.

    form: see `state_form`.
    wiring: the texts of its facts; see `graph/wiring.py`.
    code, other_codes: see `code_checksums`.
    subtracts: it is a fold that undoes old rows.
    outputs: see `output_topics`; None if they are unknown.
    columns: a hash of how an `fl.agg` makes a row from its state.
    type: of its states or rows.
    events: of an aggregate, with the classes that only upcasts take.
    migrations: by id, the `form` that each of its migrations takes, oldest first.
    retired: the ids of the types that it has been migrated from, also by earlier code.
    row_functions: see `row_functions`.
    times: see `time_origins`; only for a store that depends on time.
    keys: by source whose keys the store has, the `origin_of` that source's `key=`.
    used_code, input_code: see `table_checksums`. They are no part of the definition's id.
    enums, event_enums: those in its rows, and in its events. They are no part of the id either.
    """

    form: str = ""
    wiring: tuple[str, ...] = ()
    code: str = ""
    subtracts: bool = False
    outputs: tuple[str, ...] | None = None
    columns: str = ""
    other_codes: tuple[str, ...] = ()
    type: TypeForm | None = None
    events: TypeForm | None = None
    migrations: dict[str, str] = {}
    retired: tuple[str, ...] = ()
    row_functions: dict[str, str] = {}
    times: dict[str, str] = {}
    keys: dict[str, str] = {}
    used_code: Checksums = {}
    input_code: Checksums = {}
    enums: Enums = {}
    event_enums: Enums = {}

    @property
    def type_id(self) -> str:
        return "" if self.type is None else self.type.id


class Staleness(msgspec.Struct, frozen=True, omit_defaults=True):
    """The reason why a store's rows may differ from those of a fresh run.

    See `control/checks/stale_tables`.

    computed_by, progress: the code that computed the rows, and how far it had come. If that code is
        back before the store has come any further, the store is right again.
    """

    reason: str
    computed_by: StoreDefinition | None = None
    progress: int = 0


class Definition(msgspec.Struct, frozen=True, omit_defaults=True):
    """The stored description of one version of an app's code, on one set of topics.

    stores: by name.
    topics: by `topic_checksum`, the start of each topic's id: the internal topics, and the inputs of the
        tasks that write repartition topics.
    id: "STATE.ALL", a hash of what the stored state must fit and a hash of everything.
    inputs: by topic, the type that the app declares for its values.
    stale: by store. It is no part of the id, and only the log's last entry counts. None if the
        entry does not say.
    enums: see `enums_of_app`. They are no part of the id.
    """

    stores: dict[str, StoreDefinition] = {}
    topics: dict[str, str] = {}
    id: str = ""
    inputs: dict[str, TypeForm] = {}
    stale: dict[str, Staleness] | None = None
    enums: Enums = {}

    def is_same_topic(self, topic: str, topic_id: str) -> bool | None:
        """Whether the topic had this id; None if either id is unknown."""
        known = known_id(self.topics.get(topic_checksum(topic), ""))
        return known == topic_id[:8] if known and topic_id else None

    def fits_state_of(self, other_id: str) -> bool:
        """Whether the definition with that id differs at most in its functions and its inputs."""
        return self.id.partition(".")[0] == other_id.partition(".")[0]


@dataclass(frozen=True, slots=True)
class Change:
    """A difference between two definitions of one store.

    The store's state cannot follow a change of form, wiring or row function.

    detail: the change of the form, the fact of the wiring that is gone, the function's role, the
        topic whose `ts=` or `key=` differs, or a new output topic ("" if it is unknown which one is new).
    """

    store: str
    kind: Literal["form", "wiring", "row function", "time", "key", "code", "output"]
    detail: str = ""


def define(
    topology: Topology, topic_ids: Mapping[str, str], before: Definition | None = None
) -> Definition:
    """The definition of a compiled app. It is empty, and has no id, if the app has no internal topics.

    `before`: what the stored state was made with. The result remembers its fields and types.
    """
    own = sorted(topic.name for topic in topology.internal_topics)
    if not own:
        return Definition()
    stores = {}
    inputs = {}
    watched = set(own)
    keys = {
        connector.name: origin_of(connector.info.keyed_by)
        for connector in topology.connectors
        if connector.kind == "source" and connector.info.keyed_by is not None
    }
    for sub_topology in topology.sub_topologies:
        facts = wiring_of(sub_topology)
        code = code_checksums(sub_topology)
        watched |= topology.topics_before(sub_topology)
        for node in sub_topology.stores:
            store = _define_store(node, facts[node.name], code[node.name], keys)
            old = None if before is None else before.stores.get(node.name)
            stores[node.name] = store if old is None else _remembering(old, store)
            if node.events and store.events is not None:
                inputs[node.events.topic] = TypeForm(store.events.fields)
        for source in sub_topology.sources:
            is_match = sub_topology.pattern is not None and bool(sub_topology.topics)
            if not (source.is_repartition or source.node.owner or is_match):
                inputs[source.topic.name] = TypeForm.of(source.topic.value_serde)
    topics = {topic_checksum(name): topic_ids.get(name, "")[:8] for name in sorted(watched)}
    # The store of a view's failed rows may begin empty, so the state fits with it and without it.
    failed = {
        node.name: topology.changelog_of(node)
        for _, node in topology.stores()
        if node.failing_steps
    }
    state = {
        name: (store.form, store.wiring) for name, store in stores.items() if name not in failed
    }
    own_ids = {name: topic_ids.get(name, "") for name in own if name not in failed.values()}
    definition_id = f"{_hash(state, own_ids)}.{_hash(stores, topics, inputs)}"
    checksums = table_checksums(topology)
    for _, node in topology.stores():
        stores[node.name] = replace(
            stores[node.name],
            used_code=checksums[node.name].used_code,
            input_code=checksums[node.name].input_code,
            enums=enums_of(node.stored_serdes),
            event_enums=enums_in([node.events.data_type()] if node.events else []),
        )
    return Definition(stores, topics, definition_id, inputs, enums=enums_of_app(topology))


def wiring_of(sub_topology: SubTopology) -> dict[str, tuple[str, ...]]:
    """By store, the texts of its facts."""
    delays_ms = {stage.node: stage.delay_ms or 0 for stage in sub_topology.stages}
    texts = {}
    for node in sub_topology.stores:
        facts = [
            *node.wiring_facts(delays_ms[node]),
            *(node.in_view.facts if node.in_view else []),
            *([Gathered()] if sub_topology.exchanges else []),
        ]
        texts[node.name] = tuple(sorted({fact.text for fact in facts}))
    return texts


def _define_store(
    node: StoreNode, facts: tuple[str, ...], codes: list[str], keys: Mapping[str, str]
) -> StoreDefinition:
    form = state_form(node)
    aggregation = node.folding.aggregation if node.folding else None
    has_type = (form or node.is_table) and aggregation is None
    migrations = {
        migration.id: state_form(node, migration.old) for migration in node.migrations if form
    }
    return StoreDefinition(
        form,
        facts,
        codes[0],
        subtracts=node.folding is not None and node.folding.subtracts,
        outputs=output_topics(node),
        columns=_hash(aggregation.formula) if aggregation else "",
        other_codes=tuple(codes[1:]),
        type=TypeForm.of(node.state_serde) if has_type else None,
        events=TypeForm.of_type(node.events.data_type()) if node.events else None,
        migrations=migrations,
        retired=tuple(sorted(migrations)),
        row_functions=row_functions(node),
        times=time_origins(node) if node.time.affects_results else {},
        keys={name: keys[name] for name in sorted(topics_with_keys_of(node) & keys.keys())},
    )


def output_topics(table: StoreNode) -> tuple[str, ...]:
    """The topics that get a table's rows as they are; those of its sinks are among them."""
    has_rows = table.is_table and not table.emits_results
    return tuple(sorted({topic.name for topic in table.sink_topics})) if has_rows else ()


def _remembering(old: StoreDefinition, new: StoreDefinition) -> StoreDefinition:
    """The new definition, with the removed fields and retired types of the old one.

    A migration writes every row, so no removed field is left after it.
    """
    keeps_rows = new.form and not first_migration(old, new)
    return replace(
        new,
        type=new.type and new.type.after(old.type if keeps_rows else None),
        events=new.events and new.events.after(old.events),
        retired=tuple(sorted({*old.retired, *new.retired} - {new.type_id})),
    )


def first_migration(old: StoreDefinition, new: StoreDefinition) -> str:
    """The id of the migration that takes the stored type; "" if there is none."""
    if old.type is None:  # Only the names of its fields are known.
        return next(
            (id_ for id_, form in new.migrations.items() if have_same_values(old.form, form)), ""
        )
    return old.type_id if new.migrations and old.type_id in new.migrations else ""


def state_change(old: StoreDefinition, new: StoreDefinition) -> str:
    """Why the new code cannot use the stored state, even with its migrations; "" if it can."""
    if first := first_migration(old, new):
        return form_change(old.form, new.migrations[first])
    if old.retired and new.type_id in old.retired:
        return MIGRATED_AWAY
    if moved := next(moved_members(old.enums, new.enums), ""):
        return moved
    if new.migrations and list(new.migrations)[-1] not in old.retired:
        is_current = (
            old.type_id == new.type_id if old.type else have_same_values(old.form, new.form)
        )
        if not is_current:
            stored = old.type or old.form.rpartition(" ")[2]
            return f"migrations take other types than the stored one ({stored})"
    change = form_change(old.form, new.form, subtracts=new.subtracts)
    if change or not (old.form and new.form and old.type and new.type):
        return change
    return next(retyped_fields(old.type, new.type, may_narrow=True), "")


def is_narrowed(old: StoreDefinition, new: StoreDefinition) -> bool:
    """Whether only the stored rows can show that they fit the new type."""
    return bool(old.form and old.type and new.type and any(retyped_fields(old.type, new.type)))


def compare(before: Definition, now: Definition) -> Iterator[Change]:
    """The changes in the stores that both have. A new fact in the wiring is not a change."""
    for name, new in now.stores.items():
        if (old := before.stores.get(name)) is None:
            continue
        if change := state_change(old, new):
            yield Change(name, "form", change)
        yield from (Change(name, "wiring", fact) for fact in old.wiring if fact not in new.wiring)
        # Bytecode differs also for a new docstring, or for other line breaks.
        may_be_edited = not has_comparable_code(old, new) or edited_names(
            old.used_code, new.used_code
        )
        for role, checksum in old.row_functions.items():
            is_other = is_other_code(checksum, new.row_functions.get(role, checksum))
            if is_other and (may_be_edited or role == KEY_FIELD):
                yield Change(name, "row function", role)
        for topic, origin in old.times.items():
            if may_be_edited and is_other_origin(origin, new.times.get(topic, origin)):
                yield Change(name, "time", topic)
        for topic, origin in old.keys.items():
            if is_other_origin(origin, new.keys.get(topic, origin)):
                yield Change(name, "key", topic)
        is_other = is_other_code(old.code, new.code)
        if is_other and {old.code, *old.other_codes}.isdisjoint((new.code, *new.other_codes)):
            if may_be_edited:
                yield Change(name, "code")
        elif is_other and old.outputs is None and new.outputs:
            yield Change(name, "output")
        if old.outputs is not None:
            yield from (
                Change(name, "output", topic)
                for topic in new.outputs or ()
                if topic not in old.outputs
            )


def has_comparable_code(old: StoreDefinition, new: StoreDefinition) -> bool:
    """Whether `used_code` shows each edit. A stored definition may have only hashes of bytecode."""
    shared = old.used_code.keys() & new.used_code.keys()
    return bool(shared) and all(
        are_comparable(old.used_code[name], new.used_code[name]) for name in shared
    )


def stores_with_edits(before: Definition, now: Definition) -> dict[str, list[str]]:
    """By store, the names of the edited code that computes it, if there is any.

    Such an edit is no `Change`, because it must never lead to a refusal.
    """
    edits = {}
    for store in before.stores.keys() & now.stores.keys():
        if names := edited_names(before.stores[store].used_code, now.stores[store].used_code):
            edits[store] = names
    return edits


def topic_checksum(topic: str) -> str:
    """Eight characters that stand for a topic's name."""
    return f"{crc32(topic.encode()):08x}"


def _hash(*values: object) -> str:
    return sha256(msgspec.json.encode(values, order="sorted")).hexdigest()[:12]
