"""The base of a worker's consumer: handles newly assigned partitions.

The consumers on librdkafka and on flowlog's own client share it.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Collection, Mapping, Sequence
from typing import Final

from flowlog.client.cluster import Cluster
from flowlog.client.errors import ClientError, is_transient
from flowlog.streams.ports import (
    OFFSET_UNKNOWN,
    Committed,
    GroupInput,
    GroupListener,
    GroupTerms,
    TopicPart,
)

from .abandoned_commits import end_abandoned_commits
from .group_protocol import GroupProtocol, is_waiting_for
from .quota_ration import QuotaRation

log: Final = logging.getLogger("flowlog.streams.group")

COMMITTED_TIMEOUT_S: Final = 10.0
RETRY_PAUSE_S: Final = 0.2
POLL_INTERVAL_MS: Final = 300_000
OFFSET_BEGINNING: Final = -2

SILENT_S: Final = 0.75
"""How long a partition may go unconfirmed before it counts as cut off.

Far less than a cluster takes to replace a silent leader.
"""
WARN_S: Final = 30.0
CUT_OFF: Final = (
    "nothing could be fetched from %s-%d for %d s, so its task waits. If flowlog cluster health finds"
    " no problem and this worker can reach the brokers, restart it"
)


class ClusterInput(GroupInput):
    """The base class of a worker's group consumer on a Kafka cluster. Used by the task thread only."""

    def __init__(
        self, cluster: Cluster, protocol: GroupProtocol, terms: GroupTerms, stop: threading.Event
    ) -> None:
        """`stop`: a broker that is away is waited for until this is set."""
        self._topics = list(terms.topics)
        self.is_assigned = not self._topics  # A pattern may match nothing yet.
        self.is_incremental = protocol.is_incremental
        self.assignor = protocol.assignor
        interval_ms = cluster.settings.number("max.poll.interval.ms", POLL_INTERVAL_MS)
        self.poll_interval_s = interval_ms / 1000
        self._committed_timeout_s = COMMITTED_TIMEOUT_S
        self.ration = QuotaRation()
        """Limits the records between two commits. This member's sender adjusts it."""
        self._stop = stop
        self._group = terms.group
        self._quick_cluster = cluster.quick()
        self._terms = terms
        self._listener: GroupListener

    def is_group_waiting(self) -> bool:
        return is_waiting_for(self._quick_cluster, self._group, self.member_id())

    # What a client implements besides `GroupInput`

    def _start_fetching(self, offsets: Mapping[TopicPart, int]) -> None:
        """Read these new partitions, from offsets as in `read_again`."""
        raise NotImplementedError

    def _end_transaction_of(self, transactional_id: str) -> None:
        """End another producer's open transaction; see `Output.end_transaction_of`."""
        raise NotImplementedError

    # Helpers for the subclasses

    def _take_partitions(self, new: Sequence[TopicPart]) -> None:
        assigned = [*map(self._terms.usable, self._wait_for_committed(new))]
        committed = {(commit.topic, commit.partition): commit.offset for commit in assigned}
        waiting = set(self._listener.on_assigned(assigned))
        self._start_fetching({part: committed.get(part, OFFSET_UNKNOWN) for part in new})
        self.pause([part for part in new if part in waiting or part not in committed])
        earlier = committed.keys() - set(new)
        self.read_again({part: committed[part] for part in earlier})
        self.resume(earlier - waiting)
        self.is_assigned = True

    def _start_offset(self, part: TopicPart, offset: int) -> int:
        is_first = offset < 0 and part[0] in self._terms.from_start
        return OFFSET_BEGINNING if is_first else offset

    def _wait_for_committed(self, parts: Collection[TopicPart]) -> Sequence[Committed]:
        """The partitions to start and their committed offsets; retries while a broker is down.

        Raises:
            ClientError: it refuses, or the worker has to stop.
        """
        while True:
            try:
                return self.committed(self._listener.before_assigned(list(parts)))
            except ClientError as error:
                if not is_transient(error) or self._stop.wait(RETRY_PAUSE_S):
                    raise
                log.warning("cannot start the assigned partitions yet: %s", error)
            end_abandoned_commits(self._quick_cluster, self._group, self._end_transaction_of)
