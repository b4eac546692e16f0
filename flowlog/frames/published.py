"""SQL and dataframes: looks up the key and value types that apps declare for a topic or a table.

Each app publishes them in an internal topic, its *type log*, so a reader does not need its code.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import cached_property
from itertools import chain
from typing import Any, Final

from flowlog.client.cluster import Cluster
from flowlog.client.errors import NOT_ALLOWED
from flowlog.client.offsets import Partition, end_offsets
from flowlog.client.topics import describe_topics, ids_differ
from flowlog.errors import FlowlogError
from flowlog.schema.declarations import combined, for_columns
from flowlog.schema.model import DataField
from flowlog.streams.serdes.published import UNDECLARED, PartType
from flowlog.streams.topology.graph.names import LOADED_TYPES_TOPIC, TYPES_SUFFIX

from .caveats import Caveat
from .known import KnownTopics

_THREADS: Final = 8
_OPAQUE: Final = ("", "other", "serde")
"""Only the app's code can decode these formats."""


@dataclass(slots=True)
class SourceTypes:
    """The declared types of the keys and values of a topic or a table.

    The types are results of `for_columns`. `warnings` say which declarations could not be used.
    """

    key: PartType = UNDECLARED
    value: PartType = UNDECLARED
    caveats: list[Caveat] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)


class PublishedTypes:
    """The types that apps have published, read from all their type logs once, on first use."""

    def __init__(self, cluster: Cluster, known: KnownTopics | None = None) -> None:
        self._cluster = cluster
        self._known = known

    def of_topic(self, topic: str) -> SourceTypes:
        """The types that apps have published for a topic.

        Raises ClientError if the cluster does not respond. A log that cannot be read is a warning.
        """
        found = SourceTypes()
        declared = []
        unread = {}
        for name, entries in self._logs.items():
            if isinstance(entries, FlowlogError):
                unread[name] = entries
                continue
            app = (
                "flowlog produce" if name == LOADED_TYPES_TOPIC else name.removesuffix(TYPES_SUFFIX)
            )
            for entry in (published for published in entries if published.topic == topic):
                try:
                    if not self._is_recreated(topic, entry.topic_id):
                        declared.append((app, *map(PartType.from_json, (entry.key, entry.value))))
                    elif not entry.is_from_source:  # A file's rows went with the old topic.
                        raise ValueError("the topic was deleted and created again since")
                except (ValueError, FlowlogError) as error:
                    found.warnings.append(
                        f"the types that {app} published for {topic} are not used: {error}"
                    )
        if declared:
            apps, keys, values = zip(*declared, strict=True)
            found.key = _agreed(apps, keys, "_key", found.caveats)
            found.value = _agreed(apps, values, None, found.caveats)
        elif not unread and self._may_be_hidden:
            found.warnings.append(
                f"the types of {topic} are inferred; if an app declares them, you need Read on"
                f" that app's topic whose name ends in {TYPES_SUFFIX}"
            )
        if problems := [
            str(outcome)
            for outcome in unread.values()
            if not declared or outcome.code != NOT_ALLOWED
        ]:
            found.warnings.append(
                f"types that an app declares for {topic} may be missing: {'; '.join(problems[:3])}"
            )
        return found

    def apps_with_table(self, topic: str) -> list[str]:
        """The apps that have a table of the same name as a topic."""
        return [
            name.removesuffix(TYPES_SUFFIX)
            for name, entries in self._logs.items()
            if not isinstance(entries, FlowlogError)
            and any(entry.topic == topic and entry.is_table for entry in entries)
        ]

    def json_fields(self, topic: str) -> dict[str, DataField]:
        """The fields of the classes as which apps read a topic's JSON, by their stored names.

        "*" stands for all fields of a `dict[str, str]`. It leaves out the fields on whose kind apps
        differ, and the logs that cannot be read.
        """
        found: dict[str, set[DataField]] = {}
        logs = [entries for entries in self._logs.values() if not isinstance(entries, FlowlogError)]
        for entry in chain.from_iterable(logs):
            if entry.topic == topic and not entry.is_from_source:
                with suppress(ValueError, FlowlogError):
                    value = PartType.from_json(entry.value)
                    if value.format == "json" and not self._is_recreated(topic, entry.topic_id):
                        fields = value.type.fields
                        items = value.type.items
                        if value.type.kind == "map" and items[1].kind == "text":
                            fields = (DataField("*", items[1]),)
                        for member in fields:
                            found.setdefault(member.stored_name, set()).add(member)
        return {  # What the strictest of them takes for an empty cell, all take.
            name: min(same, key=lambda member: (member.type.is_optional, not member.is_required))
            for name, same in found.items()
            if len({member.type.kind for member in same}) == 1
        }

    def _is_recreated(self, topic: str, topic_id: str) -> bool:
        found = describe_topics(self._cluster, [topic]).values()
        return any(ids_differ(now.topic_id, topic_id) for now in found)

    @cached_property
    def _logs(self) -> dict[str, Any]:
        """The entries of each log, or its error."""
        names = sorted(
            topic for topic in self._cluster.topic_names() if topic.endswith(TYPES_SUFFIX)
        )
        if not names:
            return {}
        if self._known is None:
            return self._read_logs(names)
        try:
            ids = [identity.topic_id for identity in describe_topics(self._cluster, names).values()]
            ends = end_offsets(self._cluster, [Partition(name, 0) for name in names])
        except FlowlogError:
            return self._read_logs(names)
        logs = self._known.recent(key := (*ids, *ends.items()), lambda: self._read_logs(names))
        if any(isinstance(outcome, FlowlogError) for outcome in logs.values()):
            self._known.forget(key)
        return logs

    def _read_logs(self, names: Sequence[str]) -> dict[str, Any]:
        from flowlog.streams.control.logs.type_log import TypeLog
        from flowlog.streams.transports.direct.transport import admin_of

        def read(name: str) -> Any:
            try:
                return list(TypeLog(admin_of(self._cluster), name).read().current.values())
            except FlowlogError as error:
                return error

        pool = ThreadPoolExecutor(_THREADS, "flowlog-types")
        try:
            return dict(zip(names, pool.map(read, names), strict=True))
        finally:
            pool.shutdown(wait=False, cancel_futures=True)

    @cached_property
    def _may_be_hidden(self) -> bool:
        """ACLs filter the list of topics, unless the user may describe every name."""
        try:
            self._cluster.refuse_hidden([f"APP{TYPES_SUFFIX}"])
        except FlowlogError as error:
            if error.code != NOT_ALLOWED:
                raise
            return True
        return False


def _agreed(
    apps: Sequence[str], parts: Sequence[PartType], column: str | None, caveats: list[Caveat]
) -> PartType:
    """One type for what several apps declare about a key or a value.

    An app that reads plain bytes or text says nothing against another's type.
    """
    for vague in ("bytes", "str"), ("bytes",), ():
        if declared := [
            pair
            for pair in zip(apps, parts, strict=True)
            if pair[1].format not in (*_OPAQUE, *vague)
        ]:
            break
    else:
        return UNDECLARED
    described, paths = combined([for_columns(part.type) for _, part in declared])
    formats = {part.format for _, part in declared}
    if column and len(formats) > 1:
        paths = [()]
    if len(names := dict.fromkeys(app for app, _ in declared)) > 1:
        problem = f"is declared in different ways by {' and '.join(names)}"
        caveats += [
            Caveat((column, *path) if column else path or ("value",), problem) for path in paths
        ]
    if column and len(formats) > 1:
        return UNDECLARED
    if "debezium" in formats:  # Its type is that of the rows, and the others' that of the events.
        declared = [pair for pair in declared if pair[1].format == "debezium"]
        described = combined([for_columns(part.type) for _, part in declared])[0]
    return replace(declared[0][1], type=described)


def table_types(listed: Mapping[str, Any]) -> SourceTypes:
    """From a table's entry in a worker's list. The worker sends keys as text, and values as JSON."""
    try:
        key, value = (PartType.from_json(listed[f"{part}_type"]) for part in ("key", "value"))
    except KeyError, ValueError, FlowlogError:
        return SourceTypes(
            warnings=["the worker runs a newer release, so the table's types are inferred"]
        )
    found = SourceTypes()
    if key.format in ("json", "text", "int", "float", "int32", "int64", "float64"):
        described = for_columns(key.type)
        found.key = PartType("json" if described.items or described.fields else "text", described)
    if value.format != "bytes":
        found.value = PartType("json", for_columns(value.type))
    return found
