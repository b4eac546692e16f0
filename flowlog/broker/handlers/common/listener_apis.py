"""Decides which APIs a listener serves. Source: `listeners` in Kafka's request schemas."""

from __future__ import annotations

from typing import Final

from flowlog.broker.config.listeners import ListenerConfig

HANDSHAKE: Final = frozenset({17, 18, 36})
"""SaslHandshake, ApiVersions and SaslAuthenticate: all that is served before a login."""
CONTROLLERS_ONLY: Final = frozenset({52, 53, 54, 56, 58, 59, 62, 63, 67, 70, 73, 82})
"""The quorum's own requests, and those that brokers send to the active controller."""
ALSO_ON_CONTROLLERS: Final = HANDSHAKE | frozenset(
    {1, 19, 20, 29, 30, 31, 32, 33, 37, 43, 44, 45, 46, 49, 50, 51, 55, 57, 60, 64, 80, 81}
)
"""Fetch, for the metadata log, and the administrative requests."""


def is_served_on(listener: ListenerConfig, api_key: int) -> bool:
    if api_key in CONTROLLERS_ONLY:
        return listener.is_for_controllers
    return listener.is_for_clients or api_key in ALSO_ON_CONTROLLERS
