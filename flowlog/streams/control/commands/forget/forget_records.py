"""Takes erased keys' values out of an app's dead letters, replays, late records and changelogs.

It goes by all erasures in the log, so it also finishes what an earlier command has left.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial
from typing import Final

import msgspec

from flowlog.client.errors import TIMED_OUT, ClientError, is_transient
from flowlog.client.offsets import Partition
from flowlog.client.records import ReceivedRecord
from flowlog.client.topics import ids_differ
from flowlog.streams.control.creating import RECHECK_AFTER_S, ids_of
from flowlog.streams.control.logs.app_logs import LetterLog
from flowlog.streams.control.logs.erasure_log import ErasureLog
from flowlog.streams.control.resources.letters import ErasedLetters
from flowlog.streams.ports import EXPIRED_WRITER, INTERRUPTED, Admin
from flowlog.streams.stored.dead_letters import Entry, Letter
from flowlog.streams.stored.erased_keys import ErasedKeys, key_in_topic
from flowlog.streams.stored.erasures import Erasure
from flowlog.streams.stored.positions import NOTHING_READ, decode_position
from flowlog.streams.topology.graph.connectors import is_connector_group
from flowlog.streams.topology.graph.names import (
    dlq_topic,
    failure_topic,
    name_and_version,
    replay_topic,
)
from flowlog.streams.topology.topology import Topology
from flowlog.streams.topology.upkeep.key_lineage import late_writers, topics_in_use

from .rewriting import Edit, begin_segments, partitions_to_rewrite, records_of, rewrite, writers_of

_ATTEMPTS: Final = 20


def rewritable_topics(admin: Admin, topology: Topology) -> dict[str, str]:
    """The existing topics of letters, replays and late records, each with why it must stay as it is, or "".

    The replay log comes first: only the letters tell which of its entries belong to a key.
    """
    app = topology.app
    internal = replay_topic(app), failure_topic(app)
    existing = admin.partition_counts()
    return {
        topic: _refusal(admin, topic)
        or ("" if topic in internal else _other_use(admin, topology, topic))
        for topic in (*internal, *_letter_topics(topology), *sorted(late_writers(topology)))
        if topic in existing
    }


def remove_erased_records(admin: Admin, topology: Topology) -> None:
    """Rewrite the topics until none has an erased key's values.

    It looks again after each rewrite, which may have copied a key that another command erases.
    """
    topics = [topic for topic, why in rewritable_topics(admin, topology).items() if not why]

    def is_clean() -> bool:
        edits = _Edits(admin, topology)
        work: dict[Partition, Edit] = {}
        for topic in topics:
            edit = edits.of(topic)
            work |= dict.fromkeys(sorted(partitions_to_rewrite(admin, topic, edit)), edit)
        begin_segments(admin, topology.app, work)
        for part, edit in work.items():
            rewrite(admin, topology.app, part, edit)
        return not work

    _repeat_until(admin, is_clean)


def make_compactable(admin: Admin, app: str, topics: list[str]) -> None:
    """Close the segments that have the deletes. Apache Kafka does that only for a new record."""

    def has_closed() -> bool:
        begin_segments(admin, app, admin.partitions(topics))
        return True

    if not admin.keeps_unread_records(app):
        _repeat_until(admin, has_closed)


def _repeat_until(admin: Admin, is_done: Callable[[], bool]) -> None:
    """Commands that run at the same time interrupt each other."""
    for attempt in range(1, _ATTEMPTS + 1):
        try:
            if is_done():
                return
        except ClientError as error:
            if error.code != INTERRUPTED:
                raise
            admin.clock.sleep(attempt * RECHECK_AFTER_S)
    raise ClientError(
        "the app's topics may still have the key's values, because other erasures keep rewriting them",
        code=TIMED_OUT,
        hint="forget the key again",
    )


def _letter_topics(topology: Topology) -> list[str]:
    return sorted({dlq_topic(topology.app), *topology.dead_letter_topics})


def _other_use(admin: Admin, topology: Topology, topic: str) -> str:
    """Why a topic is not the app's to rewrite. An app or a sink would count the copies again."""
    name = name_and_version(topology.app).name
    if topic in topics_in_use(topology):
        return "other steps or sinks of the app use it"
    if readers := sorted(_flowlog_readers(admin, topic)):
        return f"{', '.join(readers)} would read its other records twice"
    if topic.startswith((f"{name}-", f"{name}.")):
        return ""
    if topic in topology.dead_letter_topics:
        letters = (Letter("", record) for record in records_of(admin, admin.partitions([topic])))
        writers = {letter.app or (name if letter.step else "") for letter in letters}
    else:
        writers = writers_of(admin, name, topic) - {EXPIRED_WRITER}  # as the app's earlier workers
    is_own = all(writer and name_and_version(writer).name == name for writer in writers)
    return "" if is_own else "it may have the records of other programs"


def _flowlog_readers(admin: Admin, topic: str) -> Iterator[str]:
    """The groups of apps and sinks that have offsets in the topic."""
    parts = [(part.topic, part.number) for part in admin.partitions([topic])]
    for group in admin.group_names():
        if any(
            is_connector_group(group)
            or commit.metadata == NOTHING_READ
            or decode_position(commit.metadata)
            for commit in admin.commits(group, parts)
            if commit.offset >= 0
        ):
            yield group


def _refusal(admin: Admin, topic: str) -> str:
    """Why the cluster would not trim a topic. A trim up to offset 0 deletes nothing."""
    if "compact" in admin.topic_settings(topic).get("cleanup.policy", ""):
        return "it is compacted"
    try:
        admin.delete_records({Partition(topic, 0): 0})
    except ClientError as error:
        if is_transient(error):
            raise
        return f"it cannot be trimmed ({error.code}); flowlog acl grant-app allows that"
    return ""


class _Edits:
    """The edit for each topic, after the erasures and replays that the logs have now."""

    def __init__(self, admin: Admin, topology: Topology) -> None:
        self._admin = admin
        self._topology = topology
        self._erasures = ErasureLog(admin, topology.app, refuses_hidden=True).read()
        self._replays = LetterLog(admin, topology.app, refuses_hidden=True).read().replays
        erased = ErasedKeys(topology, {})
        for request in self._erasures.requests:
            erased.add(request)
        erased.cuts += self._erasures.cuts
        self._letters = ErasedLetters(topology, erased)

    def of(self, topic: str) -> Edit:
        app = self._topology.app
        if topic == replay_topic(app):
            return partial(_without_values, self._erased_identities())
        if topic == failure_topic(app):
            return lambda record: None if self._letters.is_old(Letter("", record)) else record
        if topic in _letter_topics(self._topology):
            return lambda record: None if self._must_go(Letter("", record)) else record
        return self._late_edit(topic)

    def _must_go(self, letter: Letter) -> bool:
        """An open letter stays: the command that erases its key drops it first."""
        letter = self._replays.applied_to(letter)
        return letter.is_settled and self._letters.is_old(letter)

    def _erased_identities(self) -> set[str]:
        """The letters that must go, and those of which only the replay log still has a copy."""
        admin = self._admin
        records = records_of(admin, admin.partitions(_letter_topics(self._topology)))
        letters = (Letter("", record) for record in records)
        goes = {letter.identity: self._must_go(letter) for letter in letters}
        for record in records_of(admin, admin.partitions([replay_topic(self._topology.app)])):
            if (entry := _entry_of(record)) and entry.record and entry.letter not in goes:
                letter = self._replays.applied_to(Letter("", entry.record))
                goes[entry.letter] = letter.state != "waiting" and self._letters.is_old(letter)
        return {identity for identity, is_erased in goes.items() if is_erased}

    def _late_edit(self, topic: str) -> Edit:
        writers = late_writers(self._topology)[topic]
        topic_id = ids_of(self._admin, [topic])[topic]
        cuts = {cut.number: cut.ends for cut in self._erasures.cuts}

        def ends_of(request: Erasure) -> tuple[int, ...]:
            known_id, ends = cuts.get(request.number, request.ends).get(topic, ("", ()))
            return () if ids_differ(known_id, topic_id) else ends

        ends = {
            key: dict(enumerate(offsets))
            for request in self._erasures.requests
            if (offsets := ends_of(request)) and (key := key_in_topic(writers, request))
        }
        key_end = -writers[0].window_bytes or None

        def edit(record: ReceivedRecord) -> ReceivedRecord | None:
            end = ends.get((record.key or b"")[:key_end], {}).get(record.partition, 0)
            return None if record.offset < end else record

        return edit


def _entry_of(record: ReceivedRecord) -> Entry | None:
    try:
        return msgspec.msgpack.decode(record.value or b"", type=Entry)
    except msgspec.DecodeError:
        return None


def _without_values(identities: set[str], record: ReceivedRecord) -> ReceivedRecord:
    """An erased letter's entry keeps only its state. The note of a refusal may quote the value."""
    entry = _entry_of(record)
    if entry is None or entry.letter not in identities:
        return record
    note = "" if entry.state == "refused" else entry.note
    bare = msgspec.structs.replace(entry, record=None, carried=None, note=note)
    return record if bare == entry else replace(record, value=msgspec.msgpack.encode(bare))
