"""Checksums of the code that computes each store, by which the plan and the workers find edits.

Only code counts, and no value that it has read from a file or the environment. The checksums are a
stored format: they are in the app's `Definition`.
"""

from __future__ import annotations

import logging
import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from functools import cached_property
from typing import Final, NamedTuple
from weakref import WeakKeyDictionary

from flowlog.streams.topology.analysis.upstream import Upstream, looked_up_by, topics_read_by
from flowlog.streams.topology.graph.nodes import Node, StoreNode
from flowlog.streams.topology.graph.resources import DeclaredResource, find_resource
from flowlog.streams.topology.graph.time_readers import ts_as_written
from flowlog.streams.topology.graph.walks import reachable
from flowlog.streams.topology.topology import Topology, all_steps
from flowlog.streams.windows.kinds import CustomWindow

from .checksums import topics_with_keys_of, unit_suffix
from .used_code.own_code import OwnCode
from .used_code.search import CodeSearch
from .used_code.texts import checksum_of

log: Final = logging.getLogger("flowlog.streams.start")

Checksums = dict[str, str]
"""By the name of a function, a method or a constant, the checksums of its texts, with spaces between."""

STEPS: Final = ""
"""The name of the checksum of the steps' own functions, in their order."""
ALL_ELSE: Final = "*"
"""The name of the one checksum that replaces the others if they are too many."""
CHECKSUMS_BYTES_MAX: Final = 300_000
"""For all stores together. The definition must fit into one record, with those of its stale tables."""
_TIMES: Final = "timestamp", "timestamps", "_timestamp"
"""The names by which functions and views read the time of a record."""
_DURATIONS: Final = "grace", "ttl", "within", "history"
"""The options that change a table's rows, although its stored state fits any value."""


class TableChecksums(NamedTuple):
    """The checksums of one store.

    used_code: of the code that computes it, back to the previous stores.
    input_code: of the code that writes the topics which it reads. A rebuild does not run that again.
    """

    used_code: Checksums
    input_code: Checksums


_searched: Final = WeakKeyDictionary[Node, tuple[object, TableChecksums]]()
"""A store's code is searched once, before it has run and filled its caches."""


def table_checksums(topology: Topology) -> dict[str, TableChecksums]:
    """The checksums of an app, by store."""
    search = _TableSearch(topology)
    found = {store.name: search.checksums_of(store) for _, store in topology.stores()}
    if len(repr(found)) > CHECKSUMS_BYTES_MAX:
        return {name: TableChecksums(*map(_joined, both)) for name, both in found.items()}
    return found


def edited_names(old: Checksums, new: Checksums) -> list[str]:
    """The names of the code that was edited.

    Code that only one side has is no edit by itself: it is a new field, or its caller has changed.
    """
    if old and new and ALL_ELSE in {*old, *new}:
        old = _joined(old)
        new = _joined(new)
    renamed = defaultdict[str, list[str]](list)
    for name, checksums in new.items():
        if (member := _member_of_other_class(name, old)) is not None:
            renamed[member].append(checksums)
    edited = []
    for name, checksums in old.items():
        now = new.get(name) or " ".join(renamed.get(_member_of_other_class(name, new) or "", ()))
        if are_comparable(checksums, now) and not {*checksums.split()} <= {*now.split()}:
            edited.append(name)
    return edited


def are_comparable(old: str, new: str) -> bool:
    """Whether both are known, and are of source code or of the bytecode of the same Python."""
    old_kinds, new_kinds = (
        {checksum.rpartition(":")[0] for checksum in checksums.split()} for checksums in (old, new)
    )
    return bool(old_kinds) and old_kinds == new_kinds


def _member_of_other_class(name: str, checksums: Checksums) -> str | None:
    """The name without its class, if these checksums lack that class. It may have been renamed."""
    class_name, _, member = name.partition(".")
    is_member = class_name.isidentifier() and member.isidentifier()
    return member if is_member and class_name not in checksums else None


def _joined(checksums: Checksums) -> Checksums:
    """The checksums with one in place of all but that of the steps."""
    if not checksums or ALL_ELSE in checksums:
        return checksums
    others = {name: checksum for name, checksum in checksums.items() if name != STEPS}
    python = max(checksum.rpartition(":")[0] for checksum in " ".join(checksums.values()).split())
    joined = f"{python}{':' * bool(python)}{checksum_of(repr(others))}"
    return {STEPS: checksums.get(STEPS, ""), ALL_ELSE: joined}


class _TableSearch:
    """The searches for the stores of one app."""

    def __init__(self, topology: Topology) -> None:
        self._topology = topology

    @cached_property
    def _own(self) -> OwnCode:
        return OwnCode(all_steps(self._topology))

    @cached_property
    def _upstream(self) -> Upstream:
        return Upstream(self._topology)

    def checksums_of(self, store: StoreNode) -> TableChecksums:
        steps = _steps_of(store)
        declared = [(step.name, *step.code.others, *step.code.commands) for step in steps]
        if store not in _searched or _searched[store][0] != declared:
            try:
                found = TableChecksums(self._search(steps), self._search_writers(steps))
            except Exception as error:  # The user's objects may raise anything.
                message = "%s: edits of the methods and constants of %s cannot be found: %r"
                log.warning(message, self._topology.app, store.name, error)
                found = TableChecksums({}, {})
            _searched[store] = declared, found
        return _searched[store][1]

    def _search(self, steps: list[Node]) -> Checksums:
        """Search these steps, the tables that their functions query, and the `ts=` of their input."""
        search = self._begin(steps)
        search.texts[STEPS].add(repr([text for step in steps if (text := self._add(step, search))]))
        search.add_options(_DURATIONS)
        search.finish()
        followed = set(steps)
        while queried := _all_before(search.steps - followed) - followed:
            for step in queried:
                search.texts[step.public_name].add(self._add(step, search))
            search.finish()
            followed |= queried
        if any(step.time.refuses_ahead for step in steps) or search.has_named(*_TIMES):
            for topic in filter(None, (step.read_topic for step in _all_before(steps))):
                ts = topic.timestamp_of and ts_as_written(topic.timestamp_of)
                text = ts if isinstance(ts, str) else search.add_given(ts)
                search.texts[f"the ts= of {topic.name}"].add(text + unit_suffix(topic.timestamp_of))
            search.finish()
        return _checksums(search.texts)

    def _search_writers(self, steps: list[Node]) -> Checksums:
        """Search the commands, sources and steps that write the topics which these steps read."""
        looked_up = [table for step in steps for table in looked_up_by(step)]
        topics = topics_read_by([*steps, *looked_up])
        writers = [writer for topic in topics for writer in self._upstream.writers.get(topic, ())]
        earlier = self._upstream.of(writers) - set(steps)
        sources = [
            source
            for source in self._topology.connectors
            if source.kind == "source" and source.name in topics | topics_read_by(earlier)
        ]
        search = self._begin([*steps, *earlier])
        for step in earlier:
            if text := self._add(step, search):
                search.texts[step.public_name].add(text)
        for step in {*steps, *earlier}:
            for name, command in step.code.commands.items():
                search.texts[name].add(search.add_given(command))
        for source in sources:
            key_of = source.info.keyed_by
            text = search.add_given(source.source, left_out=key_of)
            search.texts[f"source {source.name}"].add(text)
            if source.name in topics_with_keys_of(steps[0]):
                search.texts[f"the key= of source {source.name}"].add(search.add_given(key_of))
            search.add_member_names(["read"])  # The method of a `Source` that gives its records.
        search.finish()
        return _checksums(search.texts)

    def _begin(self, steps: Iterable[Node]) -> CodeSearch:
        return CodeSearch(self._own, (line for step in steps for line in step.declared_at))

    def _add(self, step: Node, search: CodeSearch) -> str:
        """Add all that a step calls to a search, and return the text of its main functions."""
        code = step.code
        search.add(step.store and step.store.state_serde)
        for giver in step, *step.parents, *looked_up_by(step):
            search.add((giver.key_serde, giver.value_serde))
            for record_type in giver.code.types:
                search.add_record_type(record_type)
        for resource in self._resources_of(step):
            search.texts[f"resource {resource.name}"].add(search.add_given(resource.function))
            search.add(resource.type)
        if step.in_view is not None:
            search.add_member_names(re.findall(r"\w+", step.in_view.plan))
            return search.add_given(step.in_view.functions)
        if isinstance(step.window, CustomWindow):
            search.texts["its window="].add(search.add_given(step.window.bounds))
        for role, function in code.others.items():
            search.texts[role].add(search.add_given(function))
        is_generated = step.folding is not None and step.folding.aggregation is not None
        given = [code.key_of, *code.options, *(() if is_generated else (code.function, code.undo))]
        return ",".join(filter(None, [*map(search.add_given, given), *code.chosen]))

    def _resources_of(self, step: Node) -> Iterator[DeclaredResource]:
        resources = {resource.name: resource for resource in self._topology.resources}
        left = [
            find_resource(self._topology.resources, parameter, step.name)
            for function in step.functions
            for parameter in function.resources
        ]
        while left:
            yield (resource := left.pop())
            left += (resources[name] for name in resource.needs)


def _steps_of(store: Node) -> list[Node]:
    """A store, and the steps back to the previous stores."""
    steps = [store]
    for step in steps:
        steps += (parent for parent in step.parents if not (parent.has_store or parent in steps))
    return steps


def _all_before(steps: Iterable[Node]) -> set[Node]:
    return reachable(steps, lambda step: step.parents)


def _checksums(texts: Mapping[str, Collection[str]]) -> Checksums:
    return {name: " ".join(sorted(set(map(checksum_of, texts[name])))) for name in sorted(texts)}
