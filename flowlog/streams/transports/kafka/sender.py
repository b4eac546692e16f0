"""A worker's producer on librdkafka: writes records, and commits them with the input offsets.

Exactly once, the default: everything since the last commit is one transaction. Readers see all of
it or nothing, and a worker whose group has moved on without it cannot commit (KIP-447). At least
once: rows are visible at once, and offsets follow when all rows are acknowledged.

No callback per record: librdkafka reports failures only, so a success costs nothing in Python.
"""

from __future__ import annotations

import logging
import time
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any, Final

from flowlog.base.background import in_background
from flowlog.client.cluster import Cluster, check_bootstrap
from flowlog.client.direct.offset_commit import OffsetEntry, split_commit
from flowlog.client.errors import (
    CANNOT_CONNECT,
    NOT_ALLOWED,
    TIMED_OUT,
    ClientError,
    client_error,
    code_of,
)
from flowlog.client.settings import ClientSettings, new_client
from flowlog.streams.errors import RecordTooLargeError
from flowlog.streams.ports import (
    BY_KEY,
    OUT_KEY,
    OUT_VALUE,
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

from .address_watch import AddressWatch

log: Final = logging.getLogger("flowlog.streams.commit")

BATCH_BYTES: Final = 1_000_000
_SETTINGS: Final = {
    "socket.timeout.ms": producer_rules.SILENT_BROKER_MS,
    "message.max.bytes": producer_rules.RECORD_BYTES_MAX,
    "enable.idempotence": True,
    "partitioner": "murmur2_random",  # same as Java, so that joined topics are co-partitioned
    "delivery.report.only.error": True,
    "linger.ms": producer_rules.LINGER_MS,
    "batch.num.messages": 4_000,  # they are still in the processor's cache when they are sent
    "queue.buffering.max.messages": 2_000_000,
    "queue.buffering.max.kbytes": 256 << 10,
    "sticky.partitioning.linger.ms": producer_rules.STICKY_MS,
}
_CALL_S: Final = 5.0
STUCK_S: Final = 2 * _CALL_S
_RETRY_PAUSE_S: Final = 0.1
RESEND_PAUSE_MS: Final = 500
"""A transactional producer's `retry.backoff.ms`. It is long, so that few commits take as long."""
_JITTER: Final = 0.2
"""librdkafka shortens such a pause by up to this share."""


class KafkaSender:
    """One producer of a worker, used by the task thread only."""

    transactional_id = ""
    """Empty without transactions."""

    def __init__(self, settings: ClientSettings) -> None:
        """Create the producer. Nothing is sent yet.

        Raises:
            SendError: the cluster refuses the producer.
            ClientError: it does not respond.
        """
        self._settings = settings
        self._throttle = CommitThrottle()
        self._first_error: Any = None
        self._limits = KnownLimits(Cluster(settings))
        self._is_broken = False
        """Whether the producer must be replaced."""
        try:
            self._producer = self._make_producer()
        except CommitRefusedError as error:
            raise ClientError(str(error), code=TIMED_OUT) from None

    # Rows

    def send(
        self, topic: str, rows: Sequence[OutRow], partition: int = BY_KEY
    ) -> Sequence[Refused]:
        """Queue rows, blocking while the queue is full. Return the rows the topic cannot take.

        Raises:
            CommitRefusedError: as `commit`.
        """
        self._begin()
        refused: list[Refused] = []
        rows = self._limits.checked(topic, rows, refused)
        produce = self._producer.produce
        failed = self._note_error
        for row in rows:
            key, value, timestamp_ms, headers, _ = row
            timestamp_ms = timestamp_ms or 1  # 0 would be "now" to librdkafka
            try:
                if headers:
                    headers = list(headers) if type(headers) is tuple else headers  # It takes none.
                    produce(topic, value, key, partition, failed, None, timestamp_ms, headers)
                else:
                    produce(topic, value, key, partition, failed, None, timestamp_ms)
            except BufferError:
                self._produce_slowly(topic, partition, (key, value, timestamp_ms, headers, None))
            except Exception as error:
                refused.append((self._reason(error, topic, row), row))
        self._serve(self._producer.poll, 0)
        return refused

    def send_to(self, topic: str, partition: int, rows: Sequence[ChangelogRow]) -> None:
        """Queue rows for one partition.

        Raises:
            RecordTooLargeError: a state has grown beyond what a record can hold.
            CommitRefusedError: as `commit`.
        """
        self._begin()
        limits = self._limits.get(topic)
        produce = self._producer.produce
        failed = self._note_error
        for key, value, timestamp_ms in rows:
            timestamp_ms = timestamp_ms or 1
            row = key, value, timestamp_ms, None, None
            if limits is not None and (problem := limits.problem(row)) is not None:
                raise problem
            try:
                produce(topic, value, key, partition, failed, None, timestamp_ms)
            except BufferError:
                self._produce_slowly(topic, partition, row)
            except Exception as error:
                raise self._reason(error, topic, row) from None
        self._serve(self._producer.poll, 0)

    # Commits

    def commit(self, offsets: Sequence[Committed], member: Any, give_up: GiveUp) -> bool:
        """Commit all rows since the last commit, and offsets of a `GroupReader`'s group.

        Returns False if no broker responded before `give_up` returned true.

        Raises:
            CommitRefusedError: nothing was committed; `roll_back`, and do the work again.
            SendError: a row was refused for good.
        """
        if not self._flush(give_up):
            return False
        while True:
            problem = self._commit_offsets(offsets, member.consumer) if offsets else None
            if problem is None:
                return True
            self._note_refusal(problem)
            if problem.name() in producer_rules.LOST or problem.fatal():
                raise CommitRefusedError(problem.str())
            log.warning("commit failed, retrying: %s", problem.str())
            if give_up():
                return False
            time.sleep(_RETRY_PAUSE_S)

    def roll_back(self) -> None:
        """Discard the rows sent since the last commit, as far as possible."""
        self._drop_queued()
        self._forget_errors()

    @property
    def has_met_limit(self) -> bool:
        """Whether a topic has rejected rows. After `roll_back`, `send` returns such rows."""
        return bool(self._limits.refusing)

    def end_transaction_of(self, transactional_id: str) -> None:
        end_transaction_of(self._settings, transactional_id)

    def is_expiring(self, in_s: float = 0.0) -> bool:
        """Whether an open transaction has used up half of its time, or will have `in_s` from now."""
        return False

    def close(self) -> None:
        """Drop what is not committed."""
        self._drop_queued()

    # Internals

    def _make_producer(self) -> Any:
        from confluent_kafka import Producer

        # Wait for an unreachable broker; commits block meanwhile.
        own = {
            **_SETTINGS,
            "batch.size": self._limits.batch_bytes(BATCH_BYTES),
            "message.timeout.ms": 0,
        }
        check_bootstrap(self._settings)
        return new_client(Producer, self._settings.librdkafka(own))

    def _begin(self) -> None:
        """Make the producer ready, before anything is sent."""
        self.replace_failed_producer()

    def replace_failed_producer(self) -> None:
        """Replace the producer if it has failed, which also aborts its open transaction.

        Raises `CommitRefusedError` if no broker responds.
        """
        if self._is_broken:
            self._producer = self._make_producer()
            self._is_broken = False

    def _commit_offsets(self, offsets: Sequence[Committed], consumer: Any) -> Any:
        from confluent_kafka import KafkaException

        self._throttle.wait()
        committed = []
        try:
            for entries in commit_requests(offsets):
                committed += consumer.commit(offsets=entries, asynchronous=False)
        except KafkaException as error:
            return error.args[0]
        problem = next((part.error for part in committed if part.error), None)
        if problem is None:
            self._throttle.note_success()
        return problem

    def _note_refusal(self, problem: Any) -> None:
        """Handle a refused commit.

        Raises `MetadataTooLargeError`, or `ClientError` if no later commit would fare better.
        """
        if problem.name() == "OFFSET_METADATA_TOO_LARGE":
            raise MetadataTooLargeError(problem.str())
        if code_of(problem) == NOT_ALLOWED:
            raise client_error(problem, "commit")
        if problem.name() == "POLICY_VIOLATION":
            self._throttle.note_refusal()

    def _note_stall(self) -> None:
        """Called while the brokers do not respond. This producer finds them again by itself."""

    def _serve(self, call: Callable[[float], int], timeout_s: float) -> int:
        """Call the producer's `poll` or `flush`.

        Raises:
            CommitRefusedError: the producer has failed for good, as when it was fenced.
        """
        from confluent_kafka import KafkaException

        try:
            return call(timeout_s)
        except (KafkaException, SystemError) as error:
            self._is_broken = True
            cause = error.__cause__ or error  # A SystemError wraps the one that it was reporting.
            raise CommitRefusedError(f"the producer has failed: {cause}") from None

    def _drop_queued(self) -> None:
        self._producer.purge()
        with suppress(CommitRefusedError):
            self._serve(self._producer.flush, 1.0)

    def _flush(self, give_up: GiveUp) -> bool:
        while self._serve(self._producer.flush, 0.5) > 0:
            self._raise_error()
            if give_up():
                return False
            self._note_stall()
        self._raise_error()
        return True

    def _produce_slowly(self, topic: str, partition: int, row: OutRow) -> None:
        key, value, timestamp_ms, headers, _ = row
        produce = self._producer.produce
        failed = self._note_error
        while True:
            self._serve(self._producer.poll, 0.05)
            self._raise_error()
            try:
                produce(topic, value, key, partition, failed, None, timestamp_ms, headers or [])
            except BufferError:
                self._note_stall()
                time.sleep(0.005)
            except Exception as error:
                raise self._reason(error, topic, row) from None
            else:
                return

    # Error handling

    def _reason(self, error: Exception, topic: str, row: OutRow) -> Exception:
        """Why librdkafka did not even queue a row.

        Raises:
            CommitRefusedError: it is not the row's fault: the transaction has failed.
        """
        problem = error.args[0] if error.args else None
        name = getattr(problem, "name", str)()
        if name == "MSG_SIZE_TOO_LARGE":
            return RecordTooLargeError(topic, len(row[OUT_VALUE] or b""), row[OUT_KEY])
        if name == "TOPIC_AUTHORIZATION_FAILED":
            text = f"record for {topic} refused: {error.args[0].str()}"
            raise SendError(text, is_denial=True) from None
        if name and producer_rules.is_redone(code_of(error.args[0])):
            self._serve(self._producer.poll, 0)
            self._raise_error()
            self._is_broken = self._is_broken or name in ("_FATAL", "_FENCED", "_UNKNOWN_PARTITION")
            raise CommitRefusedError(str(problem)) from None
        return error

    def _note_error(self, error: Any, message: Any) -> None:
        if error is None or error.name() in ("_PURGE_QUEUE", "_PURGE_INFLIGHT"):
            return
        self._limits.note_refusal(message.topic(), error.name())
        if self._first_error is None:
            self._first_error = (error, message.topic(), message.partition())

    def _raise_error(self) -> None:
        if self._first_error is None:
            return
        error, topic, partition = self._first_error
        text = f"record for {topic}-{partition} refused: {error.str()}"
        if self._limits.note_refusal(topic, error.name()):
            raise CommitRefusedError(text)  # on retry, the row is checked before it is sent
        if producer_rules.is_redone(code_of(error)) or error.retriable():
            self._is_broken = self._is_broken or error.fatal()
            raise CommitRefusedError(text)
        if code_of(error) == NOT_ALLOWED:
            raise SendError(text, is_denial=True)
        raise self._limits.final_error(topic, error.name(), text)

    def _forget_errors(self) -> None:
        """Clear the errors, and record the limits of topics that rejected records."""
        self._first_error = None
        # After refusals in two partitions librdkafka skips sequence numbers, and its next flush hangs.
        self._is_broken |= bool(self._limits.refusing)
        self._limits.learn()


class TransactionalSender(KafkaSender):
    """A worker's exactly-once producer: it wraps everything between two commits in one transaction."""

    def __init__(
        self,
        settings: ClientSettings,
        app: str,
        *,
        is_stopping: Callable[[], bool],
        fixed_id: str = "",
    ) -> None:
        """Blocks until transactions are initialized.

        Args:
            is_stopping: whether the worker has to end, and cannot wait for a broker any longer.
            fixed_id: the transactional id, which fences its last user; a new one if empty.

        Raises:
            SendError: it refuses transactions.
            ClientError: it does not respond.
        """
        self.transactional_id = fixed_id or producer_rules.new_transactional_id(app)
        self._is_open = False
        self._begun_s = 0.0
        self._timeout_s = producer_rules.transaction_timeout_ms(settings) / 1000
        self._ration = QuotaRation()
        self._throttles = deque[Any](maxlen=1)
        self._is_stopping = is_stopping
        self._addresses = AddressWatch(settings)
        self._resend_s = _shortest_resend_pause_s(settings)
        self._has_strays = False
        """Whether a request of this producer's last transaction may still arrive."""
        super().__init__(settings)

    def commit(self, offsets: Sequence[Committed], member: Any, give_up: GiveUp) -> bool:
        self._ration = getattr(member, "ration", self._ration)
        self._begin()
        if not self._flush(give_up):
            return False
        for entries in commit_requests(offsets):
            if not self._call(partial(self._send_offsets, entries, member), give_up):
                return False
        with self._noting_strays():
            if not self._call(lambda: self._producer.commit_transaction(_CALL_S), give_up):
                return False
        self._end()
        return True

    @contextmanager
    def _noting_strays(self) -> Iterator[None]:
        """Surround the end of a transaction, to see whether EndTxn may have been sent twice.

        librdkafka keeps its epoch, so a first copy that arrives late would end the next transaction
        halfway (KAFKA-17754). It does not tell when it repeats a request, but it pauses before that.
        """
        started_s = time.perf_counter()
        try:
            yield
        finally:
            self._has_strays |= time.perf_counter() - started_s >= self._resend_s

    def _end(self) -> None:
        self._is_open = False
        used_share = (time.monotonic() - self._begun_s) / self._timeout_s
        self._ration.note_transaction(used_share, was_throttled=bool(self._throttles))
        self._throttles.clear()

    def _send_offsets(self, entries: list[Any], member: Any) -> None:
        """Add the offsets to the transaction, in a thread that can be abandoned.

        librdkafka 2.16 ignores the timeout while it looks for the group's coordinator, and may stop
        looking. The next producer aborts the transaction.
        """
        self._throttle.wait()
        send = partial(
            self._producer.send_offsets_to_transaction,
            entries,
            member.membership,
            _CALL_S,
        )
        try:
            in_background(send, "flowlog-offsets").result(STUCK_S)
        except TimeoutError:
            self._is_broken = True
            raise CommitRefusedError("the group's coordinator does not respond") from None
        self._throttle.note_success()

    def _note_stall(self) -> None:
        """Raises a transient `ClientError` if the brokers have moved.

        The worker then starts again, as after a crash: the outcome of its last commit may be unknown.
        """
        if self._addresses.has_moved():
            self._is_broken = True
            raise ClientError("the brokers have moved to other addresses", code=CANNOT_CONNECT)

    def roll_back(self) -> None:
        if self._is_open:
            self._end()
            if not self._is_broken:
                self._abort()
        self._forget_errors()

    def is_expiring(self, in_s: float = 0.0) -> bool:
        return self._is_open and time.monotonic() + in_s > self._begun_s + self._timeout_s / 2

    def _abort(self) -> None:
        from confluent_kafka import KafkaException

        try:
            with self._noting_strays():
                self._producer.abort_transaction(_CALL_S)
            self._serve(self._producer.poll, 0)
        except (KafkaException, SystemError, CommitRefusedError) as error:
            log.warning("replacing a failed producer: %s", error)
            self._is_broken = True

    def close(self) -> None:
        if self._is_open:
            with suppress(Exception):  # without an answer the broker ends it by its timeout
                self._producer.abort_transaction(1.0)
        super().close()

    def _make_producer(self) -> Any:
        own = {
            "batch.size": self._limits.batch_bytes(BATCH_BYTES),
            "throttle_cb": self._throttles.append,
            "retry.backoff.ms": RESEND_PAUSE_MS,
        }
        self._has_strays = False
        return _transactional_producer(
            self._settings, self.transactional_id, own, should_give_up=self._is_stopping
        )

    def _begin(self) -> None:
        from confluent_kafka import KafkaException

        if self._is_open:
            return
        if self._has_strays:  # A new producer has a new epoch, which fences them.
            self._is_broken = True
        super()._begin()
        try:
            self._producer.begin_transaction()
        except KafkaException as error:  # fenced between two transactions
            self._is_broken = True
            raise CommitRefusedError(error.args[0].str()) from None
        self._is_open = True
        self._begun_s = time.monotonic()

    def _call(self, call: Callable[[], None], give_up: GiveUp) -> bool:
        """Call until it succeeds; False if `give_up` ended it.

        Raises:
            CommitRefusedError: the transaction has to be aborted, or the producer was fenced.
        """
        from confluent_kafka import KafkaException

        while True:
            try:
                call()
                return True
            except KafkaException as error:
                problem = error.args[0]
            self._note_refusal(problem)
            # The broker has forgotten the producer. librdkafka would abort, and use the same id again.
            self._is_broken |= problem.name() == "INVALID_PRODUCER_ID_MAPPING"
            if not problem.retriable() or problem.txn_requires_abort() or problem.fatal():
                raise CommitRefusedError(problem.str())
            self._has_strays = True
            log.warning("commit delayed: %s", problem.str())
            if give_up():
                return False
            self._note_stall()
            time.sleep(_RETRY_PAUSE_S)


def _shortest_resend_pause_s(settings: ClientSettings) -> float:
    pause_ms = (1 - _JITTER) * settings.number("retry.backoff.ms", RESEND_PAUSE_MS)
    return min(pause_ms, settings.number("retry.backoff.max.ms", 1_000)) / 1000


def end_transaction_of(settings: ClientSettings, transactional_id: str) -> None:
    """End a dead worker's open transaction, so that nobody waits for its timeout.

    If the worker is alive after all, it starts again from its last commit.

    Raises:
        CommitRefusedError: the cluster does not respond.
        SendError: it refuses.
    """
    log.info("ending any open transaction of %s", transactional_id)
    _transactional_producer(settings, transactional_id, {})


def commit_requests(offsets: Sequence[Committed]) -> list[list[Any]]:
    """The offsets for each request of a commit, as confluent-kafka takes them."""
    from confluent_kafka import TopicPartition

    requests = split_commit(
        OffsetEntry(entry.topic, entry.partition, entry.offset, entry.metadata) for entry in offsets
    )
    return [
        [
            TopicPartition(entry.topic, entry.partition, entry.offset, entry.metadata)
            for entry in entries
        ]
        for entries in requests
    ]


def _transactional_producer(
    settings: ClientSettings,
    transactional_id: str,
    own: dict[str, Any],
    *,
    should_give_up: Callable[[], bool] = lambda: False,
) -> Any:
    """An initialized producer; waits up to `START_WAIT_S`, or until `should_give_up` is true.

    Raises:
        CommitRefusedError: the cluster does not respond.
        SendError: it refuses.
    """
    from confluent_kafka import KafkaException, Producer

    timeout_ms = producer_rules.transaction_timeout_ms(settings)
    own = {
        **_SETTINGS,
        # librdkafka 2.16 loses the coordinator for good if it bootstraps again within a transaction.
        "metadata.recovery.strategy": "none",
        "transactional.id": transactional_id,
        "transaction.timeout.ms": timeout_ms,
        "message.timeout.ms": timeout_ms,
        "linger.ms": producer_rules.TRANSACTION_LINGER_MS,
        **own,
    }
    check_bootstrap(settings)
    producer = new_client(Producer, settings.librdkafka(own))
    deadline_s = time.monotonic() + producer_rules.START_WAIT_S
    while True:
        try:
            producer.init_transactions(_CALL_S)
            return producer
        except KafkaException as error:
            problem = error.args[0]
        if not problem.retriable():
            raise SendError(
                f"cannot initialize transactions for {transactional_id}: {problem.str()}",
                is_denial=code_of(problem) == NOT_ALLOWED,
            )
        if time.monotonic() > deadline_s or should_give_up():
            raise CommitRefusedError(f"no response for {transactional_id}: {problem.str()}")
        with suppress(KafkaException, SystemError):  # The next attempt reports a fatal error.
            producer.poll(0)  # for its log and its errors
        log.warning("cannot initialize transactions yet: %s", problem.str())
