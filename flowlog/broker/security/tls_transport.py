"""`TlsTransport`: the server side of TLS, between a socket's transport and its `Connection`.

The event loops' own TLS closes as soon as the client does, which would lose the requests with acks=0
that still wait. It also keeps a large buffer for each connection. Here nothing is queued: bytes
are decrypted as they arrive and encrypted as they are written, so the socket's flow control applies.
"""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any, Final, cast

from flowlog.records.batch import Buffer
from flowlog.security.tls import describe

RECEIVE_BYTES: Final = 128 * 1024
ENCRYPT_BYTES: Final = 64 * 1024
"""OpenSSL's buffers grow to the largest piece that they are given, and never shrink."""
RECORD_BYTES: Final = 16 * 1024


class TlsTransport(asyncio.BufferedProtocol, asyncio.Transport):
    """An asyncio transport that encrypts and decrypts the bytes of one connection.

    It is a protocol to the socket, and a transport to the connection, which exists from the first
    byte.
    """

    def __init__(
        self,
        context: ssl.SSLContext,
        protocol: asyncio.BufferedProtocol,
        *,
        read_buffer: memoryview,
        on_secured: Callable[[bytes | None], None],
        on_failure: Callable[[str], None],
    ) -> None:
        """`read_buffer` may be shared. `on_secured` gets the client's certificate, if it has one."""
        super().__init__()
        self._protocol: Any = protocol
        self._read_buffer = read_buffer
        self._on_secured = on_secured
        self._on_failure = on_failure
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        # Any: the stubs do not know that `read` with a buffer returns a count.
        self._tls: Any = context.wrap_bio(self._incoming, self._outgoing, server_side=True)
        self._is_secured = False
        self._is_at_eof = False

    # What the event loop calls.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._socket = cast(asyncio.Transport, transport)
        self._protocol.connection_made(self)

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._read_buffer

    def buffer_updated(self, nbytes: int) -> None:
        if self._is_at_eof:
            return
        self._incoming.write(self._read_buffer[:nbytes])
        try:
            if not self._is_secured:
                self._tls.do_handshake()
                self._is_secured = True
                self._on_secured(self._tls.getpeercert(binary_form=True))
            self._decrypt()
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLError as error:
            self._on_failure(f"TLS: {describe(error)}")
            self._is_secured = False
            self.close()  # Sends the alert, which tells the client why.
        if self._outgoing.pending:
            self._send_pending()

    def eof_received(self) -> bool:
        if self._is_at_eof:
            return True
        self._is_at_eof = True
        return bool(self._protocol.eof_received())

    def pause_writing(self) -> None:
        self._protocol.pause_writing()

    def resume_writing(self) -> None:
        self._protocol.resume_writing()

    def connection_lost(self, exc: Exception | None) -> None:
        self._is_secured = False
        self._protocol.connection_lost(exc)
        del self._tls, self._incoming, self._outgoing  # The cycle collector would free them late.

    def _decrypt(self) -> None:
        """Hand over all complete records, even if that pauses reading: the read buffer bounds them."""
        incoming = self._incoming
        protocol = self._protocol
        read = self._tls.read
        pending = self._tls.pending
        has_more = bool(incoming.pending)
        is_at_eof = False
        while has_more and not self._socket.is_closing():
            buffer = protocol.get_buffer(-1)
            filled = 0
            size = len(buffer)
            try:
                while has_more and filled < size:
                    count = read(size - filled, buffer[filled:])
                    filled += count
                    is_at_eof = not count
                    has_more = count > 0 and incoming.pending + pending() > 0
            except ssl.SSLWantReadError:
                has_more = False
            if filled:
                protocol.buffer_updated(filled)
        if is_at_eof and not self.eof_received():
            self.close()

    # What the connection calls.

    def write(self, data: Buffer) -> None:
        if len(data) > ENCRYPT_BYTES:
            self.writelines((data,))
        elif self._is_secured:
            self._socket.write(self._encrypt(data))

    def writelines(self, list_of_data: Iterable[Buffer]) -> None:
        if not self._is_secured:
            return
        encrypted = []
        small = bytearray()
        for data in list_of_data:
            is_small = len(data) < RECORD_BYTES
            if is_small:  # Each write makes a record, with a header and a tag.
                small += data
            if small and (not is_small or len(small) >= RECORD_BYTES):
                encrypted.append(self._encrypt(small))
                small.clear()
            if not is_small:
                view = memoryview(data)
                starts = range(0, len(data), ENCRYPT_BYTES)
                encrypted += [self._encrypt(view[at : at + ENCRYPT_BYTES]) for at in starts]
        if small:
            encrypted.append(self._encrypt(small))
        self._socket.writelines(encrypted)

    def _encrypt(self, data: Buffer) -> bytes:
        count = self._tls.write(data)
        assert count == len(data), "a write to memory is never partial"
        return self._outgoing.read()

    def close(self) -> None:
        if self._socket.is_closing():
            return
        if self._is_secured:
            self._is_secured = False
            with suppress(ssl.SSLError):  # It would wait for the client's own close_notify.
                self._tls.unwrap()
        self._send_pending()
        self._socket.close()

    def abort(self) -> None:
        self._is_secured = False
        self._socket.abort()

    def is_closing(self) -> bool:
        return self._socket.is_closing()

    def pause_reading(self) -> None:
        self._socket.pause_reading()

    def resume_reading(self) -> None:
        self._socket.resume_reading()

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return self._socket.get_extra_info(name, default)

    def _send_pending(self) -> None:
        if not self._socket.is_closing():
            self._socket.write(self._outgoing.read())
