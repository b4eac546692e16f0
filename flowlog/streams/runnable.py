"""What the runtime needs of an app; the app itself is built on top of the runtime."""

from __future__ import annotations

from typing import Protocol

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
