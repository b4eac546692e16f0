"""Takes one backup of a running cluster: copies every log up to a cut, then writes the manifest.

Whatever disturbs a copy, be it a new leader, retention or a deleted topic, has one remedy: a new
cut. What was copied is reused for it as an earlier backup is, so each attempt is shorter.

A backup's *cut* is where every log of the cluster ended at one instant.
"""

from __future__ import annotations

import threading
import time
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import FIRST_EXCEPTION, ThreadPoolExecutor, wait
from contextlib import closing, suppress
from dataclasses import dataclass
from itertools import count
from typing import Final
from uuid import uuid4

from crc32c import crc32c

from flowlog.base.backoff import Backoff
from flowlog.broker.controller.image import MetadataImage, ResourceType
from flowlog.client.errors import ClientError, is_transient
from flowlog.client.settings import ClientSettings
from flowlog.client.wire_client import WireClient
from flowlog.errors import FlowlogError
from flowlog.streams.topology.graph.names import DEFINITION_SUFFIX, name_and_version
from flowlog.wire.unread import TRIMMED_SUFFIX

from .copying import BrokerLostError, Copying, LogCopier
from .cut import Cut, CutTaker, LogCut, image_of, uncleaned
from .errors import DamagedError, DisturbedError
from .manifest import DATA, File, Manifest, PartitionCopy, PartitionKey, encode, manifest_path
from .target import Progress, Target

STREAMS: Final = 4
ATTEMPTS: Final = 20
BACKOFF_S: Final = Backoff(0.05, 4.0)
RENEW_S: Final = 10.0


@dataclass(frozen=True, slots=True)
class Taken:
    """A finished backup, and for how long its last cut paused writes."""

    manifest: Manifest
    paused_s: float


def take_backup(
    settings: ClientSettings,
    target: Target,
    *,
    is_full: bool = False,
    progress: Progress | None = None,
    notice: Callable[[str], None] = lambda _: None,
) -> Taken:
    """Add a backup to the target. `is_full`: reuse no file. `notice` gets what a person should know.

    Raises:
        FlowlogError: no backup was added, and the earlier ones are as they were.
    """
    wire = WireClient(settings.pinned())
    with closing(wire), closing(CutTaker(wire)) as cuts, target.writing(cuts.discover()):
        return _Backup(wire, cuts, target, progress or Progress(), notice).take(is_full)


class _Backup:
    """One backup while it is taken. It keeps what was copied from one cut to the next."""

    def __init__(
        self,
        wire: WireClient,
        cuts: CutTaker,
        target: Target,
        progress: Progress,
        notice: Callable[[str], None],
    ) -> None:
        self._wire = wire
        self._cuts = cuts
        self._target = target
        self._progress = progress
        self._notice = notice
        self._counting = threading.Lock()
        self._copying = Copying(target.store, self._count, notice)
        self._copies: dict[PartitionKey, PartitionCopy] = {}
        """The best copy of each partition so far."""

    def take(self, is_full: bool) -> Taken:
        numbers = self._target.numbers()
        last = self._read_last(numbers[-1]) if numbers else None
        if last is not None and not is_full:
            self._reuse(last)
        try:
            cut = self._copy_some_cut(last)
            manifest = self._describe(cut, number=max(numbers, default=0) + 1)
        except BaseException:
            self._discard(self._copying.written)
            raise
        self._discard(self._copying.written - {file.name for file in manifest.files()})
        self._target.check_present(manifest)
        self._target.store.publish(manifest_path(manifest.number), encode(manifest))
        try:
            self._target.mark_newest(manifest.number)
        except FlowlogError as error:
            self._notice(
                f"backup {manifest.number} is whole, but may not be marked as the newest: {error}"
            )
        for change in changes(last, manifest, image_of(cut.described.metadata)) if last else ():
            self._notice(change)
        return Taken(manifest, cut.paused_s)

    def _read_last(self, number: int) -> Manifest | None:
        try:
            return self._target.manifest(number)
        except DamagedError as error:
            self._notice(f"{error}, so everything is copied anew")
            return None

    def _reuse(self, last: Manifest) -> None:
        sizes = self._target.store.sizes(DATA)
        for copy in last.partitions:
            if all(sizes.get(piece.name) == piece.size_bytes for piece in copy.pieces):
                self._copies[copy.key] = copy
            else:
                self._notice(f"backup {last.number} has lost data of {copy.name}; copying it anew")

    def _copy_some_cut(self, last: Manifest | None) -> Cut:
        for attempt in count(1):
            try:
                cut = self._cuts.take_cut()
                if last is not None:
                    self._target.check_continued(last, cut.described.metadata, "this cluster")
                self._copy(cut)
            except (DisturbedError, ClientError) as error:
                if isinstance(error, ClientError) and not is_transient(error):
                    raise
                self._cuts.hold_cleaners(False)
                if attempt == ATTEMPTS:
                    raise FlowlogError(
                        f"no backup was made in {ATTEMPTS} attempts: {error}",
                        code="BACKUP_FAILED",
                        try_command="flowlog cluster health",
                    ) from error
                self._notice(f"trying again: {error}")
                time.sleep(BACKOFF_S.pause(attempt))
            else:
                return cut
        raise AssertionError("unreachable")

    def _copy(self, cut: Cut) -> None:
        """Copy all logs up to the cut.

        Compacted logs go first, so that the cleaners wait only for them.
        """
        self._progress.total_bytes = self._progress.done_bytes + sum(map(self._estimate, cut.logs))
        compacted = [log for log in cut.logs if log.state.is_compacted]
        troubles = self._copy_logs(compacted, cut, holds_cleaners=True)
        self._cuts.hold_cleaners(False)
        others = [log for log in cut.logs if not log.state.is_compacted]
        troubles += self._copy_logs(others, cut, holds_cleaners=False)
        if troubles:
            raise DisturbedError(troubles[0])

    def _copy_logs(self, logs: Sequence[LogCut], cut: Cut, *, holds_cleaners: bool) -> list[str]:
        """Copy them, and keep the copies that are right; return why the others are not."""
        outcomes = self._run_copiers(logs, holds_cleaners=holds_cleaners)
        now = self._cuts.states()
        unchanged = uncleaned(logs, cut, now)
        troubles = []
        for copier, trouble in outcomes:
            log = copier.log
            if log.node_id not in now or now[log.node_id].run_id != cut.answers[log.node_id].run_id:
                trouble = trouble or f"broker {log.node_id} has stopped or restarted"
            elif copier.has_gaps and log.key not in unchanged:
                trouble = trouble or f"{log.name} was compacted or moved while it was copied"
            if not trouble or (copier.copy.pieces and not copier.has_gaps):
                self._copies[log.key] = copier.copy
            troubles += [trouble] if trouble else []
        return troubles

    def _run_copiers(
        self, logs: Iterable[LogCut], *, holds_cleaners: bool
    ) -> list[tuple[LogCopier, str]]:
        """Each log's copier, with what disturbed it."""
        queue = deque(sorted(logs, key=self._estimate))
        outcomes: list[tuple[LogCopier, str]] = []
        lost: dict[int, str] = {}

        def work() -> None:
            while (log := _take_last(queue)) is not None:
                copier = LogCopier(log, self._copies.get(log.key), self._wire, self._copying)
                try:
                    if not (trouble := lost.get(log.node_id, "")):
                        copier.run()
                except DisturbedError as error:
                    trouble = str(error)
                    if isinstance(error, BrokerLostError):
                        lost[log.node_id] = trouble
                outcomes.append((copier, trouble))

        with ThreadPoolExecutor(STREAMS, "flowlog-backup") as threads:
            try:
                running = {threads.submit(work) for _ in range(STREAMS)}
                while running:
                    done, running = wait(running, RENEW_S, FIRST_EXCEPTION)
                    for future in done:
                        future.result()
                    if running:
                        self._cuts.hold_cleaners(holds_cleaners)
            except BaseException:
                self._copying.stopped.set()
                raise
        return outcomes

    def _estimate(self, log: LogCut) -> int:
        """About how many bytes have to be copied."""
        state = log.state
        before = self._copies.get(log.key)
        offset = max(state.start_offset, before.end_offset if before else 0)
        offset_count = max(state.end_offset - state.start_offset, 1)
        return state.size_bytes * max(state.end_offset - offset, 0) // offset_count

    def _count(self, size_bytes: int) -> None:
        with self._counting:
            self._progress.done_bytes += size_bytes

    def _describe(self, cut: Cut, *, number: int) -> Manifest:
        """Store the metadata, and list all files."""
        encoded = cut.described.metadata
        written = self._copying.written
        metadata = File(f"{uuid4().hex}.checkpoint", len(encoded), crc32c(encoded))
        written.add(metadata.name)
        upload = self._target.store.upload(metadata.path)
        try:
            upload.write(encoded)
            upload.finish()
        except BaseException:
            upload.abandon()
            raise
        copies = tuple(self._copies[log.key] for log in cut.logs)
        new = (piece for copy in copies for piece in copy.pieces if piece.name in written)
        return Manifest(
            number=number,
            cluster_id=cut.described.cluster_id,
            time_ms=cut.time_ms,
            copied_bytes=len(encoded) + sum(piece.size_bytes for piece in new),
            broker_settings=cut.described.settings,
            metadata=metadata,
            partitions=copies,
        )

    def _discard(self, names: Iterable[str]) -> None:
        with suppress(FlowlogError):  # A prune removes what is left.
            for name in names:
                self._target.store.delete(f"{DATA}/{name}")


def _take_last(queue: deque[LogCut]) -> LogCut | None:
    try:
        return queue.pop()
    except IndexError:
        return None


def changes(last: Manifest, new: Manifest, image: MetadataImage) -> list[str]:
    """What has happened to the topics between two backups, for people."""
    ids = {copy.topic: copy.topic_id for copy in new.partitions}
    last_ids = {copy.topic: copy.topic_id for copy in last.partitions}
    found = [
        f"topic {topic} was {'made anew' if topic in ids else 'deleted'};"
        f" its old records are in backups up to {last.number}"
        for topic, topic_id in last_ids.items()
        if ids.get(topic) != topic_id
    ]
    before = {copy.key: copy for copy in last.partitions}
    for copy in new.partitions:
        old = before.get(copy.key)
        if old is None and last_ids.get(copy.topic) == copy.topic_id:
            found.append(f"partition {copy.name} was added")
        elif old and copy.start_offset > old.end_offset and not is_trimmed(copy.topic, image):
            found.append(
                f"offsets {old.end_offset} to {copy.start_offset - 1} of {copy.name} were deleted"
                " before a backup had them"
            )
    return found


def is_trimmed(topic: str, image: MetadataImage) -> bool:
    """Whether its records are deleted once they have served, as after a sink wrote them."""
    return topic.startswith("__") or topic.endswith(TRIMMED_SUFFIX) or _is_of_sink(topic, image)


def _is_of_sink(topic: str, image: MetadataImage) -> bool:
    """A sink's topic is named after an app that has run here, and retention deletes nothing in it."""
    settings = image.overrides(ResourceType.TOPIC, topic)
    has_retention = any(settings.get(key) != "-1" for key in ("retention.ms", "retention.bytes"))
    if has_retention or not topic.endswith("-sink"):
        return False
    logs = (known.name for known in image.topics.values() if known.name.endswith(DEFINITION_SUFFIX))
    apps = (name_and_version(log.removesuffix(DEFINITION_SUFFIX)).name for log in logs)
    return any(topic.removesuffix("-sink").startswith(f"{app}-") for app in apps)
