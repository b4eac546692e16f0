"""Which input a rebuild has to read, and whether that input is still there.

A *rebuild* computes the state of an app's next version beside the *live* one, which it then replaces.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field

from flowlog.base.text_values import plural
from flowlog.client.offsets import OffsetRange, Partition
from flowlog.streams.control.checks.input_checks import LOST_DELETES, keyed_inputs, split_keys
from flowlog.streams.control.checks.input_growth import InputGrowth, find_growth
from flowlog.streams.errors import StateError
from flowlog.streams.ports import Admin
from flowlog.streams.stored.versions import MissedRange
from flowlog.streams.topology.topology import Topology
from flowlog.streams.topology.upkeep.build_scope import steps_off


@dataclass(frozen=True, slots=True)
class InputFacts:
    """The cluster's facts about the topics that a version reads and does not own.

    policies: each topic's `cleanup.policy`.
    read: the version's committed offsets, if it goes on from them.
    grown: the topics that have grown, if it reads them from the start.
    """

    ranges: Mapping[Partition, OffsetRange]
    policies: Mapping[str, str]
    read: Mapping[Partition, int]
    grown: Mapping[str, InputGrowth] = field(default_factory=dict)

    def missed(self, topics: Collection[str]) -> Iterator[MissedRange]:
        """The deleted offsets of these topics that the version has not read."""
        for part, held in sorted(self.ranges.items()):
            if part.topic in topics and (offset := self.read.get(part, 0)) < held.start:
                yield MissedRange(part.topic, part.number, offset, held.start)

    def records_to_read(self, topic: str) -> int:
        """An upper bound on the unread records: transaction markers and compacted records count too."""
        own = ((part, held) for part, held in self.ranges.items() if part.topic == topic)
        return sum(max(0, held.end - max(held.start, self.read.get(part, 0))) for part, held in own)


def survey_input(admin: Admin, topology: Topology, *, resumes: bool) -> InputFacts:
    """Gather the facts about the app's input, and change nothing."""
    topics = set(topology.source_topics()) - topology.own_topics()
    ranges = admin.offset_ranges(admin.partitions(topics))
    policies = {topic: admin.topic_settings(topic).get("cleanup.policy", "") for topic in topics}
    commits = admin.commits(topology.app) if resumes else ()
    keyed = () if resumes else sorted(keyed_inputs(topology) | topology.table_topics())
    grown = {topic: growth for topic in keyed if (growth := find_growth(admin, topic))}
    return InputFacts(
        ranges,
        policies,
        {Partition(commit.topic, commit.partition): commit.offset for commit in commits},
        grown,
    )


def history_topics(topology: Topology, kept: Collection[str]) -> list[str]:
    """The topics whose old records the recomputed stores need. An aggregate needs only its events."""
    off = steps_off(topology, kept)
    roots = {source.node for sub in topology.sub_topologies for source in sub.sources}
    read = {node.topic.name for node in roots if node not in off and not node.is_router}
    read -= {
        topic
        for aggregate in topology.aggregate_topics()
        for topic in (aggregate.commands, aggregate.outcomes)
    }
    return sorted(read - topology.own_topics())


def input_gaps(topology: Topology, kept: Collection[str], facts: InputFacts) -> Iterator[str]:
    """What the recomputed stores would lack."""
    return gaps_in(topology, history_topics(topology, kept), facts)


def gaps_in(topology: Topology, topics: Collection[str], facts: InputFacts) -> Iterator[str]:
    """What is missing from these topics. Compaction takes nothing from a table's topic."""
    for topic in topics:
        policy = facts.policies.get(topic, "")
        is_table = topic in topology.table_topics()
        deleted = sum(missed.end - missed.start for missed in facts.missed([topic]))
        if deleted and not (is_table and policy == "compact"):
            yield f"up to {plural(deleted, 'record')} of {topic} expired or got deleted"
        elif "compact" in policy and not is_table and facts.records_to_read(topic):
            yield f"{topic} is compacted, so it may have only each key's last record"
        elif topic in facts.grown and facts.grown[topic].may_lack_deletes:
            yield LOST_DELETES.format(topic)


def refuse_split_keys(topology: Topology, kept: Collection[str], facts: InputFacts) -> None:
    """Raises StateError, INPUT_GROWN, if a recomputed store would have a key in two tasks."""
    for topic in sorted(keyed_inputs(topology, steps_off(topology, kept)) & facts.grown.keys()):
        raise split_keys(topic, sum(part.topic == topic for part in facts.ranges), has_state=True)


def refuse_gaps(gaps: Collection[str]) -> None:
    """Raises StateError, INPUT_MISSING, if there are any."""
    if gaps:
        raise StateError(
            f"the recomputed tables would lack input: {'; '.join(gaps)}",
            code="INPUT_MISSING",
            hint="rebuild only tables with complete input, with --table; or pass"
            " --accept-missing-input to compute the tables from what is left. A stream step whose"
            " state is recomputed then lacks those records too, and so do its later results",
        )
