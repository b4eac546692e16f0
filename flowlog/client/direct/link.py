"""Direct Kafka client: one non-blocking, pipelined connection to a broker.

Requests are written and answered in the order of `send`. When the connection fails, all requests
that have no response fail with it, and none is sent again: the caller knows what is safe to repeat.
The next `send` connects again, after a backoff. `Brokers.pump` drives all links of a client.

A firewall may forget all connections at once. So when one times out, the program's other connections
to that broker are *doubted* until they get an answer. An idle one is replaced before its next request,
and a request that the broker may hold for long gets only the usual time.
"""

from __future__ import annotations

import random
import selectors
import ssl
import time
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from math import inf
from typing import Any, Final

from flowlog.client.errors import CANNOT_CONNECT, ClientError
from flowlog.client.settings import Address

from .connection import (
    INT32,
    Connection,
    Range,
    connection_error,
    read_response,
    response_size,
)
from .dialer import Dial, Dialer

PLAUSIBLE_BYTES_MAX: Final = 2**30
"""A response that claims a larger size is taken as damaged, and its request may be repeated."""
READ_BYTES: Final = 64 * 1024
_WOULD_BLOCK: Final = (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError)


@dataclass(slots=True, eq=False)
class Pending:
    """A request, and later its response or its error."""

    api_key: int
    versions: Range
    request: Any
    timeout_s: float
    is_done: bool = False
    response: Any = None
    """Its `records` fields are views of the frame. The error codes in it are the caller's to check."""
    error: ClientError | None = None
    """CANNOT_CONNECT or TIMED_OUT, which `is_transient` knows; AUTH_FAILED, PROTOCOL_MISMATCH,
    TLS_FAILED, RECORD_TOO_LARGE or UNSUPPORTED_VERSION."""
    version: int = -1
    sent_s: float = inf
    """When its first byte was written. If it fails with inf, the broker has not seen it."""
    number: int = -1
    """The correlation id."""

    def result(self) -> Any:
        """The response of a request that is done. Raises its `error`."""
        assert self.is_done
        if self.error is not None:
            raise self.error
        return self.response

    def fail(self, error: ClientError) -> None:
        self.is_done = True
        self.error = error
        self.request = None


class _OversizedError(Exception):
    """The error raised when a response exceeds the size limit.

    So would the next: a broker always sends a whole first batch.
    """


class Link:
    """A non-blocking, pipelined connection to one broker.

    Used by one thread at a time. It connects at the first `send`.
    """

    def __init__(
        self,
        address: Address,
        dialer: Dialer,
        selector: selectors.BaseSelector,
        *,
        on_dialed: Callable[[], None],
        on_error: Callable[[ClientError], None],
    ) -> None:
        """`on_dialed` is called by another thread, and must interrupt the selector."""
        self.address = address
        self._dialer = dialer
        self._selector = selector
        self._on_dialed = on_dialed
        self._on_error = on_error
        self._connection: Connection | None = None
        self._dial: Dial | None = None
        self._events = 0
        self._queued: deque[Pending] = deque()
        self._in_flight: deque[Pending] = deque()
        self._unwritten = memoryview(b"")
        """The rest of the last request in flight."""
        self._prefix = b""
        """The first bytes of a response, too few to hold its size."""
        self._frame: memoryview | None = None
        self._filled_bytes = 0
        self._progress_s = -inf
        """When the oldest request in flight, or its response, last moved."""
        self._heard_s = -inf
        """When this connection last got anything."""
        self._contact = dialer.pin.contact(address)
        self.throttled_until_s = self._hold_until_s = -inf
        """The end of a backoff, or of the broker's throttling."""
        self._backoff_s = 0.0

    @property
    def pending_count(self) -> int:
        """The requests that are not done."""
        return len(self._queued) + len(self._in_flight)

    def send(
        self, api_key: int, versions: Range, request: Any, *, timeout_s: float | None = None
    ) -> Pending:
        """Write a request now if the socket takes it, else during later pumps. It never blocks.

        Args:
            versions: inclusive; the highest that the broker serves is used.
            request: a message, or a function from the version to one. It must not change until done.
            timeout_s: how long the broker may be silent once this request is the oldest in flight;
                `socket.timeout.ms` by default. Then the link fails.
        """
        timeout_s = self._dialer.timeout_s if timeout_s is None else timeout_s
        pending = Pending(api_key, versions, request, timeout_s)
        if (now_s := time.monotonic()) >= self._idle_end_s():
            self._hang_up()
        self._queued.append(pending)
        self._start_queued(now_s)
        return pending

    def close(self) -> None:
        """Hang up, and fail the pending requests. A later `send` connects again."""
        self._drop(ClientError(f"the connection to {self.address} was closed", code=CANNOT_CONNECT))

    # What `Brokers.pump` calls

    def deadline_s(self) -> float:
        """When `on_time` has work, unless the socket is ready before."""
        deadline_s = self._idle_end_s()
        if self._in_flight:
            deadline_s = self._silence_end_s()
        if self._dial is not None:
            return inf if self._dial.outcome is None else -inf
        if self._queued and not self._unwritten and not (self._in_flight and self._is_login_due()):
            deadline_s = min(deadline_s, self._hold_until_s)
        return deadline_s

    def on_ready(self, events: int) -> None:
        """Read and write what the socket allows."""
        try:
            if events & selectors.EVENT_READ and self._connection is not None:
                self._read(self._connection)
            if self._unwritten and self._connection is not None:
                self._write(self._connection)
        except _OversizedError as error:
            hint = "raise receive.message.max.bytes of this client (-X)"
            self._fail(ClientError(str(error), code="RECORD_TOO_LARGE", hint=hint))
        except (OSError, EOFError) as error:
            self._lose(error)

    def on_time(self, now_s: float) -> None:
        """Take over a new connection, notice silence, and write requests that had to wait."""
        if self._dial is not None and (outcome := self._dial.outcome) is not None:
            self._dial = None
            self._take_over(outcome)
        if self._is_silent(now_s):
            self.on_ready(selectors.EVENT_READ)  # This process may have been the silent one.
            if self._is_silent(now_s):
                self._lose(TimeoutError())
        if self._queued:
            self._start_queued(now_s)
        elif now_s >= self._idle_end_s():
            self._hang_up()

    @property
    def _is_doubted(self) -> bool:
        return self._heard_s < self._contact.doubted_before_s

    def _idle_end_s(self) -> float:
        if self._connection is None or self._in_flight or self._queued:
            return inf
        return -inf if self._is_doubted else self._progress_s + self._dialer.idle_s

    def _silence_end_s(self) -> float:
        timeout_s = self._in_flight[0].timeout_s
        if self._is_doubted:
            timeout_s = min(timeout_s, self._dialer.timeout_s)
        return max(self._progress_s, self._hold_until_s) + timeout_s

    def _is_silent(self, now_s: float) -> bool:
        return bool(self._in_flight) and now_s >= self._silence_end_s()

    def _note_answer(self) -> None:
        self._progress_s = self._heard_s = self._contact.heard_s = time.monotonic()

    # Connecting

    def _is_login_due(self) -> bool:
        if self._dialer.login is None or self._connection is None:
            return False
        return time.monotonic() >= self._connection.login_due_s

    def _start_dial(self) -> None:
        """Lend the socket, if there is one, to a thread."""
        self._listen(0)
        connection = self._connection
        self._connection = None
        self._dial = Dial(self._dialer, self.address, connection, self._on_dialed)

    def _take_over(self, outcome: Connection | Exception) -> None:
        if isinstance(outcome, ClientError):
            self._fail(outcome)
        elif isinstance(outcome, Exception):
            self.close()
            raise outcome
        else:
            self._connection = outcome
            self._note_answer()
            outcome.socket.setblocking(False)
            self._listen(selectors.EVENT_READ)

    def _listen(self, events: int) -> None:
        if events == self._events or self._connection is None:
            return
        if not events:
            self._selector.unregister(self._connection.socket)
        elif self._events:
            self._selector.modify(self._connection.socket, events, self)
        else:
            self._selector.register(self._connection.socket, events, self)
        self._events = events

    def _lose(self, error: OSError | EOFError) -> None:
        if isinstance(error, TimeoutError):
            self._contact.note_timeout(self._progress_s, time.monotonic())
        if self._in_flight:
            self._fail(connection_error(error, self.address, was_open=True))
        else:
            self._hang_up()  # Brokers close idle connections.

    def _fail(self, error: ClientError) -> None:
        self._drop(error)
        self._backoff_s = self._dialer.backoff_s.after(self._backoff_s)
        self._hold_until_s = time.monotonic() + self._backoff_s * random.uniform(0.8, 1.2)
        self._on_error(error)

    def _drop(self, error: ClientError) -> None:
        self._hang_up()
        for waiting in (self._in_flight, self._queued):
            while waiting:
                waiting.popleft().fail(error)

    def _hang_up(self) -> None:
        self._listen(0)
        if self._connection is not None:
            self._connection.close()
        if self._dial is not None:
            self._dial.abandon()
        self._connection = self._dial = self._frame = None
        self._unwritten = memoryview(b"")
        self._prefix = b""

    # Writing

    def _start_queued(self, now_s: float) -> None:
        while self._queued and not (self._unwritten or self._dial) and now_s >= self._hold_until_s:
            if (connection := self._connection) is None or self._is_login_due():
                if not self._in_flight:  # A login cannot share the connection (KIP-368).
                    self._start_dial()
                return
            if (pending := self._queued.popleft()).is_done:  # Its sender has given it up.
                continue
            try:
                pending.version = connection.version(pending.api_key, pending.versions)
            except ClientError as error:
                pending.fail(error)
                continue
            request = pending.request
            request = request(pending.version) if callable(request) else request
            pending.number, frame = connection.frame(pending.api_key, pending.version, request)
            pending.sent_s = time.monotonic()
            pending.request = None
            if not self._in_flight:
                self._progress_s = pending.sent_s
            self._in_flight.append(pending)
            self._unwritten = memoryview(frame)
            self.on_ready(selectors.EVENT_WRITE)

    def _write(self, connection: Connection) -> None:
        try:
            while self._unwritten:
                self._unwritten = self._unwritten[connection.socket.send(self._unwritten) :]
                if len(self._in_flight) == 1:  # The kernel takes later ones for a dead machine too.
                    self._progress_s = time.monotonic()
        except _WOULD_BLOCK:
            self._listen(selectors.EVENT_READ | selectors.EVENT_WRITE)
        else:
            self._unwritten = memoryview(b"")  # An empty slice would keep the frame.
            self._listen(selectors.EVENT_READ)

    # Reading

    def _read(self, connection: Connection) -> None:
        """Small responses take one system call. Large ones go straight into their frame."""
        source = connection.socket
        is_plain = not isinstance(source, ssl.SSLSocket)
        try:
            while True:
                if self._frame is None:
                    chunk = source.recv(READ_BYTES)
                    size = len(chunk)
                    self._split(memoryview(self._prefix + chunk))
                else:
                    size = source.recv_into(self._frame[self._filled_bytes :])
                    self._fill(self._frame, size)
                if not size:
                    raise EOFError("it closed the connection")
                self._note_answer()
                if is_plain and not self._in_flight:
                    return
        except _WOULD_BLOCK:
            pass

    def _split(self, data: memoryview) -> None:
        bytes_max = self._dialer.response_bytes_max
        while len(data) >= INT32.size:
            size = response_size(data, max(bytes_max, PLAUSIBLE_BYTES_MAX))
            if size > bytes_max:
                raise _OversizedError(f"{self.address} responds with {size:,} bytes")
            body = data[INT32.size : INT32.size + size]
            data = data[INT32.size + size :]
            if len(body) == size:
                self._finish(body)
            else:
                self._frame = memoryview(bytearray(size))
                self._filled_bytes = len(body)
                self._frame[: len(body)] = body
        self._prefix = bytes(data)

    def _fill(self, frame: memoryview, size: int) -> None:
        self._filled_bytes += size
        if self._filled_bytes == len(frame):
            self._frame = None
            self._finish(frame.toreadonly())

    def _finish(self, frame: memoryview) -> None:
        if not self._in_flight:
            raise OSError("a response without a request")
        pending = self._in_flight[0]
        pending.response = read_response(pending.api_key, pending.version, pending.number, frame)
        pending.is_done = True
        self._in_flight.popleft()
        self._backoff_s = 0.0
        if (throttle_ms := getattr(pending.response, "throttle_time_ms", 0)) > 0:  # KIP-219
            self.throttled_until_s = self._hold_until_s = time.monotonic() + throttle_ms / 1000
