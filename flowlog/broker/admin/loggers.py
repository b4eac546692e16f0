"""Shows and changes the broker's log levels through Kafka's config APIs (BROKER_LOGGER).

Levels have Kafka's names, and are not kept over a restart.

Loggers have their Python names; "root" is the root logger. Changes take effect immediately.
"""

from __future__ import annotations

import logging
from typing import Final

from kio.schema.errors import ErrorCode

from flowlog.broker.config.keys import ConfigKey, ConfigType
from flowlog.broker.config.layers import ConfigLayer, ConfigSource
from flowlog.errors import KafkaError

from .config_kinds import Alteration, ConfigEntry, Operation, invalid_request

ROOT: Final = "root"
OURS: Final = "flowlog"
LEVELS: Final = {
    "FATAL": logging.CRITICAL,
    "ERROR": logging.ERROR,
    "WARN": logging.WARNING,
    "INFO": logging.INFO,
    "DEBUG": logging.DEBUG,
    "TRACE": 5,
}


def logger_names() -> list[str]:
    """The loggers that can be changed: the root and flowlog's own, as far as they are in use."""
    ours = [
        name
        for name, instance in logging.root.manager.loggerDict.items()
        if isinstance(instance, logging.Logger) and (name == OURS or name.startswith(f"{OURS}."))
    ]
    return [ROOT, *sorted(ours)]


def describe_loggers() -> list[ConfigEntry]:
    """Each logger's effective level."""
    return [_entry(name) for name in logger_names()]


def check_levels(alterations: list[Alteration]) -> None:
    """Refuse unknown loggers and levels.

    Raises:
        KafkaError: INVALID_CONFIG or INVALID_REQUEST.
    """
    known = set(logger_names())
    for change in alterations:
        if change.operation not in (Operation.SET, Operation.DELETE):
            raise invalid_request(f"logger {change.name!r}: a level can only be set or deleted")
        if change.name not in known:
            raise KafkaError(ErrorCode.invalid_config, f"no logger {change.name!r}")
        if change.operation is Operation.DELETE and change.name == ROOT:
            raise invalid_request("the root logger must have a level")
        if change.operation is Operation.SET and change.text not in LEVELS:
            raise KafkaError(
                ErrorCode.invalid_config,
                f"logger {change.name!r}: level {change.text!r} is not one of {', '.join(LEVELS)}",
            )


def set_levels(alterations: list[Alteration]) -> None:
    """Apply alterations that passed `check_levels`."""
    for change in alterations:
        wanted = LEVELS[change.text or ""] if change.operation is Operation.SET else logging.NOTSET
        _logger(change.name).setLevel(wanted)


def _logger(name: str) -> logging.Logger:
    return logging.getLogger(None if name == ROOT else name)


def _entry(name: str) -> ConfigEntry:
    level = _word(_logger(name).getEffectiveLevel())
    layer = ConfigLayer(name, level, ConfigSource.DYNAMIC_BROKER_LOGGER)
    key = ConfigKey(name, ConfigType.UNKNOWN, None, "Level of this logger.")
    return ConfigEntry(key, (layer,), hidden=frozenset({layer.source}))


def _word(level: int) -> str:
    """The name of the least severe Kafka level at or above `level`."""
    fitting = [word for word, number in LEVELS.items() if number >= level]
    return fitting[-1] if fitting else "FATAL"
