"""Finds out why a broker cannot be used: nothing listens, or it has another security protocol.

Neither side is told the other's protocol, so a client with the wrong one sees only disconnects.
The probe sends no credentials, and so need not check the broker's certificate.
"""

from __future__ import annotations

import socket
import ssl
import struct
import time
from contextlib import ExitStack
from typing import Final

from flowlog.errors import ConfigError

from .errors import PROTOCOL_MISMATCH, ClientError, UnreachableError
from .settings import Address, ClientSettings

PROBE_TIMEOUT_S: Final = 2.0
_SASL_HANDSHAKE: Final = struct.pack(">ihhihh", 12, 17, 1, 0, -1, 0)
"""Version 1, with no client id and an empty mechanism."""
_UNSUPPORTED_SASL_MECHANISM: Final = 33
_ILLEGAL_SASL_STATE: Final = 34
"""The answer of a listener without SASL."""


def find_mismatch(settings: ClientSettings, address: Address) -> ClientError | None:
    """The error if the listener has another protocol; None if it has the same, or does not tell."""
    own = settings.protocol
    for with_tls in (own.endswith("ssl"), not own.endswith("ssl")):
        try:
            has_login = _has_login(address, _tls_context(settings) if with_tls else None)
        except (OSError, struct.error) as error:
            if not is_refusal(error):
                continue
            # It uses TLS, and wants a client certificate.
            return None if own.endswith("ssl") else _mismatch(address, own, "ssl or sasl_ssl")
        if has_login is None:
            return None
        found = ("sasl_" if has_login else "") + ("ssl" if with_tls else "plaintext")
        return None if found == own else _mismatch(address, own, found)
    return None


def probe(addresses: tuple[Address, ...], timeout_s: float = PROBE_TIMEOUT_S) -> Address:
    """The first address that accepts a TCP connection.

    Raises:
        ClientError: CANNOT_CONNECT; none does. Refused ones and unknown hosts fail at once.
    """
    reasons: dict[Address, Exception] = {}
    deadline = time.monotonic() + timeout_s
    for number, address in enumerate(addresses):
        left_s = (deadline - time.monotonic()) / (len(addresses) - number)
        try:
            socket.create_connection((address.host, address.port), max(0.1, left_s)).close()
            return address
        except OSError as error:
            reasons[address] = error
    raise UnreachableError(reasons)


def is_refusal(error: Exception) -> bool:
    """Whether one side has refused the other's certificate, or its version of TLS."""
    is_alert = isinstance(error, ssl.SSLError) and "ALERT" in (error.reason or "")
    return is_alert or isinstance(error, ssl.SSLCertVerificationError)


def _tls_context(settings: ClientSettings) -> ssl.SSLContext:
    """With the client's certificate, if it has one that can be read."""
    from flowlog.security.tls import client_tls

    unchecked = {"security.protocol": "ssl", "enable.ssl.certificate.verification": "false"}
    try:
        tls = client_tls({**settings.properties, **unchecked})
    except ConfigError:
        tls = client_tls(unchecked)
    assert tls is not None
    return tls.current()


def _has_login(address: Address, context: ssl.SSLContext | None) -> bool | None:
    with ExitStack() as opened:
        link = opened.enter_context(
            socket.create_connection((address.host, address.port), PROBE_TIMEOUT_S)
        )
        if context is not None:
            link = opened.enter_context(context.wrap_socket(link, server_hostname=address.host))
        link.sendall(_SASL_HANDSHAKE)
        head = opened.enter_context(link.makefile("rb")).read(14)
    _size, correlation_id, code, mechanism_count = struct.unpack(">iihi", head)
    if correlation_id != 0:
        raise OSError("not a Kafka response")
    if code not in (_UNSUPPORTED_SASL_MECHANISM, _ILLEGAL_SASL_STATE):
        return None
    return code == _UNSUPPORTED_SASL_MECHANISM and bool(mechanism_count)


def _mismatch(address: Address, own: str, found: str) -> ClientError:
    more = ", sasl.mechanism and a login" if found.startswith("sasl") else ""
    return ClientError(
        f"{address} expects the security protocol {found}, but this client uses {own}",
        code=PROTOCOL_MISMATCH,
        hint=f"set security.protocol{more} in a profile or with -X, or use another listener's port",
    )
