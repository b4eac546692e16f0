"""Finds the records that fail in a new version of an app, and did not fail in the live one."""

from __future__ import annotations

import logging
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from itertools import chain, islice
from typing import Final

from flowlog.base.logs import shortened
from flowlog.client.bounded import read_records
from flowlog.client.errors import ClientError, is_transient
from flowlog.client.offsets import OffsetRange, Partition
from flowlog.streams.control.checks.state_changes import unreadable_history
from flowlog.streams.control.creating import create
from flowlog.streams.control.logs.app_logs import read_definitions, upgrade_time_ms
from flowlog.streams.control.logs.control_log import SETTINGS
from flowlog.streams.control.planning.carried_letters import LetterCarrier
from flowlog.streams.control.planning.rebuild_input import survey_input
from flowlog.streams.control.resources.inventory import kind_of
from flowlog.streams.control.resources.letters import READ_AGAIN, AppLetters, refuse_unsent_commands
from flowlog.streams.errors import StateError
from flowlog.streams.ports import Admin
from flowlog.streams.refusals import switch_blocked
from flowlog.streams.stored.dead_letters import Letter
from flowlog.streams.stored.failures import record_of
from flowlog.streams.stored.versions import FailedStep, Versions
from flowlog.streams.topology.graph.names import application_id, failure_topic, name_and_version
from flowlog.streams.topology.graph.nodes import Node
from flowlog.streams.topology.topology import Topology, all_steps

log: Final = logging.getLogger("flowlog.streams.topics")

KEPT_BYTES: Final = 1 << 30
_APPENDED_AT_ONCE: Final = 5_000
_UNNOTED: Final = (
    "%s leaves out failing records from before the upgrade: %d. Probably %s has skipped them too, but"
    " its earlier release did not note that. The new workers' logs name them"
)


def prepare_failure_topic(admin: Admin, topology: Topology, *, is_live: bool) -> bool:
    """Create the topic if the version needs it; return whether it does. A live one can do without."""
    name = failure_topic(topology.app)
    is_needed = topology.may_skip or (bool(topology.dead_letter_topics) and not is_live)
    try:
        if is_needed:
            _create(admin, name)
    except ClientError as error:
        if is_transient(error) or not is_live:
            raise
        log.warning("%s. A rebuild will take the records that are skipped for new failures", error)
        return False
    return is_needed


def earlier_failures(
    noted: Iterable[Letter], letters: Iterable[Letter]
) -> Counter[tuple[str, str]]:
    """By step and record, the failures of a version that were skipped, or whose letters were dropped."""
    dropped, others = Counter[tuple[str, str]](), Counter[tuple[str, str]]()
    for one in letters:
        if one.note != READ_AGAIN:
            (dropped if one.state == "dropped" else others)[one.step, record_of(one)] += 1
    skipped = Counter((one.step, record_of(one)) for one in noted if not one.field("switch"))
    return (skipped - others) | dropped


def match_failures(
    topology: Topology,
    failures: Iterable[Letter],
    letters: Iterable[Letter],
    earlier: Counter[tuple[str, str]],
) -> Iterator[tuple[Letter, Letter | None]]:
    """Each failure with the open letter of its record, or with None if it is new.

    It leaves out those that `earlier` accounts for, which it uses up. The first failure may be at
    another step, unless the record then reached a branch that it now misses.
    """
    alike: defaultdict[str, set[str]] = defaultdict(set)
    for node in all_steps(topology):
        alike[node.name] |= {*_steps_before(node), *_only_steps_after(node)}
    unmatched: defaultdict[tuple[str, str], list[Letter]] = defaultdict(list)
    for one in letters:
        unmatched[one.step, record_of(one)].append(one)
    removed = {step for step, _ in (*earlier, *unmatched)} - alike.keys()
    for failure in failures:
        record = record_of(failure)
        for step in failure.step, *sorted(alike[failure.step] | removed):
            if found := unmatched.get((step, record)):
                same = next((one for one in found if _has_same_value(one, failure)), found[0])
                found.remove(same)
                yield failure, same
                break
            if earlier[step, record] > 0:
                earlier[step, record] -= 1
                break
        else:
            yield failure, None


def _has_same_value(one: Letter, other: Letter) -> bool:
    return (one.value, one.step_value) == (other.value, other.step_value)


def _steps_before(node: Node) -> set[str]:
    return {node.name}.union(*map(_steps_before, node.parents))


def _only_steps_after(node: Node) -> Iterator[str]:
    while len(node.children) == 1 and not node.has_store:
        [node] = node.children
        yield node.name


class BuildFailures:
    """The failures and letters of the live version and the next one, once both have stopped."""

    def __init__(self, admin: Admin, topology: Topology, versions: Versions) -> None:
        self._admin, self._topology = admin, topology
        live = self._live = application_id(name_and_version(topology.app)[0], versions.live)
        positions = admin.positions(live).values()
        definitions = read_definitions(admin, topology.app)
        self._carrier = LetterCarrier(
            topology, live, versions.kept, versions.missed, positions, definitions
        )
        self._store = AppLetters(admin, live, topology)
        self._letters = self._store.of_version(live)
        self._open = [one for one in self._letters if not one.is_settled]
        previous = versions.previous if versions.is_rollback else None
        self._start, self._switch = (
            (previous.failure_offset, previous.switch) if previous else (0, "")
        )

        counts, examples, again = Counter[str](), dict[str, str](), dict[str, Letter]()
        noted_from_ms, newer = self._noted_from_ms(), Counter[str]()
        self._unnoted_count = 0
        """The failures that are let pass, because the live version may have skipped their records."""
        for failure, letter in self._matches():
            if letter is not None:
                again[letter.identity] = failure
            else:
                counts[failure.step] += 1
                time_ms = int(failure.field("timestamp") or failure.record.timestamp_ms)
                newer[failure.step] += noted_from_ms is None or time_ms > noted_from_ms
                examples.setdefault(failure.step, shortened(" ".join(failure.error.split()), 200))
        # If most records fail, the new code is the likelier cause.
        if counts.total() - newer.total() <= max(1, _read_count(admin, live) // 2):
            self._unnoted_count, counts = counts.total() - newer.total(), +newer
        self._may_be_unnoted = counts != +newer
        self.new = [FailedStep(step, n, examples[step]) for step, n in counts.most_common()]
        self.new += [
            FailedStep("unknown steps", one.start - self._start, f"{part.topic} no longer has them")
            for part, one in _ranges(admin, failure_topic(topology.app)).items()
            if one.start > self._start
        ]
        self._passed = [one for one in self._open if one.input and one.identity not in again]
        partitions = admin.partition_counts()
        self._carried = {
            one.identity: self._carrier.carried(one, again.get(one.identity), partitions)
            for one in self._open
            if one.input
        }

    def refuse_new(self) -> None:
        """Raises StateError, REBUILD_FAILURES, if the next version has committed any new failure."""
        if found := "; ".join(f"{x.count:,} in {x.step} ({x.error})" for x in self.new):
            known = "are not known to have failed" if self._may_be_unnoted else "did not fail"
            raise StateError(
                f"records fail in {self._topology.app} that {known} in {self._live}: {found}",
                code="REBUILD_FAILURES",
                hint="make the new code read the old records, and rebuild again; or pass"
                " --accept-failures to switch to tables that lack these records",
            )

    def refuse_lost_results(self) -> None:
        """Raises StateError if an open letter could not write its results after the switch."""
        self._carrier.refuse_backfilled(self._open)
        refuse_unsent_commands(self._live, self._carrier.stranded(self._open), "rebuild")
        for one in self._open:
            if one.input and not self._carrier.can_replay(one, self._carried[one.identity]):
                raise switch_blocked(
                    f"{one.step} has a dead letter, {one.id}, whose record {self._topology.app} has"
                    " processed: its results cannot be written without counting the record twice",
                    f"replay or drop that step's letters now (flowlog dlq list {self._store.app}"
                    f" --step {one.step}); or rebuild again, which leaves their records to a replay",
                )

    def refuse_uncertain_letters(self) -> None:
        """Raises StateError if a letter's record may be among the input that the build has missed."""
        facts = survey_input(self._admin, self._topology, resumes=True)
        for one in self._passed:
            if self._carrier.may_be_missed(one, facts):
                raise switch_blocked(
                    f"the record of dead letter {one.id}, of {one.step}, may be among the missing"
                    " input: after the switch, its replay could count it twice or not at all",
                    "first have a worker replay the letters, or drop them",
                )

    def prepare_switch(self, switch: str) -> int:
        """Write what the letters need after a switch of this name, and what does no harm without it.

        Returns `PreviousVersion.failure_offset`.
        """
        admin, old = self._admin, failure_topic(self._live)
        if self._unnoted_count:
            log.warning(_UNNOTED, self._topology.app, self._unnoted_count, self._live)
        self._store.carry(self._carried)
        accepted = (
            failure.with_fields(input=given, switch=switch)
            for failure, letter in (self._matches() if self.new or self._unnoted_count else ())
            if not letter
            and failure.field("destination")
            and (given := self._carrier.accepted(failure))
        )
        _append(admin, failure_topic(self._topology.app), accepted)
        offset = sum(one.end for one in _ranges(admin, old).values())
        if lacking := [one for one in self._open if one.input and not one.obstacle]:
            _create(admin, old)
            _append(
                admin,
                old,
                (x.with_fields(destination=x.record.topic, switch=switch) for x in lacking),
            )
        return offset

    def _noted_from_ms(self) -> int | None:
        """The live version may have skipped records up to this time without a note.

        None if it has noted all, or if the new types explain why old records fail.
        """
        admin, live = self._admin, self._live
        if not _ranges(admin, failure_topic(live)):  # It does not skip.
            return None
        if unreadable_history(self._topology, read_definitions(admin, live)):
            return None
        return upgrade_time_ms(admin, live)

    def _matches(self) -> Iterator[tuple[Letter, Letter | None]]:
        failures = (
            one
            for one in _read(self._admin, failure_topic(self._topology.app), self._start)
            if one.field("switch") in ("", self._switch) and not self._carrier.is_off(one)
        )
        if (first := next(failures, None)) is not None:
            earlier = earlier_failures(_read(self._admin, failure_topic(self._live)), self._letters)
            yield from match_failures(self._topology, chain([first], failures), self._open, earlier)


def release_letters(admin: Admin, app: str, switch: str) -> int:
    """After a switch, write the dead letters of its new failures, each once; return how many."""

    def held() -> Iterator[Letter]:
        return (one for one in _read(admin, failure_topic(app)) if one.field("switch") == switch)

    counts = Counter(one.field("destination") for one in held())
    for topic in counts:
        written = {x.field("held") for x in _read(admin, topic) if x.field("switch") == switch}
        letters = (
            one.with_fields(held=str(one.record.offset))
            for one in held()
            if one.field("destination") == topic and str(one.record.offset) not in written
        )
        _append(admin, topic, letters)
    return counts.total()


def _read_count(admin: Admin, app: str) -> int:
    """How many offsets of its inputs a version has read."""
    return sum(max(0, one.offset) for one in admin.commits(app) if not kind_of(app, one.topic))


def _create(admin: Admin, topic: str) -> None:
    if topic not in admin.partition_counts():
        create(admin, topic, 1, {**SETTINGS, "retention.bytes": str(KEPT_BYTES)})


def _ranges(admin: Admin, topic: str) -> dict[Partition, OffsetRange]:
    """To the high watermarks: an open transaction may hide what a later one has committed."""
    return admin.offset_ranges(admin.partitions([topic]))


def _read(admin: Admin, topic: str, start: int = 0) -> Iterator[Letter]:
    ranges = {p: OffsetRange(max(start, x.start), x.end) for p, x in _ranges(admin, topic).items()}
    return (Letter("", one) for one in read_records(admin, ranges))


def _append(admin: Admin, topic: str, letters: Iterator[Letter]) -> None:
    while batch := list(islice(letters, _APPENDED_AT_ONCE)):
        now_ms = admin.clock.now_ms()
        admin.append(topic, [(x.key, x.value, now_ms, x.record.headers, None) for x in batch])
