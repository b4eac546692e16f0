"""The `on_error` policies: what happens to a record whose processing raises an exception."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final, Literal

from flowlog.errors import ConfigError


@dataclass(frozen=True, slots=True)
class Dlq:
    """The policy that writes a failed record to a dead-letter topic and goes on.

    A `topic` of None means `<app>-dlq`.
    """

    topic: str | None = None


OnError = Literal["stop", "skip"] | Dlq

STOP: Final = "stop"
SKIP: Final = "skip"


def dlq(topic: str | None = None) -> Dlq:
    """`on_error=fl.dlq()`: failing records go to a topic, with headers that say why (KIP-1034)."""
    return Dlq(topic)


def checked(on_error: OnError) -> OnError:
    """Validate the policy and return it.

    Raises:
        ConfigError: it is not a valid policy.
    """
    if on_error not in (STOP, SKIP) and not isinstance(on_error, Dlq):
        raise ConfigError(f"on_error={on_error!r}", hint='"stop", "skip" or fl.dlq()')
    return on_error
