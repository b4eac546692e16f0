"""Runs a worker's start checks, creates the app's topics, and watches them while it runs.

It also *trims* repartition topics: it deletes their processed records.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Mapping, Sequence
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import replace
from typing import Final

from flowlog.client.errors import WRONG_CLUSTER, ClientError
from flowlog.client.offsets import Partition
from flowlog.client.topics import TopicIdentity, ids_differ
from flowlog.streams.control.checks.history_checks import (
    history_problems,
    retention_risks,
    unpassed_histories,
)
from flowlog.streams.control.checks.input_checks import input_problems, undeclared_histories
from flowlog.streams.control.checks.open_calls import prepare_calls_topic
from flowlog.streams.control.checks.returned_sinks import refilled_sinks
from flowlog.streams.control.checks.start_checks import check_partition_counts, next_definition
from flowlog.streams.control.checks.state_changes import earlier_list_paths, is_migrating
from flowlog.streams.control.checks.topics import prepare_topics
from flowlog.streams.control.commands.rebuild.new_failures import prepare_failure_topic
from flowlog.streams.control.creating import RECHECK_AFTER_S, wait_for_ids
from flowlog.streams.control.logs.app_logs import read_definitions, record_definition
from flowlog.streams.control.logs.matches import may_pass
from flowlog.streams.control.logs.type_log import publish_types
from flowlog.streams.control.own_settings import limit_compaction_lag
from flowlog.streams.control.startup.starting import check_start
from flowlog.streams.errors import StateError
from flowlog.streams.ports import Admin, Committed
from flowlog.streams.refusals import replaced
from flowlog.streams.topology.graph.names import calls_topic, failure_topic
from flowlog.streams.topology.identity.definition import Definition
from flowlog.streams.topology.topology import Topology
from flowlog.streams.topology.upkeep.row_paths import migrations_id

log: Final = logging.getLogger("flowlog.streams.topics")

WATCH_S: Final = 5.0
COUNTS_WAIT_S: Final = 1.0
TRIM_S: Final = 30.0

Found = Mapping[str, TopicIdentity]


class AppTopics:
    """The manager of a worker's topics, which prepares, watches and trims them.

    Its checks raise when a topic was deleted, recreated or given more partitions.

    Clients track only names and offsets, so in a recreated topic they would silently skip the
    records below the old offset.
    """

    def __init__(
        self,
        admin: Admin,
        topology: Topology,
        *,
        partitions: int | None = None,
        is_live: bool = True,
    ) -> None:
        """Check that the app fits what it has stored, create its missing topics, and log its definition."""
        inventory = check_start(admin, topology)
        for problem in history_problems(admin, topology, is_live=is_live):
            raise problem
        if is_live:
            for problem in input_problems(admin, topology, inventory):
                raise problem
        for problem in undeclared_histories(admin, topology, inventory):
            raise problem
        self.counts = prepare_topics(admin, topology, partitions=partitions)
        """The partition counts; updated in place."""
        for risk in retention_risks(
            admin, topology, unpassed_histories(topology, inventory.positions)
        ):
            log.warning("%s: %s", topology.app, risk)
        self.topology = topology = replace(
            topology,
            sorted_before=inventory.sorted_topics,
            refilled=refilled_sinks(admin, topology, inventory),
        )
        """The app, with what earlier runs have decided for it."""
        self.cluster_id = admin.describe_cluster().cluster_id
        names = {*topology.source_topics(), *(topic.name for topic in topology.internal_topics)}
        if prepare_failure_topic(admin, topology, is_live=is_live):
            names.add(failure_topic(topology.app))
        if prepare_calls_topic(admin, topology):
            names.add(calls_topic(topology.app))
        matched = {match.topic: match.topic_id for match in topology.matches if match is not None}
        names -= matched.keys()  # `MatchWatch` watches these.
        self.ids: Mapping[str, str] = wait_for_ids(admin, names) | matched
        if any(position.erasure.number for position in inventory.positions.values()):
            limit_compaction_lag(admin, topology)
        definition = next_definition(topology, inventory, self.ids)
        record_definition(admin, topology.app, definition, inventory.definitions)
        self.definition = definition
        self.definition_id = definition.id
        self.list_paths = earlier_list_paths(topology, inventory.definitions)
        self.migrations_id = migrations_id(topology)
        self.may_migrate = bool(self.migrations_id) and (
            not inventory.positions or is_migrating(topology, inventory.positions)
        )
        self._definitions: dict[str, Definition | None] = {
            logged.id: logged for logged in (*inventory.definitions, definition)
        }
        self._watched = names | {
            topic.name for topic in topology.external_topics if topic.partitioner
        }
        """A partitioner needs the current partition count of its topic."""
        self._repartitions = {
            topic.name for topic in topology.internal_topics if topic.kind == "repartition"
        }
        stateful = {name for sub in topology.sub_topologies if sub.stores for name in sub.topics}
        self._placed = (stateful & names) - self._repartitions
        """The topics whose producers decide which task's state a key meets."""
        self._admin = admin
        self._clock = admin.clock
        self._asked: Future[Found] | None = None
        self._pending: Future[Found] | None = None
        self._next_s = self._clock.monotonic_s() + WATCH_S
        self._next_trim_s = self._clock.monotonic_s() + TRIM_S
        self._processed: dict[Partition, int] = {}
        """The last offset that this worker has committed in each partition of a repartition topic."""
        self._trimmed: dict[Partition, int] = {}
        self._missing = ""
        self.has_new_writers = False
        """Whether more tasks write a repartition topic now. All tasks then need new plans."""
        self.has_new_outboxes = False
        """Whether all workers are ready for async steps to move; `jobs.outboxes` sets it."""
        self._has_grown = self._is_trim_refused = False
        if is_live:  # Until then, the outputs have the old version's types.
            publish_types(admin, topology)

    def find_definition(self, definition_id: str) -> Definition | None:
        """The definition that a commit names; None if the log has lost it."""
        if definition_id not in self._definitions:  # A worker with other code has started since.
            logged = read_definitions(self._admin, self.topology.app)
            self._definitions |= {definition_id: None} | {
                definition.id: definition for definition in logged
            }
        return self._definitions[definition_id]

    def check(self) -> None:
        """Check the topics now, blocking until the cluster responds.

        Raises:
            StateError: TOPIC_DELETED, TOPIC_REPLACED.
            TopologyError: PARTITIONS_CHANGED, and the tables do not fit them.
        """
        self._take_answer(self._describe(self._watched))
        if self._missing:
            self._clock.sleep(RECHECK_AFTER_S)
            self._take_answer(self._describe(self._watched))

    def maybe_check(self) -> None:
        """Check periodically, without blocking. Raises the same errors as `check`."""
        if self._pending is not None:
            if self._pending.done():
                self._take_answer(self._pending)
        elif self._clock.monotonic_s() >= self._next_s:
            self._pending = self._describe(self._watched)

    def take_growth(self) -> bool:
        """Whether there are new partitions since the last call."""
        has_grown = self._has_grown
        self._has_grown = False
        return has_grown

    def check_before_commit(self) -> None:
        """Check that no input of a task with state has grown.

        In a topic that has grown, keys come to tasks that do not have their state.

        A broker that is slow to respond does not hold up commits.

        Raises:
            TopologyError: PARTITIONS_CHANGED.
        """
        if self._placed and (self._asked is None or self._asked.done()):
            self._asked = self._describe(self._placed)
            with suppress(ClientError, TimeoutError):
                identities = self._asked.result(COUNTS_WAIT_S).items()
                self._take_counts(
                    {
                        topic: max(identity.partition_count, self.counts[topic])
                        for topic, identity in identities
                    }
                )

    def maybe_trim(self, committed: Sequence[Committed] = ()) -> None:
        """Periodically delete the processed records of repartition topics, without waiting.

        Call it with the offsets of each commit, and also between commits: an idle app makes none.
        """
        for entry in committed:
            if entry.topic in self._repartitions:
                self._processed[Partition(entry.topic, entry.partition)] = entry.offset
        if not self._processed or self._clock.monotonic_s() < self._next_trim_s:
            return
        self._next_trim_s = self._clock.monotonic_s() + TRIM_S
        before = {
            part: offset
            for part, offset in self._processed.items()
            if offset > self._trimmed.get(part, 0)
        }
        if before:
            self._admin.in_background(lambda: self._trim(before))

    def _trim(self, before: Mapping[Partition, int]) -> None:
        try:
            # If the worker was frozen since its commit, a reset may have replaced the topics.
            identities = self._admin.describe_topics({part.topic for part in before})
            if any(
                ids_differ(topic.topic_id, self.ids[name]) for name, topic in identities.items()
            ):
                return
            self._admin.delete_records(before)
            self._trimmed.update(before)
        except ClientError as error:
            if not may_pass(error) and not self._is_trim_refused:
                self._is_trim_refused = True
                until = "until the cluster allows DeleteRecords on it"
                log.warning("%s. The topic grows without a limit %s", error, until)

    def _describe(self, names: Collection[str]) -> Future[Found]:
        return self._admin.in_background(lambda: self._admin.describe_topics(names))

    def _take_counts(self, counts: dict[str, int]) -> None:
        """Take over new partition counts.

        Counts that do not fit are not kept, so that every later check raises too.
        """
        if any(self.counts.get(name, count) != count for name, count in counts.items()):
            check_partition_counts(self.topology, self.counts | counts)
            writing = (
                topic for sub in self.topology.sub_topologies if sub.writes for topic in sub.topics
            )
            self.has_new_writers |= any(
                counts.get(topic, 0) > self.counts[topic] for topic in writing
            )
            self.counts.update(counts)
            self._has_grown = True

    def _take_answer(self, answer: Future[Found]) -> None:
        app = self.topology.app
        missing = ""
        try:
            identities = answer.result()
        except ClientError as error:  # The tasks report a cluster that is away.
            if error.code == WRONG_CLUSTER:
                raise
        else:
            for name, identity in identities.items():
                if ids_differ(identity.topic_id, self.ids.get(name, "")):
                    raise replaced(app, name, self._admin.settings.option)
            self._take_counts(
                {name: identity.partition_count for name, identity in identities.items()}
            )
            missing = min(self._watched - identities.keys(), default="")
        if missing and missing == self._missing:
            raise StateError(
                f"topic {missing}, which {app} uses, was deleted",
                code="TOPIC_DELETED",
                hint="restart the worker: it recreates the topic or says what to do",
            )
        self._pending = None
        self._missing = missing
        self._next_s = self._clock.monotonic_s() + (RECHECK_AFTER_S if missing else WATCH_S)
