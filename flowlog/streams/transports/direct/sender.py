"""A worker's producer on flowlog's own (direct) Kafka client.

It writes output records (rows) as whole batches, and commits them with the input offsets; see `Output`.

It keeps the promises of `kafka/sender.py`, and raises its errors. The task thread does the I/O
within its calls. Only while it stays away, as in a slow step or an idle poll, a thread sends the
rows that have lingered, and keeps the metadata fresh.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from math import inf
from typing import Any, Final, NoReturn

from kio.schema.errors import ErrorCode

from flowlog.client.cluster import Cluster
from flowlog.client.direct.brokers import Brokers
from flowlog.client.direct.offset_commit import (
    MEMBERSHIP_EPOCH,
    MEMBERSHIP_MEMBER_ID,
    Membership,
    Offsets,
    commit_offsets,
    split_commit,
)
from flowlog.client.direct.producer import DeliveryError, Producer, missing_partition
from flowlog.client.direct.transaction import CommitInDoubtError, TransactionalProducer
from flowlog.client.errors import (
    GROUP_NOT_FOUND,
    NOT_ALLOWED,
    TIMED_OUT,
    UNSUPPORTED,
    WRONG_CLUSTER,
    ClientError,
    refusal,
)
from flowlog.client.settings import ClientSettings
from flowlog.errors import FlowlogError
from flowlog.streams.ports import (
    BY_KEY,
    CommitRefusedError,
    Committed,
    GiveUp,
    MetadataTooLargeError,
    OutRow,
    Refused,
    SendError,
)
from flowlog.streams.state.entry import ChangelogRow
from flowlog.streams.transports.shared import producer_rules
from flowlog.streams.transports.shared.commit_throttle import CommitThrottle
from flowlog.streams.transports.shared.quota_ration import QuotaRation
from flowlog.streams.transports.shared.topic_limits import KnownLimits

from .topic_batches import TopicBatches

log: Final = logging.getLogger("flowlog.streams.commit")

BATCH_BYTES: Final = 256 << 10
"""The default size of a batch.

The broker writes one batch while the worker fills the next, so a commit has little to wait for.
"""
QUEUE_KBYTES: Final = 32 << 10
ABORT_WAIT_S: Final = 5.0
CLOSE_WAIT_S: Final = 1.0
_TICKS_S: Final = (0.005, 0.05)
"""The least and the most time between two checks by the sender's thread."""
_IDLE_WAIT_S: Final = 5.0
_RETRY_PAUSE_S: Final = 0.1
_STALE: Final = {"ILLEGAL_GENERATION", "STALE_MEMBER_EPOCH", "FENCED_MEMBER_EPOCH"}
_LOST: Final = producer_rules.LOST | _STALE | {GROUP_NOT_FOUND}
_FOR_THE_WORKER: Final = (UNSUPPORTED, WRONG_CLUSTER)
"""After these errors the worker changes its transport, or stops."""


def open_sender(
    settings: ClientSettings,
    app: str,
    *,
    is_transactional: bool,
    is_stopping: Callable[[], bool],
    fixed_id: str = "",
) -> DirectSender:
    """Open a sender. A transactional one waits for an absent broker, until `is_stopping`.

    Raises:
        SendError: the cluster refuses transactions.
        ClientError: it does not respond, or refuses the login.
    """
    if is_transactional:
        return DirectTransactionalSender(settings, app, is_stopping, fixed_id)
    delivery_s = _delivery_timeout_s(settings, inf)
    producer = Producer(_connect(settings), delivery_timeout_s=delivery_s)
    return DirectSender(producer, is_stopping, linger_ms=producer_rules.LINGER_MS)


class DirectSender:
    """A worker's at-least-once producer on the direct client, without transactions.

    Rows are visible at once, and the offsets follow when all rows are acknowledged.
    """

    transactional_id = ""

    def __init__(
        self, producer: Producer, is_stopping: Callable[[], bool], *, linger_ms: int
    ) -> None:
        settings = self._settings = producer.brokers.settings
        self._producer = producer
        self._is_stopping = is_stopping
        self._linger_s = settings.number("linger.ms", linger_ms) / 1000
        self._queue_bytes = settings.number("queue.buffering.max.kbytes", QUEUE_KBYTES) << 10
        self._throttle = CommitThrottle()
        self._ration = QuotaRation()
        self._limits = KnownLimits(Cluster(settings))
        self._topics: dict[str, TopicBatches] = {}
        self._kept_bytes = 0
        """The size of the rows in `_topics`."""
        self._due_s = inf
        """When those rows go to the producer."""
        self._handed_over_s = self._pumped_s = -inf
        self._failure: Exception | None = None
        """The error that each send or commit raises, until `roll_back`."""
        self._idle_wait_s = _IDLE_WAIT_S
        self._lock = threading.Lock()
        self._has_work = threading.Event()
        self._is_closed = threading.Event()
        self._thread: threading.Thread | None = None

    # Rows

    def send(
        self, topic: str, rows: Sequence[OutRow], partition: int = BY_KEY
    ) -> Sequence[Refused]:
        """Queue rows, blocking while the queue is full. Return the rows the topic cannot take."""
        refused: list[Refused] = []
        rows = self._limits.checked(topic, rows, refused)
        return refused + self._add(topic, rows, partition)

    def send_to(self, topic: str, partition: int, rows: Sequence[ChangelogRow]) -> None:
        """Queue rows for one partition.

        Raises `RecordTooLargeError` if a state has grown beyond what a record can hold.
        """
        if topic in self._limits:
            refused = self.send(topic, [(*row, None, None) for row in rows], partition)
        else:
            refused = self._add(topic, rows, partition)
        if refused:
            raise refused[0][0]

    def _add(self, topic: str, rows: Sequence[Any], partition: int) -> list[Refused]:
        with self._lock:
            try:
                self._begin()
                batches = self._batches(topic, partition)
                before_bytes = batches.size_bytes
                refused = batches.add(rows, partition)
                self._kept_bytes += batches.size_bytes - before_bytes
                self._due_s = min(self._due_s, self._next_due_s())
                self._advance()
                if self._kept_bytes + self._producer.size_bytes > self._queue_bytes:
                    self._make_room()
            except ClientError as error:
                self._fail(error)
            if not self._has_work.is_set():
                self._wake_thread()
            return refused

    def _batches(self, topic: str, partition: int) -> TopicBatches:
        count = self._producer.partition_count(topic)
        if count <= max(partition, 0):
            count = self._wait_for_partitions(topic, partition)
        batches = self._topics.get(topic)
        if batches is None or batches.partition_count != count:
            if batches is not None:
                self._hand_over()
            number = self._settings.number
            batches = self._topics[topic] = TopicBatches(
                self._producer,
                topic,
                count,
                batch_bytes=self._limits.batch_bytes(number("batch.size", BATCH_BYTES), topic),
                record_bytes_max=number("message.max.bytes", producer_rules.RECORD_BYTES_MAX),
                sticky_s=number("sticky.partitioning.linger.ms", producer_rules.STICKY_MS) / 1000,
            )
        return batches

    def _wait_for_partitions(self, topic: str, partition: int) -> int:
        """Wait until the producer knows the partition, and return the topic's partition count.

        A partitioner may choose a partition that is newer than the producer's metadata.
        """
        producer = self._producer
        brokers = self._producer.brokers
        fresh_count = brokers.metadata_count + 2  # The next response may be under way already.

        def is_known() -> bool:
            count = producer.partition_count(topic)
            if 0 < count <= partition:
                if brokers.metadata_count >= fresh_count:
                    raise missing_partition(topic, partition)
                brokers.refresh()
            return count > max(partition, 0)

        if not producer.wait(is_known, _until(producer_rules.START_WAIT_S, self._is_stopping)):
            raise ClientError(f"no broker describes topic {topic}", code=TIMED_OUT)
        return producer.partition_count(topic)

    def _next_due_s(self) -> float:
        """When new rows go to the producer. After a quiet time, that is at once."""
        return self._handed_over_s + self._linger_s

    def _advance(self) -> None:
        now_s = time.monotonic()
        if now_s >= self._due_s:
            self._hand_over()
        if self._producer.size_bytes:
            self._pumped_s = now_s
            self._producer.pump()

    def _hand_over(self) -> None:
        for batches in self._topics.values():
            batches.hand_over()
        self._handed_over_s = time.monotonic()
        self._kept_bytes = 0
        self._due_s = inf

    def _make_room(self) -> None:
        """Wait until the queue is within its limit, or the worker stops.

        A worker that stops goes on to its last commit, which has a deadline of its own.
        """
        producer = self._producer
        if self._kept_bytes > self._queue_bytes // 2:
            self._hand_over()
        room_bytes = self._queue_bytes - self._kept_bytes
        producer.wait(lambda: producer.size_bytes <= room_bytes, self._is_stopping)

    # The thread

    def _wake_thread(self) -> None:
        self._has_work.set()
        if self._thread is None:
            self._thread = threading.Thread(target=self._run, name="flowlog-sender", daemon=True)
            self._thread.start()

    def _run(self) -> None:
        tick_s = min(max(self._linger_s, _TICKS_S[0]), _TICKS_S[1])
        while True:
            self._has_work.wait(self._idle_wait_s)
            if self._is_closed.wait(tick_s):
                return
            if time.monotonic() >= self._pumped_s + tick_s and self._lock.acquire(blocking=False):
                try:
                    self._stand_in()
                except Exception as error:  # The task thread raises it.
                    self._failure = self._failure or error
                    self._has_work.clear()
                finally:
                    self._lock.release()

    def _stand_in(self) -> None:
        """Do the producer's I/O while the task thread is busy elsewhere."""
        if not self._is_closed.is_set():
            self._advance()
            if not (self._kept_bytes or self._producer.size_bytes):
                self._has_work.clear()
                brokers = self._producer.brokers
                if brokers.is_looking or brokers.deadline_s() <= time.monotonic():
                    self._producer.pump()
                wait_s = 0.0 if brokers.is_looking else brokers.deadline_s() - time.monotonic()
                self._idle_wait_s = min(max(_TICKS_S[1], wait_s), _IDLE_WAIT_S)

    # Commits

    def commit(self, offsets: Sequence[Committed], member: Any, give_up: GiveUp) -> bool:
        """Commit all rows since the last commit, and offsets of the member's group.

        Returns False if no broker responded before `give_up` returned true.

        Raises:
            CommitRefusedError: nothing was committed; `roll_back`, and do the work again.
            SendError: a row was refused for good.
            ClientError: the group forbids it, or the outcome is unknown and the worker must restart.
        """
        raised: list[Exception] = []

        def is_over() -> bool:
            try:
                return give_up()
            except Exception as error:  # It is not the producer's.
                raised.append(error)
                return True

        entries = [member.entry_for(commit) for commit in offsets]
        self._ration = getattr(member, "ration", self._ration)
        with self._lock:
            try:
                self._begin()
                self._hand_over()
                is_committed = self._finish(entries, member, is_over)
            except ClientError as error:
                self._fail(error)
        if raised:
            raise raised[0]
        return is_committed

    def _finish(self, offsets: Offsets, member: Any, give_up: GiveUp) -> bool:
        if not self._producer.flush(give_up):
            return False
        while offsets:
            try:
                return self._commit_offsets(offsets, member, give_up)
            except ClientError as error:
                self._note_refusal(error)
                if error.code in _LOST:
                    raise CommitRefusedError(str(error)) from None
                log.warning("commit failed, retrying: %s", error)
            if give_up():
                return False
            time.sleep(_RETRY_PAUSE_S)
        return True

    def _commit_offsets(self, offsets: Offsets, member: Any, give_up: GiveUp) -> bool:
        """Send the offsets, and again if the group has raised the member's epoch since its poll."""
        self._throttle.wait()
        membership = member.membership
        while True:
            if (
                membership is None
                or not membership[MEMBERSHIP_MEMBER_ID]
                or membership[MEMBERSHIP_EPOCH] < 0
            ):
                # A broker takes a commit without a member from anybody.
                raise refusal(
                    ErrorCode.unknown_member_id, "commit", "the worker is not in its group"
                )
            try:
                if not self._send_offsets(offsets, membership, give_up):
                    return False
                self._throttle.note_success()
                return True
            except ClientError as error:
                if error.code not in _STALE:
                    raise
                stale = membership
                membership = member.current_membership()
                if (
                    membership is None
                    or membership[MEMBERSHIP_MEMBER_ID] != stale[MEMBERSHIP_MEMBER_ID]
                    or membership[MEMBERSHIP_EPOCH] <= stale[MEMBERSHIP_EPOCH]
                ):
                    raise

    def _send_offsets(self, offsets: Offsets, membership: Membership, give_up: GiveUp) -> bool:
        for entries in split_commit(offsets):
            call = commit_offsets(self._producer.brokers, entries, membership)
            if self._producer.complete(call, give_up) is None:
                return False
        return True

    def _note_refusal(self, error: ClientError) -> None:
        """Handle a refused commit.

        Raises `MetadataTooLargeError`, or `ClientError` if no later commit would fare better.
        """
        if error.code == "OFFSET_METADATA_TOO_LARGE":
            raise MetadataTooLargeError(str(error)) from None
        if error.code in (NOT_ALLOWED, *_FOR_THE_WORKER) or isinstance(error, CommitInDoubtError):
            self._failure = error
            raise error
        if error.code == "POLICY_VIOLATION":
            try:
                self._throttle.note_refusal()
            except ClientError as last:
                self._failure = last
                raise

    def roll_back(self) -> None:
        """Discard the rows sent since the last commit, as far as possible."""
        with self._lock:
            if (error := self._producer.error) is not None:
                self._is_limit(error)
            self._topics.clear()
            self._kept_bytes = 0
            self._due_s = inf
            self._failure = None
            self._producer.reset()
            self._abort(ABORT_WAIT_S)
            self._limits.learn()

    @property
    def has_met_limit(self) -> bool:
        return bool(self._limits.refusing)

    def replace_failed_producer(self) -> None:
        """Do nothing: without transactions, the next batch gets a new producer id by itself."""

    def end_transaction_of(self, transactional_id: str) -> None:
        end_transaction_of(self._settings, transactional_id, self._is_stopping)

    def is_expiring(self, in_s: float = 0.0) -> bool:
        return False

    def close(self) -> None:
        """Drop what is not committed. Safe to call twice."""
        with self._lock:
            if self._is_closed.is_set():
                return
            self._is_closed.set()
            self._has_work.set()
            self._topics.clear()
            self._producer.reset()
            with closing(self._producer.brokers):
                self._abort(CLOSE_WAIT_S)  # Without a response, the broker's timeout ends it.
        if self._thread is not None:
            self._thread.join()

    # Failures

    def _begin(self) -> None:
        """Raise any earlier failure, before more is sent."""
        if failure := self._failure or self._producer.error:
            raise failure

    def _abort(self, wait_s: float) -> None:
        """Abort the open transaction, if there is one. Called after the producer's `reset`."""

    def _fail(self, error: ClientError) -> NoReturn:
        """Raise the runtime's error for the producer's."""
        self._producer.fail(error)
        if error.code in _FOR_THE_WORKER:
            self._failure = error
        if self._failure is None:
            is_redone = self._is_limit(error) or producer_rules.is_redone(error.code)
            if is_redone:
                self._failure = CommitRefusedError(str(error))
            elif isinstance(error, DeliveryError) and error.code != NOT_ALLOWED:
                self._failure = self._limits.final_error(error.topic, error.code, str(error))
            else:
                self._failure = SendError(str(error), is_denial=error.code == NOT_ALLOWED)
        raise self._failure from None

    def _is_limit(self, error: ClientError) -> bool:
        """Whether a topic's limit may be the cause. If so, its rows are checked from now on."""
        if not isinstance(error, DeliveryError):
            return False
        return self._limits.note_refusal(error.topic, error.code)


class DirectTransactionalSender(DirectSender):
    """A worker's exactly-once producer: it wraps everything between two commits in one transaction."""

    _producer: TransactionalProducer

    def __init__(
        self,
        settings: ClientSettings,
        app: str,
        is_stopping: Callable[[], bool],
        fixed_id: str = "",
    ) -> None:
        self.transactional_id = fixed_id or producer_rules.new_transactional_id(app)
        self._begun_s = inf
        self._timeout_s = producer_rules.transaction_timeout_ms(settings) / 1000
        producer = _transactional_producer(settings, self.transactional_id)
        try:
            super().__init__(producer, is_stopping, linger_ms=producer_rules.TRANSACTION_LINGER_MS)
            producer.brokers.wait_for_topics([], settings.timeout_s)
            self._replace_producer()
        except BaseException as error:
            producer.brokers.close()
            if isinstance(error, CommitRefusedError):
                raise ClientError(str(error), code=TIMED_OUT) from None
            raise

    def replace_failed_producer(self) -> None:
        """Initialize a failed producer again, which aborts its transaction.

        Raises `CommitRefusedError` if no broker responds.
        """
        with self._lock:
            if (error := self._producer.error) is not None:
                with suppress(CommitRefusedError):  # The rows stay lost until `roll_back`.
                    self._fail(error)
            self._replace_producer()

    def is_expiring(self, in_s: float = 0.0) -> bool:
        return time.monotonic() + in_s > self._begun_s + self._timeout_s / 2

    def _replace_producer(self) -> None:
        if not self._producer.is_initialized:
            self._producer.reset()
            _initialize(self._producer, _until(producer_rules.START_WAIT_S, self._is_stopping))

    def _begin(self) -> None:
        super()._begin()
        if self._begun_s == inf:
            self._replace_producer()
            self._begun_s = time.monotonic()

    def _end(self) -> None:
        begun_s = self._begun_s
        self._begun_s = inf
        was_throttled = self._producer.brokers.was_throttled(begun_s)
        used_share = (time.monotonic() - begun_s) / self._timeout_s
        self._ration.note_transaction(used_share, was_throttled=was_throttled)

    def _next_due_s(self) -> float:
        return time.monotonic() + self._linger_s

    def _finish(self, offsets: Offsets, member: Any, give_up: GiveUp) -> bool:
        producer = self._producer
        if not producer.wait(producer.is_ready_for_offsets, give_up):
            return False
        try:
            if offsets and not self._commit_offsets(offsets, member, give_up):
                return False
        except ClientError as error:
            if error is producer.error:  # A batch has failed meanwhile.
                raise
            self._refuse(error)
        if not producer.flush(give_up):
            return False
        try:
            if not producer.commit(give_up):
                self._failure = producer.error
                return False
        except ClientError as error:
            self._refuse(error)
        self._end()
        return True

    def _refuse(self, error: ClientError) -> NoReturn:
        """Give up the transaction, which a coordinator has refused."""
        self._producer.fail(error)
        self._failure = CommitRefusedError(str(error))
        self._note_refusal(error)
        raise self._failure from None

    def _send_offsets(self, offsets: Offsets, membership: Membership, give_up: GiveUp) -> bool:
        return self._producer.send_offsets(offsets, membership, give_up)

    def _abort(self, wait_s: float) -> None:
        self._end()
        if self._producer.is_open:
            with suppress(FlowlogError):  # The next transaction tries again.
                _initialize(self._producer, _until(wait_s))


def end_transaction_of(
    settings: ClientSettings, transactional_id: str, is_stopping: Callable[[], bool]
) -> None:
    """End another producer's open transaction; see `Output.end_transaction_of`."""
    log.info("ending any open transaction of %s", transactional_id)
    producer = _transactional_producer(settings, transactional_id)
    with closing(producer.brokers):
        _initialize(producer, _until(producer_rules.START_WAIT_S, is_stopping))


def _connect(settings: ClientSettings) -> Brokers:
    return Brokers(settings, timeout_s=producer_rules.SILENT_BROKER_MS / 1000, creates_topics=True)


def _delivery_timeout_s(settings: ClientSettings, longest_s: float) -> float:
    timeout_ms = settings.number("delivery.timeout.ms", 0)
    return min(timeout_ms / 1000 or inf, longest_s)


def _transactional_producer(settings: ClientSettings, name: str) -> TransactionalProducer:
    timeout_ms = producer_rules.transaction_timeout_ms(settings)
    delivery_s = _delivery_timeout_s(settings, timeout_ms / 1000)
    return TransactionalProducer(
        _connect(settings), name, timeout_ms=timeout_ms, delivery_timeout_s=delivery_s
    )


def _initialize(producer: TransactionalProducer, give_up: GiveUp) -> None:
    """Initialize the producer's transactions.

    Raises `SendError` if the cluster refuses, and `CommitRefusedError` if it does not respond.
    """
    try:
        if producer.initialize(give_up):
            return
    except ClientError as error:
        if error.code in _FOR_THE_WORKER:
            raise
        if producer_rules.is_redone(error.code):
            raise CommitRefusedError(str(error)) from None
        raise SendError(str(error), is_denial=error.code == NOT_ALLOWED) from None
    reason = producer.brokers.last_error or "its coordinator is not ready"
    log.warning("cannot initialize transactions yet: %s", reason)
    raise CommitRefusedError(f"no response for {producer.transactional_id}: {reason}")


def _until(wait_s: float, is_stopping: Callable[[], bool] = bool) -> GiveUp:
    """A `GiveUp` that is true after `wait_s`.

    A worker that stops still waits up to `ABORT_WAIT_S`, as the broker may only be slow.
    """
    started_s = time.monotonic()
    stop_s = min(wait_s, ABORT_WAIT_S)
    return lambda: time.monotonic() >= started_s + (stop_s if is_stopping() else wait_s)
