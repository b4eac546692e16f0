"""The broker's settings for tiered storage, and the rules for the settings of a tiered topic.

Source: RemoteLogManagerConfig and LogConfig in apache/kafka, storage.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from flowlog.errors import ConfigError

from .keys import LONG_MAX, ConfigKey, ConfigType

STORE_URL: Final = "remote.log.storage.url"
SYSTEM_ENABLE: Final = "remote.log.storage.system.enable"
TOPIC_ENABLE: Final = "remote.storage.enable"
UNLIMITED: Final = -1
AS_RETENTION: Final = -2

TIERING_KEYS: Final = (
    ConfigKey(
        STORE_URL,
        ConfigType.STRING,
        "",
        "Where tiered topics keep old segments: s3://bucket/prefix, or a folder that all brokers"
        " share. The flag is --remote-storage.",
    ),
    ConfigKey(
        SYSTEM_ENABLE,
        ConfigType.BOOLEAN,
        "false",
        f"Whether topics can be tiered; {STORE_URL} turns it on.",
    ),
    ConfigKey(
        "remote.log.manager.task.interval.ms",
        ConfigType.LONG,
        "30000",
        "How often segments are uploaded and remote ones expire, in milliseconds.",
        low=1,
    ),
    ConfigKey(
        "remote.log.manager.copier.thread.pool.size",
        ConfigType.INT,
        "10",
        "How many segments are uploaded at once.",
        low=1,
    ),
    ConfigKey(
        "remote.log.manager.copy.max.bytes.per.second",
        ConfigType.LONG,
        str(LONG_MAX),
        "The highest average rate of this broker's uploads.",
        low=1,
    ),
    ConfigKey(
        "remote.log.reader.threads",
        ConfigType.INT,
        "10",
        "How many requests read from remote storage at once.",
        low=1,
    ),
    ConfigKey(
        "remote.log.reader.cache.bytes",
        ConfigType.LONG,
        str(128 * 2**20),
        "Memory for remote records and their indexes, including what is read ahead.",
        low=2**20,
    ),
    ConfigKey(
        "remote.list.offsets.request.timeout.ms",
        ConfigType.LONG,
        "30000",
        "How long a look-up by time waits for remote storage if the request has no timeout, in"
        " milliseconds.",
        low=1,
    ),
)


def check_store(settings: Mapping[str, str]) -> None:
    """Raise ConfigError if Kafka's switch contradicts the store's URL."""
    has_store = bool(settings.get(STORE_URL, "").strip())
    switch = settings.get(SYSTEM_ENABLE, str(has_store)).strip().lower()
    if switch == "true" and not has_store:
        raise ConfigError(
            f"{SYSTEM_ENABLE}=true needs a store",
            hint="add --remote-storage s3://bucket/prefix; flowlog cannot read what a plugin of"
            " Apache Kafka has stored",
        )
    if switch == "false" and has_store:
        raise ConfigError(
            f"{STORE_URL} is set, but {SYSTEM_ENABLE}=false", hint="remove one of them"
        )


def check_tiered_topic(values: Mapping[str, Any], *, was_tiered: bool, has_store: bool) -> None:
    """Check a topic's effective settings after a change. Raises ConfigError."""
    if not values[TOPIC_ENABLE]:
        if was_tiered and not values["remote.log.delete.on.disable"]:
            raise ConfigError(
                f"turning {TOPIC_ENABLE} off deletes the topic's remote records",
                hint="confirm with remote.log.delete.on.disable=true, or keep them and stop uploads"
                " with remote.log.copy.disable=true",
            )
        return
    if not (has_store or was_tiered):
        raise ConfigError(
            f"{TOPIC_ENABLE}=true needs a store", hint="start every broker with --remote-storage"
        )
    if "compact" in values["cleanup.policy"]:
        raise ConfigError(
            f"a compacted topic cannot have {TOPIC_ENABLE}=true", hint="use cleanup.policy=delete"
        )
    for name in ("retention.bytes", "retention.ms"):
        total = values[name]
        local = values[f"local.{name}"]
        if total > UNLIMITED and (local == UNLIMITED or local > total):
            raise ConfigError(
                f"local.{name}={local} keeps more than {name}={total}, which counts both tiers",
                hint=f"lower local.{name}, or raise {name}",
            )
        if values["remote.log.copy.disable"] and local not in (AS_RETENTION, total):
            raise ConfigError(
                f"with remote.log.copy.disable=true, new records stay on disk for all of {name}",
                hint=f"set local.{name}={AS_RETENTION} too",
            )
