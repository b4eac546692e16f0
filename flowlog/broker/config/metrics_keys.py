"""The settings of a client metrics subscription (KIP-714)."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

from flowlog.errors import ConfigError

from .keys import ConfigKey, ConfigType, table

MATCH_LENGTH_MAX: Final = 4096  # compiling patterns takes time
MATCHED: Final = (
    "client_instance_id",
    "client_id",
    "client_software_name",
    "client_software_version",
    "client_source_address",
    "client_source_port",
)

METRICS_KEYS: Final[Mapping[str, ConfigKey]] = table(
    [
        ConfigKey(
            "interval.ms",
            ConfigType.INT,
            "300000",
            "How often a matching client would push its metrics, in milliseconds.",
            low=100,
            high=3_600_000,
        ),
        ConfigKey(
            "match",
            ConfigType.LIST,
            "",
            "The clients to match: name=pattern, with names such as client_id.",
        ),
        ConfigKey("metrics", ConfigType.LIST, "", "Prefixes of the metrics wanted; * is all."),
    ]
)


def check_match(text: str) -> None:
    """Validate the `match` setting.

    Raises:
        ConfigError: not `name=pattern`, an unknown name or an invalid pattern.
    """
    if len(text) > MATCH_LENGTH_MAX:
        raise ConfigError(f"match: {len(text)} characters, above {MATCH_LENGTH_MAX}")
    for part in filter(None, (part.strip() for part in text.split(","))):
        name, found, pattern = part.partition("=")
        if not found or name not in MATCHED:
            raise ConfigError(f"match: {part!r} is not name=pattern with one of {MATCHED}")
        try:
            re.compile(pattern)
        except (re.error, OverflowError, RecursionError) as error:
            raise ConfigError(f"match: {pattern!r} is not a valid pattern: {error}") from None
