"""`UnsafeProducer`: for negative controls, a client whose records a fault can lose or duplicate."""

from __future__ import annotations

import itertools
from contextlib import closing, suppress
from typing import Final

from tests.conformance.connection import ClosedError, RawConnection
from tests.e2e.kill.checker import broken_promises
from tests.e2e.kill.history import History, Outcome
from tests.e2e.kill.load import PARTITION_COUNT, TOPIC, create_topic
from tests.e2e.kill.rounds import read_log
from tests.e2e.kill.scene import PRODUCE, PRODUCE_VERSION, produce_request
from tests.e2e.routing import Leader, Router

TIMEOUT_S: Final = 0.5
PADDING: Final = bytes(300_000)
"""Takes longer than the timeout on a slow link."""
PARTITIONS: Final = range(PARTITION_COUNT)


class UnsafeProducer:
    """Connects anew for each record. With acks=-1 it retries once, without idempotence."""

    def __init__(self, bootstrap: str, *, acks: int) -> None:
        self.history = History()
        self._bootstrap, self._acks = bootstrap, acks
        self._numbers = itertools.count()
        self._leaders: list[str] = []
        self._first_number = 0
        create_topic(bootstrap, TOPIC)

    def writes_cleanly(self) -> bool:
        """Find the leaders and begin a new history; whether its first records pass the checker."""
        with closing(Router(self._bootstrap)) as router:
            self._leaders = [router.address_of(Leader(TOPIC, p)) for p in PARTITIONS]
        self.history, self._first_number = History(), next(self._numbers)
        self.step()
        return not self.findings()

    def step(self) -> None:
        for partition in PARTITIONS:
            number = next(self._numbers)
            self.history.sent.setdefault(partition, []).append(number)
            is_acknowledged = self._send(partition, number)
            if self._acks == 0:  # Sent counts as delivered, at an unknown offset.
                self.history.acknowledged.setdefault(partition, {})[number] = -1
            elif not is_acknowledged:
                self._send(partition, number)

    def finish(self) -> None:
        """No connection stays open."""

    def findings(self) -> set[str]:
        """The kinds of broken promises, except "moved": this producer records no offsets."""
        log = {
            p: [row for row in read_log(self._bootstrap, TOPIC, p) if row[1] > self._first_number]
            for p in PARTITIONS
        }
        broken = broken_promises(self.history, Outcome(log, {}, {}))
        return {line.partition(":")[0] for line in broken} - {"moved"}

    def _send(self, partition: int, number: int) -> bool:
        value = b"%d %b" % (number, PADDING)
        request = produce_request(partition, topic=TOPIC, value=value, acks=self._acks)
        with (
            RawConnection(self._leaders[partition], TIMEOUT_S) as connection,
            suppress(ClosedError),
        ):
            response = connection.call(PRODUCE, PRODUCE_VERSION, request)
            return not response.responses[0].partition_responses[0].error_code
        return False
