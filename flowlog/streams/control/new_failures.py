"""Finds the records that fail in a new version of an app, and did not fail in the live one."""

from __future__ import annotations

import logging
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from flowlog.base.logs import shortened
from flowlog.client.bounded import read_records
from flowlog.client.errors import ClientError, is_transient
from flowlog.client.offsets import OffsetRange, Partition
from flowlog.client.records import ReceivedRecord
from flowlog.streams.dead_letters import PREFIX, Letter
from flowlog.streams.errors import StateError
from flowlog.streams.ports import Admin
from flowlog.streams.stored.failures import record_of
from flowlog.streams.stored.versions import Versions
from flowlog.streams.topology.compile import all_steps
from flowlog.streams.topology.names import application_id, failure_topic, name_and_version
from flowlog.streams.topology.nodes import Node
from flowlog.streams.topology.topology import Topology

from .control_log import SETTINGS
from .creating import create
from .letters import READ_AGAIN, AppLetters

log: Final = logging.getLogger("flowlog.streams.topics")

KEPT_BYTES: Final = 1 << 30
_HELD_AT: Final = "held-at"
"""A field of a dead letter that comes from the failure topic: its offset there."""


def prepare_failure_topic(admin: Admin, topology: Topology, *, is_live: bool) -> bool:
    """Create the topic if the version needs it; return whether it does. A live one can do without."""
    name = failure_topic(topology.app)
    is_needed = topology.may_skip or (bool(topology.dead_letter_topics) and not is_live)
    try:
        if is_needed and name not in admin.partition_counts():
            create(admin, name, 1, {**SETTINGS, "retention.bytes": str(KEPT_BYTES)})
    except ClientError as error:
        if is_transient(error) or not is_live:
            raise
        log.warning("%s. A rebuild will take the records that are skipped for new failures", error)
        return False
    return is_needed


def earlier_failures(
    app: str, noted: Iterable[Letter], letters: Iterable[Letter]
) -> Counter[tuple[str, str]]:
    """By step and record, the failures of a version that no replay has made good."""
    found = Counter((one.step, record_of(one)) for one in noted)
    for one in letters:
        if (one.app or name_and_version(app)[0]) == app and one.note != READ_AGAIN:
            is_noted = bool(one.field(_HELD_AT))
            found[one.step, record_of(one)] += (not is_noted) - (one.state == "replayed")
    return found


def new_failures(
    topology: Topology, failures: Iterable[Letter], earlier: Counter[tuple[str, str]]
) -> Iterator[Letter]:
    """Those that no earlier failure of the same record accounts for. It uses up `earlier`.

    That failure may be at another step, unless the record then reached a branch that it now misses.
    """
    alike: defaultdict[str, set[str]] = defaultdict(set)
    for node in all_steps(topology):
        alike[node.name] |= {*_steps_before(node), *_only_steps_after(node)}
    removed = {step for step, _ in earlier} - alike.keys()
    for failure in failures:
        record, steps = record_of(failure), (failure.step, *sorted(alike[failure.step] | removed))
        if (step := next((one for one in steps if earlier[one, record] > 0), None)) is None:
            yield failure
        else:
            earlier[step, record] -= 1


def _steps_before(node: Node) -> set[str]:
    return {node.name}.union(*map(_steps_before, node.parents))


def _only_steps_after(node: Node) -> Iterator[str]:
    while len(node.children) == 1 and not node.has_store:
        [node] = node.children
        yield node.name


class BuildFailures:
    """Reads the failures of two versions from the cluster."""

    def __init__(self, admin: Admin, topology: Topology) -> None:
        self._admin, self._topology = admin, topology
        self._checked: Mapping[Partition, OffsetRange] = {}

    def refuse_new(self, live: str) -> None:
        """Raises StateError, REBUILD_FAILURES, if the new version has committed any new failure."""
        ranges = self._ranges(failure_topic(self._topology.app))
        counts, examples = Counter[str](), dict[str, str]()
        for failure in self._new(ranges, live) if ranges != self._checked else ():
            counts[failure.step] += 1
            examples.setdefault(failure.step, shortened(" ".join(failure.error.split()), 200))
        found = [f"{n:,} in {step} ({examples[step]})" for step, n in counts.most_common()]
        found += [
            f"up to {x.start:,} that {p.topic} no longer has" for p, x in ranges.items() if x.start
        ]
        if found:
            raise StateError(
                f"records fail in {self._topology.app} that did not fail in {live}: {'; '.join(found)}",
                code="REBUILD_FAILURES",
                hint="make the new code read the old records, and rebuild again; or pass"
                " --accept-failures to switch to tables that lack these records",
            )
        self._checked = ranges

    def release_letters(self, versions: Versions) -> int:
        """After a switch, write the dead letters of its new failures, each once; return how many."""
        admin, name = self._admin, name_and_version(self._topology.app)[0]
        app, old = application_id(name, versions.live), application_id(name, versions.replaced)
        if not admin.commits(
            old
        ):  # An earlier run has done it, and gone on to delete that version.
            return 0
        held: defaultdict[str, list[ReceivedRecord]] = defaultdict(list)
        for failure in self._new(self._ranges(failure_topic(app)), old):
            if topic := failure.field("destination"):
                held[topic].append(failure.record)
        for topic, records in held.items():
            written = {x.field(_HELD_AT) for x in self._read(topic) if x.app == app}
            now_ms = admin.clock.now_ms()
            rows = [
                (x.key, x.value, now_ms, [*x.headers, (PREFIX + _HELD_AT, b"%d" % x.offset)], None)
                for x in records
                if str(x.offset) not in written
            ]
            admin.append(topic, rows)
        return sum(map(len, held.values()))

    def _ranges(self, topic: str) -> dict[Partition, OffsetRange]:
        """To the high watermarks: an open transaction may hide what a later one has committed."""
        return self._admin.offset_ranges(self._admin.partitions([topic]))

    def _read(self, topic: str) -> Iterator[Letter]:
        return (Letter("", one) for one in read_records(self._admin, self._ranges(topic)))

    def _new(self, ranges: Mapping[Partition, OffsetRange], old: str) -> Iterator[Letter]:
        if any(one.record_count for one in ranges.values()):
            letters = AppLetters(self._admin, old, self._topology).read(waits=True)
            earlier = earlier_failures(old, self._read(failure_topic(old)), letters)
            failures = (Letter("", one) for one in read_records(self._admin, ranges))
            yield from new_failures(self._topology, failures, earlier)
