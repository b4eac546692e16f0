"""Decides which dead letters (failed records) still need a replay after a rebuild or a reset. Pure.

A *rebuild* computes the state of an app's next version beside the *live* one, which it then replaces.

See docs/decisions/0012-rebuilding.md.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from typing import Final

from msgspec.structs import replace

from flowlog.client.offsets import Partition
from flowlog.streams.refusals import switch_blocked
from flowlog.streams.stored.dead_letters import BACKFILL_ROLE, Letter, StepInput
from flowlog.streams.stored.failures import record_of
from flowlog.streams.stored.positions import TaskPosition
from flowlog.streams.stored.versions import DeferredRecord, MissedRange
from flowlog.streams.topology.graph.names import name_and_version
from flowlog.streams.topology.graph.nodes import Node, source_topics
from flowlog.streams.topology.graph.walks import steps_from
from flowlog.streams.topology.identity.definition import Definition
from flowlog.streams.topology.topology import Topology, all_steps
from flowlog.streams.topology.upkeep.backfill import is_backfilled
from flowlog.streams.topology.upkeep.build_scope import steps_off
from flowlog.streams.topology.upkeep.replay import steps_done

from .rebuild_input import InputFacts

_FILLED_BEFORE_RESET: Final = (
    "it names no version of the app, and a backfill read its record before a reset"
)


class LetterCarrier:
    """The part of a rebuild that decides what becomes of the live version's open dead letters.

    It finds each letter's step in the new version, and tells which letters that version could not
    replay. Those may block the switch.
    """

    def __init__(
        self,
        topology: Topology,
        live: str,
        kept: Collection[str],
        missed: Collection[MissedRange],
        positions: Iterable[TaskPosition],
        definitions: Collection[Definition] = (),
    ) -> None:
        """`positions`: those of the live version. `definitions`: all that this version has run with."""
        self._with_gaps = {
            node.name
            for _, node in topology.stores()
            if not is_backfilled(node)
            and any(node.name not in definition.stores for definition in definitions)
        }
        self._backfilled = {backfill for position in positions for backfill in position.backfilled}
        self._missed = missed
        self._topology = topology
        self._kept = set(kept)
        self._steps = all_steps(topology)
        self._off = steps_off(topology, kept)
        read = *topology.source_topics(), *topology.channel_names()
        self._topics = {topology.topic_in(live, topic): topic for topic in read}

    def steps_of(self, letter: Letter) -> list[Node]:
        """The steps that the letter may refer to; none if its step was removed or renamed."""
        step_input = letter.input
        return [
            node
            for node in self._steps
            if node.name == letter.exact_step
            and (
                step_input is None
                or step_input.role.removeprefix(BACKFILL_ROLE) == node.replay_role
            )
        ]

    def is_off(self, letter: Letter) -> bool:
        """Whether the letter's step does not run while the version is being built."""
        steps = self.steps_of(letter)
        return bool(steps) and self._off.issuperset(steps)

    def stranded(self, letters: Iterable[Letter]) -> list[Letter]:
        """The letters that the live version could replay and this one cannot, for lack of their step."""
        has_replays = bool(self._topology.dead_letter_topics)
        return [
            letter
            for letter in letters
            if not letter.obstacle and not (has_replays and letter.input and self.steps_of(letter))
        ]

    def refuse_backfilled(self, letters: Iterable[Letter]) -> None:
        """Raises StateError for a letter whose record both a backfill and the build give to its step."""
        topology = self._topology
        recomputed = {node.name for _, node in topology.stores()} - self._kept
        read = {
            source.topic.name
            for sub in topology.sub_topologies
            for source in sub.entries
            if source.node not in self._off
        }
        recomputed |= {old for old, new in self._topics.items() if new in read}
        for letter in (letter for letter in letters if not letter.obstacle):
            step_input = letter.input
            if step_input and self.is_off(letter):
                continue
            steps = [
                step for step in self.steps_of(letter) if step.takes_replays or step.decodes_stream
            ]
            # No backfill passes state, so a replay that begins at a store reaches no other target.
            is_at_store = bool(steps) and all(step.has_store for step in steps)
            if (step_input and step_input.only) or any(
                not recomputed.issuperset(targets)
                for targets in self._backfills_of(letter)
                if not is_at_store or letter.exact_step in targets
            ):
                app = name_and_version(topology.app).name
                raise switch_blocked(
                    f"a backfill has read the record of dead letter {letter.id}, of {letter.step}:"
                    " after the switch, its replay could count the record twice",
                    "first have a worker replay the letters, or drop them. A letter that fails again"
                    f" still blocks: correct {letter.step} and restart with the live version= before"
                    " the replay, or give up the records with flowlog dlq drop",
                    f"flowlog dlq list {app} --step {letter.step}",
                )

    def _backfills_of(self, letter: Letter) -> list[tuple[str, ...]]:
        """The targets of each backfill that has read the letter's record."""
        targets = [
            backfill.targets for backfill in self._backfilled if backfill.includes(letter.origin)
        ]
        return [*targets, letter.input.filled] if letter.input else targets

    def _renamed(self, targets: Iterable[str]) -> tuple[str, ...]:
        return tuple(sorted({self._topics.get(target, target) for target in targets}))

    def deferred(self, letters: Iterable[Letter]) -> tuple[DeferredRecord, ...]:
        """The records that the build must leave to a replay, or their results would be lost."""
        records = set()
        for letter in letters:
            if letter.input and not self.can_replay(letter, self.carried(letter, None, {})):
                records.add(DeferredRecord(letter.step, letter.input.role, record_of(letter)))
        return tuple(sorted(records))

    def carried(
        self, letter: Letter, failure: Letter | None, counts: Mapping[str, int]
    ) -> StepInput:
        """The letter's input in this version.

        Args:
            failure: of the same record in this version, if it has failed again.
            counts: the partition counts of both versions' topics.
        """
        old = letter.input
        assert old is not None, "a letter without its input cannot be carried"
        lacking = self._stores_from(failure) - _counted(failure) if failure else set()
        if self._is_missed(letter):
            lacking = self._stores_from(letter)
        counted = (self._stores_from(letter) - self._kept - lacking) | (
            _counted(letter) & self._kept
        )
        topic = self._topics.get(old.topic, old.topic)
        new = replace(
            old, app=self._topology.app, topic=topic, counted=tuple(sorted(counted)), filled=()
        )
        # In a rollback, this version does not read a record again whose results it has written.
        uncertain = (self._with_gaps - self._kept if old.has_results else set()).union(
            self._kept.intersection(old.uncertain)
        )
        new = replace(new, uncertain=tuple(sorted(counted & uncertain)))
        if self.is_off(letter):  # This version's commits do not have the backfills.
            filled = (name for targets in self._backfills_of(letter) for name in targets)
            new = replace(new, only=self._renamed(old.only), filled=self._renamed(filled))
        if old.obstacle:
            return new
        if counted and letter.origin is None:
            return replace(new, obstacle=f"{new.app} has computed this result itself")
        again = failure.input if failure and failure.exact_step == letter.exact_step else None
        if again and again.role == old.role and not again.obstacle:  # Earlier steps may differ now.
            new = replace(new, topic=again.topic, partition=again.partition)
            return replace(new, key=again.key, value=again.value, time_ms=again.time_ms)
        if counts.get(old.topic) != counts.get(topic):
            return replace(new, obstacle=f"{topic} has other partitions than {old.topic}")
        return new

    def accepted(self, failure: Letter) -> StepInput | None:
        """The input for the letter of a new failure. The live version has written its results."""
        counted = tuple(sorted(_counted(failure) | (self._stores_from(failure) & self._kept)))
        return failure.input and replace(failure.input, counted=counted, has_results=True)

    def can_replay(self, letter: Letter, step_input: StepInput) -> bool:
        """False if the letter owes results that a replay cannot write without counting it twice."""
        if step_input.obstacle or step_input.has_results or not self._topology.dead_letter_topics:
            return True
        steps = [
            step for step in self.steps_of(letter) if step.takes_replays or step.decodes_stream
        ]
        return all(
            steps_done(self._topology, step, step_input.counted, False) is not None
            for step in steps
        )

    def may_be_missed(self, letter: Letter, facts: InputFacts) -> bool:
        """Whether it is unknown if a build with incomplete input has read the letter's record."""
        is_recomputed = bool(self._stores_from(letter) - self._kept)
        if letter.obstacle or not letter.origin or not is_recomputed or self._is_missed(letter):
            return False
        topic, number, offset = letter.origin
        streams = self._topology.stream_topics()
        compacted = {name for name in streams if "compact" in facts.policies.get(name, "")}
        if (held := facts.ranges.get(Partition(topic, number))) is not None:
            return topic in compacted or (topic in streams and offset < held.start)
        # A record in a repartition topic does not name its place in the input.
        expired = streams & {part.topic for part, offsets in facts.ranges.items() if offsets.start}
        inputs = {name for step in self.steps_of(letter) for name in source_topics(step)}
        return not inputs.isdisjoint(compacted | expired)

    def _is_missed(self, letter: Letter) -> bool:
        origin = letter.origin
        if origin is None:
            return False
        topic, partition, offset = origin
        return any(
            (missed.topic, missed.partition) == (topic, partition)
            and missed.start <= offset < missed.end
            for missed in self._missed
        )

    def _stores_from(self, letter: Letter) -> set[str]:
        return {node.name for node in steps_from(*self.steps_of(letter)) if node.has_store}


def inputs_after_reset(
    app: str, letters: Collection[Letter], positions: Collection[TaskPosition]
) -> dict[str, StepInput]:
    """By identity, new inputs for the open letters whose records a backfill has read too.

    A reset deletes the commits that say so. A replay must still leave out the sinks that have had the
    record, and the targets that get it from the backfill's own letter.
    """
    owed = defaultdict[object, set[str]](set)
    for letter in letters:
        owed[letter.origin].update(letter.input.only if letter.input else ())
    ranges = {backfill for position in positions for backfill in position.backfilled}
    sinks = {topic for position in positions for topic in position.sinks}
    inputs = {}
    for letter in letters:
        step_input = letter.input
        origin = letter.origin
        if origin is None or (step_input and step_input.only):
            continue
        reached = {
            name for backfill in ranges if backfill.includes(origin) for name in backfill.targets
        }
        if filled := owed[origin] | (reached & sinks):
            step_input = step_input or StepInput(app, *origin[:2], obstacle=_FILLED_BEFORE_RESET)
            inputs[letter.identity] = replace(
                step_input, filled=tuple(sorted({*filled, *step_input.filled}))
            )
    return inputs


def _counted(letter: Letter) -> set[str]:
    return set(letter.input.counted if letter.input else ())
