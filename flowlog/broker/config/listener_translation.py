"""Checks and completes a broker's listener and quorum settings at startup.

So Kafka's `server.properties` and flags such as `--listen` work together. It is a step of
`translation.translate`.

A listener without a host listens on every address only if clients must authenticate.
A node with one plaintext listener for clients opens its controller listener only if the quorum's
addresses point to it, and a quorum of only this node then means a standalone broker.
"""

from __future__ import annotations

import socket
from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Final

from flowlog.errors import ConfigError

from .listeners import (
    ADVERTISED,
    CLIENT_AUTH,
    CONTROLLER_NAMES,
    INTER_BROKER_NAME,
    LISTENERS,
    LOOPBACK,
    PLAINTEXT,
    PREFIX,
    Endpoint,
    ListenerSettings,
    controller_names,
    endpoints,
    protocol_map,
    protocol_of,
    read_listeners,
    words,
)
from .security_keys import SECURITY_KEYS

VOTERS: Final = "controller.quorum.voters"
JOIN: Final = "controller.quorum.bootstrap.servers"
QUORUM: Final = (VOTERS, JOIN)
THIS_MACHINE: Final = ("localhost", "127.0.0.1", "::1")

Settings = dict[str, str]
Notes = Iterator[str]


def moved_listener(settings: Mapping[str, str], key: str, text: str) -> str:
    """The new value of a list of listeners. A bare address, as of --listen, keeps TLS and logins."""
    protocols = protocol_map(settings)
    controllers = controller_names(settings)
    if "://" in text or not text or settings.get(LISTENERS) is None:
        return text
    clients = [name for name in endpoints(settings, LISTENERS) if name not in controllers]
    if all(protocols.get(name, PLAINTEXT) == PLAINTEXT for name in clients):
        return text
    if len(clients) > 1:
        raise ConfigError(
            f"{text} could be the address of any of the listeners {', '.join(clients)}",
            hint=f"change the setting {key} instead of using --listen or --advertise",
        )
    others = [
        endpoint
        for endpoint in endpoints(settings, key, host="").values()
        if endpoint.name in controllers
    ]
    return ",".join((f"{clients[0]}://{text}", *map(str, others)))


def translate_listeners(
    settings: Settings, from_file: Mapping[str, str], *, has_own_quorum: bool
) -> Notes:
    """Change the settings in place. `has_own_quorum`: flags name the quorum. Raises ConfigError."""
    is_simple = _is_simple(settings)
    if controller_names(settings):
        yield from _translate_quorum(settings, from_file, is_simple, has_own_quorum=has_own_quorum)
    yield from _join_before_founding(settings)
    if is_simple:
        _agree_on_name(settings)
    yield from _fill_in_hosts(settings)
    _check_voter(settings)
    _check_override_names(settings)
    yield from _unused_security(settings)


def _is_simple(settings: Settings) -> bool:
    """Whether there is one listener for clients, and nothing is secured."""
    controllers = controller_names(settings)
    clients = [name for name in endpoints(settings, LISTENERS) if name not in controllers]
    protocols = {protocol_of(name, settings) for name in (*clients, *controllers)}
    return len(clients) == 1 and protocols == {PLAINTEXT}


def _translate_quorum(
    settings: Settings, from_file: Mapping[str, str], is_simple: bool, *, has_own_quorum: bool
) -> Notes:
    names = controller_names(settings)
    own = [
        Endpoint.parse(text)
        for layer in (from_file, settings)
        for key in (LISTENERS, ADVERTISED)
        for text in words(layer.get(key, ""))
    ]
    ports = {str(endpoint.port) for endpoint in own if endpoint.name in names}
    hosts = {*THIS_MACHINE, *(endpoint.host for endpoint in own)}

    def is_own(entry: str) -> bool:
        node_id, _, address = entry.rpartition("@")
        host, _, port = address.rpartition(":")
        is_me = node_id == settings.get("node.id", "1") if node_id else host.strip("[]") in hosts
        return is_me and port in ports

    # With its controller listener open, an only voter stays one: other nodes may list it.
    for key in QUORUM if is_simple else (JOIN,):
        if (entries := words(settings.get(key, ""))) and all(map(is_own, entries)):
            yield f"{key}={settings.pop(key)} names only this node, which needs no other to start"
    entries = [entry for key in QUORUM for entry in words(settings.get(key, ""))]
    names_controllers = any(map(is_own, entries)) if has_own_quorum else bool(entries)
    if is_simple and not names_controllers:
        yield from _drop_controller_listeners(settings)


def _join_before_founding(settings: Settings) -> Notes:
    """Ignore a voter list of only this node, if it is also told to join other nodes.

    An only voter with an empty folder would found a cluster beside the one that it should join.
    """
    voters, join = (words(settings.get(key, "")) for key in QUORUM)
    if join and len(voters) == 1:
        node_id, _, address = voters[0].partition("@")
        if node_id == settings.get("node.id", "1") and address not in join:
            yield f"{VOTERS}={settings.pop(VOTERS)} is ignored: this node joins {', '.join(join)}"


def _drop_controller_listeners(settings: Settings) -> Notes:
    names = controller_names(settings)
    del settings[CONTROLLER_NAMES]
    for key in (LISTENERS, ADVERTISED):
        found = endpoints(settings, key, host="").values()
        if key in settings:
            _store(settings, key, [endpoint for endpoint in found if endpoint.name not in names])
        for endpoint in found:
            if key == LISTENERS and endpoint.name in names:
                yield f"{endpoint} is not opened: controller traffic uses the client listener"


def _agree_on_name(settings: Settings) -> None:
    """Give the only client listener the same name in all settings.

    --listen and --advertise name no listener: the only one is meant, whatever a file calls it.
    """
    controllers = controller_names(settings)
    protocols = protocol_map(settings)
    [name] = (
        listener for listener in endpoints(settings, LISTENERS) if listener not in controllers
    )
    advertised = endpoints(settings, ADVERTISED, host="")
    told = [listener for listener in advertised if listener not in controllers]
    if len(told) == 1 and protocol_of(told[0], settings) == PLAINTEXT:
        advertised[told[0]] = replace(advertised[told[0]], name=name)
        _store(settings, ADVERTISED, list(advertised.values()))
    inter_broker = settings.get(INTER_BROKER_NAME, "").strip().upper()
    if inter_broker and protocols.get(inter_broker, PLAINTEXT) == PLAINTEXT:
        settings[INTER_BROKER_NAME] = name


def _fill_in_hosts(settings: Settings) -> Notes:
    for key in (LISTENERS, ADVERTISED):
        found = list(endpoints(settings, key, host="").values())
        for place, endpoint in enumerate(found):
            if endpoint.host:
                continue
            if not (weakness := ListenerSettings.of(endpoint.name, settings).weakness):
                host = "0.0.0.0" if key == LISTENERS else socket.getfqdn()
                found[place] = replace(endpoint, host=host)
                continue
            found[place] = replace(endpoint, host=LOOPBACK)
            if key == LISTENERS:
                yield (
                    f"{endpoint} has no host, so it listens on 127.0.0.1 only. With the host"
                    f" 0.0.0.0 and --insecure, it accepts other machines {weakness}"
                )
        if key in settings:
            _store(settings, key, found)


def _check_voter(settings: Settings) -> None:
    """A voter must be listed with the port of a listener that serves the quorum."""
    listeners = read_listeners(settings).values()
    node_id = settings.get("node.id", "1")
    own = [voter for voter in words(settings.get(VOTERS, "")) if voter.partition("@")[0] == node_id]
    if not own or not controller_names(settings):
        return
    port = own[0].rpartition(":")[2]
    is_client_port = any(
        listener.is_for_clients and str(listener.bound.port) == port for listener in listeners
    )
    if is_client_port or not any(listener.is_for_controllers for listener in listeners):
        raise ConfigError(
            f"the voter {own[0]} is this node, which has no controller listener there",
            hint=f"list the addresses of the controller listeners, or remove {CONTROLLER_NAMES} to"
            " let the quorum use the inter-broker listener",
        )


def _check_override_names(settings: Settings) -> None:
    """Raise ConfigError for a per-listener setting that names no listener.

    A misspelled listener name would leave the listener without the protection asked for.
    """
    known = {*protocol_map(settings), *controller_names(settings)}
    prefixes = tuple(f"{PREFIX}{name.lower()}." for name in known)
    for key in settings:
        if key.startswith(PREFIX) and not key.lower().startswith(prefixes):
            raise ConfigError(
                f"{key} names no listener",
                hint=f"the listeners are {', '.join(endpoints(settings, LISTENERS))}",
            )


def _unused_security(settings: Settings) -> Notes:
    names = dict.fromkeys((*endpoints(settings, LISTENERS), *controller_names(settings)))
    in_use = [ListenerSettings.of(name, settings) for name in names]
    given = [key.name for key in SECURITY_KEYS if settings.get(key.name, "").strip()]
    for start, is_used in (
        ("ssl.", any(listener.has_tls for listener in in_use)),
        ("sasl.enabled", any(listener.has_sasl for listener in in_use)),
    ):
        if not is_used and (
            key := next((setting for setting in given if setting.startswith(start)), "")
        ):
            yield f"{key} has no effect: no listener in {LISTENERS} has that protocol"
    prefixes = tuple(f"{PREFIX}{name.lower()}." for name in names)
    for key in settings:
        if key.startswith(PREFIX) and not key.lower().startswith(prefixes):
            yield f"{key} has no effect: the listeners are named {', '.join(names)}"
    for key in "super.users", "allow.everyone.if.no.acl.found":
        if settings.get(key, "").strip() and not settings.get("authorizer.class.name", "").strip():
            yield f"{key} has no effect: without authorizer.class.name, everyone may do everything"
    for listener in in_use:
        if settings.get(CLIENT_AUTH, "none") != "none" and CLIENT_AUTH not in listener.settings:
            own_key = f"{PREFIX}{listener.name.lower()}.{CLIENT_AUTH}"
            yield f"{CLIENT_AUTH} does not apply to {listener.name}, which uses SASL: set {own_key}"


def _store(settings: Settings, key: str, found: list[Endpoint]) -> None:
    settings[key] = ",".join(map(str, found))
    if not found and key == ADVERTISED:
        del settings[key]
