"""Reads a JAAS line: `LoginModule required key="value" ...;`. Errors never quote it."""

from __future__ import annotations

import re
from typing import Final

from flowlog.broker.config.listeners import PREFIX, ListenerSettings
from flowlog.errors import ConfigError

KEY: Final = "sasl.jaas.config"
MODULES: Final = ("PlainLoginModule", "ScramLoginModule", "OAuthBearerLoginModule")
_WORD: Final = r"""(?:"(?:[^"\\]|\\.)*"|'(?:[^'\\]|\\.)*'|[^\s=;"']+)"""
_OPTION: Final = re.compile(rf"\s+({_WORD})\s*=\s*({_WORD})")
_LINE: Final = re.compile(
    rf"(?P<module>[\w.]+)\s+(?i:required|requisite|sufficient|optional)"
    rf"(?P<options>(?:{_OPTION.pattern})*)\s*;"
)
_ESCAPES: Final = {"n": "\n", "r": "\r", "t": "\t", "b": "\b", "f": "\f"}


def jaas_key(listener: ListenerSettings, mechanism: str) -> str:
    """The setting's full name, for errors."""
    return f"{PREFIX}{listener.name}.{mechanism}.{KEY}".lower()


def jaas_options(listener: ListenerSettings, mechanism: str) -> dict[str, str]:
    """The options of the listener's line for a mechanism; empty without one. Raises ConfigError."""
    line = listener.for_mechanism(mechanism).text(KEY)
    if not line:
        return {}
    found = _LINE.fullmatch(line)
    if found is None:
        raise ConfigError(
            f"{jaas_key(listener, mechanism)} is malformed",
            hint='write one module, as in: ScramLoginModule required username="a" password="b";',
        )
    if found["module"].rpartition(".")[2] not in MODULES:
        raise ConfigError(
            f"{jaas_key(listener, mechanism)} names a login module that flowlog does not have",
            hint=f"use one of Kafka's: {', '.join(MODULES)}",
        )
    return {_unquoted(key): _unquoted(value) for key, value in _OPTION.findall(found["options"])}


def _unquoted(word: str) -> str:
    if word[0] not in "\"'":
        return word
    return re.sub(r"\\(.)", lambda found: _ESCAPES.get(found[1], found[1]), word[1:-1])
