"""From settings as users write them, for flowlog or Apache Kafka, to those that the broker runs with.

Kafka gives its controller a listener of its own; flowlog has one listener for all traffic. So the
controller listener is left out, and a quorum of only that listener means a standalone broker.
Translating twice changes nothing more. See docs/decisions/0047-kafkas-settings.md.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from flowlog.errors import ConfigError
from flowlog.text_files import user_path

from .broker_keys import BROKER_KEYS
from .keys import find_key
from .unused_keys import IGNORED_KEYS, find_refused

LISTENERS: Final = ("listeners", "advertised.listeners")
QUORUM: Final = ("controller.quorum.voters", "controller.quorum.bootstrap.servers")
CONTROLLER_NAMES: Final = "controller.listener.names"
PLAINTEXT: Final = "PLAINTEXT"
SECURE_PROTOCOLS: Final = ("SSL", "SASL_PLAINTEXT", "SASL_SSL")
THIS_MACHINE: Final = ("localhost", "127.0.0.1", "[::1]")
CLUSTER_HINT: Final = (
    "flowlog nodes reach each other on the client listener: give those addresses with"
    " --voters ID@HOST:PORT,... or --join HOST:PORT"
)

logger = logging.getLogger(__name__)


@dataclass
class Translation:
    """The settings to run with, and a log line for each thing that was changed or left out."""

    settings: dict[str, str]
    notes: list[str] = field(default_factory=list)

    def logged(self) -> dict[str, str]:
        """Log the notes; return the settings."""
        for note in self.notes:
            logger.warning("config: %s", note, extra={"alike_max": len(self.notes) + 100})
        return self.settings


class _Listener(NamedTuple):
    name: str
    host: str
    port: str


def translate(given: Mapping[str, str], overrides: Mapping[str, str] | None = None) -> Translation:
    """Check and translate the settings of a file, with `overrides` from the command line.

    Raises:
        ConfigError: an unknown key (with a suggestion), or an invalid or unsupported value.
    """
    overrides = overrides or {}
    has_own_quorum = any(name in overrides for name in QUORUM)
    if has_own_quorum and given.get(CONTROLLER_NAMES):
        given = {name: text for name, text in given.items() if name not in QUORUM}
    result = Translation({**given, **overrides})
    _check_keys(result)
    _apply_alias(result, "broker.id", "node.id")
    _apply_alias(result, "log.dir", "log.dirs")
    _expand_home(result)
    roles = _words(result.settings, "process.roles")
    if roles and "broker" not in roles:
        raise ConfigError(
            "process.roles=controller is not supported: every flowlog node also serves clients",
            hint="use process.roles=broker,controller and a client listener, as in server.properties",
        )
    if result.settings.get(CONTROLLER_NAMES):
        _translate_quorum(result, given, may_name_others=has_own_quorum)
    if roles == ["broker"] and not any(result.settings.get(name) for name in QUORUM):
        raise ConfigError("process.roles=broker needs a cluster to join", hint=CLUSTER_HINT)
    _translate_listeners(result)
    return result


def _check_keys(result: Translation) -> None:
    """Check each name and value, and leave out the settings that have no effect."""
    known = {**IGNORED_KEYS, **BROKER_KEYS}
    for name, text in tuple(result.settings.items()):
        if name in BROKER_KEYS:
            BROKER_KEYS[name].validate(text)
            continue
        if (key := find_refused(name)) is None:
            result.notes.append(f"{name} is ignored. {find_key(known, name).doc}")
        elif text.strip().lower() not in ("", str(key.default).lower()):
            # The value is not shown: it may be a password.
            raise ConfigError(f"{name} cannot be set", hint=f"{key.doc} Remove it to run without")
        del result.settings[name]


def _apply_alias(result: Translation, alias: str, name: str) -> None:
    text = result.settings.pop(alias, None)
    if text is None or text == BROKER_KEYS[alias].default:
        return
    if result.settings.setdefault(name, text) != text:
        result.notes.append(f"{alias} is ignored: {name}={result.settings[name]} takes precedence")


def _expand_home(result: Translation) -> None:
    folders = _words(result.settings, "log.dirs")
    for number, folder in enumerate(folders):
        if not folder.startswith("~"):
            continue
        if os.path.exists(f"{folder}/meta.properties"):  # A release took the ~ as a name.
            folders[number] = found = os.path.abspath(folder)
            result.notes.append(
                f"log.dirs: {found} has a broker's data, and is used in place of"
                f" {user_path(folder)}. To change that, stop the broker and move the folder"
            )
        else:
            folders[number] = str(user_path(folder))
        result.settings["log.dirs"] = ",".join(folders)


def _translate_quorum(
    result: Translation, given: Mapping[str, str], *, may_name_others: bool
) -> None:
    """Leave out a quorum of only this node. Raises ConfigError for other controller listeners."""
    settings = result.settings
    names = _words(settings, CONTROLLER_NAMES, upper=True)
    own = [
        one for layer in (given, settings) for key in LISTENERS for one in _listeners(layer, key)
    ]
    ports = {one.port for one in own if one.name in names}
    hosts = {*THIS_MACHINE, *(one.host for one in own)}

    def is_own(entry: str) -> bool:
        node_id, _, address = entry.rpartition("@")
        host, _, port = address.rpartition(":")
        is_this_node = node_id == settings.get("node.id", "1") if node_id else host in hosts
        return is_this_node and port in ports

    for key in QUORUM:
        entries = _words(settings, key)
        if entries and all(map(is_own, entries)):
            text = settings.pop(key)
            result.notes.append(f"{key}={text} names only this node, which needs no other to start")
        elif entries and (not may_name_others or any(map(is_own, entries))):
            raise ConfigError(
                f"{key}={settings[key]} names controller listeners, which flowlog does not open",
                hint=f"{CLUSTER_HINT}; or put them in this setting and remove {CONTROLLER_NAMES}",
            )


def _translate_listeners(result: Translation) -> None:
    """Keep the one client listener. Raises ConfigError for a second one, or a secure one."""
    settings = result.settings
    controllers = _words(settings, CONTROLLER_NAMES, upper=True)
    for name in *controllers, *_words(settings, "inter.broker.listener.name", upper=True):
        _check_protocol(settings, name, default=PLAINTEXT)
    for key in LISTENERS:
        listeners = _listeners(settings, key)
        clients = [one for one in listeners if one.name not in controllers]
        if len(clients) > 1 or (key == "listeners" and key in settings and not clients):
            raise ConfigError(
                f"{key}={settings[key]}: exactly one listener for clients is supported",
                hint=f"keep one. A controller's listener must be named in {CONTROLLER_NAMES}",
            )
        for one in clients:
            _check_protocol(settings, one.name, default=one.name)
            settings[key] = f"{PLAINTEXT}://{one.host or '127.0.0.1'}:{one.port}"
        if not clients:
            settings.pop(key, None)
        if key == "listeners":
            result.notes += filter(None, (_note_on(one, controllers) for one in listeners))
    settings.pop(CONTROLLER_NAMES, None)


def _note_on(listener: _Listener, controllers: list[str]) -> str:
    shown = f"{listener.name}://{listener.host}:{listener.port}"
    if listener.name in controllers:
        return f"{shown} is not opened: controller traffic uses the client listener"
    if not listener.host:
        return (
            f"{shown} has no host, so it listens on 127.0.0.1 only. To let other machines connect"
            f" without authentication, add --listen 0.0.0.0:{listener.port} --insecure"
        )
    return ""


def _check_protocol(settings: Mapping[str, str], name: str, *, default: str) -> None:
    pairs = (
        one.split(":") for one in _words(settings, "listener.security.protocol.map", upper=True)
    )
    protocols = {key.strip(): protocol.strip() for key, protocol in pairs}
    protocol = protocols.get(name, name if name in SECURE_PROTOCOLS else default)
    if protocol in SECURE_PROTOCOLS:
        raise ConfigError(
            f"the listener {name} uses {protocol}, which is not supported",
            hint="flowlog has no TLS and no logins; use PLAINTEXT on a trusted network",
        )
    if protocol != PLAINTEXT:
        raise ConfigError(
            f"the listener {name} has no known protocol",
            hint=f"call it PLAINTEXT, or add {name}:PLAINTEXT to listener.security.protocol.map",
        )


def _listeners(settings: Mapping[str, str], key: str) -> list[_Listener]:
    found = []
    for text in _words(settings, key):
        name, _, address = text.rpartition("://")
        host, _, port = address.rpartition(":")
        if not port.isdecimal():
            raise ConfigError(f"{key}: {text!r} needs a host and a port, as 127.0.0.1:9092")
        found.append(_Listener(name.upper() or PLAINTEXT, host, port))
    return found


def _words(settings: Mapping[str, str], key: str, *, upper: bool = False) -> list[str]:
    """The items of a list. Kafka compares listener names in upper case."""
    text = settings.get(key, "")
    return [word for one in (text.upper() if upper else text).split(",") if (word := one.strip())]
