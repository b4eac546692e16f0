"""Reads and destroys the secrets that encrypt the events of an erasable `app.aggregate`.

Without its secret, a key's events cannot be read. `sealed_events` has the format.
A key has one secret for each erasure epoch: the number of its last erasure by `flowlog app forget`, or 0.
"""

from __future__ import annotations

import threading
from collections.abc import Iterable
from contextlib import closing
from itertools import chain
from typing import Final

from flowlog.client.bounded import BoundedReader, skip_deleted
from flowlog.client.offsets import OffsetRange, Partition
from flowlog.streams.errors import StateError
from flowlog.streams.operators.event_sourcing.sealed_events import DESTROYED, secret_name
from flowlog.streams.ports import Admin

READ_WAIT_S: Final = 70.0
"""A dead worker's transaction hides later secrets for a minute."""


class EventSecrets:
    """The secrets that encrypt an aggregate's events.

    They are read into memory from the topic's first partition on first use. Any thread may use it.
    """

    def __init__(self, admin: Admin, topic: str) -> None:
        self._admin = admin
        self._part = Partition(topic, 0)
        self._secrets: dict[bytes, bytes | None] = {}
        self._next_offset = 0
        self._lock = threading.Lock()

    def find(self, key: bytes, erasure_epoch: int) -> bytes:
        """The secret, or `DESTROYED`. Raises StateError, SECRET_MISSING, if the topic has neither."""
        name = secret_name(key, erasure_epoch)
        if self._secrets.get(name) is None:
            self.read(until=name)
        if (secret := self._secrets.get(name)) is None:
            raise StateError(
                f"{self._part.topic} lacks the secret of key {key!r}, which was not erased",
                code="SECRET_MISSING",
                hint="restore the topic from a backup, or give up the key with flowlog app forget",
            )
        return secret

    def is_destroyed(self, key: bytes, erasure_epoch: int) -> bool:
        """Whether the secret was destroyed, as of the last `read`."""
        return self._secrets.get(secret_name(key, erasure_epoch)) == DESTROYED

    def read(self, *, until: bytes = b"") -> None:
        """Read to the end of the topic, or until the secret of this name is known."""
        admin = self._admin
        part = self._part
        with self._lock:
            ranges = {part: OffsetRange(self._next_offset, admin.end_offsets([part])[part])}
            reader = BoundedReader(admin, ranges, patience_s=READ_WAIT_S, on_deleted=skip_deleted)
            with closing(reader):
                while reader.left and self._secrets.get(until) is None:
                    for message in chain(*reader.poll().batches.values()):
                        self._secrets[message.key()] = message.value()
                    self._next_offset = reader.left[part].start if reader.left else ranges[part].end


def destroy_secrets(admin: Admin, topic: str, key: bytes, erasure_epochs: Iterable[int]) -> None:
    """Overwrite a key's secrets. Compaction then removes their bytes."""
    now_ms = admin.clock.now_ms()
    admin.append(
        topic,
        [
            (secret_name(key, erasure_epoch), DESTROYED, now_ms, None, None)
            for erasure_epoch in erasure_epochs
        ],
    )
