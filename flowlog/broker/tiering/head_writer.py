"""Tiered storage: a leader's changes to the head, and the deletion of objects that it does not name.

The *head* is the object in the store that lists a partition's remote segments.

A writer claims the head before it uploads, and again after a write whose outcome it does not know. A
*claim* writes the leader's epoch into the head, so every earlier compare-and-swap that is still on its
way fails.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Sequence
from typing import Any, Final
from uuid import uuid4

from kio.schema.errors import ErrorCode
from msgspec.structs import replace

from flowlog.base.object_store import ObjectStoreError
from flowlog.broker.replication.partition import Partition
from flowlog.broker.storage.producer_snapshots import ensure_snapshot
from flowlog.errors import KafkaError

from . import decisions
from .catalogue import Catalogue
from .head import ASIDE, PAGE, Entry, Head, Page
from .remote import Remote, SweepTimer
from .segment_objects import DATA, INDEX, DamagedObjectError, seal

PAGE_ENTRIES: Final = 128

logger = logging.getLogger(__name__)


class HeadWriter:
    """A writer that changes a partition's head on behalf of its leader, for one leader epoch.

    Only one call may run at a time. The methods raise ObjectStoreError or KafkaError.
    """

    def __init__(self, partition: Partition, catalogue: Catalogue, remote: Remote) -> None:
        self.head = Head()
        self.is_claimed = False
        """Whether `head` is this writer's last write, and fits the log."""
        self.damage: DamagedObjectError | None = None
        """What the last sweep has missed."""
        self.sweeps = SweepTimer(remote.interval_s)
        self._partition = partition
        self._leader_epoch = partition.leader_epoch
        self._catalogue = catalogue
        self._remote = remote
        self._version: str | None = None

    def check_leading(self) -> None:
        """Raise KafkaError unless this broker still leads in the writer's epoch.

        A log may be truncated as soon as its broker stops leading.
        """
        partition = self._partition
        partition.log.check_open()
        if not partition.is_led_here or partition.leader_epoch != self._leader_epoch:
            raise KafkaError(ErrorCode.not_leader_or_follower)

    def check_complete(self) -> None:
        """Raise if offsets are in neither tier. Their objects may exist, so nothing is swept."""
        if gap := decisions.missing(self.head, self._catalogue.local):
            problem = "is missing, with" if self._version is None else "does not list"
            error = DamagedObjectError(
                self._remote.store,
                self._catalogue.head_path,
                f"{problem} offsets {gap[0]} to {gap[-1]}",
            )
            log = self._partition.log
            error.hint += (
                ", or give up the records up to there with"
                f" `flowlog topics trim {log.topic} -p {log.partition} --before {gap.stop}`"
            )
            self.is_claimed = False
            raise error

    def new_stem(self, start_offset: int, end_offset: int) -> str:
        name = f"{start_offset:020d}-{end_offset}-{self._leader_epoch}-{uuid4().hex[-16:]}"
        return f"{self._catalogue.folder}/{name}"

    async def claim(self) -> None:
        """Fence earlier leaders, and fit the head to this log."""
        writer = (await self._remote.check_writable()).generation, self._leader_epoch
        head, self._version = await self._catalogue.read_head()
        self.check_leading()
        if head.writer > writer:
            raise ObjectStoreError(
                f"{self._remote.store.name}/{self._catalogue.head_path} was written in leader epoch"
                f" {head.writer[1]}, but this broker leads in epoch {self._leader_epoch}",
                hint="if this lasts, the metadata went back: each change of leader raises the epoch",
            )
        self.head = replace(head, writer=writer)
        local = self._catalogue.local
        diverges = head.entries and not local.continues(head.entries[-1])
        falls_short = max(head.end_offset, local.start_offset) < local.local_start_offset
        if self._partition.log.config.drops_remote_part:
            await self.clear()
        elif diverges or falls_short:
            await self._reconcile()
        else:
            await self._write()

    async def _reconcile(self) -> None:
        head = self.head
        log = self._partition.log
        entries = [*await self._read_all(head.pages), *head.entries]
        aside = await self._read_all(head.aside)
        self.check_leading()
        fitted = decisions.reconcile(
            entries,
            aside,
            self._catalogue.local,
            deleted_below=head.deleted_below,
            producers=ensure_snapshot(log.snapshots, log.segments, log.segments[0].base_offset),
        )
        self.head = replace(head, pages=(), entries=tuple(fitted.entries))
        self.check_complete()
        pages = [await self._write_page(fitted.aside, ASIDE)] if fitted.aside else []
        await self._write(aside=tuple(pages))
        if added := set(fitted.aside) - set(aside):
            logger.error(
                "tiering.aside: the log of %s does not continue its remote offsets %d to %d, which"
                " were acknowledged. Their %d segment(s), from %s on, are kept but not served."
                " To discard them, delete %s",
                log.name,
                min(entry.start_offset for entry in added),
                max(entry.end_offset for entry in added) - 1,
                len(added),
                min(entry.stem for entry in added) + DATA,
                f"{self._remote.store.name}/{pages[0].path}",
            )

    async def append(self, entry: Entry) -> None:
        head = self.head
        assert head.end_offset in (-1, entry.start_offset), (head.end_offset, entry)
        deleted_below = max(head.deleted_below, 0 if head.entries else entry.start_offset)
        await self._write(entries=(*head.entries, entry), deleted_below=deleted_below)

    async def trim(self, log_start_offset: int) -> bool:
        """Delete up to a page of entries below the log start; return whether there were any."""
        head = self.head
        try:
            oldest = await self._catalogue.entries_around(head, 0)
        except DamagedObjectError:
            if head.pages[0].end_offset > log_start_offset:
                raise
            oldest = ()  # Its records were given up. A sweep finds their objects.
        gone = [entry for entry in oldest if entry.end_offset <= log_start_offset]
        if not head.entries or (oldest and not gone):
            return False
        await self._remote.check_owner()
        await self._remote.directories.keep_log_start(self._partition.log)
        rest = oldest[len(gone) :]
        deleted_below = max(head.deleted_below, log_start_offset)
        if head.pages:
            first = (await self._write_page(rest, PAGE),) if rest else ()
            await self._write(pages=first + head.pages[1:], deleted_below=deleted_below)
        else:
            await self._write(entries=rest, deleted_below=deleted_below)
        may_be_shared = head.aside or any(entry.is_part for entry in gone)
        if may_be_shared or self.damage or not oldest:
            self.sweeps.restart()
        else:
            await self._remote.delete(_objects_of(gone) | {page.path for page in head.pages[:1]})
        return True

    async def clear(self) -> None:
        """Drop all entries. The head stays: a deletion that arrives late could hit its successor."""
        ends = (page.end_offset for page in self.head.aside)
        deleted_below = max(self.head.deleted_below, self.head.end_offset, *ends)
        await self._write(pages=(), entries=(), aside=(), deleted_below=deleted_below)
        self.sweeps.restart()

    async def sweep(self) -> None:
        """Delete what failed, fenced and interrupted work has left, and notice lost objects."""
        self.sweeps.note_sweep()
        head = self.head
        listed = await self._remote.paths_in(self._catalogue.folder)
        named = _objects_of(head.entries) | {self._catalogue.head_path}
        unused = listed - named
        lost = named - listed
        for page in (*head.pages, *head.aside):
            named = _objects_of(await self._catalogue.read_page(page))
            unused -= named | {page.path}
            lost |= named - listed
        self.damage = None
        if lost:
            await self._remote.check_owner()  # A folder that is not mounted looks empty.
            self.sweeps.restart()  # The report must end soon after a repair.
            self.damage = DamagedObjectError(self._remote.store, min(lost), "is missing")
        aside = tuple(page for page in head.aside if page.path in listed)
        if unused or aside != head.aside:
            await self._remote.check_owner()
            # If this succeeds, no later leader had begun to upload when the objects were listed.
            await self._write(aside=aside)
            await self._remote.delete(unused)

    async def _write(self, **changes: Any) -> None:
        head = replace(self.head, nonce=uuid4().hex, **changes)
        while len(head.entries) > PAGE_ENTRIES:
            page = await self._write_page(head.entries[:PAGE_ENTRIES], PAGE)
            head = replace(head, pages=(*head.pages, page), entries=head.entries[PAGE_ENTRIES:])
        self.check_leading()
        self.is_claimed = False
        store = self._remote.store
        path = self._catalogue.head_path
        version = await self._remote.call(store.replace, path, seal(head), self._version)
        if version is None:
            raise ObjectStoreError(f"{store.name}/{path} was changed by another write")
        self.head = self._catalogue.head = head
        self._version = version
        self.is_claimed = True

    async def _write_page(self, entries: Sequence[Entry], ending: str) -> Page:
        path = self.new_stem(entries[0].start_offset, entries[-1].end_offset) + ending
        await self._remote.call(self._remote.store.create, path, seal(entries))
        page = Page.of(path, entries)
        if not await self._catalogue.read_page(page):  # That also verifies it.
            raise DamagedObjectError(self._remote.store, path, "is missing")
        return page

    async def _read_all(self, pages: Iterable[Page]) -> list[Entry]:
        return [entry for page in pages for entry in await self._catalogue.read_page(page)]


def _objects_of(entries: Iterable[Entry]) -> set[str]:
    return {entry.stem + ending for entry in entries for ending in (DATA, INDEX)}
