"""A node's listeners: where each listens, what it advertises, whom it serves, how it is secured.

Without `controller.listener.names`, the quorum's traffic shares the inter-broker listener.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Final

from flowlog.broker.peers import Address
from flowlog.errors import ConfigError

from .broker_keys import BROKER_KEYS
from .security_keys import PROTOCOLS

LISTENERS: Final = "listeners"
ADVERTISED: Final = "advertised.listeners"
CONTROLLER_NAMES: Final = "controller.listener.names"
INTER_BROKER_NAME: Final = "inter.broker.listener.name"
PROTOCOL_MAP: Final = "listener.security.protocol.map"
CLIENT_AUTH: Final = "ssl.client.auth"
PREFIX: Final = "listener.name."
PLAINTEXT: Final = "PLAINTEXT"
CONTROLLER: Final = "CONTROLLER"
LOOPBACK: Final = "127.0.0.1"


@dataclass(frozen=True, slots=True)
class Endpoint:
    """A listener's name and address; an IPv6 host is written without its brackets."""

    name: str
    host: str
    port: int

    @classmethod
    def parse(cls, text: str, *, host: str = LOOPBACK) -> Endpoint:
        """Read `NAME://host:port`. The name defaults to PLAINTEXT, the host to `host`.

        Raises:
            ConfigError: no port, or a port out of range.
        """
        name, _, address = text.rpartition("://")
        given_host, _, port = address.rpartition(":")
        if not port.isdecimal() or int(port) > 65535:
            raise ConfigError(f"listeners: {text!r} needs a host and a port, as 127.0.0.1:9092")
        return cls(name.upper() or PLAINTEXT, given_host.strip("[]") or host, int(port))

    def __str__(self) -> str:
        return f"{self.name}://{self.address}"

    @property
    def address(self) -> Address:
        return Address(self.host, self.port)

    @property
    def is_wildcard(self) -> bool:
        """Whether it means every address of the machine. Nobody can be told to connect to that."""
        return self.host in ("0.0.0.0", "::")


@dataclass(frozen=True)
class ListenerSettings:
    """The security protocol and settings for one listener name.

    A node may use them to connect to other nodes, without opening such a listener itself.
    """

    name: str
    protocol: str
    settings: Mapping[str, str] = field(repr=False)
    """The node's, with those under `listener.name.NAME.` in place of the general ones."""

    @classmethod
    def of(cls, name: str, settings: Mapping[str, str]) -> ListenerSettings:
        """Raises ConfigError if the name has no protocol."""
        protocol = protocol_of(name, settings)
        if protocol == "SASL_SSL":  # As in Kafka (KIP-684).
            settings = {key: text for key, text in settings.items() if key != CLIENT_AUTH}
        return cls(name, protocol, _with_overrides(settings, f"{PREFIX}{name}."))

    def for_mechanism(self, mechanism: str) -> ListenerSettings:
        return replace(self, settings=_with_overrides(self.settings, f"{mechanism}."))

    @property
    def has_tls(self) -> bool:
        return self.protocol.endswith("SSL")

    @property
    def has_sasl(self) -> bool:
        return self.protocol.startswith("SASL")

    @property
    def mechanisms(self) -> list[str]:
        return words(self.text("sasl.enabled.mechanisms")) if self.has_sasl else []

    @property
    def weakness(self) -> str:
        """Why strangers could use this listener, as a phrase; empty if they cannot."""
        if not self.has_sasl:
            is_checked = self.has_tls and self.text(CLIENT_AUTH) == "required"
            return "" if is_checked else "without authentication"
        if self.has_tls or all(name.startswith("SCRAM") for name in self.mechanisms):
            return ""
        return "with unencrypted passwords or tokens"

    def text(self, key: str) -> str:
        return self.settings.get(key, BROKER_KEYS[key].default or "").strip()

    def integer(self, key: str) -> int:
        return int(self.text(key))


@dataclass(frozen=True)
class ListenerConfig:
    """A listener that this node opens."""

    bound: Endpoint
    advertised: Endpoint | None
    security: ListenerSettings
    is_for_clients: bool
    is_for_brokers: bool
    is_for_controllers: bool

    @property
    def name(self) -> str:
        return self.bound.name

    @property
    def quorum_name(self) -> str:
        """The listener's name among the voters.

        Apache Kafka's nodes look for CONTROLLER on a single port.
        """
        return CONTROLLER if self.name == PLAINTEXT and self.is_for_clients else self.name

    def told(self, host: str, port: int) -> Address:
        """Where others are told to connect, if the listener was reached at this address."""
        if self.advertised is None:
            return Address(host, port)
        return Address(self.advertised.host, self.advertised.port or port)


def read_listeners(settings: Mapping[str, str]) -> dict[str, ListenerConfig]:
    """The listeners by name, in the order given. Raises ConfigError if they do not fit together."""
    bound = endpoints(settings, LISTENERS)
    advertised = endpoints(settings, ADVERTISED)
    controllers = controller_names(settings)
    clients = [name for name in bound if name not in controllers]
    if not clients:
        raise ConfigError(
            f"{LISTENERS}={settings[LISTENERS]} has no listener for clients",
            hint=f"every flowlog node serves clients: add one that is not in {CONTROLLER_NAMES}",
        )
    if strays := advertised.keys() - bound.keys() - set(controllers):
        raise ConfigError(f"{ADVERTISED} has {min(strays)}, which is not in {LISTENERS}")
    inter_broker = _inter_broker_name(settings, clients)
    return {
        name: ListenerConfig(
            endpoint,
            advertised.get(name),
            ListenerSettings.of(name, settings),
            is_for_clients=name in clients,
            is_for_brokers=name == inter_broker,
            is_for_controllers=name in controllers or not controllers,
        )
        for name, endpoint in bound.items()
    }


def _inter_broker_name(settings: Mapping[str, str], clients: list[str]) -> str:
    keys = (INTER_BROKER_NAME, "security.inter.broker.protocol")
    name, protocol = (settings.get(key, "").strip().upper() for key in keys)
    if name and protocol and protocol_of(name, settings) != protocol:
        raise ConfigError(f"{keys[0]} and {keys[1]} contradict each other", hint="remove one")
    if not name and protocol:
        name = next(
            (listener for listener in clients if protocol_of(listener, settings) == protocol),
            protocol,
        )
    if name and name not in clients:
        raise ConfigError(
            f"the inter-broker listener {name} is not among {', '.join(clients)}",
            hint=f"add it to {LISTENERS}; it cannot be a controller listener",
        )
    return name or (PLAINTEXT if PLAINTEXT in clients else clients[0])


def endpoints(
    settings: Mapping[str, str], key: str, *, host: str = LOOPBACK
) -> dict[str, Endpoint]:
    """A list of listeners, by name. Raises ConfigError."""
    found: dict[str, Endpoint] = {}
    for text in words(settings.get(key, BROKER_KEYS[key].default or "")):
        endpoint = Endpoint.parse(text, host=host)
        if found.setdefault(endpoint.name, endpoint) is not endpoint:
            raise ConfigError(
                f"{key} has {endpoint.name} twice",
                hint=f"give each listener its own name, and the names' protocols in {PROTOCOL_MAP}",
            )
    return found


def controller_names(settings: Mapping[str, str]) -> list[str]:
    return words(settings.get(CONTROLLER_NAMES, "").upper())


def protocol_map(settings: Mapping[str, str]) -> dict[str, str]:
    """The protocols by listener name. Kafka compares both in upper case."""
    pairs = (entry.split(":") for entry in words(settings.get(PROTOCOL_MAP, "").upper()))
    return {
        **{name: name for name in PROTOCOLS},
        **{listener.strip(): protocol.strip() for listener, protocol in pairs},
    }


def protocol_of(name: str, settings: Mapping[str, str]) -> str:
    """Raises ConfigError. A controller listener may go unmapped while nothing is secured."""
    protocols = protocol_map(settings)
    if name not in protocols and name in controller_names(settings):
        in_use = {protocols.get(listener, PLAINTEXT) for listener in endpoints(settings, LISTENERS)}
        protocols[name] = PLAINTEXT if in_use <= {PLAINTEXT} else ""
    if protocols.get(name) not in PROTOCOLS:
        raise ConfigError(
            f"the listener {name} has no known protocol",
            hint=f"add {name}:PROTOCOL to {PROTOCOL_MAP}, with one of {', '.join(PROTOCOLS)}",
        )
    return protocols[name]


def words(text: str) -> list[str]:
    """The items of a list."""
    return [word for part in text.split(",") if (word := part.strip())]


def _with_overrides(settings: Mapping[str, str], prefix: str) -> dict[str, str]:
    own = {
        key.lower().removeprefix(prefix.lower()): text
        for key, text in settings.items()
        if key.lower().startswith(prefix.lower())
    }
    return {**settings, **own}
