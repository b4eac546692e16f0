"""Reads an app's dead letters from a cluster, and appends requests to its replay log.

A *dead letter* is a failed record that is kept in a topic. A *replay* gives it to its step again.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Final, Literal

from msgspec import UNSET

from flowlog.client.bounded import BoundedReader, stable_ranges
from flowlog.client.errors import topic_not_found
from flowlog.client.offsets import (
    OffsetRange,
    Partition,
)
from flowlog.client.records import ReceivedRecord
from flowlog.streams.control.logs.app_logs import LetterLog
from flowlog.streams.errors import StateError
from flowlog.streams.operators.event_sourcing.command_records import VERSION
from flowlog.streams.ports import Admin
from flowlog.streams.stored.dead_letters import (
    Entry,
    Letter,
    LetterMessage,
    State,
    StepInput,
    letters_of,
)
from flowlog.streams.stored.erased_keys import ErasedKeys
from flowlog.streams.stored.erasures import Erasure
from flowlog.streams.topology.graph.connectors import sink_group
from flowlog.streams.topology.graph.names import dlq_topic, name_and_version
from flowlog.streams.topology.topology import Topology, all_steps

CHECK_S: Final = 0.2
ERASED: Final = "its key was erased"
READ_AGAIN: Final = "the app was reset, and reads the record again"


class AppLetters:
    """An app's dead letters, with the log of their replays.

    Its methods raise `ClientError` when the cluster refuses or is away.
    """

    def __init__(
        self, admin: Admin, app: str, topology: Topology | None, topics: Collection[str] = ()
    ) -> None:
        """`topics`: the dead-letter topics; by default the topology's, and `<app>-dlq`."""
        self.app = name_and_version(app).name
        known = {dlq_topic(app), *(topology.dead_letter_topics if topology else ())}
        self.topics = sorted(set(topics) or known.intersection(admin.partition_counts()))
        expected = (topology and topology.dead_letter_topics) or known
        admin.refuse_hidden(() if topics else set(expected).difference(self.topics))
        self._admin = admin
        if missing := set(topics) - admin.describe_topics(topics).keys():
            raise topic_not_found(min(missing), admin.partition_counts())
        self._log = LetterLog(admin, app, refuses_hidden=True)
        self._unread: dict[str, State] = {}
        """Its own requests, by letter, while an open transaction before them hides them."""
        self._unread_end = 0

    def read(self, *, waits: bool = False, offsets_max: int | None = None) -> list[Letter]:
        """All letters, oldest first.

        Args:
            waits: also those behind a transaction that is still open.
            offsets_max: read only so many offsets from the start of each partition.
        """
        self._read_log()
        parts = self._admin.partitions(self.topics)
        ranges = self._admin.offset_ranges(parts) if waits else stable_ranges(self._admin, parts)
        if offsets_max is not None:
            ranges = {
                part: OffsetRange(offsets.start, min(offsets.end, offsets.start + offsets_max))
                for part, offsets in ranges.items()
            }
        trimmed: list[Partition] = []
        reader = BoundedReader(self._admin, ranges, on_deleted=lambda part, _: trimmed.append(part))
        letters = letters_of(self.app, map(ReceivedRecord.of, reader), self._log.replays)
        # An erasure may have moved letters beyond these ranges.
        return self.read(waits=waits, offsets_max=offsets_max) if trimmed else letters

    def waiting(self) -> list[Letter]:
        """The letters whose replays waited at the last `read`, even if their topic has lost them."""
        return [letter for _, letter in self._log.replays.waiting.values()]

    def of_version(self, app: str, *, waits: bool = True) -> list[Letter]:
        """All letters that a version has written or taken over, with their inputs in that version.

        A sink's letters belong to no version.
        """
        letters = [self._log.replays.as_seen_by(app, letter) for letter in self.read(waits=waits)]
        return [
            letter
            for letter in letters
            if (letter.app or self.app) == app and not letter.sink_record
        ]

    def has_workers(self, app: str, letters: Iterable[Letter]) -> bool:
        """Whether a worker runs that would replay one of the letters. `app`: the application id."""
        sinks = {sink_group(self.app, letter.step) for letter in letters if letter.sink_record}
        return any(self._admin.members(group) for group in (app, *sorted(sinks)))

    def carry(self, inputs: Mapping[str, StepInput]) -> None:
        """Give letters, by their identities, their inputs in the next version or after a reset."""
        if inputs:
            self._log.append(
                *(Entry("refused", name, carried=step_input) for name, step_input in inputs.items())
            )

    def ask(
        self, letters: Sequence[Letter], state: Literal["waiting", "dropped"], note: str = ""
    ) -> None:
        """Ask the workers to replay the letters, or drop them."""
        if letters:
            part = self._log.part
            copies = state == "waiting"
            self._log.append(
                *(
                    Entry(state, letter.identity, letter.record if copies else None, note=note)
                    for letter in letters
                )
            )
            self._unread_end = self._admin.end_offsets([part])[part]
            self._unread |= {letter.identity: state for letter in letters}

    def replay(self, letters: Sequence[Letter], wait_s: float) -> list[Letter]:
        """Request a replay of each letter that allows one and has none waiting; return all `outcomes`."""
        self.ask(
            [letter for letter in letters if not letter.obstacle and letter.state != "waiting"],
            "waiting",
        )
        return self.outcomes(letters, wait_s)

    def outcomes(self, letters: Sequence[Letter], wait_s: float = 0.0) -> list[Letter]:
        """The letters as they are when none waits, or when `wait_s` have passed without news."""
        end_s = self._admin.clock.monotonic_s() + wait_s
        while True:
            if self._read_log():
                end_s = self._admin.clock.monotonic_s() + wait_s
            current = list(map(self._current, letters))
            if (
                all(letter.state != "waiting" for letter in current)
                or self._admin.clock.monotonic_s() >= end_s
            ):
                return current
            self._admin.clock.sleep(CHECK_S)

    def _current(self, letter: Letter) -> Letter:
        letter = self._log.replays.applied_to(letter)
        if letter.identity in self._unread and not letter.is_settled:
            return replace(letter, state=self._unread[letter.identity], note="")
        return letter

    def _read_log(self) -> bool:
        """Read the replay log, and return whether it has grown."""
        before = self._log.next_offset
        if self._log.read().next_offset >= self._unread_end:
            self._unread.clear()
        return self._log.next_offset != before


def open_letters(admin: Admin, app: str, topology: Topology | None) -> list[Letter]:
    """The letters that were neither replayed nor dropped."""
    return [letter for letter in AppLetters(admin, app, topology).read() if not letter.is_settled]


class ErasedLetters:
    """Tells which letters belong to erased keys."""

    def __init__(self, topology: Topology, erased: ErasedKeys) -> None:
        self._erased = erased
        self._app = name_and_version(topology.app).name
        self._steps = {
            (step.name, step.replay_role): step
            for step in all_steps(topology)
            if not step.written_topic
        }

    def erasure_of(self, letter: Letter) -> int:
        """The number of the last erasure of the letter's key, or 0."""
        if letter.sink_record and letter.value is None and not letter.field("omitted"):
            return 0  # The target still needs this delete.
        if name_and_version(letter.app or self._app).name != self._app:
            return 0
        step_input = letter.input
        message = letter.origin and LetterMessage(letter, letter.origin)
        key = letter.key if step_input is None or step_input.key is UNSET else step_input.key
        step = self._steps.get((letter.exact_step, step_input.role)) if step_input else None
        row_keys = step_input.row_keys if step_input else ()
        return self._erased.erasure_of_letter(step, key, message, row_keys)

    def is_old(self, letter: Letter) -> bool:
        """Whether its key was erased, and its record is not known to be newer than that."""
        number = self.erasure_of(letter)
        if not number or letter.note == ERASED or letter.origin is None:
            return number > 0
        return self._erased.erasure_epoch_of(LetterMessage(letter, letter.origin)) < number


def drop_erased_letters(admin: Admin, topology: Topology, request: Erasure, *, waits: bool) -> int:
    """Drop the open letters of an erased key; return how many. `waits`: see `AppLetters.read`."""
    erased = ErasedKeys(topology, {})
    erased.add(request)
    erasure_of = ErasedLetters(topology, erased).erasure_of
    store = AppLetters(admin, topology.app, topology)
    letters = {
        letter.identity: letter
        for letter in (*store.read(waits=waits), *store.waiting())
        if not letter.is_settled and erasure_of(letter)
    }
    store.ask(list(letters.values()), "dropped", ERASED)
    return len(letters)


def steps_owing_commands(letters: Iterable[Letter]) -> set[str]:
    """The steps whose letters may still lead to commands."""
    return {letter.step for letter in letters if letter.input and letter.input.may_owe_commands}


def refuse_unsent_commands(app: str, letters: Iterable[Letter], command: str) -> None:
    """Raises StateError, COMMANDS_UNSENT, if a reset or a rebuild may lose an open letter's commands.

    Keeping such a letter would not do: its replay would add the event to the state twice.
    """
    if steps := steps_owing_commands(letters):
        raise StateError(
            f"{', '.join(sorted(steps))} failed on events that may lead to commands or calls: after a"
            f" {command} these dead letters cannot be replayed, and old events send no commands and"
            " count as replayed",
            code="COMMANDS_UNSENT",
            hint="first have a worker replay the letters, or drop them to give up the commands",
            try_command=f"flowlog dlq list {name_and_version(app).name} --step {min(steps)}",
        )


def read_again(letters: Iterable[Letter], starts: Mapping[Partition, int]) -> list[Letter]:
    """The letters whose records come again when the app begins anew at these offsets.

    A letter that does not name an input record counts as one of them. So does the letter of a new
    event: it names the event's command, which may have expired, but all events are read again.
    """
    return [
        letter
        for letter in letters
        if not (letter.input and letter.input.outlives_reset)
        and (
            (origin := letter.origin) is None
            or origin[2] >= starts.get(Partition(*origin[:2]), 0)
            or (origin[0].endswith("-commands") and VERSION in dict(letter.headers))
        )
    ]
