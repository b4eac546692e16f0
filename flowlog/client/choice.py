"""Chooses between flowlog's own Kafka client (the *direct* transport) and librdkafka."""

from __future__ import annotations

import os
from dataclasses import dataclass

from flowlog.client.direct.settings import unsupported
from flowlog.client.pin import OLD_BROKER
from flowlog.client.settings import ClientSettings
from flowlog.config.sections import TRANSPORTS
from flowlog.errors import ConfigError
from flowlog.records import native


@dataclass(frozen=True, slots=True)
class Choice:
    """The transport that was chosen.

    `reason` says why it is librdkafka; it is empty for the direct transport.
    """

    reason: str = ""

    @property
    def is_direct(self) -> bool:
        return not self.reason

    def __str__(self) -> str:
        return f"librdkafka ({self.reason})" if self.reason else "the direct transport"


def choose_transport(
    settings: ClientSettings, wanted: str | None, *, is_transactional: bool = False
) -> Choice:
    """Choose the direct transport if it can be used, and otherwise librdkafka.

    `wanted` is one of `TRANSPORTS`, or None for "auto". It asks nothing of the cluster, but
    heeds what the clients of pinned settings have found there.

    Raises:
        ConfigError: it is none of these, or it is "direct" and that cannot be used.
    """
    wanted = wanted or "auto"
    if wanted not in TRANSPORTS:
        raise ConfigError(f"transport must be one of {', '.join(TRANSPORTS)}, not {wanted!r}")
    if wanted == "librdkafka":
        return Choice("it was selected")
    reason = native.why_missing
    if not reason and (name := unsupported(settings)):
        reason = f"the direct transport does not support this {name}"
    if not reason and settings.pin is not None:
        reason = settings.pin.obstacle
        if reason == OLD_BROKER and is_transactional:
            raise ConfigError(
                f"{reason}, so it cannot refuse the commit of a worker that was replaced",
                hint='upgrade it, or declare the app with processing="at_least_once"',
            )
    if reason and wanted == "direct":
        raise ConfigError(f"transport is direct, but {reason}", hint="leave the option out")
    return Choice(reason)


def may_go_direct(settings: ClientSettings, wanted: str | None = None) -> bool:
    """For clients that fall back without an error. `wanted` is `FLOWLOG_TRANSPORT` by default."""
    wanted = wanted or os.environ.get("FLOWLOG_TRANSPORT")
    return wanted != "librdkafka" and choose_transport(settings, "auto").is_direct
