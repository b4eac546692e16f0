"""The transactional producer of flowlog's own Kafka client (the *direct* client).

It commits records and a group's offsets atomically.

If the cluster has finalized version 2 of the transaction protocol (KIP-890), brokers add partitions
to the transaction by themselves, and each commit gives the producer a new epoch. With version 1,
the producer adds each partition before it writes there, and keeps its epoch.

To abort, the producer initializes again. That also fences its own requests that are still under
way. After an EndTxn of version 1, they could land in the next transaction.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from math import inf
from typing import Any

from kio.schema.errors import ErrorCode

from flowlog.client.errors import TIMED_OUT, UNSUPPORTED, ClientError, refusal
from flowlog.client.permissions import Permission
from flowlog.client.polling import TopicPart
from flowlog.client.remedies import has_remedy
from flowlog.records.batch import NO_PRODUCER_EPOCH, NO_PRODUCER_ID
from flowlog.wire import messages

from .brokers import GROUP, TRANSACTION, Brokers, CoordinatorOf
from .call import Call
from .connection import Range
from .offset_commit import (
    MEMBERSHIP_GROUP,
    Membership,
    Offsets,
    commit_check,
    rows_by_topic,
    split_commit,
)
from .producer import DeliveryError, GiveUp, Producer
from .rows import checking, raise_worst, topic_rows


class CommitInDoubtError(ClientError):
    """The error raised when the outcome of a commit is unknown.

    The transaction may or may not be committed. Only the group's offsets can tell.
    """

    def __init__(self, reason: object) -> None:
        super().__init__(f"the outcome of a commit is unknown: {reason}", code=TIMED_OUT)


class TransactionalProducer(Producer):
    """A producer that commits its records and a group's offsets together, in transactions.

    Call `initialize` first, and again whenever `is_initialized` is false.
    """

    transactional_id: str

    def __init__(
        self, brokers: Brokers, transactional_id: str, *, timeout_ms: int, delivery_timeout_s: float
    ) -> None:
        super().__init__(brokers, delivery_timeout_s=delivery_timeout_s)
        self.transactional_id = transactional_id
        self.protocol_version = 1
        self.is_open = False
        """Whether the coordinator may have an open transaction."""
        self._timeout_ms = timeout_ms
        self._target = CoordinatorOf(TRANSACTION, transactional_id)
        self._permission = Permission("Write", "transactional-id", transactional_id)
        self._added: set[TopicPart] = set()
        self._adding: list[TopicPart] = []
        self._has_strays = False
        """Whether a request of this transaction that was repeated may still arrive."""
        self._was_coordinator_busy = False

    @property
    def is_initialized(self) -> bool:
        return self._id != NO_PRODUCER_ID

    def initialize(self, give_up: GiveUp) -> bool:
        """Fence the id's earlier producers, and abort their transaction. Call `reset` before.

        Returns False if `give_up` ends the wait. Raises `ClientError` if the cluster refuses.
        """
        request = messages.init_producer_id.InitProducerIdRequest(
            transactional_id=self.transactional_id, transaction_timeout_ms=self._timeout_ms
        )
        action = f"initialize transactions for {self.transactional_id}"
        call = self._to_coordinator(request, (0, 4), action)
        if not self._find_protocol(give_up) or (response := self.complete(call, give_up)) is None:
            return False
        self._take_id(response.producer_id, response.producer_epoch)
        self._forget_transaction()
        return True

    def is_ready_for_offsets(self) -> bool:
        """Whether the offsets may follow the batches. If they do so at once, both are synced together.

        Apache Kafka's coordinator refuses a second request while it adds a partition, and the retry
        takes longer than waiting for the batches.
        """
        if self.protocol_version < 2 or self._was_coordinator_busy:
            return not self._queues
        return all(flight.pending.sent_s < inf for flight in self._flights) and all(
            queue.sent_count == len(queue.batches) and queue.error is None
            for queue in self._queues.values()
        )

    def send_offsets(self, offsets: Offsets, member: Membership, give_up: GiveUp) -> bool:
        """Add offsets to the transaction. Returns and raises as `initialize`; it may be repeated."""
        group = member[MEMBERSHIP_GROUP]
        self.is_open = True
        if self.protocol_version < 2:
            adding = messages.add_offsets_to_txn.AddOffsetsToTxnRequest(
                group_id=group, **self._identity()
            )
            needs = Permission("Read", "group", group)
            call = self._to_coordinator(adding, (0, 3), "commit", needs)
            if not self._complete_within(call, give_up):
                return False
        return all(self._add_offsets(entries, member, give_up) for entries in split_commit(offsets))

    def _add_offsets(self, offsets: Offsets, member: Membership, give_up: GiveUp) -> bool:
        group, member_id, generation, instance_id = member
        kinds = messages.txn_offset_commit
        request = kinds.TxnOffsetCommitRequest(
            group_id=group,
            member_id=member_id,
            generation_id_or_member_epoch=generation,
            group_instance_id=instance_id,
            topics=rows_by_topic(
                offsets, kinds.TxnOffsetCommitRequestTopic, kinds.TxnOffsetCommitRequestPartition
            ),
            **self._identity(),
        )
        versions = (5, 5) if self.protocol_version >= 2 else (3, 4)  # 3 has the member (KIP-447).
        check = commit_check(group, self._permission)
        call = Call(self.brokers, CoordinatorOf(GROUP, group), request, versions, check)
        is_added = self._complete_within(call, give_up)
        if call.error is not None and call.error.code == "CONCURRENT_TRANSACTIONS":
            self._was_coordinator_busy = True
        return is_added

    def commit(self, give_up: GiveUp) -> bool:
        """Flush and commit. Returns False if `give_up` ends the wait; the outcome is then unknown.

        Raises:
            CommitInDoubtError: it was refused, but an earlier attempt may have succeeded.
            ClientError: nothing was committed.
        """
        if not self.flush(give_up):
            return False
        if not self.is_open:
            return True
        request = messages.end_txn.EndTxnRequest(committed=True, **self._identity())
        versions = (5, 5) if self.protocol_version >= 2 else (0, 4)
        call = self._to_coordinator(request, versions, "commit")
        response = None
        try:
            response = self.complete(call, give_up)
        except ClientError as error:
            is_in_doubt = call.is_in_doubt or error.code == "UNKNOWN_SERVER_ERROR"
            self.fail(CommitInDoubtError(error) if is_in_doubt else error)
            raise self.error or error from None
        finally:
            if response is None:
                self.fail(CommitInDoubtError("the coordinator has not responded"))
        if response is None:
            return False
        if self.protocol_version >= 2:
            self._take_id(response.producer_id, response.producer_epoch)
        elif self._has_strays or call.is_in_doubt:
            self._take_id(NO_PRODUCER_ID, NO_PRODUCER_EPOCH)
        self._forget_transaction()
        return True

    def reset(self) -> None:
        """Also give up an open transaction, which the next `initialize` aborts."""
        if self.is_open:
            self._take_id(NO_PRODUCER_ID, NO_PRODUCER_EPOCH)
        super().reset()

    def _find_protocol(self, give_up: GiveUp) -> bool:
        request = messages.api_versions.ApiVersionsRequest(
            client_software_name="flowlog", client_software_version="1"
        )
        call = self._to_coordinator(request, (3, 3), "ask for the cluster's features")
        try:
            if (response := self.complete(call, give_up)) is None:
                return False
            levels = {
                feature.name: feature.max_version_level for feature in response.finalized_features
            }
        except ClientError as error:
            if error.code != UNSUPPORTED:
                raise
            levels = {}
        self.protocol_version = 2 if levels.get("transaction.version", 0) >= 2 else 1
        self._produce_versions = (12, 12) if self.protocol_version >= 2 else (3, 11)
        return True

    def _admit(self, parts: Collection[TopicPart]) -> Collection[TopicPart]:
        assert self.is_initialized
        self.is_open = True
        if self.protocol_version >= 2:
            return parts
        while self._call is not None or not self._added.issuperset(parts):
            if self._call is None:
                self._adding = [part for part in parts if part not in self._added]
                self._call = self._add_partitions()
            if self._call.poll() is None:
                break
            self._has_strays |= self._call.is_in_doubt
            self._added.update(self._adding)
            self._call = None
        return [part for part in parts if part in self._added]

    def _add_partitions(self) -> Call:
        kinds = messages.add_partitions_to_txn
        request = kinds.AddPartitionsToTxnRequest(
            v3_and_below_transactional_id=self.transactional_id,
            v3_and_below_producer_id=self._id,
            v3_and_below_producer_epoch=self._epoch,
            v3_and_below_topics=topic_rows(kinds.AddPartitionsToTxnTopic, self._adding),
        )
        return Call(
            self.brokers,
            self._target,
            request,
            (0, 3),
            lambda r: raise_worst(self._adding_errors(r)),
        )

    def _adding_errors(self, response: Any) -> Iterator[ClientError]:
        for topic in response.results_by_topic_v3_and_below:
            needs = [Permission("Write", "topic", topic.name), self._permission]
            for row in topic.results_by_partition:
                if code := row.partition_error_code:
                    action = f"write to {topic.name}-{row.partition_index}"
                    error = refusal(code, action, needs=needs)
                    if code == ErrorCode.unknown_topic_or_partition:
                        self.brokers.refresh()
                    yield error if has_remedy(error.code) else DeliveryError(topic.name, error)

    def _complete_within(self, call: Call, give_up: GiveUp) -> bool:
        try:
            return self.complete(call, give_up) is not None
        finally:
            self._has_strays |= call.is_in_doubt

    def _forget_transaction(self) -> None:
        self.is_open = self._has_strays = False
        self._added.clear()

    def _identity(self) -> dict[str, Any]:
        return {
            "transactional_id": self.transactional_id,
            "producer_id": self._id,
            "producer_epoch": self._epoch,
        }

    def _to_coordinator(
        self, request: Any, versions: Range, action: str, *needs: Permission
    ) -> Call:
        check = checking(action, self._permission, *needs)
        return Call(self.brokers, self._target, request, versions, check)
