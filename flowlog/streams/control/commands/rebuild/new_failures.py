"""Finds the records that fail in a new version of an app, and did not fail in the live one.

Such failures block a rebuild's *switch* to the new version, unless the user accepts them. This
module also carries the open letters over the switch, and writes those of the accepted failures.

A *letter* is a dead letter: a failed record that is kept in a topic, so that it can be replayed.
"""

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
from flowlog.streams.control.logs.app_logs import read_definitions, unnoted_until_ms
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
from flowlog.streams.stored.moved_records import each_once
from flowlog.streams.stored.versions import FailedStep, Versions
from flowlog.streams.topology.graph.names import application_id, failure_topic, name_and_version
from flowlog.streams.topology.graph.nodes import Node
from flowlog.streams.topology.topology import Topology, all_steps

log: Final = logging.getLogger("flowlog.streams.topics")

KEPT_BYTES: Final = 1 << 30
_APPENDED_AT_ONCE: Final = 5_000
_UNNOTED: Final = (
    "%s leaves out failing records from before its notes began: %d. Probably %s has skipped them too, but"
    " it kept no notes of that then. The new workers' logs name them"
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
    dropped = Counter[tuple[str, str]]()
    others = Counter[tuple[str, str]]()
    for letter in letters:
        if letter.note != READ_AGAIN:
            (dropped if letter.state == "dropped" else others)[letter.step, record_of(letter)] += 1
    skipped = Counter((note.step, record_of(note)) for note in noted if not note.field("switch"))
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
    for letter in letters:
        unmatched[letter.step, record_of(letter)].append(letter)
    removed = {step for step, _ in (*earlier, *unmatched)} - alike.keys()
    for failure in failures:
        record = record_of(failure)
        for step in failure.step, *sorted(alike[failure.step] | removed):
            if candidates := unmatched.get((step, record)):
                same = next(
                    (letter for letter in candidates if _has_same_value(letter, failure)),
                    candidates[0],
                )
                candidates.remove(same)
                yield failure, same
                break
            if earlier[step, record] > 0:
                earlier[step, record] -= 1
                break
        else:
            yield failure, None


def _has_same_value(letter: Letter, other: Letter) -> bool:
    return (letter.value, letter.step_value) == (other.value, other.step_value)


def _steps_before(node: Node) -> set[str]:
    return {node.name}.union(*map(_steps_before, node.parents))


def _only_steps_after(node: Node) -> Iterator[str]:
    while len(node.children) == 1 and not node.has_store:
        [node] = node.children
        yield node.name


class BuildFailures:
    """The failures and letters of the live version and the next one, once both have stopped."""

    def __init__(self, admin: Admin, topology: Topology, versions: Versions) -> None:
        self._admin = admin
        self._topology = topology
        live = self._live = application_id(name_and_version(topology.app).name, versions.live)
        positions = admin.positions(live).values()
        definitions = read_definitions(admin, topology.app)
        self._carrier = LetterCarrier(
            topology, live, versions.kept, versions.missed, positions, definitions
        )
        self._store = AppLetters(admin, live, topology)
        self._letters = self._store.of_version(live)
        self._open = [letter for letter in self._letters if not letter.is_settled]
        previous = versions.previous if versions.is_rollback else None
        self._start, self._switch = (
            (previous.failure_offset, previous.switch) if previous else (0, "")
        )

        counts = Counter[str]()
        examples = dict[str, str]()
        again = dict[str, Letter]()
        noted_from_ms = self._noted_from_ms()
        newer = Counter[str]()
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
            self._unnoted_count = counts.total() - newer.total()
            counts = +newer
        self._may_be_unnoted = counts != +newer
        self.new = [FailedStep(step, count, examples[step]) for step, count in counts.most_common()]
        self.new += [
            FailedStep(
                "unknown steps", offsets.start - self._start, f"{part.topic} no longer has them"
            )
            for part, offsets in _ranges(admin, failure_topic(topology.app)).items()
            if offsets.start > self._start
        ]
        self._passed = [
            letter for letter in self._open if letter.input and letter.identity not in again
        ]
        partitions = admin.partition_counts()
        self._carried = {
            letter.identity: self._carrier.carried(letter, again.get(letter.identity), partitions)
            for letter in self._open
            if letter.input
        }

    def refuse_new(self) -> None:
        """Raises StateError, REBUILD_FAILURES, if the next version has committed any new failure."""
        if summary := "; ".join(
            f"{failed.count:,} in {failed.step} ({failed.error})" for failed in self.new
        ):
            known = "are not known to have failed" if self._may_be_unnoted else "did not fail"
            raise StateError(
                f"records fail in {self._topology.app} that {known} in {self._live}: {summary}",
                code="REBUILD_FAILURES",
                hint="make the new code read the old records, and rebuild again; or pass"
                " --accept-failures to switch to tables that lack these records",
            )

    def refuse_lost_results(self) -> None:
        """Raises StateError if an open letter could not write its results after the switch."""
        self._carrier.refuse_backfilled(self._open)
        refuse_unsent_commands(self._live, self._carrier.stranded(self._open), "rebuild")
        for letter in self._open:
            if letter.input and not self._carrier.can_replay(
                letter, self._carried[letter.identity]
            ):
                raise switch_blocked(
                    f"{letter.step} has a dead letter, {letter.id}, whose record {self._topology.app} has"
                    " processed: its results cannot be written without counting the record twice",
                    f"replay or drop that step's letters now (flowlog dlq list {self._store.app}"
                    f" --step {letter.step}); or rebuild again, which leaves their records to a replay",
                )

    def refuse_uncertain_letters(self) -> None:
        """Raises StateError if a letter's record may be among the input that the build has missed."""
        facts = survey_input(self._admin, self._topology, resumes=True)
        for letter in self._passed:
            if self._carrier.may_be_missed(letter, facts):
                raise switch_blocked(
                    f"the record of dead letter {letter.id}, of {letter.step}, may be among the missing"
                    " input: after the switch, its replay could count it twice or not at all",
                    "first have a worker replay the letters, or drop them",
                )

    def prepare_switch(self, switch: str) -> int:
        """Write what the letters need after a switch of this name, and what does no harm without it.

        Returns `PreviousVersion.failure_offset`.
        """
        admin = self._admin
        old = failure_topic(self._live)
        if self._unnoted_count:
            log.warning(_UNNOTED, self._topology.app, self._unnoted_count, self._live)
        self._store.carry(self._carried)
        accepted = (
            failure.with_fields(input=step_input, switch=switch)
            for failure, letter in (self._matches() if self.new or self._unnoted_count else ())
            if not letter
            and failure.field("destination")
            and (step_input := self._carrier.accepted(failure))
        )
        _append(admin, failure_topic(self._topology.app), accepted)
        offset = sum(offsets.end for offsets in _ranges(admin, old).values())
        if lacking := [letter for letter in self._open if letter.input and not letter.obstacle]:
            _create(admin, old)
            _append(
                admin,
                old,
                (
                    letter.with_fields(destination=letter.record.topic, switch=switch)
                    for letter in lacking
                ),
            )
        return offset

    def _noted_from_ms(self) -> int | None:
        """The time up to which the live version may have skipped records without a note.

        None if it has noted all, or if the new types explain why old records fail.
        """
        admin = self._admin
        live = self._live
        if not _ranges(admin, failure_topic(live)):  # It does not skip.
            return None
        if unreadable_history(self._topology, read_definitions(admin, live)):
            return None
        return unnoted_until_ms(admin, live)

    def _matches(self) -> Iterator[tuple[Letter, Letter | None]]:
        failures = (
            failure
            for failure in _read(self._admin, failure_topic(self._topology.app), self._start)
            if failure.field("switch") in ("", self._switch) and not self._carrier.is_off(failure)
        )
        if (first := next(failures, None)) is not None:
            earlier = earlier_failures(_read(self._admin, failure_topic(self._live)), self._letters)
            yield from match_failures(self._topology, chain([first], failures), self._open, earlier)


def release_letters(admin: Admin, app: str, switch: str) -> int:
    """After a switch, write the dead letters of its new failures, each once; return how many."""

    def held() -> Iterator[Letter]:
        return (
            letter
            for letter in _read(admin, failure_topic(app))
            if letter.field("switch") == switch
        )

    counts = Counter(letter.field("destination") for letter in held())
    for topic in counts:
        written = {
            letter.field("held")
            for letter in _read(admin, topic)
            if letter.field("switch") == switch
        }
        letters = (
            letter.with_fields(held=str(letter.record.offset))
            for letter in held()
            if letter.field("destination") == topic and str(letter.record.offset) not in written
        )
        _append(admin, topic, letters)
    return counts.total()


def _read_count(admin: Admin, app: str) -> int:
    """How many offsets of its inputs a version has read."""
    return sum(
        max(0, commit.offset) for commit in admin.commits(app) if not kind_of(app, commit.topic)
    )


def _create(admin: Admin, topic: str) -> None:
    if topic not in admin.partition_counts():
        create(admin, topic, 1, {**SETTINGS, "retention.bytes": str(KEPT_BYTES)})


def _ranges(admin: Admin, topic: str) -> dict[Partition, OffsetRange]:
    """The topic's offsets, up to the high watermarks.

    An open transaction may hide what a later one has committed, so stable offsets would not do.
    """
    return admin.offset_ranges(admin.partitions([topic]))


def _read(admin: Admin, topic: str, start: int = 0) -> Iterator[Letter]:
    ranges = {
        part: OffsetRange(max(start, offsets.start), offsets.end)
        for part, offsets in _ranges(admin, topic).items()
    }
    return (Letter("", record) for record in each_once(read_records(admin, ranges)))


def _append(admin: Admin, topic: str, letters: Iterator[Letter]) -> None:
    while batch := list(islice(letters, _APPENDED_AT_ONCE)):
        now_ms = admin.clock.now_ms()
        admin.append(
            topic,
            [(letter.key, letter.value, now_ms, letter.record.headers, None) for letter in batch],
        )
