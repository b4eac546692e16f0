"""Direct Kafka client. `Brokers`, the router: it finds leaders, coordinators and the controller,
and keeps the links.

Nothing moves unless the owner calls `pump` or `wait_for_topics`. The other methods never block: they
return what is known, and start a lookup for what is not. `call.py` sends a request to a `Target`, and
`WireClient` is the blocking front.

A *link* is a non-blocking connection to one broker.
"""

from __future__ import annotations

import logging
import selectors
import socket
import time
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from math import inf
from typing import Any, Final, Literal, NamedTuple

from kio.schema.errors import ErrorCode

from flowlog.base.logs import RARELY
from flowlog.client.errors import (
    ACCESS_ERRORS,
    AUTH_FAILED,
    TIMED_OUT,
    UNSUPPORTED,
    WRONG_CLUSTER,
    ClientError,
    NotServingError,
    is_transient,
    refusal,
)
from flowlog.client.permissions import Kind, Permission
from flowlog.client.polling import TopicPart
from flowlog.client.remedies import Remedy, remedy_for
from flowlog.client.settings import Address, ClientSettings
from flowlog.wire import messages

from .connection import API_VERSIONS, Range
from .dialer import METADATA, METADATA_VERSIONS, Dialer
from .link import Link, Pending
from .metadata import NO_NODE, Leader, Metadata, Topic

log: Final = logging.getLogger("flowlog.client")

FIND_COORDINATOR: Final = 10
GROUP: Final = 0
TRANSACTION: Final = 1
RETRY_S: Final = 0.1
"""The pause between two lookups of the same thing."""
ASK_ANOTHER_S: Final = 0.5
"""A dead machine is silent, so after this time a lookup also goes to the next broker."""
METADATA_AGE_MS: Final = 60_000
_LOOKUPS: Final = "lookups"
_WATCHED: Final = "watched topics"
_RESPONSIVE_S: Final = 1.0
"""So long after its answer to a lookup, a broker is taken to be alive."""
ANY: Final = "any broker"
"""A broker that responds. After NOT_CONTROLLER, which ZooKeeper clusters answer, the controller."""


class CoordinatorOf(NamedTuple):
    """The target of a request for a coordinator. `kind` is `GROUP` or `TRANSACTION`."""

    kind: int
    key: str


class LeaderOf(NamedTuple):
    """The target of a request for a partition's leader."""

    topic: str
    number: int


Target = Address | int | CoordinatorOf | LeaderOf | Literal["any broker"]
"""Whom a request is for. A number is a node id."""


@dataclass(slots=True)
class _Lookup:
    """A request that any broker can answer. It is repeated until one does."""

    api_key: int
    versions: Range
    make_request: Callable[[], Any]
    take: Callable[[Any], float | None]
    """Takes the response. Returns the seconds until the next request, or None at the end."""
    due_s: float = -inf
    """When to ask a broker, or one more."""
    asked: dict[Address, Pending] = field(default_factory=dict)


class Brokers:
    """The router, which finds the broker for each request, and keeps the links to the brokers.

    Used by one thread at a time, except for `wake`. It connects when it first has to.
    """

    def __init__(
        self,
        settings: ClientSettings,
        *,
        timeout_s: float | None = None,
        creates_topics: bool = False,
        logs_errors: bool = True,
    ) -> None:
        """Raises `ConfigError` if the settings cannot be used.

        Args:
            timeout_s: the default of `socket.timeout.ms`; see `Link.send`.
            creates_topics: whether a broker may create a watched topic that is missing.
            logs_errors: False for an owner that raises the failures of links.
        """
        self.settings = settings
        self.last_error: ClientError | None = None
        """The last failure of any link."""
        self.last_error_s = -inf
        self.failures: dict[Address, ClientError] = {}
        """Why brokers have failed lookups, since one was last answered."""
        self.metadata_count = 0
        """Grows with each Metadata response."""
        self._dialer = Dialer(settings, timeout_s=timeout_s)
        self.timeout_s = self._dialer.timeout_s
        self.response_bytes_max = self._dialer.response_bytes_max
        self._bootstrap = settings.addresses()
        self.pin = self._dialer.pin
        self._creates_topics = creates_topics
        self._logs_errors = logs_errors
        names = "metadata.max.age.ms", "topic.metadata.refresh.interval.ms"
        ages_ms = [age_ms for name in names if (age_ms := settings.number(name, 0)) > 0]
        self._metadata_age_s = min(ages_ms, default=METADATA_AGE_MS) / 1000
        self._metadata = Metadata()
        self._watched: set[str] = set()
        self._is_stale = False
        """Whether `refresh` was called after the running lookup began."""
        self._has_new_topics = False
        """Whether `watch` has added some after it began."""
        self._asks_for_all = False
        """Whether it is for all watched topics, and not only for the new ones."""
        self._refreshed_s = self._expires_s = -inf
        self._refreshing = _Lookup(
            METADATA, METADATA_VERSIONS, self._metadata_request, self._take_metadata, due_s=inf
        )
        self._lookups: dict[object, _Lookup] = {_WATCHED: self._refreshing}
        self._responder = self._bootstrap[0]
        """The broker that has answered the last lookup."""
        self._responded_s = -inf
        self._needs_controller = False
        self._coordinators: dict[CoordinatorOf, int | ClientError] = {}
        self._wanted: dict[int, set[str]] = {}
        """The keys whose coordinators are looked up, by kind."""
        self._links: dict[tuple[Address, str], Link] = {}
        self._passed_over_s: dict[Address, float] = {}
        """When each broker last failed a lookup, or had no news. The longest ago is asked first."""
        self._is_woken = False
        self._selector = selectors.DefaultSelector()
        self._alarm, self._bell = socket.socketpair()
        self._alarm.setblocking(False)
        self._bell.setblocking(False)
        self._selector.register(self._alarm, selectors.EVENT_READ)

    # Requests

    def locate(self, target: Target) -> Address | None:
        """Where a request for the target goes; None while that is looked up.

        Raises:
            ClientError: the cluster names no coordinator, for now or for good. The next call asks again.
        """
        node_id: int | None
        match target:
            case Address():
                return target
            case CoordinatorOf():
                node_id = self._coordinator(target)
            case LeaderOf():
                node_id = leader.node_id if (leader := self.leader(target)) else None
            case int():
                node_id = target
            case _ if self._needs_controller:
                node_id = self._metadata.controller_id
            case _:
                return self._responsive_broker()
        if node_id is None:
            return None
        if node_id not in self._metadata.addresses:
            self.refresh()
        return self._metadata.addresses.get(node_id)

    def recover(self, target: Target, code: str) -> None:
        """Apply the remedy for the error of a request to this target."""
        remedy = remedy_for(code)
        if remedy in (Remedy.RETRY, Remedy.FATAL):
            return
        if isinstance(target, CoordinatorOf):
            self._coordinators.pop(target, None)
        elif target == ANY:
            self._needs_controller = remedy is Remedy.FIND_CONTROLLER
            self._metadata.controller_id = NO_NODE
            self._passed_over_s[self._responder] = time.monotonic()
            self._responded_s = -inf
        if remedy is Remedy.REFRESH and self._watched:
            self.refresh()

    def link(self, node: int | Address, lane: str = "") -> Link:
        """The link to a broker that `leader` or `locate` has named. Do not keep it: nodes move.

        A broker answers a connection's requests one by one. Each `lane` is a connection of its own.
        """
        address = self._metadata.addresses[node] if isinstance(node, int) else node
        if (link := self._links.get((address, lane))) is None:
            on_error = partial(self._note_error, lane)
            link = self._links[address, lane] = Link(
                address, self._dialer, self._selector, on_dialed=self._ring, on_error=on_error
            )
        return link

    def send(
        self,
        node_id: int,
        api_key: int,
        versions: Range,
        request: Any,
        *,
        lane: str = "",
        timeout_s: float | None = None,
    ) -> Pending:
        """See `link` and `Link.send`. A failure of the link also refreshes the metadata."""
        return self.link(node_id, lane).send(api_key, versions, request, timeout_s=timeout_s)

    def pump(self, timeout_s: float = 0.0) -> bool:
        """Do the I/O that is possible, waiting up to `timeout_s` for some. It may return early.

        Returns whether `wake` was called since the last pump.

        Raises:
            ClientError: WRONG_CLUSTER; no broker of the cluster responds, but one of another does.
        """
        self._turn(0.0 if self._is_woken else timeout_s)
        if not self._is_woken:
            return False
        self._is_woken = False
        return True

    def wake(self) -> None:
        """End the current `pump`, or else the next one. Any thread may call it, also after `close`."""
        self._is_woken = True
        self._ring()

    def was_throttled(self, since_s: float) -> bool:
        """Whether a broker has held this client back for a quota since this monotonic time."""
        return any(link.throttled_until_s > since_s for link in self._links.values())

    def close(self) -> None:
        """Close all links. Safe to call twice."""
        for link in self._links.values():
            link.close()
        self._links.clear()
        self._selector.close()
        self._alarm.close()
        self._bell.close()

    # Metadata

    def watch(self, topics: Iterable[str]) -> None:
        """Keep the metadata of these topics too. That of the others is not asked for again."""
        if new := set(topics) - self._watched:
            self._watched |= new
            self._has_new_topics = True
            self._refreshed_s = -inf
            self._ask_soon()

    def unwatch(self, topics: Iterable[str]) -> None:
        """Forget these topics."""
        for name in topics:
            self._watched.discard(name)
            self._metadata.topics.pop(name, None)

    def refresh(self) -> None:
        """Ask for new metadata soon, as after NOT_LEADER_OR_FOLLOWER. Calling it often is cheap."""
        self._is_stale = True
        self._ask_soon()

    def _ask_soon(self) -> None:
        if not (lookup := self._refreshing).asked:
            lookup.due_s = min(lookup.due_s, self._refreshed_s + RETRY_S)

    def topic(self, name: str) -> Topic | None:
        """Watch a topic; return what is known of it, or None before the first response."""
        if name not in self._watched:
            self.watch([name])
        return self._metadata.topics.get(name)

    def leader(self, part: TopicPart) -> Leader | None:
        """A partition's leader. If none is known, the metadata is refreshed; `topic` may say why."""
        topic = self.topic(part[0])
        leader = topic.leaders.get(part[1]) if topic else None
        if leader and leader.node_id != NO_NODE and leader.node_id in self._metadata.addresses:
            return leader
        self.refresh()
        return None

    def why_leaderless(self, part: TopicPart) -> ErrorCode:
        """Why `leader` names none."""
        if (topic := self.topic(part[0])) is None or part[1] in topic.leaders:
            return ErrorCode.leader_not_available
        return topic.error or ErrorCode.unknown_topic_or_partition

    def describe(self, topics: Collection[str] | None) -> list[Any]:
        """Ask once for these topics, or all. The Metadata response will be appended to the list."""
        responses: list[Any] = []
        request = partial(_metadata_request, topics, creates=False)
        self._lookups[object()] = _Lookup(METADATA, METADATA_VERSIONS, request, responses.append)
        return responses

    @property
    def has_tried_all(self) -> bool:
        """Whether every known address is among the `failures`."""
        return all(address in self.failures for address in self._candidates())

    def wait_for_topics(self, names: Collection[str], timeout_s: float) -> dict[str, Topic]:
        """Watch these topics, and return metadata that was requested after this call began.

        Raises:
            ClientError: a broker refuses this client, or none has responded in time.
        """
        lookup = self._refreshing
        count = self.metadata_count
        self.watch(names)
        self.refresh()
        self.failures.clear()
        lookup.asked.clear()
        deadline_s = time.monotonic() + timeout_s
        lookup.due_s = -inf
        while self.metadata_count == count:
            left_s = deadline_s - time.monotonic()
            error = min(self.failures.values(), key=is_transient, default=None)
            if left_s <= 0 or (error and not is_transient(error) and self.has_tried_all):
                silent = ", ".join(map(str, lookup.asked)) or self.settings.bootstrap
                raise error or ClientError(f"{silent} did not respond in time", code=TIMED_OUT)
            self._turn(left_s)
        missing = ErrorCode.unknown_topic_or_partition
        return {n: self._metadata.topics.get(n) or Topic(n, None, {}, missing) for n in names}

    def _metadata_request(self) -> Any:
        if not self._refreshing.asked:
            is_old = self._is_stale or time.monotonic() >= self._expires_s
            self._asks_for_all |= is_old or not self._has_new_topics
            self._is_stale = self._has_new_topics = False
        names = self._watched if self._asks_for_all else self._unknown_topics()
        return _metadata_request(names, creates=self._creates_topics)

    def _unknown_topics(self) -> set[str]:
        return self._watched - self._metadata.topics.keys()

    def _take_metadata(self, response: Any) -> float:
        now_s = self._refreshed_s = self._responded_s
        response.topics = [row for row in response.topics if row.name in self._watched]
        if not self._metadata.update(response, now_s):
            self._passed_over_s[self._responder] = now_s  # It may be cut off from the others.
        self.metadata_count += 1
        if self._asks_for_all:
            self._asks_for_all = False
            self._expires_s = now_s + self._metadata_age_s
        if (self._is_stale or self._has_new_topics) and self._unknown_topics():
            return 0.0
        return RETRY_S if self._is_stale else self._expires_s - now_s

    def _take_addresses(self, nodes: Iterable[Any]) -> tuple[Address, ...]:
        """Note where these nodes are, and close the links to where they were."""
        known = self._metadata.addresses
        found = {n.node_id: Address(n.host, n.port) for n in nodes}
        if not found.items() <= known.items():
            moved = set(known.values()) - set((known | found).values())
            known.update(found)
            for key in [key for key in self._links if key[0] in moved]:
                self._links.pop(key).close()
        return tuple(found.values())

    def _responsive_broker(self) -> Address | None:
        if time.monotonic() < self._responded_s + _RESPONSIVE_S:
            return self._responder
        ping = _Lookup(
            API_VERSIONS, (0, 0), messages.api_versions.ApiVersionsRequest, lambda _: None
        )
        self._lookups.setdefault(ANY, ping)
        return None

    # Coordinators

    def _coordinator(self, subject: CoordinatorOf) -> int | None:
        found = self._coordinators.get(subject)
        if isinstance(found, ClientError):
            del self._coordinators[subject]
            raise found
        if found is None:
            self._wanted.setdefault(subject.kind, set()).add(subject.key)
            if subject.kind not in self._lookups:
                self._find_coordinators(subject.kind)
        return found

    def _find_coordinators(self, kind: int) -> None:
        """One request names all wanted keys. Before Kafka 3.0 it can name only one."""
        wanted = self._wanted[kind]
        first = min(self._wanted[kind])
        resource: Kind = "group" if kind == GROUP else "transactional-id"

        def request() -> Any:
            make = messages.find_coordinator.FindCoordinatorRequest
            return make(key_type=kind, key=first, coordinator_keys=tuple(wanted))

        def take(response: Any) -> None:
            rows = {row.key: row for row in response.coordinators} or {first: response}
            wanted.clear()  # Whoever still waits asks again.
            self._take_addresses(row for row in rows.values() if not row.error_code)
            for key, row in rows.items():
                found = row.node_id
                if row.error_code:
                    action = f"find the coordinator of {key!r}"
                    needs = [Permission("Describe", resource, key)]
                    found = refusal(row.error_code, action, row.error_message, needs=needs)
                    self._passed_over_s[self._responder] = self._responded_s
                self._coordinators[CoordinatorOf(kind, key)] = found

        self._lookups[kind] = _Lookup(FIND_COORDINATOR, (1, 4), request, take)

    # The loop

    def deadline_s(self) -> float:
        """When a pump has work, unless a socket is ready before."""
        due = [lookup.due_s for lookup in self._lookups.values()]
        return min(due + [link.deadline_s() for link in self._links.values()])

    @property
    def is_looking(self) -> bool:
        """Whether a lookup waits for its response."""
        return any(lookup.asked for lookup in self._lookups.values())

    def _turn(self, timeout_s: float) -> None:
        now_s = time.monotonic()
        if self._look_up(now_s):
            timeout_s = 0.0
        if timeout_s > 0:
            timeout_s = max(0.0, min(self.deadline_s() - now_s, timeout_s))
        for key, events in self._selector.select(timeout_s):
            if key.data is None:
                self._alarm.recv(4096)
            else:
                key.data.on_ready(events)
        now_s = time.monotonic()
        for link in self._links.values():
            link.on_time(now_s)
        self._look_up(now_s)

    def _look_up(self, now_s: float) -> bool:
        """Advance all lookups; return whether one was answered, or has failed."""
        has_news = False
        for key, lookup in list(self._lookups.items()):
            for address in [a for a, pending in lookup.asked.items() if pending.is_done]:
                if pending := lookup.asked.pop(address, None):
                    self._settle(key, address, pending, now_s)
                    has_news = True
            if now_s >= lookup.due_s:
                self._ask_another(lookup, now_s)
        return has_news

    def _settle(self, key: object, address: Address, pending: Pending, now_s: float) -> None:
        lookup = self._lookups[key]
        error = pending.error
        response = pending.response
        is_metadata = lookup.api_key == METADATA
        if error or (is_metadata and not response.brokers):  # Without any, the broker is starting.
            has_backoff = error and error.code != UNSUPPORTED  # The link has.
            self._refreshed_s = self._refreshed_s if has_backoff else now_s
            self._passed_over_s[address] = now_s
            lookup.due_s = now_s if has_backoff else now_s + RETRY_S
            # A known broker that has only dropped a connection may well accept the next one.
            was_cut_off = isinstance(error, NotServingError) and pending.sent_s < inf
            if error and not (was_cut_off and address in self.pin.brokers):
                self._note_failure(address, error)
            return
        self._responder = address
        self._responded_s = now_s
        self.failures.clear()
        lookup.asked.clear()
        if is_metadata:
            self._metadata.controller_id = response.controller_id
            self.pin.brokers = self._take_addresses(response.brokers)
        pause_s = lookup.take(response)
        lookup.due_s = inf if pause_s is None else now_s + pause_s
        if pause_s is None:
            del self._lookups[key]

    def _note_failure(self, address: Address, error: ClientError) -> None:
        self.failures[address] = error
        for failure in self.failures.values():
            if failure.code == WRONG_CLUSTER and self.has_tried_all:
                raise failure

    def _candidates(self) -> tuple[Address, ...]:
        """The bootstrap addresses stay candidates: all brokers may have moved."""
        return *self.pin.brokers, *self._bootstrap

    def _ask_another(self, lookup: _Lookup, now_s: float) -> None:
        """Send the lookup to one more broker.

        The pauses grow, so that a slow request does not go to every broker.
        """
        lookup.due_s = now_s + ASK_ANOTHER_S * max(1, len(lookup.asked))
        self._passed_over_s.update(dict.fromkeys(lookup.asked, now_s))
        if addresses := [
            candidate for candidate in self._candidates() if candidate not in lookup.asked
        ]:
            address = min(addresses, key=self._rank)
            request = lookup.make_request()
            link = self.link(address, _LOOKUPS)
            lookup.asked[address] = link.send(lookup.api_key, lookup.versions, request)

    def _rank(self, address: Address) -> tuple[bool, float, bool]:
        link = self._links.get((address, _LOOKUPS))
        is_busy = link is not None and link.pending_count > 0
        return is_busy, self._passed_over_s.get(address, -inf), link is None

    def _note_error(self, lane: str, error: ClientError) -> None:
        self.last_error_s = time.monotonic()
        self.last_error = error
        if lane != _LOOKUPS:
            self.refresh()
        if self._logs_errors:
            is_refusal = error.code in (*ACCESS_ERRORS, WRONG_CLUSTER)
            log.log(logging.WARNING if is_refusal else logging.INFO, "%s", error, extra=RARELY)
        if error.code == AUTH_FAILED and self.settings.on_refused_login:
            self.settings.on_refused_login()

    def _ring(self) -> None:
        with suppress(OSError):  # It is ringing already, or closed.
            self._bell.send(b"\0")


def _metadata_request(topics: Collection[str] | None, *, creates: bool) -> Any:
    kinds = messages.metadata
    rows = None if topics is None else [kinds.MetadataRequestTopic(name=name) for name in topics]
    return kinds.MetadataRequest(topics=rows, allow_auto_topic_creation=creates)
