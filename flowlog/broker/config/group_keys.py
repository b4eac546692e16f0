"""Per-group settings, which override the broker-wide ones."""

from __future__ import annotations

import enum
import re
from collections import Counter
from collections.abc import Mapping
from typing import TYPE_CHECKING, Final, NamedTuple

from flowlog.errors import ConfigError

from .keys import ConfigKey, ConfigType, table

if TYPE_CHECKING:
    from .layers import BrokerLayers


HELD_TOPICS: Final = "consumer.topics.held"

_BY_DURATION: Final = "by_duration:"
_DURATION: Final = re.compile(
    r"P(?:(?P<days>\d+)D)?"
    r"(?:T(?=\d)(?:(?P<hours>\d+)H)?(?:(?P<minutes>\d+)M)?(?:(?P<seconds>\d+)(?:\.(?P<part>\d{1,9}))?S)?)?",
    re.IGNORECASE | re.ASCII,
)


class ResetKind(enum.Enum):
    """The strategies of `share.auto.offset.reset`."""

    EARLIEST = "earliest"
    LATEST = "latest"
    BY_DURATION = "by_duration"


class ShareReset(NamedTuple):
    """A share group's start position; for BY_DURATION, `duration_ms` before now."""

    kind: ResetKind
    duration_ms: int = 0


def parse_share_reset(text: str) -> ShareReset:
    """Parse `share.auto.offset.reset`.

    Raises:
        ConfigError: the value is invalid.
    """
    word = text.strip()
    if word in (ResetKind.EARLIEST.value, ResetKind.LATEST.value):
        return ShareReset(ResetKind(word))
    if word.startswith(_BY_DURATION):
        duration_ms = _milliseconds(word.removeprefix(_BY_DURATION))
        if duration_ms is not None:
            return ShareReset(ResetKind.BY_DURATION, duration_ms)
    raise ConfigError(
        f"share.auto.offset.reset: {text!r} is not earliest, latest or by_duration:<ISO 8601>",
        hint="an hour before now is by_duration:PT1H",
    )


def _milliseconds(text: str) -> int | None:
    """Parse an ISO 8601 duration with units of days or smaller; None if invalid."""
    found = _DURATION.fullmatch(text)
    if found is None or len(text) < len("PT0S") - 1:
        return None
    days, hours, minutes, seconds = (
        int(found[name] or 0) for name in ("days", "hours", "minutes", "seconds")
    )
    part_ms = int((found["part"] or "").ljust(3, "0")[:3])
    return (((days * 24 + hours) * 60 + minutes) * 60 + seconds) * 1000 + part_ms


GROUP_KEYS: Final[Mapping[str, ConfigKey]] = table(
    [
        ConfigKey(
            "consumer.session.timeout.ms",
            ConfigType.INT,
            "45000",
            "Session timeout for members of a new-protocol group, in milliseconds.",
            low=1,
            broker_key="group.consumer.session.timeout.ms",
        ),
        ConfigKey(
            "consumer.heartbeat.interval.ms",
            ConfigType.INT,
            "5000",
            "Heartbeat interval for members of a new-protocol group, in milliseconds.",
            low=1,
            broker_key="group.consumer.heartbeat.interval.ms",
        ),
        ConfigKey(
            "consumer.topics.together",
            ConfigType.STRING,
            "",
            "For the flowlog assignor: sets of topics, as in a,b;c. Partition p of all topics of "
            "a set goes to the same member. Unlisted topics are grouped by partition count.",
        ),
        ConfigKey(
            HELD_TOPICS,
            ConfigType.STRING,
            "",
            "flowlog only: topics, as in a,b, whose built-in retention and compaction stop at this "
            "group's committed offsets. While it lists any, the group's offsets do not expire.",
        ),
        ConfigKey(
            "share.session.timeout.ms",
            ConfigType.INT,
            "45000",
            "Session timeout for members of a share group, in milliseconds.",
            low=1,
            broker_key="group.share.session.timeout.ms",
        ),
        ConfigKey(
            "share.heartbeat.interval.ms",
            ConfigType.INT,
            "5000",
            "Heartbeat interval for members of a share group, in milliseconds.",
            low=1,
            broker_key="group.share.heartbeat.interval.ms",
        ),
        ConfigKey(
            "share.record.lock.duration.ms",
            ConfigType.INT,
            "30000",
            "How long a delivered record stays locked for its consumer, in milliseconds.",
            low=1,
            broker_key="group.share.record.lock.duration.ms",
        ),
        ConfigKey(
            "share.delivery.count.limit",
            ConfigType.INT,
            "5",
            "Maximum number of delivery attempts for a record.",
            low=1,
            broker_key="group.share.delivery.count.limit",
        ),
        ConfigKey(
            "share.partition.max.record.locks",
            ConfigType.INT,
            "2000",
            "Maximum number of in-flight records (locked or tracked) per partition.",
            low=1,
            broker_key="group.share.partition.max.record.locks",
        ),
        ConfigKey(
            "share.auto.offset.reset",
            ConfigType.STRING,
            "latest",
            "Where a share group starts in a partition: earliest, latest, or an ISO 8601 duration"
            " before now, as in by_duration:PT1H.",
        ),
        ConfigKey(
            "share.isolation.level",
            ConfigType.STRING,
            "read_uncommitted",
            "Whether a share group gets records of transactions that may still be aborted.",
            choices=("read_committed", "read_uncommitted"),
        ),
        ConfigKey(
            "share.renew.acknowledge.enable",
            ConfigType.BOOLEAN,
            "true",
            "Whether a consumer may renew a record's acquisition lock.",
        ),
    ]
)


def parse_together(text: str) -> tuple[frozenset[str], ...]:
    """The sets of topics in `consumer.topics.together`.

    Raises:
        ConfigError: a topic is in two of them.
    """
    sets = tuple(
        frozenset(name for name in map(str.strip, part.split(",")) if name)
        for part in text.split(";")
    )
    for name, count in Counter(name for names in sets for name in names).items():
        if count > 1:
            raise ConfigError(f"consumer.topics.together: {name} is in several sets")
    return tuple(names for names in sets if names)


def parse_held(text: str) -> frozenset[str]:
    """The topics in `consumer.topics.held`."""
    return frozenset(name for name in map(str.strip, text.split(",")) if name)


def _bounds(kind: str, name: str) -> tuple[str, str]:
    """The broker settings that bound a setting of groups of that kind."""
    return f"group.{kind}.min.{name}", f"group.{kind}.max.{name}"


_BOUNDS: Final = {
    f"{kind}.{name}": _bounds(kind, name)
    for kind, names in {
        "consumer": ("session.timeout.ms", "heartbeat.interval.ms"),
        "share": (
            "session.timeout.ms",
            "heartbeat.interval.ms",
            "record.lock.duration.ms",
            "delivery.count.limit",
            "partition.max.record.locks",
        ),
    }.items()
    for name in names
}


def check_group_value(name: str, text: str, broker: BrokerLayers) -> None:
    """Reject a number outside the broker's bounds, a bad offset reset, or overlapping topic sets.

    Raises:
        ConfigError: for any of these. Non-numeric text is left to `ConfigKey.parse`.
    """
    if name == "share.auto.offset.reset":
        parse_share_reset(text)
    if name == "consumer.topics.together":
        parse_together(text)
    if name not in _BOUNDS or not text.strip().isdecimal():
        return
    low, high = (broker.given.integer(bound) for bound in _BOUNDS[name])
    if not low <= int(text) <= high:
        raise ConfigError(f"{name}: {text} is not between {low} and {high}, this broker's bounds")
