"""The address of a broker that a test does not own, and so can neither stop nor restart."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class ExternalBroker:
    """A broker that somebody else started."""

    bootstrap: str
