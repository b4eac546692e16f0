"""A dead letter as it is stored, and the log of what was done with an app's letters.

Commands append requests to the log. A task appends the outcome of a replay in the transaction that
holds its effects. Everyone derives the same state from that order; see docs/decisions/0061-replays.md.

A *backfill* fills a new table or sink from data that the app has already processed. A *dead letter* is
a failed record that is kept in a topic. A *replay* gives it to its step again.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final, Literal

import msgspec

from flowlog.client.records import Headers, ReceivedRecord
from flowlog.errors import FlowlogError
from flowlog.streams.topology.graph.names import dlq_topic, name_and_version

from .moved_records import as_first_written

PREFIX: Final = "__streams.errors."
INPUT_HEADER: Final = PREFIX + "input"
BACKFILL_ROLE: Final = "backfill "
_POINTS_TO_ROW: Final = "the row was too large for the letter; a replay reads it from its origin"

State = Literal["open", "waiting", "refused", "replayed", "dropped"]


class SinkRecord(msgspec.Struct, frozen=True, array_like=True):
    """An identifier of the record that a sink could not write.

    It is complete together with the origin in the record's dead letter.

    generation: of the last resync that made the sink read the record, or 0.
    """

    topic_id: str
    generation: int
    checksum: int


class StepInput(msgspec.Struct, frozen=True, omit_defaults=True):
    """The part of a dead letter that says what the step had been given when it failed.

    A stored letter may lack it.

    app: the application id, with its version.
    topic, partition: an input of the step's task.
    role: tells a `by=` function or a filter from another step of the same name. With
        `only` it begins with `BACKFILL_ROLE`.
    only: the targets of the backfill in which the record failed. No other step lacks the record.
    key, value, headers: UNSET where they are those of the letter.
    obstacle: why the letter cannot be replayed; "" if it can.
    id: the `ctx.id` of the call, unless the source record alone determines it.
    outlives_reset: the step is a connector; or the record is from an event, and the step gets no
        replayed events.
    may_owe_commands: it gets replayed events, and this one may lead to commands, or to calls that
        `ctx.is_replaying` skips.
    era: the erasure epoch of a source record in a repartition topic; see `ErasedKeys`.
    counted: the stores that have the record already, through a rebuild.
    uncertain: those of them that may lack it after all: a rollback has brought them back with a gap.
    has_results: another version has written the record's results, so only stores lack it.
    filled: the targets of backfills from before a reset or a switch, which a replay leaves out.
    sink: the step is a sink, which replays the letter itself. The obstacle holds only for tasks.
    part: the step's own name, if the letter names the view or the join that it is a part of.
    row_keys: for an erasure; see `failed_rows.row_keys`.
    """

    app: str
    topic: str
    partition: int
    role: str = ""
    only: tuple[str, ...] = ()
    time_ms: int = -1
    key: bytes | msgspec.UnsetType | None = msgspec.UNSET
    value: bytes | msgspec.UnsetType | None = msgspec.UNSET
    headers: Headers | msgspec.UnsetType = msgspec.UNSET
    obstacle: str = ""
    id: str = ""
    outlives_reset: bool = False
    may_owe_commands: bool = False
    era: int = 0
    counted: tuple[str, ...] = ()
    has_results: bool = False
    filled: tuple[str, ...] = ()
    sink: SinkRecord | None = None
    uncertain: tuple[str, ...] = ()
    part: str = ""
    row_keys: tuple[tuple[str, bytes], ...] = ()


@dataclass(frozen=True, slots=True)
class Letter:
    """A dead letter: a record whose step failed, with the state of its replay.

    id: `PARTITION-OFFSET` in the dead-letter topic. `TOPIC-` comes first unless that is `<app>-dlq`.
    state: "open"; "waiting" for a worker; "refused" by one; "replayed"; or "dropped".
    note: why it cannot be replayed, or what happened to its replay.
    """

    id: str
    record: ReceivedRecord
    state: State = "open"
    note: str = ""

    @property
    def step(self) -> str:
        """The name of the step that failed."""
        return self.field("step")

    @property
    def exact_step(self) -> str:
        """`step`, or the part of it that failed, if it is a view or a join."""
        step_input = self.input
        return (step_input and step_input.part) or self.step

    @property
    def error(self) -> str:
        """The exception's type and message."""
        return ": ".join(filter(None, (self.field("exception"), self.field("message"))))

    @property
    def key(self) -> bytes | None:
        """The key of the source record."""
        return self.record.key

    @property
    def value(self) -> bytes | None:
        """The value of the source record."""
        return self.record.value

    @property
    def headers(self) -> Headers:
        """The headers of the source record."""
        return tuple(header for header in self.record.headers if not header[0].startswith(PREFIX))

    @property
    def origin(self) -> tuple[str, int, int] | None:
        """The source record's topic, partition and offset; None if there is no such record."""
        try:
            return self.field("topic"), int(self.field("partition")), int(self.field("offset"))
        except ValueError:
            return None

    @property
    def input(self) -> StepInput | None:
        """What the step had been given, if the letter says so."""
        with suppress(msgspec.DecodeError):
            return msgspec.json.decode(self.field("input"), type=StepInput)
        return None

    def with_fields(self, **fields: str | StepInput) -> Letter:
        """A copy with these headers; see `field`."""
        new_headers = {
            PREFIX + name: value.encode() if isinstance(value, str) else msgspec.json.encode(value)
            for name, value in fields.items()
        }
        headers = (
            *(header for header in self.record.headers if header[0] not in new_headers),
            *new_headers.items(),
        )
        return replace(self, record=replace(self.record, headers=headers))

    @property
    def app(self) -> str:
        """The application id of the version that wrote it; "" if the letter does not say."""
        step_input = self.input
        return "" if step_input is None else step_input.app

    @property
    def step_value(self) -> bytes | None:
        """The value that the step got, if earlier steps had made it from the source record."""
        step_input = self.input
        return None if step_input is None or step_input.value is msgspec.UNSET else step_input.value

    @property
    def obstacle(self) -> str:
        """Why no worker can ever replay it; "" if one may."""
        step_input = self.input
        return "" if step_input is None or step_input.sink else step_input.obstacle

    @property
    def sink_record(self) -> SinkRecord | None:
        """The record that a sink could not write; None unless a sink can replay this letter."""
        step_input = self.input
        return None if step_input is None else step_input.sink

    @property
    def is_settled(self) -> bool:
        """Whether it was replayed or dropped."""
        return self.state in ("replayed", "dropped")

    @property
    def identity(self) -> str:
        """Its name in the log. The time tells it from a letter of a topic that was deleted."""
        if held := self.field("held"):  # Several processes may write it after a switch.
            return f"{self.field('switch')}-{held}"
        if row := self.sink_record:  # A sink has no transaction, and may write its letter twice.
            place = f"{self.field('partition')}-{self.field('offset')}"
            return f"{self.step}-{row.topic_id}-{place}-{row.generation}-{row.checksum}"
        record = self.record
        return f"{record.topic}-{record.partition}-{record.offset}@{record.timestamp_ms}"

    def field(self, name: str) -> str:
        """The header `__streams.errors.NAME`; "" if it has none."""
        # A record that was copied from a letter has that one's headers first.
        return (dict(self.record.headers).get(PREFIX + name) or b"").decode(errors="replace")


@dataclass(frozen=True, slots=True)
class LetterMessage:
    """The source record of a letter, with the methods of a client's message."""

    letter: Letter
    origin: tuple[str, int, int]

    @property
    def erasure_epoch(self) -> int:
        """See `StepInput.era`."""
        step_input = self.letter.input
        return 0 if step_input is None else step_input.era

    def topic(self) -> str:
        topic, _, _ = self.origin
        return topic

    def partition(self) -> int:
        _, partition, _ = self.origin
        return partition

    def offset(self) -> int:
        _, _, offset = self.origin
        return offset

    def key(self) -> bytes | None:
        return self.letter.key

    def value(self) -> bytes | None:
        return self.letter.value

    def headers(self) -> list[tuple[str, bytes | None]] | None:
        return list(self.letter.headers) or None

    def timestamp(self) -> tuple[int, int]:
        """The timestamp's type and value. A letter without that field has the record's time as its own."""
        text = self.letter.field("timestamp")
        is_number = text.removeprefix("-").isdecimal()
        return 1, int(text) if is_number else self.letter.record.timestamp_ms


class Entry(msgspec.Struct, frozen=True, omit_defaults=True):
    """A record of the replay log: a request to replay or drop a letter, or its outcome.

    It is in MessagePack: as JSON a large letter would not fit.

    letter: the `Letter.identity`.
    record: of a request to replay: a copy of the letter, which retention may delete meanwhile. It is
        taken out when the letter's key is erased.
    request: of an outcome: the offset of its request.
    carried: the letter's input after a switch or a reset. Such an entry changes no state: it is a
        refusal of no request.
    is_lost: of a request: a sink's target was restored to a time before the letter's replay.
    """

    state: State
    letter: str
    record: ReceivedRecord | None = None
    request: int = -1
    note: str = ""
    carried: StepInput | None = None
    is_lost: bool = False


class ReplayLog:
    """The state of an app's letters, after the entries that it has taken."""

    def __init__(self) -> None:
        self.waiting: dict[str, tuple[int, Letter]] = {}
        """By identity: the offset of the request, and the letter."""
        self._entries: dict[str, dict[int, Entry]] = {}
        self._states: dict[str, tuple[State, str]] = {}
        self._carried: dict[tuple[str, str], StepInput] = {}

    def take(self, offset: int, entry: Entry) -> None:
        """Apply an entry, at the offset at which it was first written.

        After a rewrite of the log, its copy may come a second time, or behind newer entries.
        """
        name = entry.letter
        entries = self._entries.setdefault(name, {})
        if offset in entries:
            return
        is_newest = offset > max(entries, default=-1)
        if entry.state in ("replayed", "dropped"):  # No earlier request needs its copy any more.
            entries |= {
                earlier: msgspec.structs.replace(request, record=None)
                for earlier, request in entries.items()
                if earlier < offset
            }
        entries[offset] = entry
        if is_newest:
            self._apply(offset, entry)
            return
        self._states.pop(name, None)
        self.waiting.pop(name, None)
        for each in sorted(entries):
            self._apply(each, entries[each])

    def _apply(self, offset: int, entry: Entry) -> None:
        """A request counts only if the letter is open or was refused."""
        name = entry.letter
        if entry.carried is not None:
            self._carried[name, entry.carried.app] = entry.carried
        before, _ = self._states.get(name, ("open", ""))
        if entry.state == "waiting":
            allowed = ("replayed",) if entry.is_lost else ("open", "refused")
            if before not in allowed:
                return
            if entry.record is not None:
                self.waiting[name] = offset, Letter(name, entry.record)
        elif entry.state == "refused":
            if name not in self.waiting or self.waiting[name][0] != entry.request:
                return
        elif before == "replayed":  # A drop comes too late for a replay that has begun.
            return
        if entry.state != "waiting":
            self.waiting.pop(name, None)
        self._states[name] = entry.state, entry.note

    def as_seen_by(self, app: str, letter: Letter) -> Letter:
        """The letter with the input that a switch has given it for this application id, if any."""
        carried = self._carried.get((letter.identity, app))
        return letter if carried is None else letter.with_fields(input=carried)

    def applied_to(self, letter: Letter) -> Letter:
        """The letter with its state."""
        state, note = self._states.get(letter.identity, ("open", ""))
        if state == "open":
            note = letter.obstacle or (letter.field("omitted") and _POINTS_TO_ROW)
        return replace(letter, state=state, note=note)


def letters_of(app: str, records: Iterable[ReceivedRecord], replays: ReplayLog) -> list[Letter]:
    """The letters among these records, oldest first, except those of other apps.

    `app`: the name without a version.
    """
    by_identity: dict[str, Letter] = {}
    for record in sorted(
        map(as_first_written, records),
        key=lambda record: (record.timestamp_ms, record.partition, record.offset),
    ):
        place = f"{record.partition}-{record.offset}"
        letter = Letter(
            place if record.topic == dlq_topic(app) else f"{record.topic}-{place}", record
        )
        if name_and_version(letter.app or app).name == app:
            by_identity.setdefault(letter.identity, replays.applied_to(letter))
    return list(by_identity.values())


def select(
    letters: Collection[Letter], ids: Collection[str] = (), steps: Collection[str] = ()
) -> list[Letter]:
    """The letters that have one of these ids and one of these steps; no ids or no steps means any.

    Raises:
        FlowlogError: LETTER_NOT_FOUND: no letter has one of the ids, or of the steps.
    """
    known_steps = {letter.step for letter in letters}
    if missing := sorted(set(ids) - {letter.id for letter in letters}):
        raise FlowlogError(
            f"no dead letter has the id {', '.join(missing)}",
            code="LETTER_NOT_FOUND",
            hint="`flowlog dlq list APP --all` shows the ids",
        )
    if known_steps and (missing := sorted(set(steps) - known_steps)):
        raise FlowlogError(
            f"no dead letter is of the step {', '.join(missing)}",
            code="LETTER_NOT_FOUND",
            hint=f"steps with letters: {', '.join(sorted(known_steps))}",
        )
    wanted = set(ids)
    return [
        letter
        for letter in letters
        if (not ids or letter.id in wanted) and (not steps or letter.step in steps)
    ]
