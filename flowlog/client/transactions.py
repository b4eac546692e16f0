"""Lists and describes transactions, and finds and ends hanging ones (KIP-664)."""

from __future__ import annotations

import secrets
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing
from typing import Any, Final, NamedTuple

from kio.schema.errors import ErrorCode

from flowlog.acls import Pattern, Resource
from flowlog.client.acls import AclAdmin
from flowlog.client.cluster import Cluster
from flowlog.client.errors import NOT_ALLOWED, ClientError
from flowlog.client.permissions import Permission
from flowlog.security.sasl import client_login
from flowlog.wire import messages

from .direct.brokers import ANY, TRANSACTION, CoordinatorOf, LeaderOf
from .direct.rows import topic_rows
from .wire_client import without_errors

TopicPartition = tuple[str, int]


class Listing(NamedTuple):
    """A transactional id, as the broker that coordinates it lists it."""

    transactional_id: str
    state: str
    producer_id: int
    coordinator: int


class Description(NamedTuple):
    """A transactional id and its transaction. Times in milliseconds; None: there is none."""

    transactional_id: str
    state: str
    coordinator: int
    producer_id: int
    producer_epoch: int
    timeout_ms: int
    started_ms: int | None
    partitions: tuple[TopicPartition, ...]


class ProducerState(NamedTuple):
    """A producer's state in a partition; `start_offset` is where its open transaction begins."""

    partition: TopicPartition
    producer_id: int
    producer_epoch: int
    coordinator_epoch: int
    last_sequence: int
    last_timestamp_ms: int
    start_offset: int | None


class Filters(NamedTuple):
    """Filters on transactional ids; empty or None: all."""

    states: tuple[str, ...] = ()
    producer_ids: tuple[int, ...] = ()
    longer_than_ms: int | None = None
    pattern: str | None = None


DURATION_FILTER_SINCE: Final = 1
PATTERN_SINCE: Final = 2
NO_OFFSET: Final = -1
STATE_TOPIC: Final = "__transaction_state"


class TransactionAdmin:
    """An admin client for a cluster's transactions; its calls raise `ClientError`."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._wire = cluster.wire
        client_login(cluster.settings.properties)  # librdkafka cannot stand in for these requests.
        self._metadata = cluster.metadata()

    def list_transactions(self, filters: Filters) -> list[Listing]:
        """The transactional ids of every coordinator."""
        return self._cluster.ask_coordinators(STATE_TOPIC, lambda: list(self.list_online(filters)))

    def list_online(self, filters: Filters) -> Iterator[Listing]:
        """Like `list_transactions`, but without those whose coordinator is offline or moving."""
        lowest = 0
        if filters.longer_than_ms is not None:
            lowest = DURATION_FILTER_SINCE
        if filters.pattern is not None:
            lowest = PATTERN_SINCE
        request = messages.list_transactions.ListTransactionsRequest(
            state_filters=filters.states,
            producer_id_filters=filters.producer_ids,
            duration_filter=-1 if filters.longer_than_ms is None else filters.longer_than_ms,
            transactional_id_pattern=filters.pattern,
        )
        responses = self._wire.ask_brokers(request, (lowest, 2), "list transactions")
        for broker, response in responses.items():
            if response.unknown_state_filters:
                raise ClientError(
                    f"unknown transaction state: {', '.join(response.unknown_state_filters)}",
                    code="UNKNOWN_STATE",
                    hint="Empty, Ongoing, PrepareCommit, PrepareAbort, CompleteCommit, "
                    "CompleteAbort",
                )
            for row in response.transaction_states:
                yield Listing(row.transactional_id, row.transaction_state, row.producer_id, broker)

    def describe(self, transactional_id: str) -> Description:
        """One transactional id, as its coordinator has it."""
        kind = messages.describe_transactions
        missing = ErrorCode.transactional_id_not_found
        [row] = self._wire.ask(
            CoordinatorOf(TRANSACTION, transactional_id),
            kind.DescribeTransactionsRequest(transactional_ids=[transactional_id]),
            (0, 0),
            f"describe {transactional_id!r}",
            Permission("Describe", "transactional-id", transactional_id),
            tolerated=[missing],
        ).transaction_states
        if row.error_code == missing:
            raise ClientError(
                f"no transactional id {transactional_id!r}",
                code="TRANSACTIONAL_ID_NOT_FOUND",
                try_command="flowlog txn list",
            )
        return Description(
            row.transactional_id,
            row.transaction_state,
            self._cluster.coordinator_id(TRANSACTION, transactional_id),
            row.producer_id,
            row.producer_epoch,
            row.transaction_timeout_ms,
            row.transaction_start_time_ms if row.transaction_start_time_ms >= 0 else None,
            tuple(sorted((t.topic, p) for t in row.topics for p in t.partitions)),
        )

    def partitions_of(self, topic: str) -> tuple[TopicPartition, ...]:
        topics = self._metadata.topics
        if topic not in topics:
            raise self._cluster.missing(topic, topics)
        return tuple((topic, index) for index in sorted(topics[topic].partitions))

    def topics(self) -> tuple[str, ...]:
        """Every topic, internal ones too: `__consumer_offsets` takes part in transactions."""
        return tuple(sorted(self._metadata.topics))

    def producers_of(self, partitions: Iterable[TopicPartition]) -> Iterator[ProducerState]:
        """The active producers, from the partitions' leaders."""
        wanted = list(partitions)
        for topic, index in wanted:
            if index not in self._metadata.topics[topic].partitions:
                raise ClientError(
                    f"topic {topic!r} has no partition {index}", code="PARTITION_NOT_FOUND"
                )
        found = self._wire.ask_leaders(
            wanted, producers_request, (0, 0), "describe the producers of", "Read"
        )
        for key, partition in without_errors(found).items():
            yield from (_producer_state(key, row) for row in partition.active_producers)

    def find_hanging(
        self, topics: Iterable[str] = (), *, now_ms: int, max_timeout_ms: int
    ) -> list[Hanging]:
        """The transactions that no coordinator will end, in these topics or else in all.

        Raises NOT_ALLOWED if the ACLs may hide the transactional id of one that is old enough.
        """
        partitions = [key for topic in topics or self.topics() for key in self.partitions_of(topic)]
        producers = self.producers_of(partitions)
        candidates = old_enough(producers, now_ms=now_ms, max_timeout_ms=max_timeout_ms)
        found = list(hanging(candidates, self._of_producer))
        found = still_open(found, self.producers_of({suspect.state.partition for suspect in found}))
        if unlisted := [suspect.state for suspect in found if suspect.transactional_id is None]:
            self._require_whole_list(unlisted[0], hint="ask as a user who may")
        return found

    def abortable(
        self, partition: TopicPartition, start_offset: int, *, force: bool = False
    ) -> ProducerState:
        """The transaction that is open from this offset on. Without `force`, it must hang."""
        state = self._open_at(partition, start_offset)
        if force:
            return state
        owner = self._of_producer(state.producer_id)
        if owner is None:
            hint = (
                "ask as a user who may; txn abort --force aborts it even if its producer is at work"
            )
            self._require_whole_list(state, hint=hint)
        elif state.partition in owner.partitions:
            raise ClientError(
                f"the transaction does not hang: {owner.transactional_id!r} is {owner.state}",
                code="TRANSACTION_NOT_HANGING",
                hint="wait for its timeout, or use txn abort --force",
                try_command=f"flowlog txn describe {owner.transactional_id}",
            )
        self._open_at(partition, start_offset)  # It may have ended meanwhile.
        return state

    def _of_producer(self, producer_id: int) -> Description | None:
        """The transactional id that has the producer id now."""
        for listing in self.list_transactions(Filters(producer_ids=(producer_id,))):
            return self.describe(listing.transactional_id)
        return None

    def _require_whole_list(self, unlisted: ProducerState, *, hint: str) -> None:
        """Brokers list only what the user may describe, so being absent proves nothing by itself."""
        try:
            self._refuse_hidden_ids()
            # Without this topic's leaders, an offline coordinator would go unnoticed.
            self._cluster.refuse_hidden({STATE_TOPIC} - self._metadata.topics.keys())
        except ClientError as error:
            if error.code != NOT_ALLOWED:
                raise
            raise ClientError(
                f"cannot tell whether the transaction in {_name(unlisted.partition)} from offset"
                f" {unlisted.start_offset} hangs: that needs Describe on all transactional ids, on"
                f" the topic {STATE_TOPIC} and on the cluster",
                code=NOT_ALLOWED,
                hint=hint,
            ) from error

    def _refuse_hidden_ids(self) -> None:
        """Ask for an id that no ACL names, and for one under each ACL: any may be denied."""
        try:
            with closing(AclAdmin(self._cluster.settings)) as admin:
                acls = admin.acls()
        except ClientError as error:
            if error.code in ("NO_AUTHORIZER", "UNSUPPORTED_VERSION"):
                return
            raise
        unused = secrets.token_hex(8)
        names = {unused} | {
            acl.resource_name + (unused if acl.pattern_type == Pattern.PREFIXED else "")
            for acl in acls
            if acl.resource_type == Resource.TRANSACTIONAL_ID
        }
        request = messages.describe_transactions.DescribeTransactionsRequest(
            transactional_ids=tuple(sorted(names))
        )
        for row in self._wire.call(ANY, request, (0, 0)).transaction_states:
            if row.error_code == ErrorCode.transactional_id_authorization_failed:
                raise ClientError(f"the ACLs hide {row.transactional_id!r}", code=NOT_ALLOWED)

    def _open_at(self, partition: TopicPartition, start_offset: int) -> ProducerState:
        topic, index = partition
        self.partitions_of(topic)
        for state in self.producers_of([partition]):
            if state.start_offset == start_offset:
                return state
        raise ClientError(
            f"no transaction is open in {_name(partition)} from offset {start_offset} on",
            code="TRANSACTION_NOT_FOUND",
            try_command=f"flowlog txn describe-producers {topic} -p {index}",
        )

    def abort(self, open_transaction: ProducerState) -> None:
        """Have the partition's leader write an abort marker, bypassing the coordinator."""
        self._write_marker(open_transaction, is_commit=False)

    def commit(self, open_transaction: ProducerState) -> None:
        """Have the partition's leader write the commit marker that a committed transaction lacks."""
        self._write_marker(open_transaction, is_commit=True)

    def _write_marker(self, open_transaction: ProducerState, *, is_commit: bool) -> None:
        m = messages.write_txn_markers
        topic, index = key = open_transaction.partition
        marker = m.WritableTxnMarker(
            producer_id=open_transaction.producer_id,
            producer_epoch=open_transaction.producer_epoch,
            transaction_result=is_commit,
            topics=(m.WritableTxnMarkerTopic(name=topic, partition_indexes=(index,)),),
            # The epoch is -1 before a producer's first marker; 0 fences no coordinator.
            coordinator_epoch=max(open_transaction.coordinator_epoch, 0),
        )
        request = m.WriteTxnMarkersRequest(markers=(marker,))
        action = "commit the transaction" if is_commit else "abort the transaction"
        needed = Permission("Alter", "cluster")
        self._wire.ask(LeaderOf(*key), request, (0, 1), action, needed, is_repeatable=False)


def producers_request(partitions: Iterable[TopicPartition]) -> Any:
    """DescribeProducers, for the leader of these partitions."""
    m = messages.describe_producers
    return m.DescribeProducersRequest(
        topics=topic_rows(m.TopicRequest, partitions, "partition_indexes")
    )


def _producer_state(partition: TopicPartition, row: Any) -> ProducerState:
    start_offset = row.current_txn_start_offset
    return ProducerState(
        partition,
        row.producer_id,
        row.producer_epoch,
        row.coordinator_epoch,
        row.last_sequence,
        row.last_timestamp,
        None if start_offset == NO_OFFSET else start_offset,
    )


def _name(partition: TopicPartition) -> str:
    return f"{partition[0]}-{partition[1]}"


class Hanging(NamedTuple):
    """An open transaction that nobody will end; the transactional id, if it is still known."""

    state: ProducerState
    transactional_id: str | None


def still_open(found: Iterable[Hanging], producers: Iterable[ProducerState]) -> list[Hanging]:
    """Drop transactions that ended while coordinators were queried; `producers` is read after."""
    now = {(state.partition, state.producer_id, state.start_offset) for state in producers}
    return [
        suspect
        for suspect in found
        if (suspect.state.partition, suspect.state.producer_id, suspect.state.start_offset) in now
    ]


def old_enough(
    producers: Iterable[ProducerState], *, now_ms: int, max_timeout_ms: int
) -> list[ProducerState]:
    """The producers whose open transaction has been idle longer than the maximum timeout."""
    return [
        state
        for state in producers
        if state.start_offset is not None and now_ms - state.last_timestamp_ms > max_timeout_ms
    ]


def hanging(
    candidates: Iterable[ProducerState], find: Callable[[int], Description | None]
) -> Iterator[Hanging]:
    """The candidates that no coordinator knows of; `find` looks a producer id up."""
    known: dict[int, Description | None] = {}
    for state in candidates:
        if state.producer_id not in known:
            known[state.producer_id] = find(state.producer_id)
        description = known[state.producer_id]
        if description is None:
            yield Hanging(state, None)
        elif state.partition not in description.partitions:
            yield Hanging(state, description.transactional_id)
