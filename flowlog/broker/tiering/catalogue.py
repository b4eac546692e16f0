"""Tiered storage: loads a partition's list of remote segments, and searches it by offset or time.

The *head* is the object in the store that lists a partition's remote segments. Older parts of that list
are in objects called *pages*.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from functools import partial
from typing import Final

from flowlog.base.object_store import ObjectStoreError
from flowlog.broker.replication.forks import is_as_written
from flowlog.broker.storage.files.environment import DISK_ERRORS
from flowlog.broker.storage.files.names import directory_name
from flowlog.broker.storage.partition_log import PartitionLog
from flowlog.broker.storage.segment.lookup import find_batch
from flowlog.records.batch import NO_TIMESTAMP

from .decisions import LocalLog, shared_count
from .head import ASIDE, HEAD, TOPICS, Entry, Head, Page
from .remote import Remote
from .segment_objects import DamagedObjectError, unseal

CACHED_PAGES: Final = 3


class Catalogue:
    """One replica's view of its partition's remote segments.

    The head and the pages are loaded on demand. The coroutines raise ObjectStoreError.
    """

    def __init__(self, log: PartitionLog, remote: Remote) -> None:
        self.log = log
        self.folder = f"{TOPICS}/{directory_name(log.topic_id, log.partition)}"
        self.head_path = f"{self.folder}/{HEAD}"
        self.head: Head | None = None
        """The newest that this broker has read or written."""
        self._remote = remote
        self._pages: dict[str, tuple[Entry, ...]] = {}
        self._loading = asyncio.Lock()

    @property
    def local(self) -> LocalLog:
        log = self.log
        offsets = log.log_start_offset, log.local_start_offset, log.log_end_offset
        return LocalLog(*offsets, log.epochs, partial(_crc_at, log))

    # Loading

    async def read_head(self) -> tuple[Head, str | None]:
        """The stored head and its version; an empty one and None if there is none."""
        remote = self._remote
        if remote.owner is None:
            await remote.check_owner()
        found = await remote.call(remote.store.read_versioned, self.head_path)
        if found is None:
            await remote.check_owner()  # A folder that is not mounted looks empty.
            return Head(), None
        return unseal(remote.store, self.head_path, found[0], Head), found[1]

    async def refresh(self) -> Head:
        """Read the head again."""
        before = self.head
        head, _ = await self.read_head()
        if self.head is before:  # Otherwise a newer one may have overtaken this answer.
            self.head = head
        return head

    async def _loaded(self) -> Head:
        if self.head is not None:
            return self.head
        async with self._loading:
            return self.head or await self.refresh()

    async def read_page(self, page: Page) -> tuple[Entry, ...]:
        """Read a page's entries. An operator discards set-aside ones by deleting their page."""
        store = self._remote.store
        entries = self._pages.pop(page.path, None)
        if entries is None:
            content = await self._remote.call(store.read_durable, page.path)
            if content is None and page.path.endswith(ASIDE):
                return ()
            if content is None:
                raise DamagedObjectError(store, page.path, "is missing")
            entries = unseal(store, page.path, content, tuple[Entry, ...])
            if not entries or Page.of(page.path, entries) != page:
                raise DamagedObjectError(store, page.path, "is a copy of another page")
        if not page.path.endswith(ASIDE):
            self._pages[page.path] = entries
        if len(self._pages) > CACHED_PAGES:
            del self._pages[next(iter(self._pages))]
        return entries

    async def entries_around(self, head: Head, offset: int) -> tuple[Entry, ...]:
        """The entries of the first page that reaches to the offset, or else the head's own."""
        page = next((older for older in head.pages if older.end_offset > offset), None)
        return head.entries if page is None else await self.read_page(page)

    # For readers

    async def find(self, offset: int) -> Entry:
        """The entry for an offset below the local start."""
        head = await self._loaded()
        try:
            return await self._find_in(head, offset)
        except DamagedObjectError:  # This head may be out of date.
            return await self._find_in(await self.refresh(), offset)

    async def _find_in(self, head: Head, offset: int) -> Entry:
        entries = await self.entries_around(head, offset)
        local = self.local
        for entry in entries:
            if entry.start_offset <= offset < entry.end_offset:
                last_offset = min(entry.end_offset, local.local_start_offset) - 1
                # Replicas of a log that was once compacted differ in their oldest epochs.
                if local.agrees_at(entry, last_offset) or local.continues(head.entries[-1]):
                    return entry
        problem = (
            f"does not list offset {offset} of {self.log.name}" if head.nonce else "is missing"
        )
        raise DamagedObjectError(self._remote.store, self.head_path, problem)

    async def entries(
        self, start_offset: int, min_timestamp_ms: int = NO_TIMESTAMP
    ) -> AsyncIterator[Entry]:
        """The entries from an offset up to the local start that have this timestamp or a later one."""
        log = self.log
        offset = start_offset
        while (offset := max(offset, log.log_start_offset)) < log.local_start_offset:
            before = offset
            for part in (await self._loaded()).parts:
                is_next = part.start_offset <= offset < part.end_offset
                if is_next and part.max_timestamp_ms < min_timestamp_ms:
                    offset = part.end_offset
            if offset == before:
                entry = await self.find(offset)
                offset = entry.end_offset
                if entry.max_timestamp_ms >= min_timestamp_ms:
                    yield entry

    async def max_timestamp_ms(self) -> int:
        """No remote record has a later timestamp."""
        parts = (await self._loaded()).parts
        return max((part.max_timestamp_ms for part in parts), default=NO_TIMESTAMP)

    async def end_offset(self) -> int:
        """The end (exclusive) of what is uploaded; -1 if nothing is."""
        entries = (await self._loaded()).entries
        count = shared_count(entries, self.local)
        return entries[count - 1].end_offset if count else -1

    def check_written_by(self, head: Head, leader_epoch: int) -> None:
        """Raise ObjectStoreError unless this leader, or a later one, has fitted the head to its log."""
        assert self._remote.owner is not None
        if head.writer < (self._remote.owner.generation, leader_epoch):
            raise ObjectStoreError(
                f"the leader has not written {self._remote.store.name}/{self.head_path}",
                hint="check that all brokers have the same --remote-storage, and can reach it",
            )


def _crc_at(log: PartitionLog, offset: int) -> int | None:
    if offset < log.local_start_offset:
        return None
    log.check_open()
    try:
        found = find_batch(log.segments[log.segments.floor_index(offset)], offset)
    except DISK_ERRORS as error:
        raise log.errors.translate("read", error) from error
    if found is None or found.header.base_offset > offset or not is_as_written(found.header):
        return None
    return found.header.crc
