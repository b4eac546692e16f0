"""A share group while brokers die: nobody gets what was accepted, and everything is given to somebody."""

from __future__ import annotations

from typing import Any, Final

import confluent_kafka as ck
from confluent_kafka.admin import AdminClient, NewTopic

from tests.e2e.clients.sharing import ConfluentShareMember, Ledger, Place
from tests.e2e.group_config import set_group_config
from tests.e2e.kill.history import History, Jobs
from tests.e2e.kill.load import client_settings
from tests.waiting import wait_until

TOPIC: Final = "jobs"
GROUP: Final = "job-workers"
PARTITION_COUNT: Final = 3
BATCH_RECORDS: Final = 7
_DEADLINE_S: Final = 60.0


class JobSharer:
    """Writes records into a topic of its own, and takes and accepts them as a member of a share group."""

    def __init__(self, bootstrap: str, history: History) -> None:
        self._history = history
        self._ledger = Ledger(_DEADLINE_S)
        self._written: set[Place] = set()
        self._in_flight = [0] * PARTITION_COUNT
        settings = client_settings(bootstrap)
        admin = AdminClient(settings)
        admin.create_topics([NewTopic(TOPIC, PARTITION_COUNT)])[TOPIC].result(30)
        first_broker = bootstrap.split(",")[0]
        set_group_config(first_broker, GROUP, share_auto_offset_reset="earliest")
        self._producer = ck.Producer(
            {**settings, "enable.idempotence": True, "message.timeout.ms": 0, "linger.ms": 2}
        )
        self._member = ConfluentShareMember(bootstrap, GROUP, [TOPIC], "explicit", log_level=0)
        # librdkafka fails for good if its very first coordinator is a broker that does not answer yet.
        self.step()
        self._ledger.take_until(self._member, 1)

    def step(self) -> None:
        self._producer.poll(0)
        # librdkafka spins at full CPU while records are queued behind a request in flight.
        ready = [p for p in range(PARTITION_COUNT) if not self._in_flight[p]]
        for partition in ready * BATCH_RECORDS:
            self._in_flight[partition] += 1
            self._producer.produce(
                TOPIC, b"job", partition=partition, on_delivery=self._on_delivery
            )
        self._ledger.take(self._member)

    def finish(self) -> None:
        """Take what is left."""
        self._producer.flush(_DEADLINE_S)
        try:
            wait_until(
                lambda: self._written <= self._ledger.seen,
                what="given every job",
                deadline_s=_DEADLINE_S,
                step=lambda: self._ledger.take(self._member),
                explain=lambda: f"{len(self._written - self._ledger.seen)} are missing",
            )
        finally:  # The checker names the jobs that are missing.
            self._member.close()
            self._history.jobs = Jobs(self._written, self._ledger.seen, self._ledger.again)

    def _on_delivery(self, error: Any, message: Any) -> None:
        self._in_flight[message.partition()] -= 1
        if error is None:
            self._written.add((message.partition(), message.offset()))
