"""One client's connection: bytes to requests, requests to handlers, responses in their order.

A request whose handler need not wait is read and handled within the callback that
brought its last byte: no task, no queue. One that waits is finished by a task of the server, or
by a callback if it is `Parked`. The requests behind it wait in the connection, as Kafka serves one
request of a connection at a time. Only Produce requests go ahead while earlier ones wait for the disk
or for followers, so that the leader, its disk and its followers work at the same time.
A small Produce request on an idle connection is appended together with those of other connections
(`SmallProduces`); requests that follow it are treated as behind any other that waits.
On a secured listener the connection is locked, and serves only the handshake, while its `Login` says so.
A client that does not read its responses, or sends faster than it is served, is paused.
While a client is muted for exceeding a quota (`throttling`), its requests wait in the connection.

Most of a large request is read straight into a buffer of its own, from which it is written to the log
and sent to the followers.

A response of many records (`StoredRecords`) leaves in pieces, each read from its file when the
client has taken the one before. Where the records allow it, a socket without TLS takes them by `sendfile`.
"""

from __future__ import annotations

import asyncio
import logging
import select
import sys
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Sequence
from contextlib import suppress
from time import perf_counter
from typing import TYPE_CHECKING, Any, Final, cast

from flowlog.base.logs import RARELY
from flowlog.broker import long_requests
from flowlog.broker.backup_holds import WRITES
from flowlog.broker.handlers.api_versions import unknown_api_versions_body
from flowlog.broker.handlers.common import throttling
from flowlog.broker.handlers.common.context import Client, ClientListener, RequestContext, Services
from flowlog.broker.handlers.common.leader_hints import LIBRDKAFKA
from flowlog.broker.handlers.common.listener_apis import HANDSHAKE, is_served_on
from flowlog.broker.handlers.common.parked import Parked, ParkedWaiter
from flowlog.broker.handlers.incremental_alter_configs import is_only_for_loggers
from flowlog.broker.request_memory import COUNTED_BYTES_MIN, PATIENCE_MS, STALLED_MS
from flowlog.broker.small_produces import SMALL_BYTES_MAX, ProduceGroup, SmallProduces
from flowlog.broker.storage.stored_records import StoredRecords
from flowlog.errors import KafkaError
from flowlog.records.batch import Buffer
from flowlog.wire.framing import (
    SIZE_BYTES,
    FrameReader,
    HeaderReader,
    RequestHeader,
    read_request_header,
    response_start,
)
from flowlog.wire.framing import frame as size_before
from flowlog.wire.primitives import ProtocolError
from flowlog.wire.small_produce import SmallProduceReader

from .handlers.common.context import Api, Body

if TYPE_CHECKING:
    from flowlog.broker.cluster.cluster import Cluster
    from flowlog.broker.config.listeners import ListenerConfig
    from flowlog.broker.security.login import Login

logger = logging.getLogger(__name__)

WAITING_FRAMES_MAX: Final = 32
WAITING_BYTES_MAX: Final = 1024 * 1024
PIPELINED_MAX: Final = 5
"""Produce requests in progress at once: as many as an idempotent producer has in flight."""
COPIED_BYTES_MAX: Final = 65536
TURN_BYTES: Final = 1024 * 1024
"""Yield to other connections after this many bytes of a large response."""
TURN_BUFFERS: Final = 64
"""Yield after this many buffers of small responses (two or more per response)."""
TURN_S: Final = 0.005
"""Yield after handling requests for this long."""
PEER_CLOSED: Final = getattr(select, "POLLRDHUP", select.POLLHUP)
API_VERSIONS: Final = 18
WHILE_JOINING: Final = HANDSHAKE | {1, 2}
"""Fetch and ListOffsets: other nodes replicate the metadata and partitions."""
LOOKUPS: Final = frozenset({3, 10})
"""Metadata and FindCoordinator, for which librdkafka opens no connection while it has one.

So a broker that is cut off hangs up after its answer. Other clients go by the answer alone.
"""
SHORT_FETCH_BYTES: Final = 512
"""Such a Fetch names few partitions, and does not queue behind long ones."""
PRODUCE: Final = 0
FETCH: Final = 1
"""Only Produce has a lower key. Neither is split, and both may name all existing partitions."""
FORWARDED: Final = frozenset({19, 20, 30, 31, 33, 37, 43, 44, 45, 46, 49, 51, 55, 57, 64, 80, 81})
"""Sent to the active controller: metadata changes, and reassignment and quorum queries."""

Spawn = Callable[[Callable[[Any], Coroutine[Any, Any, None]], Any], None]
Waiting = tuple[Api, RequestHeader, Awaitable[Any], Callable[[int, Any], Body]]
"""A request in progress, its pending response, and the function that encodes the response."""


class Connection(asyncio.BufferedProtocol):
    """The broker's side of one client connection, which serves the requests of its socket.

    The event loop calls the protocol methods; all of it is on one thread.
    """

    def __init__(
        self,
        services: Services,
        small_produces: SmallProduces,
        *,
        spawn: Spawn,
        on_open: Callable[[Connection], bool],
        on_close: Callable[[Connection], None],
        listener: ListenerConfig,
        login: Login | None = None,
    ) -> None:
        self._services = services
        self._apis = services.apis
        if not (listener.is_for_clients and listener.is_for_controllers):
            self._apis = {
                key: api for key, api in self._apis.items() if is_served_on(listener, key)
            }
        self._listener = listener
        self._quotas = services.metadata.quotas
        self._pauses = services.backups.pauses
        self._mute_timer: asyncio.TimerHandle | None = None
        """Set while a request waits because the client is muted."""
        self.login = login
        self._is_plaintext = login is None or login.policy.tls is None
        self._is_locked = login is not None
        self._spawn = spawn
        self._on_open = on_open
        self._on_close = on_close
        self._headers = HeaderReader()
        self._frames = FrameReader(services.config.integer("socket.request.max.bytes"))
        self._read_buffer = services.read_buffer
        self._small_produces = small_produces
        small_bytes_max = min(SMALL_BYTES_MAX, self._frames.max_frame_bytes)
        takes_produces = listener.is_for_clients and not services.is_joining
        self._small_reader = SmallProduceReader(small_bytes_max if takes_produces else 0)
        self._group: ProduceGroup | None = None
        """Set while a small Produce request is unanswered. It comes before all `_in_progress`."""
        self._waiting: deque[memoryview] = deque()
        self._responses: list[Buffer] = []
        self._response_bytes = 0
        self._unsent: deque[Buffer | StoredRecords] = deque()
        """The rest of a large response; the next request waits until it is sent."""
        self._in_progress: deque[tuple[Waiting, int, float]] = deque()
        """Requests that wait, with their sizes and start times. The first is answered first."""
        self._busy = False
        """A request is waiting, a large response is being sent, or the connection has yielded."""
        self._write_paused = False
        self._read_paused = False
        self._turn_s = 0.0
        """How long the requests of this turn took."""
        self._in_progress_bytes = 0
        self._counted_bytes = 0
        """Bytes that this connection has charged to `RequestMemory`."""
        self._arriving_since_ms = 0
        """When the incomplete large request began to arrive; 0 if there is none."""
        self._arrived_ms = 0
        """When bytes of that request last arrived."""
        self._needs_room = False
        self._draining = False
        self._is_at_eof = False
        self.was_active = True  # since the last housekeeping check
        self.last_active_ms = services.clock.monotonic_ms()

    def outermost(self) -> asyncio.BaseProtocol:
        """The protocol for the socket: this one, or TLS around it."""
        return self if self.login is None else self.login.wrap(self)

    # What the event loop calls.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        peer = transport.get_extra_info("peername") or ("", 0)
        local = transport.get_extra_info("sockname") or ("", 0)
        own = self._listener
        listener = ClientListener(
            own.name, own.security.protocol, own.is_for_brokers, own.is_for_clients
        )
        self.client = Client(peer[0], peer[1], local[0], local[1], listener)
        if (login := self.login) is not None:
            self._frames.max_frame_bytes = login.policy.request_bytes_max
            self.client.login = login
            login.start(self, f"{peer[0]}:{peer[1]}")
        self.context = RequestContext(self._services, self.client, -1, None)
        self._parked = ParkedWaiter(self._finish_parked)
        self._loop = asyncio.get_running_loop()
        if not self._on_open(self):
            self._transport.abort()

    def get_buffer(self, sizehint: int) -> memoryview:
        frames = self._frames
        if frames.room_bytes or (frames.pending_bytes and self._services.request_memory.is_ample):
            return frames.room() or self._read_buffer
        return self._read_buffer

    def buffer_updated(self, nbytes: int) -> None:
        if self._frames.room_bytes:
            self.was_active = True
            self._receive(self._frames.fill(nbytes))
        else:
            self.data_received(self._read_buffer[:nbytes].tobytes())

    def data_received(self, data: bytes) -> None:
        """Take bytes that are not read into a large request's own buffer."""
        self.was_active = True
        if self._group is not None:
            self._append_small()
        is_idle = not (
            self._busy or self._write_paused or self._is_locked or self._frames.pending_bytes
        )
        request = self._small_reader.read(data) if is_idle else None
        if request is None or self._pauses or (self._quotas and self._is_limited(data)):
            self._receive(self._frames.split(data))
            return
        is_alone = self._services.last_client is self.client  # Then it has nobody to wait for.
        self._services.last_client = self.client
        self._busy = True
        self._group = self._small_produces.add(self, request, schedules=not is_alone)
        if is_alone:
            self._small_produces.append_all()

    def _receive(self, frames: Iterable[memoryview]) -> None:
        try:
            for frame in frames:
                if self._arriving_since_ms:
                    self._arriving_since_ms = 0
                    self._needs_room = False
                    self._services.request_memory.leave(self._on_room)
                if self._busy or self._write_paused:
                    self._waiting.append(frame)
                    self._serve_ahead()
                else:
                    self._serve(frame)
        except ProtocolError as error:
            self._refuse(error)
        if self._responses:
            self._flush_soon()
        if (
            self._waiting
            or self._frames.pending_bytes
            or self._counted_bytes
            or self._in_progress_bytes >= COUNTED_BYTES_MIN
        ):
            self._regulate_reading()

    def pause_writing(self) -> None:
        self._write_paused = True
        self._services.slow_readers += 1

    def resume_writing(self) -> None:
        self._write_paused = False
        self._services.slow_readers -= 1
        self.was_active = True
        if self._unsent:
            self._send_more()
        else:
            self._serve_waiting()

    def eof_received(self) -> bool:
        """Stay open while requests with acks=0 wait: their producer will not send them again.

        The other Produce requests among them are appended too, so that the log has no holes.
        """
        self._append_small()
        self._flush()
        self._is_at_eof = True
        writes = [frame for frame in self._waiting if int.from_bytes(frame[:2]) == PRODUCE]
        self._waiting = deque(writes if any(map(self._needs_no_response, writes)) else ())
        self.client.leave()
        return bool(self._waiting)

    def connection_lost(self, exc: Exception | None) -> None:
        self._waiting.clear()
        self._append_small()
        self._frames = FrameReader(0)  # Only the cycle collector frees a connection, and rarely.
        if self._group is not None:
            self._group.leave()
        self._drop_unsent()
        if self._write_paused:
            self._services.slow_readers -= 1
        if self._counted_bytes:
            self._services.request_memory.change(-self._counted_bytes)
            self._counted_bytes = 0
        if self._arriving_since_ms:
            self._services.request_memory.leave(self._on_room)
        for (_, _, response, _), _, _ in self._in_progress:
            if isinstance(response, Parked):
                response.end_wait()
        self._parked.close()
        if self._mute_timer is not None:
            self._mute_timer.cancel()
        if self.login is not None:
            self.login.close()
        self._services.last_client = None
        self.client.leave()
        self._on_close(self)

    # What the server calls.

    @property
    def is_idle(self) -> bool:
        """Whether the broker is waiting for the client to send a request or read a response."""
        return self._write_paused or not self._busy

    def close_idle(self) -> None:
        """Close a connection that has been idle too long."""
        if self._write_paused:
            self.abort()  # It would never read the rest.
        else:
            self.drain()

    def close_if_slow_to_send(self, now_ms: int) -> None:
        """Close the connection if a large request arrives too slowly while others need memory."""
        size_bytes = self._frames.announced_bytes
        must_wait = self._busy or self._read_paused
        if size_bytes < COUNTED_BYTES_MIN or must_wait:
            return
        is_stalled = self._arrived_ms < now_ms - STALLED_MS
        if is_stalled or self._arriving_since_ms < now_ms - PATIENCE_MS:
            logger.warning(
                "closing %s:%s: others wait for memory, and its request of %d bytes %s",
                self.client.host,
                self.client.port,
                size_bytes,
                "does not go on" if is_stalled else f"is incomplete after {PATIENCE_MS // 1000} s",
            )
            self.abort()

    def end_wait_if_closed(self) -> None:
        """The event loop does not report a disconnect while reading is paused, so poll for it."""
        if self._read_paused and self.client.waiter and not self._transport.is_closing():
            poller = select.poll()
            poller.register(self._transport.get_extra_info("socket").fileno(), PEER_CLOSED)
            if poller.poll(0):
                self.client.waiter.wake()  # Sending responses then fails, and closes the socket.

    def drain(self) -> None:
        """Close once the current request is answered; later ones get no response."""
        self._draining = True
        self._waiting.clear()
        if self._mute_timer is not None:
            self.unmute()
        elif not self._busy:
            self._close()

    def unmute(self) -> None:
        """Serve the client's next request without delay."""
        self.client.muted_until_ms = 0
        if self._mute_timer is not None:
            self._mute_timer.cancel()
            self._loop.call_soon(self._begin_turn)
            self._mute_timer = None

    def abort(self) -> None:
        """Close now."""
        self._transport.abort()

    def abort_if_producing(self) -> None:
        """Close now if a write waits here, so that its producer looks for the leader again."""
        keys = (api.key for (api, *_), _, _ in self._in_progress)
        if self._group is not None or PRODUCE in keys:
            self.abort()

    # What its `Login` calls.

    def lock(self) -> None:
        """Serve only the handshake from the next request on."""
        self._is_locked = True

    def unlock(self, principal: str | None) -> None:
        """Serve every request; None leaves the client anonymous."""
        self._is_locked = False
        self.client.principal = principal or self.client.principal
        self._frames.max_frame_bytes = self._services.config.integer("socket.request.max.bytes")

    # What a `ProduceGroup` calls.

    def answer_small(self, response: bytes) -> None:
        """Send the response to the small Produce request, then go on with those behind it."""
        self._group = None
        self._busy = False
        if self._responses:
            self._flush()
        if not self._transport.is_closing():
            self._transport.write(response)
        self._resume()

    def serve_alone(self, framed: bytes) -> None:
        """Serve the small Produce request like any other: its group did not write it."""
        self._group = None
        self._busy = False
        if not self._transport.is_closing():
            self._receive(self._frames.split(framed))
            self._resume()

    # Serving.

    def _append_small(self) -> None:
        """Append the small Produce request now, so that nothing overtakes it."""
        if self._group is not None and not self._group.is_appended:
            self._small_produces.append_all()

    def _serve_waiting(self) -> None:
        try:
            while self._waiting and not self._busy and not self._write_paused:
                self._serve(self._waiting.popleft())
            self._serve_ahead()
        except ProtocolError as error:
            self._refuse(error)
        except Exception:  # The event loop would only log it, and the client would wait for ever.
            logger.exception("closing %s:%s: a request failed", self.client.host, self.client.port)
            self._waiting.clear()
            self._close()
        self._flush()
        if self._is_at_eof and not self._waiting:
            self.drain()
        elif self._read_paused or self._counted_bytes:
            self._regulate_reading()

    def _needs_no_response(self, frame: Buffer) -> bool:
        """Whether it is a Produce request with acks=0."""
        api = self._services.apis[PRODUCE]
        try:
            header, body_start = read_request_header(frame)
            version = header.api_version
            if (
                header.api_key != PRODUCE
                or not api.min_served_version <= version <= api.max_version
            ):
                return False
            body = memoryview(frame)[body_start:]
            return not api.read(version, body, self._services.metadata.names_max).acks
        except ProtocolError:
            return False

    def _serve_ahead(self) -> None:
        """Append the next Produce requests if all before them are appended. Raises ProtocolError."""
        small_count = 0 if self._group is None else 1
        while self._waiting and 0 < small_count + len(self._in_progress) < PIPELINED_MAX:
            if self._in_progress:
                (api, _, response, _), _, _ = self._in_progress[-1]
                if api.key != PRODUCE or not isinstance(response, Parked):
                    return
            if int.from_bytes(self._waiting[0][:2]) != PRODUCE or self._transport.is_closing():
                return
            if self._pauses or (self._quotas and throttling.muted_ms(self.context)):
                return
            self._serve(self._waiting.popleft())

    def _regulate_reading(self) -> None:
        """Pause reading while request memory is exhausted or too many requests are queued."""
        if self._transport.is_closing():
            return
        frames_max = WAITING_FRAMES_MAX
        bytes_max = WAITING_BYTES_MAX
        if self._read_paused:
            frames_max = frames_max // 2
            bytes_max = bytes_max // 2
        must_wait = self._busy or self._write_paused
        waiting_bytes = sum(map(len, self._waiting))
        is_full = not self._count(waiting_bytes) or (
            must_wait
            and (
                len(self._waiting) > frames_max
                or waiting_bytes + self._frames.pending_bytes > bytes_max
            )
        )
        if is_full != self._read_paused:
            self._read_paused = is_full
            if is_full:
                self._transport.pause_reading()
            else:
                self._transport.resume_reading()

    def _count(self, waiting_bytes: int) -> bool:
        """Update the charge to `RequestMemory`; return whether the client may keep sending."""
        memory = self._services.request_memory
        arriving_bytes = self._frames.pending_bytes + self._frames.room_bytes
        held_bytes = waiting_bytes + self._in_progress_bytes + arriving_bytes
        size = held_bytes if held_bytes >= COUNTED_BYTES_MIN else 0
        if size != self._counted_bytes:
            before = self._counted_bytes
            self._counted_bytes = size
            memory.change(size - before)  # It may be this connection's turn now.
        if self._frames.announced_bytes < COUNTED_BYTES_MIN:
            return True
        if self._mute_timer is not None:  # Others must not wait behind it for memory.
            self._arriving_since_ms = 0
            self._needs_room = False
            memory.leave(self._on_room)
            return False
        self._arrived_ms = self._services.clock.monotonic_ms()
        self._arriving_since_ms = self._arriving_since_ms or self._arrived_ms
        self._needs_room = self._needs_room or not memory.may_keep_sending(self._on_room)
        return not self._needs_room

    def _on_room(self) -> None:
        self._needs_room = False
        self._regulate_reading()

    def _serve(self, frame: memoryview) -> None:
        """Carry out one request, or begin to.

        Raises:
            ProtocolError: the frame is no request that this broker can answer.
        """
        if self._quotas and self._wait_if_muted(frame):
            return
        if self._is_locked and self._serve_locked(frame):
            return
        header, body_start = self._headers.read(frame)
        api = self._apis.get(header.api_key)
        if api is None:
            raise ProtocolError(f"API key {header.api_key} is not served")
        version = header.api_version
        if not api.min_served_version <= version <= api.max_version:
            self._answer_unsupported_version(header, api)
            return
        if self._services.cluster is not None and self._is_for_others(api, header, frame):
            return
        if self._pauses and api.key in WRITES:
            self._busy = True
            self._waiting.appendleft(frame)
            self._services.backups.enqueue(self._begin_turn)
            return
        takes_turns = api.key != PRODUCE and (api.key != FETCH or len(frame) > SHORT_FETCH_BYTES)
        turns = self._services.api_turns[api.key] if takes_turns else None
        if turns is not None and turns.is_used_up:
            self._busy = True
            self._waiting.appendleft(frame)
            turns.enqueue(self._begin_turn)
            return
        body = frame[body_start:]
        context = self.context
        if context.version != version or context.client_id != header.client_id:
            context = RequestContext(self._services, self.client, version, header.client_id)
            self.context = context
        if self._quotas and not self._is_locked:
            api = throttling.metered(api, context, len(frame))
        if len(body) <= long_requests.LONG_BYTES and api.name not in long_requests.LONG_ANSWERS:
            request = api.read(version, body)
            if api.name in long_requests.ONCE:
                request = long_requests.each_row_once(api.name, request)
        elif api.key <= FETCH:
            request = api.read(version, body, self._services.metadata.names_max)
        else:
            answer = long_requests.answer_in_parts(api, body, context)
            self._begin_waiting(frame, (api, header, answer, _written), perf_counter())
            return
        started_s = perf_counter()
        try:
            response = api.handle(request, context)
        except KafkaError as error:
            raise ProtocolError(f"{api.name}: {error}") from error
        except Exception:
            self._fail(api, header)
            return
        if hasattr(response, "__await__"):  # `inspect.isawaitable` costs three calls more
            self._begin_waiting(frame, (api, header, response, api.write), started_s)
        elif self._in_progress or self._group is not None:
            self._begin_waiting(frame, (api, header, _ready(response), api.write), started_s)
        else:
            self._send(header, api.write(version, response))
            self._turn_s += (duration_s := perf_counter() - started_s)
            if (durations := self._services.request_durations) is not None:
                durations[api.key].add(duration_s)
            if self._turn_s > TURN_S and not self._busy:
                self._end_turn()
        if turns is not None:
            turns.charge(perf_counter() - started_s)

    def _is_limited(self, framed: bytes) -> bool:
        """Whether a quota applies to a small Produce request, which must then be served alone."""
        try:
            header, _ = self._headers.read(memoryview(framed)[SIZE_BYTES:])
        except ProtocolError:
            return True
        context = RequestContext(self._services, self.client, header.api_version, header.client_id)
        return throttling.muted_ms(context) > 0 or throttling.limits_produce(context)

    def _wait_if_muted(self, frame: memoryview) -> bool:
        """Put the request back until the client's throttle time is over; True if it did."""
        if not (muted_ms := throttling.muted_ms(self.context)):
            return False
        self._busy = True
        self._waiting.appendleft(frame)
        self._mute_timer = self._loop.call_later(muted_ms / 1000, self.unmute)
        return True

    def _serve_locked(self, frame: memoryview) -> bool:
        """Take a bare SASL message and return True, or let the handshake pass. Raises ProtocolError."""
        login = self.login
        assert login is not None
        if self._transport.is_closing():
            return True
        if login.takes_bare_messages:
            self._busy = True
            self._spawn(self._answer_bare, login.authenticate(bytes(frame)))
            return True
        if (api_key := read_request_header(frame)[0].api_key) not in HANDSHAKE:
            raise ProtocolError(f"API key {api_key} needs a login: {login.why_locked}")
        return False

    async def _answer_bare(self, answer: Awaitable[tuple[bytes, int]]) -> None:
        # Without a header there is no place for an error code: the connection only closes.
        with suppress(KafkaError):
            reply, _ = await answer
            self._responses += (size_before(len(reply)), reply)
        self._begin_turn()

    def _is_for_others(self, api: Api, header: RequestHeader, frame: Buffer) -> bool:
        """Reject the request while the metadata is old, or forward it; True if either."""
        services = self._services
        assert services.cluster is not None
        is_outdated = services.is_joining or services.cluster.is_outdated
        if is_outdated and not (api.is_for_nodes or api.key in WHILE_JOINING):
            self._transport.abort()  # Clients retry, here or on another broker.
            return True
        is_lookup_of_librdkafka = api.key in LOOKUPS and self.client.software.startswith(LIBRDKAFKA)
        if is_lookup_of_librdkafka and services.cluster.sends_clients_away:
            self._loop.call_soon(self.drain)
        if api.key not in FORWARDED or services.cluster.quorum.is_active:
            return False
        if is_only_for_loggers(frame):
            return False
        if services.cluster.sends_clients_away:
            self._transport.abort()
            return True
        self._busy = True
        self._in_progress_bytes = len(frame)
        self._spawn(self._forward, (services.cluster, header, bytes(frame)))
        return True

    async def _forward(self, waiting: tuple[Cluster, RequestHeader, bytes]) -> None:
        """Forward a request to the active controller; without one, the client has to retry."""
        cluster, header, request = waiting
        try:
            answer = await cluster.forward(
                request, principal=self.client.principal, host=self.client.host
            )
        except KafkaError as error:
            logger.info("a request for the controller was not answered: %s", error)
            answer = None
        self._busy = False
        self._in_progress_bytes = 0
        if answer is None:
            self._transport.abort()
            return
        if self._quotas:
            throttling.pass_on_throttle(header, answer, self.context)
        self._responses += (size_before(len(answer)), answer)
        self._response_bytes += len(answer)
        self._flush()
        self._resume()

    def _begin_waiting(self, frame: Buffer, waiting: Waiting, started_s: float) -> None:
        self._in_progress.append((waiting, len(frame), started_s))
        self._in_progress_bytes += len(frame)
        if not self._busy:
            self._wait_for_first()

    def _wait_for_first(self) -> None:
        self._busy = True
        _, _, response, _ = waiting = self._in_progress[0][0]
        if isinstance(response, Parked):
            self._parked.wait(response)
        else:
            self._spawn(self._finish, waiting)

    def _finish_parked(self) -> None:
        api, header, parked, _ = self._in_progress[0][0]
        assert isinstance(parked, Parked)
        try:
            body = None if self.client.is_gone else api.write(header.api_version, parked.answer())
        except Exception:
            self._fail(api, header)
        else:
            self._answer_waiting(header, body)

    async def _finish(self, waiting: Waiting) -> None:
        """Answer a request whose handler waits, then go on with those behind it."""
        api, header, response, write = waiting
        try:
            body = write(header.api_version, await response)
        except (KafkaError, ProtocolError) as error:
            # The client can learn of it in no other way, as with acks=0.
            self._busy = False
            self._refuse(ProtocolError(f"{api.name}: {error}"))
            return
        except Exception:
            self._busy = False
            self._fail(api, header)
            return
        self._answer_waiting(header, body)

    def _answer_waiting(self, header: RequestHeader, body: Body) -> None:
        self._busy = False
        _, size_bytes, started_s = self._in_progress.popleft()
        self._in_progress_bytes -= size_bytes
        if (durations := self._services.request_durations) is not None:
            durations[header.api_key].add(perf_counter() - started_s)
        self._send(header, body)
        self._flush()
        self._resume()

    def _resume(self) -> None:
        """Continue with the next requests, unless a large response is still being sent."""
        if self._busy:
            return
        if self._in_progress:
            self._wait_for_first()
        if self._draining and not self._busy:
            self._close()
        elif self._waiting or self._is_at_eof or self._read_paused or self._counted_bytes:
            self._serve_waiting()

    def _send(self, header: RequestHeader, body: Body) -> None:
        """Queue a response (size, header, body) for `_flush`; do nothing if `body` is None.

        After the client's EOF some responses are left out, so no later one may follow.
        """
        if body is None or self._is_at_eof:
            return
        size = len(body[0]) if len(body) == 1 else sum(map(len, body))
        start = response_start(header.api_key, header.api_version, header.correlation_id, size)
        if size > COPIED_BYTES_MAX:
            self._send_large((start, *body))
            return
        # Only larger responses have records that were not read (`Services.read_max_bytes`).
        self._responses += (start, *body)  # type: ignore[arg-type]
        self._response_bytes += size
        if self._response_bytes > COPIED_BYTES_MAX or len(self._responses) > TURN_BUFFERS:
            self._end_turn()

    def _send_large(self, response: Sequence[Buffer | StoredRecords]) -> None:
        """Send what can be sent at once; `_busy` until the client has taken the rest."""
        self._flush()
        if self._transport.is_closing():
            return
        self._unsent.extend(response)
        self._busy = True
        self._write_pieces()
        if not self._busy:
            self._end_turn()

    def _end_turn(self) -> None:
        """Let others be served before the next request: one read may bring thousands of them."""
        self._busy = True
        self._turn_s = 0.0
        self._loop.call_soon(self._begin_turn)

    def _begin_turn(self) -> None:
        self._flush()
        self._busy = False
        self._resume()

    def _send_more(self) -> None:
        """The socket has drained: send the rest, or serve the next request."""
        if self._unsent and not self._write_paused:
            self._write_pieces()
            self._resume()

    def _write_pieces(self) -> None:
        """Write as much as the client takes now, at most `TURN_BYTES` or one buffer more."""
        unsent = self._unsent
        written = 0
        if self._transport.is_closing():
            self._drop_unsent()
        while unsent and not self._write_paused:
            if written >= TURN_BYTES:
                self._loop.call_soon(self._send_more)
                return
            if sent_bytes := self._send_from_file():
                written += sent_bytes
                continue
            try:
                pieces = self._next_pieces()
            except OSError as error:
                self._give_up(error)
                return
            written += sum(map(len, pieces))
            self._transport.writelines(pieces)
            self.was_active = True
        if not unsent:
            self._busy = False

    def _send_from_file(self) -> int:
        """Pass the next records to the socket itself, if nothing waits before them in the transport.

        A full socket takes none. They are then copied to the transport, which tells when it has room.
        """
        part = self._unsent[0]
        transport = self._transport
        if not (isinstance(part, StoredRecords) and part.is_zero_copy and self._is_plaintext):
            return 0
        if transport.is_closing() or transport.get_write_buffer_size():
            return 0
        sent_bytes = part.send(transport.get_extra_info("socket").fileno(), TURN_BYTES)
        self.was_active = True
        if not part:
            part.close()
            self._unsent.popleft()
        return sent_bytes

    def _next_pieces(self) -> list[Buffer]:
        """The buffers for one write call; stored records are read up to a limit."""
        pieces: list[Buffer] = []
        room = self._services.read_max_bytes
        while self._unsent:
            part = self._unsent[0]
            if isinstance(part, StoredRecords):
                if not room or (pieces and part.is_zero_copy and self._is_plaintext):
                    break
                piece = part.read(room)
                room -= len(piece)
                pieces.append(piece)
                if part:
                    break
                part.close()
            else:
                pieces.append(part)
            self._unsent.popleft()
        return pieces

    def _give_up(self, error: OSError) -> None:
        """Abort in the middle of a response: the client has to reconnect and retry."""
        logger.warning(
            "closing %s:%s in the middle of a response: %s",
            self.client.host,
            self.client.port,
            error,
        )
        self._drop_unsent()
        self._waiting.clear()
        self._transport.abort()

    def _drop_unsent(self) -> None:
        for part in self._unsent:
            if isinstance(part, StoredRecords):
                part.close()
        self._unsent.clear()

    def _flush_soon(self) -> None:
        """Flush after the other ready connections are served: writes in a row cost less."""
        if self._services.last_client is self.client:
            self._flush()  # The only busy connection has nothing to wait for.
        else:
            self._services.last_client = self.client
            self._loop.call_soon(self._flush)

    def _flush(self) -> None:
        """Give the socket all responses at once: a system call costs more than a small copy."""
        responses = self._responses
        if not responses:
            return
        is_large = self._response_bytes > COPIED_BYTES_MAX
        self._responses = []
        self._response_bytes = 0
        if self._transport.is_closing():
            return
        if is_large:
            self._transport.writelines(responses)
        else:
            self._transport.write(b"".join(responses))

    def _answer_unsupported_version(self, header: RequestHeader, api: Api) -> None:
        """ApiVersions and Produce have an answer that every client understands; others close."""
        if api.key == API_VERSIONS:
            served = {API_VERSIONS: (api.min_version, api.max_version)}
            self._send(header, (unknown_api_versions_body(served),))
            return
        raise ProtocolError(
            f"{api.name} version {header.api_version} is not served "
            f"({api.min_served_version} to {api.max_version}); client id {header.client_id!r}, "
            f"software {self.client.software}"
        )

    def _refuse(self, error: ProtocolError) -> None:
        """Log one line and close this connection; other clients are not affected."""
        logger.warning("closing %s:%s: %s", self.client.host, self.client.port, error)
        self._waiting.clear()
        self._close()

    def _close(self) -> None:
        self._flush()
        self._transport.close()

    def _fail(self, api: Api, header: RequestHeader) -> None:
        """Log a disk error or a bug in a handler, and disconnect: the client retries elsewhere."""
        if isinstance(error := sys.exception(), OSError):
            logger.error("%s failed: %s", api.name, error, extra=RARELY)
        else:
            logger.exception("%s version %d failed", api.name, header.api_version)
        self._transport.abort()


async def _ready(response: Any) -> Any:
    """Wrap a finished response that must wait for earlier ones."""
    return response


def _written(_: int, body: Body) -> Body:
    """Pass through a response that is already encoded."""
    return body
