"""Translates settings as users write them, for flowlog or Kafka, to those that the broker runs with.

`listener_translation` has the rules for listeners and the quorum.
Translating twice changes nothing more.

Each of Kafka's settings is applied, ignored with a log line, or refused because it asks for a
protection that flowlog lacks. Any other name is an error: ignoring it, as Kafka does, would hide a
misspelled retention. The `server.properties` that Kafka ships must start, but must not open a
broker without logins to the network.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Final

from flowlog.base.data_paths import has_broker_data_as_written
from flowlog.base.text_files import user_path
from flowlog.errors import ConfigError

from .broker_keys import BROKER_KEYS
from .keys import find_key
from .listener_translation import QUORUM, moved_listener, translate_listeners
from .listeners import ADVERTISED, LISTENERS, PREFIX, words
from .security_keys import MECHANISMS, PER_LISTENER, UNSET_IF_EMPTY
from .tiering_keys import check_store
from .unused_keys import IGNORED_KEYS, find_refused

CLUSTER_HINT: Final = "name its nodes with --voters ID@HOST:PORT,... or --join HOST:PORT"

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


def translate(given: Mapping[str, str], overrides: Iterable[tuple[str, str]] = ()) -> Translation:
    """Check and translate the settings of a file, with `overrides` from the command line.

    Raises:
        ConfigError: an unknown key (with a suggestion), or an invalid or unsupported value.
    """
    overrides = list(overrides)
    has_own_quorum = any(name in QUORUM for name, _ in overrides)
    result = Translation(without_replaced_quorum(given, dict(overrides)))
    for name, text in overrides:
        is_address = name in (LISTENERS, ADVERTISED)
        result.settings[name] = moved_listener(result.settings, name, text) if is_address else text
    _check_keys(result)
    _apply_alias(result, "broker.id", "node.id")
    _apply_alias(result, "log.dir", "log.dirs")
    _expand_home(result)
    check_store(result.settings)
    roles = words(result.settings.get("process.roles", ""))
    if roles and "broker" not in roles:
        raise ConfigError(
            "process.roles=controller is not supported: every flowlog node also serves clients",
            hint="use process.roles=broker,controller and a client listener, as in server.properties",
        )
    result.notes += translate_listeners(result.settings, given, has_own_quorum=has_own_quorum)
    if roles == ["broker"] and not any(result.settings.get(name) for name in QUORUM):
        raise ConfigError("process.roles=broker needs a cluster to join", hint=CLUSTER_HINT)
    return result


def without_replaced_quorum(lower: Mapping[str, str], higher: Mapping[str, str]) -> dict[str, str]:
    """The settings of `lower`, without its quorum if a source of higher precedence names one.

    Voters and nodes to join are two ways to name the quorum, so either overrides both.
    """
    is_replaced = any(higher.get(name, "").strip() for name in QUORUM)
    return {name: text for name, text in lower.items() if not (is_replaced and name in QUORUM)}


def _check_keys(result: Translation) -> None:
    """Check each name and value, and leave out the settings that have no effect."""
    known = {**IGNORED_KEYS, **BROKER_KEYS}
    for name, text in tuple(result.settings.items()):
        general = _general_name(name)
        if general in UNSET_IF_EMPTY and not text.strip():
            del result.settings[name]
            continue
        if text.count("-----BEGIN ") > text.count("-----END "):
            # Its other lines would be quoted as unknown settings.
            raise ConfigError(
                f"the PEM text in {name} is cut off",
                hint="in a properties file, end each of its lines but the last with a backslash",
            )
        if general in BROKER_KEYS:
            BROKER_KEYS[general].validate(text)
            continue
        if (key := find_refused(general)) is None:
            result.notes.append(f"{name} is ignored. {find_key(known, general).doc}")
        elif text.strip().lower() not in ("", str(key.default).lower()):
            # The value is not shown: it may be a password.
            raise ConfigError(f"{name} cannot be set", hint=f"{key.doc} Remove it to run without")
        del result.settings[name]


def _general_name(name: str) -> str:
    """The name without the listener and mechanism before it, if a listener can have its own value."""
    if not name.startswith(PREFIX):
        return name
    rest = name.removeprefix(PREFIX).partition(".")[2]
    mechanism, _, after = rest.partition(".")
    if mechanism.upper() in MECHANISMS and after.startswith(("sasl.", "connections.max.reauth")):
        rest = after
    return rest if rest in PER_LISTENER or rest in IGNORED_KEYS else name


def _apply_alias(result: Translation, alias: str, name: str) -> None:
    text = result.settings.pop(alias, None)
    if text is None or text == BROKER_KEYS[alias].default:
        return
    if result.settings.setdefault(name, text) != text:
        result.notes.append(f"{alias} is ignored: {name}={result.settings[name]} takes precedence")


def _expand_home(result: Translation) -> None:
    folders = words(result.settings.get("log.dirs", ""))
    for number, folder in enumerate(folders):
        if not folder.startswith("~"):
            continue
        if has_broker_data_as_written(folder):
            folders[number] = found = os.path.abspath(folder)
            result.notes.append(
                f"log.dirs: {found} has a broker's data, and is used in place of"
                f" {user_path(folder)}. To change that, stop the broker and move the folder"
            )
        else:
            folders[number] = str(user_path(folder))
        result.settings["log.dirs"] = ",".join(folders)
