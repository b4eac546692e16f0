"""Opens all of a broker's listeners, and finds the addresses that it registers for them.

They share the connection limits, and each has its own TLS and login policy.
"""

from __future__ import annotations

import errno
import logging
from collections.abc import Callable, Iterator
from functools import partial
from ipaddress import ip_address
from typing import TYPE_CHECKING, Final

from anyio.abc import TaskGroup

from flowlog.base.clock import Clock
from flowlog.broker import descriptors
from flowlog.broker.background_tasks import retrying
from flowlog.broker.config.broker_config import BrokerConfig
from flowlog.broker.config.listeners import CONTROLLER, PLAINTEXT, ListenerConfig
from flowlog.broker.config.security_keys import PROTOCOLS
from flowlog.broker.connection_quota import ConnectionQuota
from flowlog.broker.controller.control_records import VoterEndpoint
from flowlog.broker.controller.records import BrokerEndpoint
from flowlog.broker.listener import Accepted, Listener
from flowlog.broker.peers import Address, Dialer
from flowlog.errors import ConfigError, FlowlogError

if TYPE_CHECKING:
    from flowlog.broker.security.login import Login
    from flowlog.broker.security.mechanisms import StoredUsers
    from flowlog.broker.security.policy import LoginPolicy

FEW_CONNECTIONS: Final = 100
"""Warn if fewer connections fit, even when `max.connections` is not set."""
OVERRIDES: Final = "max.connections.per.ip.overrides"

logger = logging.getLogger(__name__)


class OpenListeners:
    """All listeners of a node, which listen from `open` to `close`."""

    def __init__(self, config: BrokerConfig, users: StoredUsers, clock: Clock) -> None:
        """Loads the certificates. Raises ConfigError."""
        self._by_name: dict[str, Listener] = {}
        self._policies: dict[str, LoginPolicy] = {}
        self._overrides = dict(_per_address_limits(config))
        for name, listener in config.listeners.items():
            if listener.security.protocol != PLAINTEXT:
                # Imported here: a broker without security starts sooner without that code.
                from flowlog.broker.security.policy import LoginPolicy

                self._policies[name] = LoginPolicy(config, listener, users, clock)

    def __getitem__(self, name: str) -> Listener:
        return self._by_name[name]

    async def open(
        self,
        config: BrokerConfig,
        connect: Callable[[ListenerConfig, Login | None], Accepted],
        throttle_ms: Callable[[str], int],
        tasks: TaskGroup,
    ) -> None:
        """Open all listeners.

        `config` has the advertised addresses that joining has added. Raises FlowlogError.
        """
        self._config = config
        per_address_max = config.integer("max.connections.per.ip")
        quota = ConnectionQuota(_connections_max(config), per_address_max, self._overrides)
        has_own_for_nodes = bool(config.voters) and len(config.client_listeners) > 1
        try:
            for name, own in config.listeners.items():
                self._by_name[name] = Listener(
                    partial(self._accept, connect, own),
                    quota,
                    connections_max=own.security.integer("max.connections"),
                    is_for_nodes=not own.is_for_clients
                    or (own.is_for_brokers and has_own_for_nodes),
                    throttle_ms=throttle_ms,
                )
                await self._open(own)
        except BaseException:
            self.close()
            raise
        for policy in self._policies.values():
            tasks.start_soon(retrying, policy.run)

    def close(self) -> None:
        """Stop accepting connections."""
        for listener in self._by_name.values():
            listener.close()

    @property
    def addresses(self) -> dict[str, Address]:
        """Where each listener really listens, by name."""
        return {name: Address(*listener.address) for name, listener in self._by_name.items()}

    def broker_endpoints(self) -> tuple[BrokerEndpoint, ...]:
        """The endpoints for this broker's registration."""
        return tuple(
            BrokerEndpoint(
                listener.name, *self._told(listener), PROTOCOLS.index(listener.security.protocol)
            )
            for listener in self._config.client_listeners
        )

    def voter_endpoints(self) -> tuple[VoterEndpoint, ...]:
        """The endpoints for this node's entry among the voters.

        Apache Kafka looks a voter up by the name of its own controller listener, which must not be
        the name of a listener for brokers or clients. So a node without a controller listener also
        lists its inter-broker listener as CONTROLLER.
        """
        listeners = self._config.quorum_listeners
        addresses = {listener.quorum_name: self._told(listener) for listener in listeners}
        if not self._config.controller_names:
            addresses.setdefault(CONTROLLER, self._told(listeners[0]))
        return tuple(VoterEndpoint(name, *address) for name, address in addresses.items())

    def local_address(self, listener: ListenerConfig, dialer: Dialer | None = None) -> Address:
        """The listener's address for this machine. A `dialer` learns the certified name for it."""
        host, port = self._by_name[listener.name].address
        address = Address({"0.0.0.0": "127.0.0.1", "::": "::1"}.get(host, host), port)
        if dialer is not None:
            dialer.certified_hosts[address] = self._told(listener).host
        return address

    def _told(self, listener: ListenerConfig) -> Address:
        """The address that a listener advertises.

        A certificate names the host as it was given, not the address that it stands for.
        """
        host, port = self._by_name[listener.name].address
        return listener.told(listener.bound.host if listener.security.has_tls else host, port)

    def _accept(
        self, connect: Callable[[ListenerConfig, Login | None], Accepted], listener: ListenerConfig
    ) -> Accepted:
        if (policy := self._policies.get(listener.name)) is None:
            return connect(listener, None)
        from flowlog.broker.security.login import Login

        return connect(listener, Login(policy))

    async def _open(self, listener: ListenerConfig) -> None:
        host, port = listener.bound.address
        try:
            backlog = self._config.integer("socket.listen.backlog.size")
            await self._by_name[listener.name].open(host, port, backlog=backlog)
        except OSError as error:
            if error.errno == errno.EADDRINUSE:
                raise FlowlogError(
                    f"{host}:{port} is in use by another program",
                    code="ADDRESS_IN_USE",
                    hint="stop it, or listen on another port (0 takes a free one)",
                ) from None
            raise FlowlogError(f"cannot listen on {host}:{port}: {error}", code="LISTEN") from None


def _per_address_limits(config: BrokerConfig) -> Iterator[tuple[str, int]]:
    for entry in config.strings(OVERRIDES):
        address, _, count = entry.rpartition(":")
        try:
            yield str(ip_address(address.strip("[]"))), int(count)
        except ValueError:
            raise ConfigError(f"{OVERRIDES}: {address!r} is no IP address") from None


def _connections_max(config: BrokerConfig) -> int:
    """`max.connections`, capped by the descriptors left over after log files."""
    wanted = config.integer("max.connections")
    limit = descriptors.descriptor_limit()
    possible = descriptors.plan(limit, len(config.data_dirs)).connections_max
    if possible < (wanted if config.is_given("max.connections") else FEW_CONNECTIONS):
        logger.warning(
            "there is room for only %d connections, because this process may have only %d "
            "open files: raise that limit (ulimit -n)",
            possible,
            limit,
        )
    return min(wanted, possible)
