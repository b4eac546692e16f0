"""Checks the way to the brokers: names, ports, TLS, the login, and the addresses that they advertise.

librdkafka reports most mismatches as a broker that does not respond. So after a failure, a few
requests without credentials find out what the port speaks.
"""

from __future__ import annotations

import socket
import ssl
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import replace
from functools import partial
from ipaddress import ip_address
from typing import Final

from kio.schema.errors import ErrorCode

from flowlog.cli.text import plural
from flowlog.client.cluster import Cluster
from flowlog.client.errors import ClientError
from flowlog.client.settings import Address, ClientSettings
from flowlog.client.wire_client import WireClient
from flowlog.errors import FlowlogError
from flowlog.wire import messages

from .findings import Finding, Status, of_error

PROBE_S: Final = 3.0
SASL_HANDSHAKE: Final = 17
_API_VERSIONS_V0: Final = bytes.fromhex("0000000a 0012 0000 0000002a ffff")
"""Its size, API key, version, correlation id, and no client id."""
_ADVERTISE: Final = (
    "clients use the address that a broker advertises, not the one that they were given. Set it to"
    " one that they can reach: flowlog broker --advertise HOST:PORT, or advertised.listeners"
)


def check_connection(cluster: Cluster) -> Iterator[Finding]:
    """The cluster can be used unless one of the findings has failed."""
    settings = cluster.settings
    addresses = settings.addresses()
    obstacles = _obstacles(addresses, settings)
    reached = [address for address in addresses if address not in obstacles]
    for address, obstacle in obstacles.items():
        yield _unreached(address, obstacle, "warning" if reached else "failed")
    if not reached:
        return
    yield Finding("bootstrap", "ok", f"connected to {', '.join(map(str, reached))}")
    try:
        brokers = cluster.metadata().brokers
    except ClientError as error:
        yield _mismatch(reached[0], settings, error)
        return
    user = settings.properties.get("sasl.username")
    login = f", as {user}" if user and "sasl" in _protocol(settings) else ""
    yield Finding("protocol", "ok", f"the broker answers over {_protocol(settings)}{login}")
    yield from _advertised({n: Address(b.host, b.port) for n, b in brokers.items()}, settings)


def _obstacles(addresses: Sequence[Address], settings: ClientSettings) -> dict[Address, OSError]:
    """The addresses that accept no connection, and why."""

    def obstacle(address: Address) -> OSError | None:
        try:
            _connect(address, settings).close()
        except OSError as error:
            return error
        except UnicodeError:  # A part of the name is empty, or too long.
            return socket.gaierror("it is not a host name")
        return None

    with ThreadPoolExecutor(16) as pool:
        found = zip(addresses, pool.map(obstacle, addresses), strict=True)
        return {address: error for address, error in found if error is not None}


def _connect(address: Address, settings: ClientSettings) -> socket.socket:
    return socket.create_connection((address.host, address.port), min(PROBE_S, settings.timeout_s))


def _why(error: OSError) -> str:
    if isinstance(error, socket.gaierror):
        return "the name does not resolve"
    if isinstance(error, ConnectionRefusedError):
        return "nothing listens there"
    return "no response" if isinstance(error, TimeoutError) else str(error)


def _unreached(address: Address, error: OSError, status: Status) -> Finding:
    found = partial(Finding, "bootstrap", status, f"cannot connect to {address}: {_why(error)}")
    if isinstance(error, socket.gaierror):
        return found("check its spelling. A container's name resolves only inside its network")
    if isinstance(error, ConnectionRefusedError):
        command = "flowlog dev" if _is_loopback(address) else ""
        return found("start a broker, or name the right one with -b HOST:PORT", command)
    return found("check that the machine is up, and that no firewall drops this port")


def _advertised(brokers: dict[int, Address], settings: ClientSettings) -> Iterator[Finding]:
    obstacles = _obstacles(list(brokers.values()), settings)
    for node, address in sorted(brokers.items()):
        if address in obstacles:
            message = f"broker {node} advertises {address}: {_why(obstacles[address])}"
            yield Finding("advertised", "failed", message, f"if it is running: {_ADVERTISE}")
    if obstacles:
        return
    local = [address for address in brokers.values() if _is_loopback(address)]
    if local and not any(map(_is_loopback, settings.addresses())):
        message = f"a broker advertises {local[0]}, which leads each client to its own machine"
        yield Finding("advertised", "warning", message, _ADVERTISE)
    else:
        count = plural(len(brokers), "broker")
        yield Finding("advertised", "ok", f"{count}, reachable at the advertised address")


def _is_loopback(address: Address) -> bool:
    try:
        return ip_address(address.host).is_loopback
    except ValueError:
        return address.host.lower() == "localhost"


# What a port speaks


def _protocol(settings: ClientSettings) -> str:
    return str(settings.properties.get("security.protocol", "plaintext")).lower()


def _mismatch(address: Address, settings: ClientSettings, error: ClientError) -> Finding:
    """Why a port that accepts connections gives no metadata."""
    failed, protocol = partial(Finding, "protocol", "failed"), _protocol(settings)
    uses_tls, uses_login = protocol.endswith("ssl"), protocol.startswith("sasl")
    has_tls = _speaks_tls(address, settings)
    if not has_tls and not _speaks_kafka(address, settings):
        return failed(
            f"{address} accepts connections, but does not answer as a Kafka broker",
            "use the broker's Kafka port, not its HTTP port. If this is it, see the broker's log",
        )
    if has_tls != uses_tls:
        wanted = "sasl_" * uses_login + ("ssl" if has_tls else "plaintext")
        more = "; a private authority also needs -X ssl.ca.location=FILE" * has_tls
        return failed(
            f"{address} {'requires' if has_tls else 'does not use'} TLS, and the client uses {protocol}",
            f"set -X security.protocol={wanted}{more}",
        )
    try:
        mechanisms = _mechanisms(address, settings)
    except FlowlogError as refusal:
        return _tls_failure(str(refusal), settings) if has_tls else of_error("protocol", error)
    transport, offered = "ssl" if has_tls else "plaintext", ", ".join(mechanisms)
    if mechanisms and not uses_login:
        return failed(
            f"{address} requires a login, by {offered}",
            f"set security.protocol=sasl_{transport}, sasl.mechanism and sasl.username with -X",
        )
    if uses_login and not mechanisms:
        return failed(f"{address} takes no login", f"set -X security.protocol={transport}")
    mechanism = str(settings.properties.get("sasl.mechanism", "GSSAPI"))
    if uses_login and mechanism not in mechanisms:
        message = f"{address} does not offer the login {mechanism}"
        return failed(message, f"set -X sasl.mechanism to one of {offered}")
    return of_error("protocol", error)


def _tls_failure(reason: str, settings: ClientSettings) -> Finding:
    if "mismatch" in reason:
        hint = "connect by a name that the broker's certificate has, or add this one to it"
    elif "expired" in reason or "not yet valid" in reason:
        hint = "renew the certificate, or correct this machine's clock"
    elif "certificate verify failed" in reason:
        hint = "give the authority that signed the broker's certificate: -X ssl.ca.location=FILE"
    elif any(name in settings.properties for name in ("ssl.key.location", "ssl.keystore.location")):
        hint = "check that the broker trusts the authority of the client's certificate"
    else:
        hint = "the broker may require a certificate: -X ssl.certificate.location, ssl.key.location"
    return Finding("protocol", "failed", reason, hint)


def _speaks_tls(address: Address, settings: ClientSettings) -> bool:
    """The certificate is not checked, because nothing is sent."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    try:
        with _connect(address, settings) as plain:
            context.wrap_socket(plain, server_hostname=address.host).close()
    except OSError as error:
        return isinstance(error, ssl.SSLError) and "ALERT" in str(error)
    return True


def _speaks_kafka(address: Address, settings: ClientSettings) -> bool:
    try:
        with _connect(address, settings) as plain, plain.makefile("rb") as answer:
            plain.sendall(_API_VERSIONS_V0)
            return answer.read(8)[4:] == _API_VERSIONS_V0[8:12]
    except OSError:
        return False


def _mechanisms(address: Address, settings: ClientSettings) -> Sequence[str]:
    """The logins that a listener offers; none if it takes none. It lists them when it refuses one."""
    properties = {name: one for name, one in settings.properties.items() if "ssl." in name}
    properties["security.protocol"] = _protocol(settings).removeprefix("sasl_")
    request = messages.sasl_handshake.SaslHandshakeRequest(mechanism="FLOWLOG-DOCTOR")
    with closing(WireClient(replace(settings, properties=properties))) as wire:
        try:
            response = wire.call(address, SASL_HANDSHAKE, (0, 1), request)
        except ClientError as error:
            if error.code == "UNSUPPORTED_VERSION":
                return ()
            raise
    is_refused = response.error_code == ErrorCode.unsupported_sasl_mechanism
    return tuple(response.mechanisms) if is_refused else ()
