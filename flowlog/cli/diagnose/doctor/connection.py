"""`flowlog doctor`. Checks the connection to the brokers: names, ports, TLS, the login, and the
addresses that they advertise.
"""

from __future__ import annotations

import socket
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import replace
from functools import partial
from typing import Final

from flowlog.base.ports import is_loopback
from flowlog.cli.common.text import plural
from flowlog.client.cluster import Cluster
from flowlog.client.errors import AUTH_FAILED, PROTOCOL_MISMATCH, TLS_FAILED, ClientError
from flowlog.client.settings import Address, ClientSettings
from flowlog.client.wire_client import WireClient
from flowlog.errors import ConfigError, FlowlogError
from flowlog.wire import messages

from .findings import Finding, Status, of_error

PROBE_MIN_S: Final = 5.0
"""However short --timeout is: a probe that gives up early leads to a wrong diagnosis."""
_DEFINITE: Final = (AUTH_FAILED, PROTOCOL_MISMATCH, TLS_FAILED)
_ADVERTISE: Final = (
    "clients use the address that a broker advertises, not the one that they were given. Set it to"
    " one that they can reach: flowlog broker --advertise HOST:PORT, or advertised.listeners"
)


def check_connection(cluster: Cluster) -> Iterator[Finding]:
    """Check the way to the brokers. The cluster can be used unless a finding has failed."""
    settings = replace(cluster.settings, timeout_s=max(PROBE_MIN_S, cluster.timeout_s))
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
        yield _refusal(reached[0], settings, error)
        return
    login = f", as {settings.user}" if settings.user and "sasl" in settings.protocol else ""
    yield Finding("protocol", "ok", f"the broker answers over {settings.protocol}{login}")
    yield from _advertised(
        {node: Address(broker.host, broker.port) for node, broker in brokers.items()}, settings
    )


def _obstacles(addresses: Sequence[Address], settings: ClientSettings) -> dict[Address, OSError]:
    """The addresses that accept no connection, and why."""

    def obstacle(address: Address) -> OSError | None:
        try:
            socket.create_connection((address.host, address.port), settings.timeout_s).close()
        except OSError as error:
            return error
        except UnicodeError:  # A part of the name is empty, or too long.
            return socket.gaierror("it is not a host name")
        return None

    with ThreadPoolExecutor(16) as pool:
        outcomes = zip(addresses, pool.map(obstacle, addresses), strict=True)
        return {address: error for address, error in outcomes if error is not None}


def _why(error: OSError) -> str:
    if isinstance(error, socket.gaierror):
        return "the name does not resolve"
    if isinstance(error, ConnectionRefusedError):
        return "nothing listens there"
    return "no response" if isinstance(error, TimeoutError) else str(error)


def _unreached(address: Address, error: OSError, status: Status) -> Finding:
    finding_with = partial(
        Finding, "bootstrap", status, f"cannot connect to {address}: {_why(error)}"
    )
    if isinstance(error, socket.gaierror):
        return finding_with(
            "check its spelling. A container's name resolves only inside its network"
        )
    if isinstance(error, ConnectionRefusedError):
        command = "flowlog dev" if is_loopback(address.host) else ""
        return finding_with("start a broker, or name the right one with -b HOST:PORT", command)
    return finding_with("check that the machine is up, and that no firewall drops this port")


def _advertised(brokers: dict[int, Address], settings: ClientSettings) -> Iterator[Finding]:
    obstacles = _obstacles(list(brokers.values()), settings)
    for node, address in sorted(brokers.items()):
        if address in obstacles:
            message = f"broker {node} advertises {address}: {_why(obstacles[address])}"
            yield Finding("advertised", "failed", message, f"if it is running: {_ADVERTISE}")
    if obstacles:
        return
    local = [address for address in brokers.values() if is_loopback(address.host)]
    if local and not any(is_loopback(address.host) for address in settings.addresses()):
        message = f"a broker advertises {local[0]}, which leads each client to its own machine"
        yield Finding("advertised", "warning", message, _ADVERTISE)
    else:
        count = plural(len(brokers), "broker")
        yield Finding("advertised", "ok", f"{count}, reachable at the advertised address")


def _refusal(address: Address, settings: ClientSettings, error: FlowlogError) -> Finding:
    """Why a port that accepts connections gives no metadata. Our own client tells more than librdkafka."""
    try:
        with closing(WireClient(settings)) as wire:
            wire.call(address, messages.api_versions.ApiVersionsRequest(), (0, 0))
    except ClientError as own:
        if own.code in _DEFINITE:
            error = own
        elif error.code not in _DEFINITE:
            return Finding(
                "protocol",
                "failed",
                f"{address} accepts connections, but does not answer as a Kafka broker",
                "use the broker's Kafka port, not its HTTP port. If this is it, see the broker's log",
            )
    except ConfigError:  # librdkafka has more ways to log in.
        pass
    if error.code == TLS_FAILED:
        return _tls_failure(str(error), settings)
    return of_error("protocol", error)


def _tls_failure(reason: str, settings: ClientSettings) -> Finding:
    if "mismatch" in reason:
        hint = "connect by a name that the broker's certificate has, or add this one to it"
    elif "expired" in reason or "not yet valid" in reason:
        hint = "renew the certificate, or correct this machine's clock"
    elif any(word in reason for word in ("self-signed", "self signed", "issuer", "verify failed")):
        hint = "give the authority that signed the broker's certificate: -X ssl.ca.location=FILE"
    elif any(name in settings.properties for name in ("ssl.key.location", "ssl.keystore.location")):
        hint = "check that the broker trusts the authority of the client's certificate"
    else:
        hint = "the broker may require a certificate: -X ssl.certificate.location, ssl.key.location"
    return Finding("protocol", "failed", reason, hint)
