"""Sends admin requests with flowlog's own client, and falls back to librdkafka where it must.

That is for old brokers, and for settings or logins that only librdkafka supports.

The *router* is `Brokers`, the part of flowlog's own Kafka client that finds the broker for a request.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Collection
from concurrent.futures import FIRST_COMPLETED, Future, wait
from functools import lru_cache, partial
from typing import Any, Final

from kio.schema.errors import ErrorCode

from flowlog.base.background import in_background
from flowlog.client.direct.brokers import Target
from flowlog.client.direct.connection import Range
from flowlog.client.direct.rows import checking
from flowlog.client.direct.settings import may_administer
from flowlog.client.errors import (
    AUTH_FAILED,
    CANNOT_CONNECT,
    TIMED_OUT,
    TLS_FAILED,
    UNSUPPORTED,
    ClientError,
    client_error,
    code_of,
)
from flowlog.client.mismatch import find_mismatch, probe
from flowlog.client.permissions import Permission, for_user
from flowlog.client.pin import OLD_BROKER
from flowlog.client.polling import TopicPart
from flowlog.client.settings import Address, ClientSettings, new_client
from flowlog.client.wire_client import WireClient

from .requests import Translator, metadata_response

_RECONNECT_PAUSE_S: Final = 1.0
_SECOND_REQUEST_S: Final = 1.0
_LOOK_S: Final = 0.25
_TLS_REFUSALS: Final = ("certificate verify failed", " alert ")
"""In librdkafka's text. Other TLS errors may come from a broker that is going down."""


class FallbackClient(WireClient):
    """A blocking admin client that hands a request to librdkafka if the router cannot send it.

    It makes no librdkafka client before it has to. Requests that librdkafka lacks go to the router.
    """

    def __init__(self, settings: ClientSettings, **options: Any) -> None:
        super().__init__(settings, **options)
        self._may_route = may_administer(settings)
        self._admin: Any = None
        self._replaced: list[tuple[float, Any]] = []
        """Earlier clients, and when each was replaced. A destroyed one never completes its futures."""
        self._replacing = threading.Lock()
        self._reported: list[Any] = []
        self._consumer_of = lru_cache(4)(partial(_offset_reader, settings))

    @property
    def is_direct(self) -> bool:
        """Whether the router goes first."""
        return self._may_route and self.pin.obstacle != OLD_BROKER

    def ask(
        self,
        target: Target,
        request: Any,
        versions: Range,
        action: str,
        *needs: Permission,
        **options: Any,
    ) -> Any:
        def translated() -> Any:
            response = self._translate(request, action, *needs)
            checking(action, *needs, tolerated=options.get("tolerated", ()))(response)
            return response

        direct = partial(super().ask, target, request, versions, action, *needs, **options)
        retried = partial(self.retry, translated, is_repeatable=options.get("is_repeatable", True))
        return self._either(direct, retried) if Translator.knows(request) else direct()

    def ask_brokers(self, request: Any, versions: Range, action: str) -> dict[int, Any]:
        direct = partial(super().ask_brokers, request, versions, action)
        if not Translator.knows(request):
            return direct()
        return self._either(direct, lambda: {-1: self._translate(request, action)})

    def metadata(self, topics: Collection[str] | None) -> Any:
        def translated() -> Any:
            if topics:
                return self.retry(
                    lambda: self._translator("describe topics").describe_topics(topics)
                )
            admin = self.admin
            try:
                return self._list_topics(admin)
            except ClientError:
                self.reconnect()
                if not self._retries_timeouts:
                    raise
            return self._list_topics(self.admin)

        return self._either(partial(super().metadata, topics), translated)

    def _call_leaders(
        self,
        parts: Collection[TopicPart],
        request_for: Callable[[list[TopicPart]], Any],
        versions: Range,
        note: Any,
    ) -> list[tuple[list[TopicPart], Any]]:
        def translated() -> list[tuple[list[TopicPart], Any]]:
            response = self._translate(request_for(list(parts)), "ask the partitions' leaders")
            codes = {row.error_code for topic in response.topics for row in topic.partitions}
            if not any(codes):
                return [(list(parts), response)]
            if ErrorCode.request_timed_out in codes:
                self.reconnect()
            topics = self.metadata(None).topics  # Otherwise librdkafka asks the same brokers again.
            gone = set(parts) - {(t.name, p.partition_index) for t in topics for p in t.partitions}
            denied = ErrorCode.topic_authorization_failed
            for part in gone:
                note(part, denied if denied in codes else ErrorCode.unknown_topic_or_partition)
            return [([part for part in parts if part not in gone], response)]

        direct = partial(super()._call_leaders, parts, request_for, versions, note)
        return self._either(direct, translated) if Translator.knows(request_for([])) else direct()

    def _either[T](self, direct: Callable[[], T], translated: Callable[[], T]) -> T:
        if self.is_direct:
            try:
                return direct()
            except ClientError as error:
                if error.code != UNSUPPORTED:
                    raise
        return translated()

    def _translate(self, request: Any, action: str, *needs: Permission) -> Any:
        return self._translator(action, *needs).answer(request)

    def _translator(self, action: str, *needs: Permission) -> Translator:
        def result[T](future: Future[T], margin_s: float = 5.0) -> T:
            return self.wait(future, action, *needs, margin_s=margin_s)

        return Translator(self.admin, self._consumer_of, result, self.settings.timeout_s)

    # The AdminClient; see the same names in `Cluster`

    @property
    def admin(self) -> Any:
        """The AdminClient, connected.

        A socket goes first: librdkafka waits out its whole timeout even if nothing listens.
        """
        if self._admin is None:
            address = probe(self.settings.addresses(), self.settings.timeout_s)
            self._reported.clear()
            self._list_topics(admin := self.new_admin(), address)
            self._admin = admin
            self.has_connected = True
        return self._admin

    def new_admin(self) -> Any:
        from confluent_kafka.admin import AdminClient

        servers = ",".join(map(str, dict.fromkeys([*self.settings.addresses(), *self.pin.brokers])))
        own = {"bootstrap.servers": servers, "error_cb": self._reported.append}
        return new_client(AdminClient, self.settings.librdkafka(own))

    def reconnect(self) -> None:
        with self._replacing:
            now_s = time.monotonic()
            kept = [
                replaced
                for replaced in self._replaced
                if now_s - replaced[0] < 2 * self.settings.timeout_s + 5
            ]
            if self._admin is not None and not (kept and now_s - kept[-1][0] < _RECONNECT_PAUSE_S):
                self._replaced = [*kept, (now_s, self._admin)]
                self._admin = self.new_admin()

    def wait[T](self, future: Future[T], action: str, *needs: Permission, margin_s: float) -> T:
        from confluent_kafka import KafkaException

        try:
            return future.result(self.settings.timeout_s + margin_s)
        except KafkaException as error:
            failure = client_error(error.args[0], action, needs=needs)
            failure.try_command = for_user(failure.try_command, self.settings.user)
        except TimeoutError:
            failure = ClientError(f"cannot {action}: no response", code=TIMED_OUT)
        if failure.code == TIMED_OUT:
            self.reconnect()
        raise failure

    def _list_topics(self, admin: Any, unprobed: Address | None = None) -> Any:
        """Get the cluster's metadata from librdkafka.

        It asks in threads, and looks for login errors meanwhile. `unprobed`: at the first time.

        If a later request takes long, a second one follows, which may reach another broker.
        """
        started_s = time.monotonic()
        timeout_s = self.settings.timeout_s
        requests = set[Future[Any]]()
        waited_s = 0.0
        while True:
            if len(requests) < (2 if waited_s > _SECOND_REQUEST_S and not unprobed else 1):
                ask = partial(admin.list_topics, timeout=max(0.1, timeout_s - waited_s))
                requests.add(in_background(ask, "flowlog-metadata"))
            done, requests = wait(requests, _LOOK_S, FIRST_COMPLETED)
            if found := [request.result() for request in done if request.exception() is None]:
                self._reported.clear()
                response = metadata_response(found[0])
                if self._given.pin is not None:
                    self.pin.check(response.cluster_id, self.settings.bootstrap)
                self.pin.brokers = tuple(
                    Address(broker.host, broker.port) for broker in response.brokers
                )
                return response
            admin.poll(0.05 if done else 0)
            waited_s = time.monotonic() - started_s
            self._raise_reported(unprobed, is_late=waited_s >= timeout_s)
            self._note_wait(waited_s)

    def _raise_reported(self, unprobed: Address | None, *, is_late: bool) -> None:
        """librdkafka tells only its error callback why it cannot connect."""
        reported = self._reported
        bootstrap = self.settings.bootstrap
        is_all_down = is_late or any(error.name() == "_ALL_BROKERS_DOWN" for error in reported)
        refused = next((error for error in reported if code_of(error) == AUTH_FAILED), None)
        is_suspect = reported and (is_all_down or refused)
        if is_suspect and unprobed and (mismatch := find_mismatch(self.settings, unprobed)):
            raise mismatch
        if refused is not None:
            raise client_error(refused, f"log in to {bootstrap}")
        for error in reported if is_all_down else ():
            if any(sign in error.str() for sign in _TLS_REFUSALS):
                raise ClientError(f"TLS failed: {error.str()}", code=TLS_FAILED)
        if is_late:
            reason = reported[0].str() if reported else "no response"
            raise ClientError(f"cannot connect to {bootstrap}: {reason}", code=CANNOT_CONNECT)


def _offset_reader(settings: ClientSettings, group: str) -> Any:
    """A consumer that does not join its group, and does not wait for open transactions."""
    from confluent_kafka import Consumer

    own = {"group.id": group, "enable.auto.commit": False, "isolation.level": "read_uncommitted"}
    return new_client(Consumer, settings.librdkafka(own) | own)
