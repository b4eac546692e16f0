"""Reports a rebuild's progress, and which table rows differ between the two versions.

It only reads, for commands and the console. It compares a *held* version: one that is built but not
live. The *cut* is the changelog offsets at which both versions had read the same input.

A *rebuild* computes the state of an app's next version beside the *live* one, which it then replaces. A
*pane* is a key's partial aggregate for a slice of time that overlapping windows share.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, suppress
from dataclasses import dataclass
from typing import Final, Literal

from flowlog.base.logs import shortened
from flowlog.base.text_values import format_time
from flowlog.client.bounded import stable_ranges
from flowlog.client.offsets import OffsetRange, Partition
from flowlog.streams.control.logs.app_logs import VersionLog
from flowlog.streams.control.resources.changelog_pair import ChangelogPair
from flowlog.streams.control.resources.changelog_reading import (
    changelog_messages,
    logged_rows,
    row_messages,
)
from flowlog.streams.errors import StateError
from flowlog.streams.ports import Admin
from flowlog.streams.records import Windowed
from flowlog.streams.stored.changelog import INPUTS_KEY
from flowlog.streams.stored.versions import FailedStep, HeldCut, Step, Versions
from flowlog.streams.topology.graph.names import application_id, changelog_topic
from flowlog.streams.topology.graph.nodes import StoreNode
from flowlog.streams.topology.topology import Topology
from flowlog.streams.windows.key_times import row_in_changelog
from flowlog.streams.windows.keys import UNREADABLE, changelog_key_of_store, store_key_of_changelog
from flowlog.streams.windows.panes import CURSOR_KEY
from flowlog.streams.windows.session_log import SessionRecords

SAMPLES: Final = 3
_SAMPLE_CHARACTERS: Final = 500

RowChange = Literal["added", "changed", "removed"]


@dataclass(frozen=True, slots=True)
class BuildProgress:
    """A report of how far the build of the next version has come.

    `records_left`: offsets that the live version has passed and the next one has not.
    """

    versions: Versions
    step: Step | Literal["held"]
    records_left: int
    has_workers: bool


@dataclass(frozen=True, slots=True)
class DiffSample:
    """One row that differs between the versions, as text."""

    change: RowChange
    key: str
    old: str | None
    new: str | None


@dataclass(frozen=True, slots=True)
class TableDiff:
    """The counts and samples of one table's rows that differ between the versions.

    `not_compared`: rows that were written after the compared moment, and whose history is compacted.

    The panes that differ count there too, in place of their open windows.
    """

    table: str
    added: int
    changed: int
    removed: int
    not_compared: int
    samples: tuple[DiffSample, ...]


@dataclass(frozen=True, slots=True)
class VersionDiff:
    """A comparison of the recomputed tables of two versions.

    It is as of `at_ms`, when both had read exactly the same input.
    """

    live: int
    next: int
    at_ms: int
    tables: tuple[TableDiff, ...]
    failures: tuple[FailedStep, ...]
    pending: tuple[str, ...]


def build_progress(admin: Admin, app: str) -> BuildProgress:
    """Fetch the progress of a rebuild.

    `app`: the name without a version. The step is "" if no version is being built.
    """
    versions = VersionLog(admin, app).refresh()
    if not versions.next:
        return BuildProgress(versions, "", 0, has_workers=False)
    new = application_id(app, versions.next)
    read = {(commit.topic, commit.partition): commit.offset for commit in admin.commits(new)}
    left = sum(
        max(0, commit.offset - read.get((commit.topic, commit.partition), 0))
        for commit in admin.commits(application_id(app, versions.live))
        if commit.topic in versions.followed
    )
    return BuildProgress(
        versions, "held" if versions.is_held else versions.step, left, bool(admin.members(new))
    )


def diff_versions(
    admin: Admin,
    app: str,
    topology: Topology | None = None,
    samples: int = SAMPLES,
    on_record: Callable[[], None] = lambda: None,
) -> VersionDiff:
    """Compare a held version with the live one. Without its code, rows are shown as they are stored.

    `on_record` may raise, to end a long comparison.

    Raises:
        StateError: VERSION_NOT_HELD.
    """
    versions = VersionLog(admin, app, refuses_hidden=True).refresh()
    if (cut := versions.cut) is None:
        raise StateError(
            f"no version of {app} is held",
            code="VERSION_NOT_HELD",
            try_command="flowlog app rebuild APP --hold",
        )
    nodes = {node.name: node for _, node in topology.tables()} if topology else {}
    tables = []
    for name in cut.tables:
        old, new = (
            changelog_topic(application_id(app, version), name)
            for version in (versions.live, versions.next)
        )
        with closing(ChangelogPair(admin, old, new)) as pair:
            pair.read({**_ends(cut, old), **_ends(cut, new)}, on_record)
            unknown = sum(
                pair.forget_unread(_overwritten(admin, cut, topic), topic) for topic in (old, new)
            )
            tables.append(_compare(name, pair, nodes.get(name), unknown, samples))
    return VersionDiff(
        versions.live, versions.next, cut.at_ms, tuple(tables), cut.failures, cut.pending
    )


def _ends(cut: HeldCut, topic: str) -> Mapping[Partition, int]:
    return {Partition(topic, number): end for number, end in enumerate(cut.ends.get(topic, ()))}


def _overwritten(admin: Admin, cut: HeldCut, topic: str) -> Iterator[bytes | None]:
    """The keys that compaction may have removed before the cut, because they came again after it.

    Each commit writes `INPUTS_KEY`. While one is left before the cut, compaction has not passed it.
    """
    for part, end in _ends(cut, topic).items():
        before = changelog_messages(admin, {part: OffsetRange(0, end)})
        if end and all(message.key() != INPUTS_KEY for message in before):
            later = {part: OffsetRange(end, stable_ranges(admin, [part])[part].end)}
            yield from (
                key for key, _, _ in logged_rows(row_messages(admin, later), SessionRecords())
            )


def _compare(
    name: str, pair: ChangelogPair, node: StoreNode | None, unknown: int, most: int
) -> TableDiff:
    counts = Counter[RowChange]()
    samples = list[DiffSample]()
    prefix = node.stored_key(b"") if node else b""
    cursor_key = changelog_key_of_store(CURSOR_KEY)
    cursor = min((value[len(UNREADABLE) :] for value in pair.values_of(cursor_key)), default=None)
    for row in pair.differences():
        if cursor and row.key != INPUTS_KEY and store_key_of_changelog(row.key) >= cursor:
            unknown += row.key != cursor_key and row.old != row.new
            continue
        if row_in_changelog(row.key):
            continue
        old = _result(node, row.old)
        new = _result(node, row.new)
        if old == new or row.key == INPUTS_KEY or not row.key.startswith(prefix):
            continue
        change: RowChange = "added" if old is None else "removed" if new is None else "changed"
        counts[change] += 1
        if counts[change] <= most:
            key = _key_text(node, row.key.removeprefix(prefix))
            samples.append(DiffSample(change, key, _text(old), _text(new)))
    return TableDiff(
        name, counts["added"], counts["changed"], counts["removed"], unknown, tuple(samples)
    )


def _result(node: StoreNode | None, state: bytes | None) -> bytes | None:
    if node is not None and state is not None:
        with suppress(Exception):  # The live version may store another type.
            return node.result_of(state)
    return state


def _key_text(node: StoreNode | None, key: bytes) -> str:
    if node is not None and node.window is not None and node.key_serde is not None:
        with suppress(Exception):  # The live version may have other keys.
            if isinstance(decoded := node.key_serde.decode(key), Windowed):
                return f"{decoded.key} from {format_time(decoded.start)}"
    return _text(key) or ""


def _text(data: bytes | None) -> str | None:
    if data is None:
        return None
    return shortened(data.decode(errors="backslashreplace"), _SAMPLE_CHARACTERS)
