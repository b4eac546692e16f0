"""Names of steps, stores and topics: taken from functions or from the user, never numbered."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any, Final, NamedTuple

from flowlog.errors import ConfigError

UNREPORTED_SUFFIXES: Final = "-unreported", "-unreported-rows"
"""Of the stores that hold the failed rows of views."""
STAGED_SUFFIX: Final = "-flowlog-held"
"""Of the store with the rows that a view has yet to publish."""
INBOX: Final = "flowlog-views"
"""The first step of the views' task, after which the gather topic is named too."""
OUTBOX_SUFFIX: Final = "-flowlog-outbox"
"""Of the step that writes an aggregate's events for an async step."""
WALL_TIMERS_SUFFIX: Final = "-wall-timers"
CRON_SUFFIX: Final = "-cron"
ROUTED_SUFFIX: Final = "-flowlog-routed-repartition"
PLACEMENT_SUFFIX: Final = ".flowlog-placement"
ERASURES_SUFFIX: Final = ".flowlog-erasures"
RESET_SUFFIX: Final = ".flowlog-reset"
CONNECTORS_SUFFIX: Final = ".flowlog-connectors"
DEFINITION_SUFFIX: Final = "-flowlog-definition-changelog"
"""A topic that ends in -changelog is kept out of the app's patterns."""
CALLS_SUFFIX: Final = "-flowlog-calls-changelog"
FAILURES_SUFFIX: Final = "-flowlog-failures-changelog"
RESYNC_SUFFIX: Final = "-flowlog-resync-changelog"
TYPES_SUFFIX: Final = "-flowlog-types-changelog"
LOADED_TYPES_TOPIC: Final = f"__produce{TYPES_SUFFIX}"
_LEGAL: Final = re.compile(r"[A-Za-z0-9._-]{1,249}")
_VERSIONED: Final = re.compile(r"(?P<name>.+)\.v(?P<version>[1-9][0-9]*)")


def step_name(function: Callable[..., Any]) -> str:
    """`page_stats` as `page-stats`.

    Raises:
        ConfigError: a lambda, whose name says nothing.
    """
    name = getattr(function, "__name__", type(function).__name__)
    if name == "<lambda>":
        raise ConfigError("a lambda has no name", hint='give one, as in name="by-word"')
    return name.strip("_").replace("_", "-") or name


def checked_name(name: str, what: str) -> str:
    """Return the name if it is valid in Kafka.

    Raises:
        ConfigError: it is invalid.
    """
    if not _LEGAL.fullmatch(name) or name in (".", ".."):
        raise ConfigError(
            f"{what} name {name!r} is not allowed", hint="letters, digits, '.', '_' and '-' only"
        )
    return name


def repartition_topic(app: str, name: str) -> str:
    """The name of a repartition topic, as in Kafka Streams."""
    return f"{app}-{name}-repartition"


def gather_topic(app: str) -> str:
    """The repartition topic through which all gathered views get their input."""
    return repartition_topic(app, INBOX)


def is_outbox_topic(topic: str) -> bool:
    """Whether it is a repartition topic with an aggregate's events for an async step."""
    return topic.endswith(f"{OUTBOX_SUFFIX}-repartition")


def serves_gathering(store: str) -> bool:
    """Whether a store is one that the views' task adds to those of the app's steps."""
    return store == INBOX or store.endswith(STAGED_SUFFIX)


def routed_topic(app: str, topic: str) -> str:
    """The repartition topic through which a repartitioned app reads an input."""
    return f"{app}-{topic}{ROUTED_SUFFIX}"


def placement_topic(app: str) -> str:
    """The log of an app's repartitionings. All versions share it, and a reset keeps it."""
    return name_and_version(app).name + PLACEMENT_SUFFIX


def changelog_topic(app: str, store: str) -> str:
    """The name of a store's changelog topic, as in Kafka Streams."""
    return f"{app}-{store}-changelog"


def cron_topic(app: str, clock: str) -> str:
    """The empty topic that gives a cron's clock its task. The clock's name ends in `CRON_SUFFIX`."""
    return f"{app}-{clock}"


def definition_topic(app: str) -> str:
    """The log of the definitions that the app has run with."""
    return app + DEFINITION_SUFFIX


def calls_topic(app: str) -> str:
    """Where records and results wait in a version's async steps; see `stored.open_calls`."""
    return app + CALLS_SUFFIX


def failure_topic(app: str) -> str:
    """Where a version notes the failures that leave no dead letter; see `stored.failures`."""
    return app + FAILURES_SUFFIX


def resync_topic(app: str) -> str:
    """The log of the requests to write a table's rows again; see `control.logs.resync`."""
    return app + RESYNC_SUFFIX


def types_topic(app: str) -> str:
    """The log of the types that an app has published. All versions share it, and a reset keeps it."""
    return name_and_version(app).name + TYPES_SUFFIX


def reset_topic(app: str) -> str:
    """The topic that exists while the app is being reset."""
    return app + RESET_SUFFIX


def connector_log_topic(app: str) -> str:
    """The log of resyncs, and of other events of an app's connectors, shared by all its versions."""
    return name_and_version(app).name + CONNECTORS_SUFFIX


def erasure_topic(app: str) -> str:
    """The log of the keys that an app has forgotten. All versions share it, and a reset keeps it."""
    return name_and_version(app).name + ERASURES_SUFFIX


def dlq_topic(app: str) -> str:
    """An app's dead-letter topic, shared by all of its versions."""
    return f"{name_and_version(app).name}-dlq"


def forget_group(app: str) -> str:
    """The name under which `flowlog app forget` makes its transactions, in all versions of the app."""
    return f"{name_and_version(app).name}.flowlog-forget"


def replay_topic(app: str) -> str:
    """The log of what was done with an app's dead letters, shared by all of its versions."""
    return f"{dlq_topic(app)}-replays"


def application_id(app: str, version: int) -> str:
    """What the group, the topics and the state of an app's version are named after.

    With a dot: `shop-v2` would look like an app of its own beside `shop`.
    """
    return app if version == 1 else f"{app}.v{version}"


class AppVersion(NamedTuple):
    """An app's name, and the number of one of its versions."""

    name: str
    version: int


def name_and_version(application_id: str) -> AppVersion:
    """The app's name and version: `shop.v2` is ("shop", 2)."""
    match = _VERSIONED.fullmatch(application_id)
    if match is None:
        return AppVersion(application_id, 1)
    return AppVersion(match["name"], int(match["version"]))
