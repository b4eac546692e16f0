"""A connection to a cluster: the connection check, metadata, and waiting for admin futures.

librdkafka hides why it cannot connect behind "broker transport failure" and waits out its whole
timeout even when nothing listens. `Cluster` probes with a socket first, so a wrong address fails
at once. It also collects librdkafka's error callbacks, so authentication failures are reported.
"""

from __future__ import annotations

import dataclasses
import socket
import threading
import time
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import FIRST_COMPLETED, Future, wait
from math import inf
from typing import TYPE_CHECKING, Any, Final, TypeVar

from .errors import (
    AUTH_FAILED,
    CANNOT_CONNECT,
    NO_COORDINATOR,
    NOT_ALLOWED,
    TIMED_OUT,
    TLS_FAILED,
    ClientError,
    client_error,
    code_of,
    topic_not_found,
)
from .mismatch import find_mismatch
from .permissions import Permission, for_user
from .settings import Address, ClientSettings, new_client, parse_bootstrap

if TYPE_CHECKING:
    from confluent_kafka import KafkaError

T = TypeVar("T")

QUICK_TIMEOUT_S: Final = 2.0
_RECONNECT_PAUSE_S: Final = 1.0
_SECOND_REQUEST_S: Final = 1.0
_LOOK_S: Final = 0.25
_RETRY_PAUSE_S: Final = 0.05
_REPORT_AFTER_S: Final = 2.0
_TLS_REFUSALS: Final = ("certificate verify failed", " alert ")
"""In librdkafka's text. Other TLS errors may come from a broker that is going down."""


class Cluster:
    """Admin access to a cluster. Cheap to create: it connects on first use."""

    def __init__(
        self,
        settings: ClientSettings,
        *,
        on_wait: Callable[[str], None] | None = None,
        retries_timeouts: bool = False,
    ) -> None:
        """Does not connect yet.

        Args:
            on_wait: called once with the reason for a long wait.
            retries_timeouts: for callers without a retry loop of their own; see `retry`.
        """
        self.settings = settings
        self._retries_timeouts = retries_timeouts
        self._on_wait = on_wait
        self._admin: Any = None
        self._replaced: list[tuple[float, Any]] = []
        """Earlier clients, and when each was replaced. A destroyed one never completes its futures."""
        self._replacing = threading.Lock()
        self._brokers: list[str] = []
        """Their addresses, as of the last metadata."""
        self._metadata_s = inf
        """The shortest time that metadata has taken. Some hosted clusters need seconds."""
        self._reported: list[KafkaError] = []
        self._unprobed: Address | None = None
        """A broker that accepts connections, until its protocol is known."""

    @property
    def timeout_s(self) -> float:
        return self.settings.timeout_s

    @property
    def connect_s(self) -> float:
        """How long a new client needs, as far as is known: it waits for metadata three times."""
        return 3 * self._metadata_s if self._metadata_s < inf else 0.0

    @property
    def admin(self) -> Any:
        """confluent-kafka's AdminClient, connected.

        Raises:
            ClientError: CANNOT_CONNECT or AUTH_FAILED within the time limit.
            ConfigError: a property that librdkafka does not know.
        """
        if self._admin is None:
            self._connect()
        return self._admin

    def quick(self) -> Cluster:
        """The same cluster with a short timeout, for requests that the caller can do without."""
        timeout_s = QUICK_TIMEOUT_S + self.connect_s
        return Cluster(dataclasses.replace(self.settings, timeout_s=timeout_s))

    def known_addresses(self) -> tuple[Address, ...]:
        """The brokers of the last metadata, or else the bootstrap addresses."""
        return parse_bootstrap(",".join(self._brokers) or self.settings.bootstrap)

    def new_admin(self) -> Any:
        """Another AdminClient, not yet connected. It can start from any broker seen so far.

        Raises:
            ConfigError: a property that librdkafka does not know.
        """
        from confluent_kafka.admin import AdminClient

        servers = ",".join(dict.fromkeys([*map(str, self.settings.addresses()), *self._brokers]))
        own = {"bootstrap.servers": servers, "error_cb": self._reported.append}
        return new_client(AdminClient, self.settings.librdkafka(own))

    def reconnect(self) -> None:
        """Call it after a timeout: a client keeps asking a silent broker, also for metadata."""
        with self._replacing:
            now_s = time.monotonic()
            kept = [one for one in self._replaced if now_s - one[0] < 2 * self.timeout_s + 5]
            if self._admin is not None and not (kept and now_s - kept[-1][0] < _RECONNECT_PAUSE_S):
                self._replaced = [*kept, (now_s, self._admin)]
                self._admin = self.new_admin()

    def metadata(self) -> Any:
        """confluent-kafka's ClusterMetadata: brokers, topics, partitions, leaders."""
        admin = self.admin
        try:
            return self._fetch_metadata(admin)
        except ClientError:
            self.reconnect()
            if not self._retries_timeouts:
                raise
        return self._fetch_metadata(self.admin)

    def topic_names(self) -> tuple[str, ...]:
        """Every topic that the ACLs show, internal ones too, sorted; see `refuse_hidden`."""
        return tuple(sorted(self.metadata().topics))

    def partitions_of(self, topic: str) -> tuple[int, ...]:
        """The topic's partitions, from 0.

        Raises:
            ClientError: TOPIC_NOT_FOUND, with the closest name as hint, or NOT_ALLOWED.
        """
        topics: Mapping[str, Any] = self.metadata().topics
        if topic not in topics:
            raise self.missing(topic, topics)
        return tuple(sorted(topics[topic].partitions))

    def missing(self, topic: str, known: Iterable[str]) -> ClientError:
        """The error for a topic that the metadata lacks: it also lacks those that ACLs hide."""
        try:
            self.refuse_hidden([topic])
        except ClientError as error:
            if error.code == NOT_ALLOWED:
                return error
        except ValueError:  # an empty name
            pass
        return topic_not_found(topic, known)

    def refuse_hidden(self, topics: Iterable[str]) -> None:
        """Ask by name for topics that the metadata lacks, before taking them for absent.

        Raises:
            ClientError: NOT_ALLOWED if the ACLs hide one, or the cluster does not respond.
        """
        from confluent_kafka import TopicCollection

        if not (names := sorted(set(topics))):
            return
        asked = self.admin.describe_topics(TopicCollection(names), request_timeout=self.timeout_s)
        for topic in names:
            needed = Permission("Describe", "topic", topic)
            try:
                self.wait(asked[topic], f"use topic {topic!r}", needed)
            except ClientError as error:
                if error.code in (NOT_ALLOWED, CANNOT_CONNECT, TIMED_OUT):
                    raise

    def wait(self, future: Future[T], action: str, *needs: Permission, margin_s: float = 5.0) -> T:
        """The future's result; `action` completes "cannot ..." in the error, and a denial names `needs`.

        librdkafka times a request out; the margin only guards against a lost response.

        Raises:
            ClientError: the request failed or did not finish within the time limit.
        """
        from confluent_kafka import KafkaException

        try:
            return future.result(self.timeout_s + margin_s)
        except KafkaException as error:
            failure = client_error(error.args[0], action, needs=needs)
            failure.try_command = for_user(failure.try_command, self.settings.user)
        except TimeoutError:
            failure = ClientError(f"cannot {action}: no response", code=TIMED_OUT)
        if failure.code == TIMED_OUT:
            self.reconnect()
        raise failure

    def retry(self, call: Callable[[], T]) -> T:
        """Call again while it fails with a retriable error, up to the time limit.

        A partition has no leader for a moment when it is new, and when its leader changes.
        A silent broker uses up the whole limit. With `retries_timeouts`, the limit starts again
        after the first timeout, so that its successor is asked.
        """
        deadline, may_time_out = time.monotonic() + self.timeout_s, self._retries_timeouts
        while True:
            try:
                return call()
            except ClientError as error:
                if may_time_out and error.code == TIMED_OUT:
                    deadline, may_time_out = time.monotonic() + self.timeout_s, False
                    self._report(f"{error}; trying again")
                elif not error.retriable or time.monotonic() >= deadline:
                    raise
            time.sleep(_RETRY_PAUSE_S)

    def ask_coordinators(self, topic: str, call: Callable[[], T]) -> T:
        """Like `retry`, for a call that collects from every broker what it coordinates.

        No broker reports what is missing while a partition of the internal `topic` is offline
        or changes its leader. So the leaders are checked before and after the call.
        """

        def attempt() -> T:
            leaders = self._coordinators(topic)
            try:
                found = call()
            except ClientError as error:
                error.retriable |= error.code == CANNOT_CONNECT  # The broker will soon be fenced.
                raise
            if self._coordinators(topic) != leaders:
                raise _incomplete(f"the leaders of {topic} keep changing")
            return found

        return self.retry(attempt)

    def _coordinators(self, topic: str) -> dict[int, int]:
        known = self.metadata().topics.get(topic)
        leaders = {n: one.leader for n, one in known.partitions.items()} if known else {}
        if offline := [number for number, leader in leaders.items() if leader < 0]:
            raise _incomplete(f"{topic}-{min(offline)} has no leader")
        return leaders

    def _connect(self) -> None:
        self._unprobed = probe(self.settings.addresses(), self.timeout_s)
        self._reported.clear()
        admin = self.new_admin()
        self._fetch_metadata(admin)
        self._admin, self._unprobed = admin, None

    def _fetch_metadata(self, admin: Any) -> Any:
        """Each request may take all the time that is left, since a broker can be slow.

        If one takes unusually long, a second one follows, which may reach another broker.
        """
        started_s = time.monotonic()
        requests = {_request_metadata(admin, self.timeout_s)}
        while True:
            done, requests = wait(requests, _LOOK_S, FIRST_COMPLETED)
            waited_s = time.monotonic() - started_s
            reason = "no response"
            for request in done:
                if (error := request.exception()) is None:
                    self._reported.clear()
                    self._metadata_s = min(self._metadata_s, waited_s)
                    found = request.result()
                    self._brokers = [str(Address(b.host, b.port)) for b in found.brokers.values()]
                    return found
                reason = str(error.args[0].str() if hasattr(error.args[0], "str") else error)
                time.sleep(_RETRY_PAUSE_S)
            admin.poll(0)
            self._raise_reported(reason, final=waited_s >= self.timeout_s)
            if waited_s >= _REPORT_AFTER_S:
                self._report(f"waiting for {self.settings.bootstrap} to respond")
            is_late = waited_s > max(_SECOND_REQUEST_S, 2 * self._metadata_s)
            if len(requests) < (2 if is_late else 1):
                requests.add(_request_metadata(admin, self.timeout_s - waited_s))

    def _report(self, reason: str) -> None:
        if self._on_wait is not None:
            self._on_wait(reason)
            self._on_wait = None

    def _raise_reported(self, reason: str, *, final: bool) -> None:
        is_all_down = final or any(one.name() == "_ALL_BROKERS_DOWN" for one in self._reported)
        refused = next((one for one in self._reported if code_of(one) == AUTH_FAILED), None)
        if self._reported and (is_all_down or refused) and (address := self._unprobed):
            self._unprobed = None
            if mismatch := find_mismatch(self.settings, address):
                raise mismatch
        if refused is not None:
            raise client_error(refused, f"log in to {self.settings.bootstrap}")
        for reported in self._reported if is_all_down else ():
            if any(sign in reported.str() for sign in _TLS_REFUSALS):
                raise ClientError(f"TLS failed: {reported.str()}", code=TLS_FAILED)
        if final:
            reason = self._reported[0].str() if self._reported else reason
            raise ClientError(
                f"cannot connect to {self.settings.bootstrap}: {reason}", code=CANNOT_CONNECT
            )


def _incomplete(reason: str) -> ClientError:
    return ClientError(
        f"the list would be incomplete: {reason}",
        code=NO_COORDINATOR,
        try_command="flowlog cluster health",
        retriable=True,
    )


def _request_metadata(admin: Any, timeout_s: float) -> Future[Any]:
    """Ask in a thread, so that the caller can look for login errors meanwhile."""
    outcome = Future[Any]()

    def ask() -> None:
        try:
            outcome.set_result(admin.list_topics(timeout=max(0.1, timeout_s)))
        except Exception as error:
            outcome.set_exception(error)

    threading.Thread(target=ask, name="flowlog-metadata", daemon=True).start()
    return outcome


def probe(addresses: tuple[Address, ...], timeout_s: float) -> Address:
    """The first address that accepts a TCP connection.

    Raises:
        ClientError: CANNOT_CONNECT; none does. Refused ones and unknown hosts fail at once.
    """
    reasons = []
    deadline = time.monotonic() + timeout_s
    for number, address in enumerate(addresses):
        left_s = (deadline - time.monotonic()) / (len(addresses) - number)
        try:
            socket.create_connection((address.host, address.port), max(0.1, left_s)).close()
            return address
        except OSError as error:
            reasons.append(f"{address} ({_reason(error)})")
    raise ClientError(f"cannot connect to {', '.join(reasons)}", code=CANNOT_CONNECT)


def _reason(error: OSError) -> str:
    if isinstance(error, TimeoutError):
        return "no response"
    return (error.strerror or str(error)).lower()
