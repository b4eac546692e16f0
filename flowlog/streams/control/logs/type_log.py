"""The control log in which an app publishes the types of its topics, for SQL, exports and the console.

Workers never depend on it, so a failure to write it is a warning.

A *control log* is a topic of one partition through which workers and commands agree.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from math import inf
from typing import Any, Final

import msgspec

from flowlog.client.errors import NOT_ALLOWED, ClientError
from flowlog.schema.model import DataType, DescribedSource, union_of
from flowlog.streams.control.creating import wait_for_ids
from flowlog.streams.ports import Admin
from flowlog.streams.serdes.published import UNDECLARED, PartType
from flowlog.streams.topology.graph.connectors import DeclaredSource
from flowlog.streams.topology.graph.names import LOADED_TYPES_TOPIC, types_topic
from flowlog.streams.topology.identity.enum_members import Enums, enums_of_app
from flowlog.streams.topology.topology import Topology, step_names

from .control_log import ControlLog

log: Final = logging.getLogger("flowlog.streams.start")

ASK_AGAIN_S: Final = 60.0


class TypeEntry(msgspec.Struct, frozen=True, omit_defaults=True):
    """The published types of one topic.

    It replaces the earlier entry with its `topic` and `is_from_source`. This is a stored format.

    key, value: see `PartType`. An entry without them withdraws the earlier one.
    is_table: the app has a table of the topic's name, so the topic has each version of its rows.
    enums: only in the entry without a topic. An app without internal topics has no definition for them.
    steps: also only in that entry; see `step_names`. An entry may lack them.
    """

    topic: str
    is_from_source: bool = False
    topic_id: str = ""
    key: Any = None
    value: Any = None
    is_table: bool = False
    enums: Enums = {}
    steps: tuple[str, ...] | None = None


class TypeLog(ControlLog[TypeEntry]):
    """The control log that has the latest `TypeEntry` of each topic."""

    def __init__(self, admin: Admin, topic: str) -> None:
        super().__init__(admin, topic, TypeEntry)
        self.current: dict[tuple[str, bool], TypeEntry] = {}
        self.enums: Enums = {}
        self.steps: tuple[str, ...] | None = None

    def take(self, offset: int, entry: TypeEntry) -> None:
        if not entry.topic:
            self.enums = entry.enums
            self.steps = entry.steps
        self.current[entry.topic, entry.is_from_source] = entry
        if entry.value is None:
            del self.current[entry.topic, entry.is_from_source]

    def forget(self) -> None:
        self.current = {}
        self.enums = {}
        self.steps = None

    def publish(self, entries: Iterable[TypeEntry]) -> None:
        """Append the entries that the log lacked when it was last read."""
        if new := [
            entry
            for entry in entries
            if entry != self.current.get((entry.topic, entry.is_from_source))
        ]:
            self.append(*new)

    def add_source_type(self, topic: str, rows: PartType) -> None:
        """Publish the type of a source's rows.

        The topic still has the rows of earlier files, so their types stay as alternatives.
        """
        topic_id = wait_for_ids(self._admin, [topic])[topic]
        if (old := self.read().current.get((topic, True))) and old.topic_id == topic_id:
            rows = replace(rows, type=union_of([PartType.from_json(old.value).type, rows.type]))
        self.publish([TypeEntry(topic, True, topic_id, UNDECLARED.to_json(), rows.to_json())])


def publish_types(admin: Admin, topology: Topology) -> None:
    """Publish what the app declares, and withdraw what it no longer does."""
    matched = [
        source.topic
        for sub in topology.sub_topologies
        if sub.pattern and sub.topics
        for source in sub.sources
    ]
    with _as_warning(topology.app):
        ids = wait_for_ids(admin, [topic.name for topic in topology.external_topics])
        ids |= {
            match.topic: match.topic_id for match in topology.matches if match
        }  # These may be gone.
        own = TypeLog(admin, types_topic(topology.app)).read()
        tables = {node.name for _, node in topology.tables()}
        own.publish(
            TypeEntry(
                topic.name,
                topic_id=ids[topic.name],
                key=PartType.of(topic.key_serde or topic.written_key_serde).to_json(),
                value=PartType.of(topic.value_serde).to_json(),
                is_table=topic.name in tables,
            )
            for topic in (*topology.external_topics, *matched)
        )
        kept = {(name, False) for name in ids}
        kept |= {
            (connector.name, True)
            for connector in topology.connectors
            if connector.kind == "source"
        }
        if gone := sorted(own.current.keys() - kept):
            own.append(*(TypeEntry(*entry_key) for entry_key in gone))
        enums = own.enums if topology.internal_topics else enums_of_app(topology)
        if (enums, steps := step_names(topology)) != (own.enums, own.steps):
            own.append(TypeEntry("", enums=enums, steps=steps))


def published_enums(admin: Admin, app: str) -> Enums:
    """The enums of the app's last code without internal topics; none if the log may not be read."""
    return _read_if_allowed(admin, app).enums


def published_steps(admin: Admin, app: str) -> tuple[str, ...] | None:
    """The names of the steps of the app's last code; None if they are unknown."""
    return _read_if_allowed(admin, app).steps


def _read_if_allowed(admin: Admin, app: str) -> TypeLog:
    own = TypeLog(admin, types_topic(app))
    try:
        own.read()
    except ClientError as error:
        if error.code != NOT_ALLOWED:
            raise
    return own


def publish_loaded_type(admin: Admin, topic: str, rows: DataType) -> None:
    """Publish the type of a file that `flowlog produce` loads.

    Raises as `ControlLog` and `PartType.from_json` do.
    """
    TypeLog(admin, LOADED_TYPES_TOPIC).add_source_type(topic, PartType("json", rows))


class SourceTypePublisher:
    """The publisher of the schema of a source's files or table.

    It publishes that if it says more than the source's value class.
    """

    def __init__(self, admin: Admin, source: DeclaredSource) -> None:
        self._admin = admin
        self._source = source
        self._has_asked = False
        self._next_s = -inf

    def maybe_publish(self, *, has_records: bool) -> None:
        """Publish the source's type, if it states one.

        The source is asked at the first chunk, and again when there are records, since files may
        come later.
        """
        source = self._source
        now_s = self._admin.clock.monotonic_s()
        if now_s < self._next_s or (self._has_asked and not has_records):
            return
        self._has_asked = True
        self._next_s = now_s + (ASK_AGAIN_S if has_records else 0)
        if isinstance(source.source, DescribedSource):
            with _as_warning(f"the source {source.name}"):
                declared = PartType.of(source.topic.value_serde)
                if (stated := replace(declared, type=source.source.data_type())) != declared:
                    own = TypeLog(self._admin, types_topic(source.app))
                    own.add_source_type(source.name, stated)
                    self._next_s = inf


@contextmanager
def _as_warning(owner: str) -> Iterator[None]:
    try:
        yield
    except Exception as error:  # A class or a source may raise anything.
        log.warning(
            "the types of %s are not published, so SQL and exports may infer them: %s", owner, error
        )
