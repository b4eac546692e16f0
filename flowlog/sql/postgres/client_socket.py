"""`flowlog sql --listen`: the server's socket to one PostgreSQL client.

It reads whole messages, buffers what it sends, and has a deadline for each wait.
"""

from __future__ import annotations

import select
import socket
import ssl
import time
from contextlib import suppress
from typing import Final

from .errors import FatalPgError, SqlState

MESSAGE_MAX_BYTES: Final = 4 << 20
_CHUNK_BYTES: Final = 64 << 10
_LINGER_S: Final = 1.0


class ClientSocket:
    """The connection to one client.

    Its methods raise OSError or EOFError if the client is gone or too slow.
    """

    def __init__(self, connection: socket.socket, host: str, send_timeout_s: float) -> None:
        self.host = host
        self.deadline_s: float | None = None
        """For reading, on the monotonic clock."""
        self._socket = connection
        self._send_timeout_s = send_timeout_s
        self._received = bytearray()
        self._unsent = bytearray()

    @property
    def is_encrypted(self) -> bool:
        return isinstance(self._socket, ssl.SSLSocket)

    @property
    def has_message(self) -> bool:
        """Whether `read_message` returns without waiting."""
        return len(self._received) > max(4, int.from_bytes(self._received[1:5]))

    @property
    def has_hung_up(self) -> bool:
        poll = select.poll()
        poll.register(self._socket, getattr(select, "POLLRDHUP", select.POLLHUP))
        return bool(poll.poll(0))

    def start_tls(self, context: ssl.SSLContext) -> None:
        if self._received:  # These bytes would pass for encrypted ones.
            raise FatalPgError(SqlState.PROTOCOL_VIOLATION, "data came before the TLS handshake")
        self.send(b"S")
        self.flush()
        self._socket = context.wrap_socket(
            self._socket, server_side=True, do_handshake_on_connect=False
        )
        self._apply_deadline()
        self._socket.do_handshake()

    def read_message(self, max_bytes: int = MESSAGE_MAX_BYTES) -> tuple[bytes, bytes]:
        """The letter and the body."""
        return self._read(1), self.read_body(max_bytes)

    def read_body(self, max_bytes: int) -> bytes:
        if not 4 <= (size_bytes := int.from_bytes(self._read(4))) <= max_bytes:
            message = f"a message must have 4 to {max_bytes} bytes, not {size_bytes}"
            raise FatalPgError(SqlState.PROTOCOL_VIOLATION, message)
        return self._read(size_bytes - 4)

    def send(self, data: bytes) -> None:
        self._unsent += data
        if len(self._unsent) >= _CHUNK_BYTES:
            self.flush()

    def flush(self) -> None:
        if data := self._unsent:
            self._unsent = bytearray()
            self._socket.settimeout(self._send_timeout_s)
            try:
                self._socket.sendall(data)
            except TimeoutError:  # Nothing may follow half a message.
                self._socket.shutdown(socket.SHUT_RDWR)
                raise

    def stop_reading(self) -> None:
        """Wake the thread that waits for a message. Any thread may call it."""
        with suppress(OSError):
            socket.socket.shutdown(self._socket, socket.SHUT_RD)  # SSLSocket's own would end TLS.

    def close(self) -> None:
        """Send what is left, read what the client still sends, and close.

        Unread input would reset the connection, and the client could lose its last error.
        """
        with self._socket, suppress(OSError, EOFError):
            self.flush()
            self._socket.shutdown(socket.SHUT_WR)
            self.deadline_s = time.monotonic() + _LINGER_S
            while True:
                self._read(_CHUNK_BYTES)

    def _read(self, size_bytes: int) -> bytes:
        while len(self._received) < size_bytes:
            self.flush()
            self._apply_deadline()
            if not (chunk := self._socket.recv(_CHUNK_BYTES)):
                raise EOFError
            self._received += chunk
        data = bytes(self._received[:size_bytes])
        del self._received[:size_bytes]
        return data

    def _apply_deadline(self) -> None:
        left_s = None if self.deadline_s is None else self.deadline_s - time.monotonic()
        if left_s is not None and left_s <= 0:
            raise TimeoutError
        self._socket.settimeout(left_s)
