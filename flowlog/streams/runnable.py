"""The interface through which a worker uses an `fl.App`, without importing that class."""

from __future__ import annotations

from typing import Any, Protocol

from flowlog.errors import ConfigError
from flowlog.streams.queries.local import QueryService
from flowlog.streams.topology.topology import Topology


class RunnableApp(Protocol):
    """The runtime's view of an `App`."""

    @property
    def name(self) -> str:
        """The application id."""
        ...

    @property
    def processing(self) -> str:
        """ "exactly_once" or "at_least_once"."""
        ...

    @property
    def partitions(self) -> int | None:
        """The partition count for topics that specify none."""
        ...

    @property
    def replication_factor(self) -> int | None:
        """The replication factor of the topics that it creates."""
        ...

    def topology(self) -> Topology:
        """The compiled topology."""
        ...

    def set_query_service(self, queries: QueryService | None) -> None:
        """Route the app's table queries to `queries`; None when the app stops running."""
        ...


def check_part(app: RunnableApp, given: Any, kind: Any, what: str) -> None:
    """Raises ConfigError unless it is a topic, table or aggregate of this class and app."""
    if isinstance(given, str):
        raise ConfigError(
            f"expected {what.rstrip(',')} as an object, not the name {given!r}",
            hint="pass what the app's declaration returned, such as app.topic(...) or app.table(...)",
        )
    if not isinstance(given, kind) or given._app is not app:
        raise ConfigError(f"{given!r} is not {what} of {app.name}")
