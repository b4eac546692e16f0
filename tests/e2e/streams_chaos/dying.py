"""The same app in a worker that kills itself within its first commit with sales in it.

`CHAOS_DIES=flushed`: all is written and nothing committed; `offsets`: just before the transaction
ends; `committed`: before the local stores are written.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Sequence
from typing import Any

from flowlog.streams.runtime.kafka import transport
from flowlog.streams.runtime.kafka.sender import TransactionalSender, to_client
from tests.e2e.streams_chaos.app import app, sales

__all__ = ["app"]

POINT = os.environ["CHAOS_DIES"]


class DyingSender(TransactionalSender):
    """Dies at the point."""

    _has_sales = False

    def send(self, topic: str, rows: Sequence[Any], partition: int = -1) -> Sequence[Any]:
        self._has_sales = self._has_sales or topic == sales.name
        return super().send(topic, rows, partition)

    def commit(self, offsets: Sequence[Any], reader: Any, give_up: Any) -> bool:
        if self._has_sales and POINT != "committed":
            self._producer.flush(10)
            if POINT == "offsets":
                self._producer.send_offsets_to_transaction(
                    to_client(offsets), reader.membership, 10
                )
            os.kill(os.getpid(), signal.SIGKILL)
        is_done = super().commit(offsets, reader, give_up)
        if self._has_sales:
            os.kill(os.getpid(), signal.SIGKILL)
        return is_done


transport.TransactionalSender = DyingSender  # type: ignore[misc]
