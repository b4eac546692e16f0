"""Fetches an app's *inventory*: its committed offsets and internal topics on the cluster.

Start checks and commands compare it with the app's code, or use it to find what to delete.

With the app's code, the inventory is exact. Without it, tables and topics come from the commit
metadata, and other topics are recognized by name.

A table is *stale* if its rows may differ from those that a fresh run of the current code would give.
The *definition log* is a topic that records what the stored state depends on in the app's code.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from functools import cached_property
from pathlib import Path
from typing import Final

from flowlog.client.errors import NOT_ALLOWED, ClientError
from flowlog.client.offsets import Partition
from flowlog.streams.control.logs.app_logs import DefinitionLog
from flowlog.streams.control.logs.reset_lock import read_attempts
from flowlog.streams.control.logs.type_log import published_enums
from flowlog.streams.formats import FORMAT
from flowlog.streams.ports import Admin
from flowlog.streams.stored.positions import (
    NOTHING_READ,
    TaskPosition,
    decode_position,
    last_definition,
)
from flowlog.streams.topology.graph.names import (
    CALLS_SUFFIX,
    CRON_SUFFIX,
    DEFINITION_SUFFIX,
    FAILURES_SUFFIX,
    RESYNC_SUFFIX,
    TYPES_SUFFIX,
    changelog_topic,
    cron_topic,
    definition_topic,
    failure_topic,
    is_outbox_topic,
    reset_topic,
)
from flowlog.streams.topology.identity.definition import (
    Definition,
    compare,
    define,
    stores_with_edits,
)
from flowlog.streams.topology.identity.enum_members import Enums, enums_of_app
from flowlog.streams.topology.topology import Topology

from .left_connectors import find_left_connectors
from .regrouped_rows import unaffected_groups

_KINDS: Final = ("changelog", "repartition")
_OF_EVERY_APP: Final = CALLS_SUFFIX, DEFINITION_SUFFIX, FAILURES_SUFFIX, RESYNC_SUFFIX


@dataclass(frozen=True)
class Inventory:
    """An app's commits and topics.

    positions: what it committed with its offsets, by topic and partition.
    partition_counts: of all topics of the cluster.
    internal_topics: the app's own.
    unused_topics: those that look like the app's and that no step of it uses; needs the code.
    foreign_offsets: the group's offsets that another program has set.
    taken_topics: internal topics of the code that belong to another app, with that app's name.
    topic_ids: of the topics that the code reads or owns.
    fresh: the partitions whose offsets a flowlog command has set; see `NOTHING_READ`.
    definitions: its definition log, oldest first; needs the code.
    unlisted_topics: those that its commits or code name, and that are absent or hidden by ACLs.
    moving_to: the partition count of an unfinished repartitioning; -1 if the lock does not say yet
        which command has taken it.
    left_connectors: see `find_left_connectors`; needs the code.
    unaffected_groups: see `regrouped_rows`; needs the code.
    changelog_ends: by store whose functions have changed or that is stale, the sum of its changelog's
        end offsets; needs the code.
    enums: those of the last worker to start; needs the code.
    log_format: that of its definition log, or 0 if it has none; needs the code.
    """

    app: str
    positions: Mapping[tuple[str, int], TaskPosition]
    partition_counts: Mapping[str, int]
    internal_topics: tuple[str, ...]
    unused_topics: tuple[str, ...]
    foreign_offsets: Mapping[Partition, int] = field(default_factory=dict)
    taken_topics: Mapping[str, str] = field(default_factory=dict)
    topic_ids: Mapping[str, str] = field(default_factory=dict)
    fresh: frozenset[Partition] = frozenset()
    definitions: tuple[Definition, ...] = ()
    unlisted_topics: frozenset[str] = frozenset()
    moving_to: int = 0
    left_connectors: Mapping[str, str] = field(default_factory=dict)
    unaffected_groups: frozenset[str] = frozenset()
    changelog_ends: Mapping[str, int] = field(default_factory=dict)
    enums: Enums = field(default_factory=dict)
    log_format: int = 0

    @property
    def awaits_migration(self) -> bool:
        """Whether no worker has migrated the app's commits yet; see `startup/migrating`."""
        formats = (position.format for position in self.positions.values())
        return max(formats, default=FORMAT) < FORMAT

    @property
    def has_partial_commits(self) -> bool:
        """Whether its commits may lack tables and the definition until then; see `migrate_commit`."""
        return self.awaits_migration and not all(at.format for at in self.positions.values())

    @property
    def is_resetting(self) -> bool:
        """Whether a reset has begun and not ended."""
        return reset_topic(self.app) in self.partition_counts

    @property
    def producers(self) -> tuple[str, ...]:
        """The transactional ids of the workers that did not release their tasks."""
        return tuple(sorted({position.producer for position in self.positions.values()} - {""}))

    @property
    def tables(self) -> set[str]:
        """The tables that the commits name."""
        return {name for position in self.positions.values() for name in position.stores}

    @property
    def cron_topics(self) -> set[str]:
        """The empty topics of the crons that the commits name."""
        return {
            topic
            for (topic, _), position in self.positions.items()
            if topic.endswith(CRON_SUFFIX)
            and position.offset <= 0
            and any(topic == cron_topic(self.app, name) for name in position.stores)
        }

    @property
    def sorted_topics(self) -> frozenset[str]:
        """The repartition topics that were read in timestamp order."""
        return frozenset(topic for position in self.positions.values() for topic in position.done)

    @property
    def abandoned_topics(self) -> list[str]:
        """The unused topics that its commits or definitions name, so that they are surely the app's."""
        named = _named(self.app, self.positions.values())
        named |= {topic for topic, _ in self.positions if kind_of(self.app, topic) == "repartition"}
        named |= {
            changelog_topic(self.app, store)
            for definition in self.definitions
            for store in definition.stores
        }
        return sorted(named.intersection(self.unused_topics))

    @property
    def named_topics(self) -> set[str]:
        """Its existing topics, as far as its commits show that they are its own."""
        named = _named(self.app, self.positions.values()) | self.cron_topics
        named |= {self.app + suffix for suffix in _OF_EVERY_APP}
        return named & self.partition_counts.keys()

    @property
    def definition(self) -> Definition:
        """What the stored state was made with, as far as that is known."""
        return self._last_definition[0]

    @property
    def last_logged(self) -> Definition:
        """The definition of the last worker to start, which need not have committed."""
        return self.definitions[-1] if self.definitions else Definition()

    @property
    def lost_definitions(self) -> Mapping[str, str]:
        """By store, the id in its last commit, where the definition log lacks that id."""
        return self._last_definition[1]

    @cached_property
    def _last_definition(self) -> tuple[Definition, Mapping[str, str]]:
        if self.positions or not self.definitions:
            by_id = {definition.id: definition for definition in self.definitions}
            return last_definition(self.positions.values(), by_id.get)
        last = self.definitions[-1]  # The commits have expired, or were overwritten.
        stores = {}
        for name, store in last.stores.items():
            topic = changelog_topic(self.app, name)
            if last.is_same_topic(topic, self.topic_ids.get(topic, "")):
                stores[name] = store
        return Definition(stores), {}

    def is_same_topic(self, topic: str) -> bool | None:
        """Whether the topic has the id that the last commit naming it has; None if that is unknown."""
        return self.definition.is_same_topic(topic, self.topic_ids.get(topic, ""))

    def topics_of_commits(self, sources: Collection[str]) -> Iterator[str]:
        """The internal topics that are named by the commits of the tasks that read these topics.

        The tasks behind their outboxes count too, because new code may move those steps back.
        """
        own = (position for part, position in self.positions.items() if part[0] in sources)
        sources = {
            *sources,
            *(name for commit in own for name in commit.sent if is_outbox_topic(name)),
        }
        positions = [self.positions[part] for part in self.positions if part[0] in sources]
        return iter(sorted(_named(self.app, positions)))


@dataclass(frozen=True, slots=True)
class Commits:
    """The commits of an app's consumer group, divided into three kinds.

    positions: of the app's tasks, by topic and partition.
    fresh: partitions with `NOTHING_READ`.
    foreign: the other offsets: another program has set them.
    """

    positions: dict[tuple[str, int], TaskPosition] = field(default_factory=dict)
    fresh: set[Partition] = field(default_factory=set)
    foreign: dict[Partition, int] = field(default_factory=dict)


def read_commits(admin: Admin, group: str) -> Commits:
    """Fetch a group's commits from the cluster.

    Raises:
        ClientError: the cluster does not respond.
    """
    commits = Commits()
    for entry in admin.commits(group):
        part = Partition(entry.topic, entry.partition)
        position = decode_position(entry.metadata, entry.offset)
        if position is not None:
            commits.positions[entry.topic, entry.partition] = position
        elif entry.metadata == NOTHING_READ:
            commits.fresh.add(part)
        else:
            commits.foreign[part] = entry.offset
    return commits


def take_inventory(admin: Admin, app: str, topology: Topology | None = None) -> Inventory:
    """Fetch the app's inventory from the cluster.

    Raises:
        ClientError: the cluster does not respond.
    """
    commits = read_commits(admin, app)
    positions = commits.positions
    counts = admin.partition_counts()
    named = _named(app, positions.values())
    similar = {
        name
        for name in counts
        if kind_of(app, name) and not name.endswith((*_OF_EVERY_APP, TYPES_SUFFIX))
    } - named
    candidates = named | similar
    used = candidates if topology is None else {topic.name for topic in topology.internal_topics}
    owners = _other_owners(admin, app, similar | (named - used))
    owners |= _hidden_owners(admin, app, similar if topology is None else similar - used, counts)
    own = used - owners.keys()
    unused = candidates - used - owners.keys()
    watched = set() if topology is None else own | set(topology.source_topics())
    described = admin.describe_topics(watched & counts.keys())
    log = DefinitionLog(admin, app)
    if topology is not None and reset_topic(app) not in counts:
        log.read()
    inventory = Inventory(
        app,
        positions,
        counts,
        tuple(sorted({*own, *(app + suffix for suffix in _OF_EVERY_APP)} & counts.keys())),
        tuple(sorted(unused & counts.keys())),
        commits.foreign,
        {} if topology is None else {name: owners[name] for name in used & owners.keys()},
        {name: identity.topic_id for name, identity in described.items()},
        frozenset(commits.fresh),
        log.definitions,
        frozenset({*named, *watched, definition_topic(app)} - counts.keys()),
        _moving_to(admin, app) if reset_topic(app) in counts else 0,
        {} if topology is None else find_left_connectors(admin, topology, counts),
        log_format=log.format,
    )
    if topology is not None and enums_of_app(topology):
        enums = (
            inventory.last_logged.enums if inventory.definitions else published_enums(admin, app)
        )
        inventory = replace(inventory, enums=enums)
    if topology is None or topology.app != app:
        return inventory
    unaffected = unaffected_groups(admin, topology, inventory.definition)
    ends = _changelog_ends(admin, topology, inventory)
    return replace(inventory, unaffected_groups=unaffected, changelog_ends=ends)


def _changelog_ends(admin: Admin, topology: Topology, inventory: Inventory) -> dict[str, int]:
    before = inventory.definition
    now = define(topology, {}) if before.stores else before
    names = {change.store for change in compare(before, now)}
    names.update(stores_with_edits(before, now))
    names.update(inventory.last_logged.stale or ())
    topics = {changelog_topic(inventory.app, name): name for name in names}
    ends = Counter[str]()
    if existing := topics.keys() & inventory.partition_counts.keys():
        for part, end in admin.end_offsets(admin.partitions(existing)).items():
            ends[topics[part.topic]] += end
    return ends


def version_inventory(admin: Admin, app: str) -> Inventory:
    """Fetch a version's inventory without its code. Raises NOT_ALLOWED if ACLs hide a part of it."""
    inventory = take_inventory(admin, app)
    admin.refuse_hidden({*inventory.unlisted_topics, reset_topic(app), failure_topic(app)})
    return inventory


def _moving_to(admin: Admin, app: str) -> int:
    attempts = read_attempts(admin, app)
    if not attempts:
        return -1
    move = attempts[-1].move
    return move.placement.partitions if move else 0


def kind_of(app: str, topic: str) -> str | None:
    """The kind of a topic that is named like the app's own: "changelog", "repartition" or None."""
    if not topic.startswith(f"{app}-"):
        return None
    return next((kind for kind in _KINDS if topic.endswith(f"-{kind}")), None)


def _named(app: str, positions: Collection[TaskPosition]) -> set[str]:
    """The internal topics named in commits."""
    changelogs = {changelog_topic(app, name) for position in positions for name in position.stores}
    return changelogs | {topic for position in positions for topic in position.sent}


def _other_owners(admin: Admin, app: str, topics: Collection[str]) -> dict[str, str]:
    """The given topics that another app uses, with its name: shop and shop-eu may collide."""
    if not topics:
        return {}
    owners: dict[str, str] = {}
    for name in admin.group_names():
        if name != app and any(topic.startswith(f"{name}-") for topic in topics):
            named = _named(name, admin.positions(name).values())
            owners |= dict.fromkeys(named.intersection(topics), name)
    return owners


def _hidden_owners(
    admin: Admin, app: str, topics: Collection[str], listed: Collection[str]
) -> dict[str, str]:
    """Like `_other_owners`, for apps whose groups the ACLs hide: their definition logs show them."""
    owners: dict[str, str] = {}
    for name in (topic.removesuffix(DEFINITION_SUFFIX) for topic in listed):
        if not name.startswith(f"{app}-") or definition_topic(name) not in listed:
            continue
        if theirs := [topic for topic in topics if kind_of(name, topic)]:
            try:
                admin.positions(name)
            except ClientError as error:
                if error.code != NOT_ALLOWED:
                    raise
                owners |= dict.fromkeys(theirs, name)
    return owners


def state_folders(state_dir: Path | None, app: str) -> tuple[Path, ...]:
    """Where workers of this machine keep an app's tables."""
    folders = (state_dir / app, *state_dir.glob(f"worker-*/{app}")) if state_dir else ()
    return tuple(path for path in folders if path.is_dir())


def filled_topics(admin: Admin, topics: Iterable[str]) -> set[str]:
    """The given topics that exist and are not empty."""
    ranges = admin.offset_ranges(admin.partitions(topics))
    return {part.topic for part, offsets in ranges.items() if offsets.record_count > 0}
