"""An object store in a `World`. It fails, hangs, loses replies and applies requests late."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from hashlib import sha256
from typing import Any, Final, cast
from unittest.mock import patch

from crc32c import crc32c

from flowlog.base.object_store import ObjectStoreError, ReadAt
from flowlog.broker.tiering import service, threads
from tests.fakes.simulation import Process, World

FAULTS: Final = ("fails", "loses the reply", "applies late", "repeats")
"""The last is a client library's retry after a lost reply."""
LATE_MAX_S: Final = 3.0


class SimulatedStore:
    """The part of `ObjectStore` that brokers use."""

    name = "sim://store"

    def __init__(self, world: World) -> None:
        self.objects: dict[str, bytes] = {}
        self.requests = Counter[str]()
        self.late_count = 0
        """The failed requests that will still be applied."""
        self.after_change: Callable[[str], object] = bool
        self._world = world
        self._hung: list[Callable[[], None]] = []
        self.heal()

    def heal(self) -> None:
        self.fault_of: Callable[[str, str], str | None] = lambda _operation, _path: None
        self.hangs: Callable[[str], bool] = lambda _host: False
        """Asked for each call and each reply. They hang until the next `heal`."""
        self.delay_max_s = 0.01
        while self._hung:
            self._world.after(0, self._hung.pop())

    def start_thread(self, work: Callable[[], Any], finish: Callable[[Any, Any], None]) -> None:
        """A call reaches the store even if its broker has died meanwhile."""
        process = cast(Process, asyncio.get_running_loop())

        def run() -> None:
            try:
                outcome = partial(finish, work(), None)
            except Exception as error:
                outcome = partial(finish, None, error)
            self._send(process.host, partial(process.call_soon, outcome))

        self._send(process.host, run)

    def _send(self, host: str, arrive: Callable[[], Any]) -> None:
        if self.hangs(host):
            self._hung.append(arrive)
        else:
            self._world.after(self.delay_max_s * self._world.random.random() ** 3, arrive)

    def _request[T](self, operation: str, path: str, apply: Callable[[], T]) -> T:
        self.requests[operation] += 1
        fault = self.fault_of(operation, path)
        if fault == "applies late":
            self.late_count += 1
            self._world.after(
                self._world.random.uniform(0, LATE_MAX_S), partial(self._arrive, apply)
            )
        elif fault in ("loses the reply", "repeats"):
            apply()
        if fault in (None, "repeats"):
            return apply()
        raise ObjectStoreError(f"{self.name} {fault}: {operation} {path}")

    def _arrive(self, apply: Callable[[], object]) -> None:
        self.late_count -= 1
        apply()

    def _set(self, path: str, content: bytes | None) -> None:
        if content is None:
            self.objects.pop(path, None)
        else:
            self.objects[path] = content
        self._world.after(0, partial(self.after_change, path))

    def _version(self, path: str) -> str | None:
        return sha256(self.objects[path]).hexdigest() if path in self.objects else None

    def replace(self, path: str, content: bytes, version: str | None) -> str | None:
        def apply() -> str | None:
            if self._version(path) != version:
                return None
            self._set(path, content)
            return self._version(path)

        return self._request("replace", path, apply)

    def create(self, path: str, content: bytes) -> bool:
        return self.replace(path, content, None) is not None

    def put_verified(self, path: str, pread: ReadAt, *, size_bytes: int, crc: int) -> None:
        content = pread(size_bytes, 0)
        if crc32c(content) != crc:
            raise ObjectStoreError(f"{self.name} answers with BadDigest")
        self._request("put", path, partial(self._set, path, content))

    def read_durable(self, path: str) -> bytes | None:
        return self._request("read", path, lambda: self.objects.get(path))

    def check_conditions(self, path: str) -> None:
        """`replace` keeps them."""

    def read_versioned(self, path: str) -> tuple[bytes, str] | None:
        content = self.read_durable(path)
        return None if content is None else (content, sha256(content).hexdigest())

    def read_range(self, path: str, position: int, size_bytes: int) -> bytes:
        if (content := self.read_durable(path)) is None:
            raise FileNotFoundError(path)
        return content[position : position + size_bytes]

    def sizes(self, folder: str) -> dict[str, int]:
        found = {
            path[len(folder) + 1 :].partition("/")[0]: len(content)
            for path, content in self.objects.items()
            if path.startswith(f"{folder}/")
        }
        return self._request("list", folder, lambda: found)

    def delete(self, path: str) -> None:
        self._request("delete", path, partial(self._set, path, None))

    def delete_empty_folder(self, path: str) -> None:
        """As on S3, there are no folders."""

    def close(self) -> None:
        """Other brokers go on using it."""


@contextmanager
def simulated_store(world: World) -> Iterator[SimulatedStore]:
    """Brokers get it by its name. Any other URL gives them an empty store of their own."""
    store = SimulatedStore(world)

    def open_store(url: str, **_: object) -> SimulatedStore:
        return store if url == store.name else SimulatedStore(world)

    with (
        patch.object(service, "open_store", open_store),
        patch.object(threads, "start_thread", store.start_thread),
    ):
        yield store
