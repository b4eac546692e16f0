"""`ClusterAdmin`: describes and changes a cluster's brokers, replicas, leaders and quorum.

It also finds the problems that `flowlog cluster health` reports.
"""

from __future__ import annotations

import shlex
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple
from uuid import UUID

from kio.schema.errors import ErrorCode

from flowlog.client.configs import Changes, ResourceKind, alter_request
from flowlog.client.direct.brokers import ANY, Target
from flowlog.client.direct.rows import checking, grouped, topic_rows
from flowlog.client.errors import TIMED_OUT, ClientError, UnreachableError, is_transient, refusal
from flowlog.client.mismatch import probe
from flowlog.client.permissions import Permission
from flowlog.client.settings import Address, ClientSettings
from flowlog.client.wire_client import WireClient
from flowlog.wire import messages
from flowlog.wire.links import BrokerLinks

from .cut_links import Links, ask_for_links, report_in
from .log_dirs import broker_tiers, describe_log_dirs, stalled_replicas
from .placement import Replicas, TopicPartition

VOTE: Final = 52
ALL_BROKERS: Final = (ResourceKind.BROKER, "")
SIDES: Final = ("leader", "follower")
METADATA_LOG: Final = "__cluster_metadata"
VOTERS_LISTENER: Final = "CONTROLLER"
"""Apache Kafka's name for the controller listener."""
VOTERS_UNSETTLED: Final = (
    *("NODE_NOT_FOUND", TIMED_OUT),  # The controller has not heard from a node yet.
    *("DUPLICATE_VOTER", "VOTER_NOT_FOUND"),  # An earlier attempt has succeeded.
)
DESCRIBING: Final = Permission("Describe", "cluster")
ALTERING: Final = Permission("Alter", "cluster")
LOST_DIRECTORY: Final = UUID(int=2)
"""The directory id of a new node until it may vote; Apache Kafka lists it for minutes."""
SILENT_MS: Final = 10_000
"""A healthy voter fetches twice a second."""


class Broker(NamedTuple):
    """A registered broker; `is_away` means fenced."""

    node_id: int
    address: Address
    rack: str | None
    is_away: bool


class PartitionState(NamedTuple):
    """A partition's replicas; `leader` is None while it is offline."""

    topic: str
    partition: int
    leader: int | None
    replicas: Replicas
    in_sync: Replicas


class Move(NamedTuple):
    """A partition reassignment in progress."""

    topic: str
    partition: int
    adding: Replicas
    removing: Replicas


class Problem(NamedTuple):
    """A problem that keeps a cluster from being healthy."""

    problem: str
    """link-cut, cut-off, no-controller, voter-away, broker-away, offline, under-replicated,
    unreachable, set-aside or move-stalled."""
    subject: str
    detail: str


class QuorumMember(NamedTuple):
    """A voter or an observer of the metadata quorum. None means unknown."""

    node_id: int
    is_voter: bool
    end_offset: int | None
    fetched_ms: int | None
    caught_up_ms: int | None
    directory_id: UUID | None
    """Part of a voter's identity: with another data directory, the node is a different voter."""

    def is_away(self, now_ms: int) -> bool:
        """Whether it has not fetched recently."""
        return now_ms - (self.fetched_ms or 0) > SILENT_MS


class QuorumState(NamedTuple):
    """The metadata quorum as its leader sees it."""

    leader: int
    epoch: int
    high_watermark: int
    members: tuple[QuorumMember, ...]

    @property
    def time_ms(self) -> int | None:
        """The leader's clock: it gives the present as the time of its own last fetch."""
        return next(
            (member.fetched_ms for member in self.members if member.node_id == self.leader), None
        )

    def problems(self, now_ms: int, behind_cuts: Collection[int] = ()) -> list[Problem]:
        """Voters that have not fetched recently, or that came back with another folder.

        `now_ms` counts only if the leader gives no time: this machine's clock may differ from its.
        """
        observers = {m.node_id: m.fetched_ms or 0 for m in self.members if not m.is_voter}
        details = {}
        for voter in (m for m in self.members if m.is_voter and m.node_id != self.leader):
            node = voter.node_id
            if observers.get(node, 0) > (voter.fetched_ms or 0):
                details[node] = f"its folder is new: flowlog cluster quorum add {node} --apply"
            elif voter.is_away(self.time_ms or now_ms) and node not in behind_cuts:
                details[node] = "it is not fetching the metadata log"
        return [Problem("voter-away", f"node {node}", detail) for node, detail in details.items()]


@dataclass(frozen=True, slots=True)
class ClusterState:
    """A cluster at one moment."""

    cluster_id: str
    quorum: QuorumState | None
    """None if the quorum has no leader."""
    brokers: tuple[Broker, ...]
    partitions: tuple[PartitionState, ...]
    moves: tuple[Move, ...]
    awaited: Mapping[TopicPartition, Collection[int]] = field(default_factory=dict)
    """By offline partition, the absent brokers that must return or be unregistered."""

    def problems(self, now_ms: int, links: Links | None = None) -> list[Problem]:
        """The health problems; replicas that a reassignment is adding may be out of sync.

        With `links`, a broker behind a cut link does not count as away.
        """
        links = links or Links()
        cut = links.cut()
        behind_cuts = {node for pair in cut for node in pair}
        alone = [
            report
            for report in links.reports
            if report.sends_clients_away and report.node_id not in behind_cuts
        ]
        behind_cuts.update(report.node_id for report in alone)
        if self.quorum is None:
            detail = (
                "a majority of the voters is unavailable: nothing can be created, moved or elected"
            )
            found = [Problem("no-controller", "metadata", detail)]
        else:
            found = self.quorum.problems(now_ms, behind_cuts)
        running = {broker.node_id for broker in self.brokers if not broker.is_away} | behind_cuts
        found += [
            self._absence_of(broker) for broker in self.brokers if broker.node_id not in running
        ]
        adding = {(move.topic, move.partition): move.adding for move in self.moves}
        for partition in self.partitions:
            name = f"{partition.topic}-{partition.partition}"
            holders = set(partition.replicas) - set(
                adding.get((partition.topic, partition.partition), ())
            )
            if partition.leader is None:
                detail = f"no leader; replicas on {_numbers(partition.replicas)}"
                if awaited := self.awaited.get((partition.topic, partition.partition)):
                    detail += f"; waiting for {_numbers(awaited)}"
                elif absent := holders - running:
                    detail += f"; start {_numbers(absent)}. If a disk is lost, start that broker last, on an empty folder"
                found.append(Problem("offline", name, detail))
            elif missing := holders - set(partition.in_sync):
                detail = f"not in sync: {_numbers(missing)}"
                found.append(Problem("under-replicated", name, detail))
        return [
            *(self._cut_between(pair, cut[pair]) for pair in cut),
            *map(_cut_off, alone),
            *found,
        ]

    def _cut_between(self, pair: tuple[int, int], reporters: Sequence[int]) -> Problem:
        addresses = {broker.node_id: broker.address for broker in self.brokers}
        first, second = pair
        others = {first: second, second: first}
        detail = "; ".join(
            f"broker {node} gets no answer from broker {others[node]} at {addresses[others[node]]}"
            for node in reporters
        )
        return Problem("link-cut", f"brokers {first} and {second}", f"both run, but {detail}")

    def _absence_of(self, broker: Broker) -> Problem:
        detail = f"at {broker.address}"
        if any(broker.node_id in nodes for nodes in self.awaited.values()):
            detail += (
                "; it may have the only copy of records in offline partitions. Start it, or give up "
                f"those records: flowlog cluster unregister {broker.node_id}"
            )
        return Problem("broker-away", f"broker {broker.node_id}", detail)


class ClusterAdmin:
    """An admin client that describes and changes a cluster's brokers, replicas, leaders and quorum.

    It sends requests to any broker, which forwards those for the controller.
    """

    def __init__(self, settings: ClientSettings) -> None:
        """Nothing connects yet. All calls raise `ClientError`."""
        self._wire = WireClient(settings)
        self.timeout_s = settings.timeout_s
        self._timeout_ms = int(self.timeout_s * 1000)
        self._target: Target = ANY
        """A certain broker, once `describe` has met one that is cut off."""

    def close(self) -> None:
        self._wire.close()

    def _ask(self, request: Any, *arguments: Any, **options: Any) -> Any:
        return self._wire.ask(self._target, request, *arguments, **options)

    def links(self, brokers: Iterable[Broker]) -> Links:
        """Which of the brokers run, and whom each of them cannot reach."""
        addresses = {broker.node_id: broker.address for broker in brokers}
        return ask_for_links(self._wire.settings, addresses)

    def problems(self, now_ms: int, state: ClusterState | None = None) -> list[Problem]:
        """The health problems, including those that only each broker itself can show."""
        state = state or self.describe()
        found = state.problems(now_ms, self.links(state.brokers))
        for broker in state.brokers:
            if not broker.is_away:
                try:
                    probe((broker.address,))
                    found += self.set_aside_on(broker) + self.tiering_problems_on(broker)
                except ClientError as error:
                    whose = ", which it advertises" if isinstance(error, UnreachableError) else ""
                    found.append(
                        Problem("unreachable", f"broker {broker.node_id}", f"{error}{whose}")
                    )
        return found + self.stalled_moves(state)

    def stalled_moves(self, state: ClusterState) -> list[Problem]:
        """Reassignments whose new replica cannot be fetched, on the brokers that answer."""
        found = []
        for broker in state.brokers:
            added = {(m.topic, m.partition) for m in state.moves if broker.node_id in m.adding}
            if not added or broker.is_away:
                continue
            with suppress(ClientError):
                found += [
                    Problem(
                        "move-stalled",
                        f"{replica.topic}-{replica.partition}",
                        f"broker {broker.node_id} cannot copy it from broker {replica.leader}: {replica.reason}",
                    )
                    for replica in stalled_replicas(self._wire, broker.address)
                    if (replica.topic, replica.partition) in added
                ]
        return found

    def set_aside_on(self, broker: Broker) -> list[Problem]:
        """Records that this broker has kept, because their partition's leader lacks them."""
        return [
            Problem(
                "set-aside",
                f"{kept.topic}-{kept.partition}",
                f"its leader lacks offsets {kept.start_offset} to {kept.end_offset - 1}. On broker"
                f" {broker.node_id}: flowlog log aside export {shlex.quote(f'{row.path}/{kept.folder}')}",
            )
            for row in describe_log_dirs(self._wire, broker.address, {})
            for kept in row.set_aside
        ]

    def tiering_problems_on(self, broker: Broker) -> list[Problem]:
        """Why this broker cannot use its remote storage, and remote records that are set aside."""
        if (tiers := broker_tiers(self._wire, broker.address, {})) is None:
            return []
        led = {f"{tiered.topic}-{tiered.partition}": tiered for tiered in tiers.partitions}
        failing = tiers.problems | {
            name: tiered.problem for name, tiered in led.items() if tiered.problem
        }
        if tiers.store in failing:  # That explains the others.
            failing = {tiers.store: failing[tiers.store]}
        return [
            Problem("remote-storage", subject, f"broker {broker.node_id}: {problem}")
            for subject, problem in failing.items()
        ] + [
            Problem(
                "remote-set-aside",
                name,
                f"its leader's log does not continue {tiered.aside_bytes:,} bytes in {tiers.store}."
                " The log line tiering.aside names the objects",
            )
            for name, tiered in led.items()
            if tiered.aside_bytes
        ]

    def describe(self, partitions: Sequence[PartitionState] | None = None) -> ClusterState:
        """Brokers, partitions, reassignments and the quorum; works without a controller too.

        A caller that has the `partitions` saves the request for them, which is the largest.
        """
        self._target = ANY
        cluster, brokers = self._describe_brokers()
        if (report := report_in(cluster)) and report.sends_clients_away:
            self._target = self._best_informed(brokers, report.node_id)
            cluster, brokers = self._describe_brokers()
        try:
            quorum = self.quorum()
            moves = tuple(self.moves())
        except ClientError as error:
            if not (self._wire.has_connected and is_transient(error)):
                raise
            quorum = None
            moves = ()
        partitions = self._partitions() if partitions is None else partitions
        return ClusterState(
            cluster_id=cluster.cluster_id,
            quorum=quorum,
            brokers=tuple(brokers),
            partitions=tuple(partitions),
            moves=moves,
            awaited=self._awaited(brokers, partitions),
        )

    def _describe_brokers(self) -> tuple[Any, list[Broker]]:
        m = messages.describe_cluster
        request = m.DescribeClusterRequest(include_fenced_brokers=True, include_links=True)
        cluster = self._ask(request, (0, 2), "describe the cluster", DESCRIBING)
        return cluster, sorted(
            Broker(row.broker_id, Address(row.host, row.port), row.rack, row.is_fenced)
            for row in cluster.brokers
        )

    def _best_informed(self, brokers: Sequence[Broker], cut_off: int) -> Target:
        """A broker that is in contact with the controller; without one, the one that is cut off."""
        reports = self.links(brokers).reports
        informed = (report.node_id for report in reports if not report.sends_clients_away)
        node = next(informed, cut_off)
        return next((broker.address for broker in brokers if broker.node_id == node), ANY)

    def _partitions(self) -> list[PartitionState]:
        metadata = self._wire.call(
            self._target, messages.metadata.MetadataRequest(topics=None), (1, 12)
        )
        return sorted(
            PartitionState(
                topic.name,
                row.partition_index,
                _known(row.leader_id),
                tuple(row.replica_nodes),
                tuple(row.isr_nodes),
            )
            for topic in metadata.topics
            for row in topic.partitions
        )

    def _awaited(
        self, brokers: Sequence[Broker], partitions: Sequence[PartitionState]
    ) -> dict[TopicPartition, Collection[int]]:
        """The absent brokers that elections wait for (KIP-966).

        Only where unregistering them ends the wait: a replica that had all records before it
        crashed is running.
        """
        away = {broker.node_id for broker in brokers if broker.is_away}
        running = {broker.node_id for broker in brokers} - away
        offline = {
            (partition.topic, partition.partition): partition
            for partition in partitions
            if partition.leader is None
        }
        if not (away and offline):
            return {}
        awaited: dict[TopicPartition, Collection[int]] = {}
        for key, row in self._partition_rows({topic for topic, _ in offline}):
            crashed = set(row.last_known_elr or ())
            if key in offline and len(crashed) > 1 and crashed - running - away:
                crashed.update(offline[key].replicas)  # After an unregistration, all are compared.
            if key in offline and crashed & running:
                awaited[key] = away & crashed.union(row.eligible_leader_replicas or ())
        return awaited

    def _partition_rows(self, topics: Collection[str]) -> Iterator[tuple[TopicPartition, Any]]:
        """The rows of DescribeTopicPartitions; none from a broker that does not serve it."""
        m = messages.describe_topic_partitions.request
        named = tuple(m.TopicRequest(name=name) for name in sorted(topics))
        cursor = None
        while True:
            request = m.DescribeTopicPartitionsRequest(topics=named, cursor=cursor)
            try:
                page = self._wire.call(self._target, request, (0, 0))
            except ClientError as error:
                if error.code == "UNSUPPORTED_VERSION":
                    return
                raise
            for topic in page.topics:
                yield from (((topic.name, row.partition_index), row) for row in topic.partitions)
            if (after := page.next_cursor) is None:
                return
            cursor = m.Cursor(topic_name=after.topic_name, partition_index=after.partition_index)

    def quorum(self) -> QuorumState:
        """The quorum's members and their replication progress."""
        m = messages.describe_quorum.request
        topic = m.TopicData(
            topic_name=METADATA_LOG, partitions=(m.PartitionData(partition_index=0),)
        )
        request = m.DescribeQuorumRequest(topics=[topic])
        check = checking("describe the quorum", DESCRIBING)
        row = self._wire.call(self._target, request, (0, 2), check).topics[0].partitions[0]
        members = [(True, state) for state in row.current_voters]
        members += [
            (False, state)
            for state in row.observers
            if state.replica_directory_id != LOST_DIRECTORY
        ]
        return QuorumState(
            row.leader_id,
            row.leader_epoch,
            row.high_watermark,
            tuple(
                QuorumMember(
                    state.replica_id,
                    is_voter,
                    _known(state.log_end_offset),
                    _known(state.last_fetch_timestamp),
                    _known(state.last_caught_up_timestamp),
                    state.replica_directory_id,
                )
                for is_voter, state in members
            ),
        )

    def moves(self) -> list[Move]:
        """The reassignments in progress."""
        request = messages.list_partition_reassignments.ListPartitionReassignmentsRequest(
            timeout_ms=self._timeout_ms, topics=None
        )
        response = self._ask(request, (0, 0), "list reassignments", DESCRIBING)
        return [
            Move(
                topic.name,
                row.partition_index,
                tuple(row.adding_replicas),
                tuple(row.removing_replicas),
            )
            for topic in response.topics
            for row in topic.partitions
        ]

    def reassign(self, wanted: Mapping[TopicPartition, Replicas | None]) -> None:
        """Start reassignments; None cancels a partition's reassignment."""
        m = messages.alter_partition_reassignments
        row = m.ReassignablePartition
        rows = ((t, row(partition_index=n, replicas=wanted[t, n])) for t, n in wanted)
        topics = topic_rows(m.ReassignableTopic, rows)
        request = m.AlterPartitionReassignmentsRequest(timeout_ms=self._timeout_ms, topics=topics)
        finished = [ErrorCode.no_reassignment_in_progress]
        self._ask(request, (0, 1), "move partitions", ALTERING, tolerated=finished)

    def elect_preferred_leaders(
        self, wanted: Collection[TopicPartition]
    ) -> dict[TopicPartition, str | None]:
        """Elect preferred leaders; return each partition's error message, or None on success."""
        m = messages.elect_leaders
        request = m.ElectLeadersRequest(
            election_type=0,
            topic_partitions=tuple(
                m.TopicPartitions(topic=name, partitions=tuple(indexes))
                for name, indexes in grouped(wanted).items()
            ),
            timeout_ms=self._timeout_ms,
        )
        of_rows = set(ErrorCode) - {ErrorCode.not_controller}
        response = self._ask(request, (0, 2), "elect leaders", tolerated=of_rows)
        if response.error_code:
            raise refusal(response.error_code, "elect leaders", needs=[ALTERING])
        outcomes = {}
        for topic in response.replica_election_results:
            for row in topic.partition_result:
                error = ErrorCode(row.error_code)
                is_done = error in (ErrorCode.none, ErrorCode.election_not_needed)
                reason = row.error_message or error.name.replace("_", " ")
                outcomes[topic.topic, row.partition_id] = None if is_done else reason
        return outcomes

    def unregister(self, node_id: int) -> None:
        """Unregister a broker that has left."""
        request = messages.unregister_broker.UnregisterBrokerRequest(broker_id=node_id)
        self._ask(request, (0, 0), f"unregister broker {node_id}", ALTERING)

    def is_controller(self, address: Address) -> bool:
        """Whether the listener serves Vote requests; Apache Kafka's client listeners do not."""
        request = messages.api_versions.ApiVersionsRequest()
        served = self._wire.call(address, request, (0, 0)).api_keys
        return any(api.api_key == VOTE for api in served)

    def set_voter(self, node_id: int, address: Address | None) -> None:
        """Make a node a voter at `address`, or with None an observer, unless it is one already."""
        self._wire.retry(lambda: self._set_voter(node_id, address), also_after=VOTERS_UNSETTLED)

    def _set_voter(self, node_id: int, address: Address | None) -> None:
        members = [member for member in self.quorum().members if member.node_id == node_id]
        voter = next((member for member in members if member.is_voter), None)
        if address is None:
            if voter is not None:
                self.remove_voter(voter)
        elif not members:
            raise ClientError(f"node {node_id} is not fetching the metadata", code="NODE_NOT_FOUND")
        elif voter is None:
            self.add_voter(max(members, key=lambda member: member.fetched_ms or 0), address)

    def add_voter(self, member: QuorumMember, address: Address) -> None:
        """Promote an observer to a voter; return once the change is complete."""
        m = messages.add_raft_voter.request
        listener = m.Listener(name=VOTERS_LISTENER, host=address.host, port=address.port)
        request = m.AddRaftVoterRequest(
            cluster_id=None,
            timeout_ms=self._timeout_ms,
            voter_id=member.node_id,
            voter_directory_id=member.directory_id,
            listeners=(listener,),
        )
        # A node with a new folder shows its directory id only once it has caught up. So this
        # refusal is not retried here: `set_voter` first looks the node up again.
        action = f"make node {member.node_id} a voter"
        not_fetching = ErrorCode.request_timed_out
        response = self._ask(request, (0, 1), action, ALTERING, tolerated=[not_fetching])
        if response.error_code:
            raise refusal(response.error_code, action, response.error_message)

    def remove_voter(self, member: QuorumMember) -> None:
        """Remove a voter, alive or dead; return once the change is complete."""
        request = messages.remove_raft_voter.request.RemoveRaftVoterRequest(
            cluster_id=None, voter_id=member.node_id, voter_directory_id=member.directory_id
        )
        self._ask(request, (0, 0), f"remove voter {member.node_id}", ALTERING)

    def set_for_all_brokers(self, name: str, value: str) -> None:
        """Change a setting that all brokers share."""
        self._alter_settings({ALL_BROKERS: [(name, value)]}, f"set {name}")

    def throttle(self, wanted: Mapping[TopicPartition, Replicas], rate: int) -> None:
        """Limit what each broker sends and receives to fill these replicas, in bytes a second."""
        replicas = {
            (partition.topic, partition.partition): partition.replicas
            for partition in self.describe().partitions
        }
        listed: dict[tuple[str, str], list[str]] = {}
        for (topic, index), targets in wanted.items():
            sources = sorted({*replicas.get((topic, index), ()), *targets})  # Any may come to lead.
            for side, nodes in zip(SIDES, (sources, targets), strict=True):
                listed.setdefault((topic, side), []).extend(f"{index}:{node}" for node in nodes)
        self._set_throttle(str(rate), {key: ",".join(entries) for key, entries in listed.items()})

    def remove_throttle(self) -> None:
        """Let the replicas of all topics catch up at full speed."""
        topics = {partition.topic for partition in self.describe().partitions}
        self._set_throttle(None, {(topic, side): None for topic in topics for side in SIDES})

    def _set_throttle(self, rate: str | None, listed: Mapping[tuple[str, str], str | None]) -> None:
        """`listed`: the throttled replicas by topic and side."""
        rates = [(ALL_BROKERS, (f"{side}.replication.throttled.rate", rate)) for side in SIDES]
        replicas = [
            ((ResourceKind.TOPIC, topic), (f"{side}.replication.throttled.replicas", text))
            for (topic, side), text in listed.items()
        ]
        self._alter_settings(grouped([*rates, *replicas]), "change the throttle")

    def _alter_settings(self, changes: Changes, action: str) -> None:
        needs = Permission("AlterConfigs", "cluster"), Permission("AlterConfigs", "topic")
        deleted = [ErrorCode.unknown_topic_or_partition]
        self._ask(alter_request(changes), (0, 1), action, *needs, tolerated=deleted)


def _cut_off(report: BrokerLinks) -> Problem:
    detail = "it runs, but serves no clients, because it has lost contact with the controller"
    if report.silent:
        detail += f"; no answer from {_numbers(report.silent)}"
    return Problem("cut-off", f"broker {report.node_id}", detail)


def _known(number: int) -> int | None:
    return number if number >= 0 else None


def _numbers(nodes: Iterable[int]) -> str:
    return ", ".join(map(str, sorted(nodes)))
