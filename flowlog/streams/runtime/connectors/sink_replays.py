"""Retries, on a user's request, the rows that a sink connector failed to write (dead letters).

Such a *replay* runs between the sink's batches; see docs/decisions, 0061. The *target* is the
external system that the sink writes to.

    1. The connector log reserves a new generation for some letters.
    2. One write stores their rows, and moves the target's position to that generation.
    3. The replay log gets the outcomes.

So after a kill, or a restore of the target, the target's generation tells whether it has the rows.

A target's *position* is an offset plus a *generation*, which grows with each repair or replay of the
sink. The *connector log* is the topic that records rare events of the app's sources and sinks.
"""

from __future__ import annotations

import logging
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from typing import Any, Final, NamedTuple

from flowlog.client.bounded import BoundedReader, skip_deleted
from flowlog.client.errors import NOT_ALLOWED, ClientError
from flowlog.client.offsets import OffsetRange, Partition
from flowlog.client.topics import ids_differ
from flowlog.streams.connectors.protocols import BadRowError, SinkRow
from flowlog.streams.control.logs.app_logs import LetterLog
from flowlog.streams.control.logs.connector_log import (
    ConnectorLog,
    ResultsRepeated,
    RowsInDoubt,
    SinkReplay,
)
from flowlog.streams.control.logs.erased_results import ErasedResults
from flowlog.streams.control.resources.letters import ERASED, AppLetters
from flowlog.streams.on_error import Dlq
from flowlog.streams.ports import Work
from flowlog.streams.stored.dead_letters import Entry, Letter, LetterMessage, SinkRecord, State
from flowlog.streams.stored.sink_positions import SinkCommit, checksum_of, position_of
from flowlog.streams.topology.graph.connectors import DeclaredSink

from .bad_rows import reason_of
from .sink_decoding import SinkRowDecoder
from .turn import Turn

log: Final = logging.getLogger("flowlog.streams.connectors")

BATCH_LETTERS: Final = 500
FETCHED_BYTES_MAX: Final = 32 << 20


class _Request(NamedTuple):
    """A request to replay one of the sink's dead letters.

    `number`: its offset in the replay log.
    """

    number: int
    letter: Letter
    record: SinkRecord
    message: Any


class SinkReplays:
    """The handler of requests to replay dead letters, during one run of a sink."""

    def __init__(
        self,
        sink: DeclaredSink,
        turn: Turn,
        topic_id: str,
        events: ConnectorLog,
        commits: Mapping[int, SinkCommit],
        write: Callable[[int, list[SinkRow], int], None],
    ) -> None:
        """`commits` follows the sink's progress. `write` takes a partition, rows and a generation."""
        self._sink = sink
        self._topic = sink.topic.name
        self._topic_id = topic_id
        self._turn = turn
        self._admin = turn.admin
        self._events = events
        self._commits = commits
        self._write = write
        self._log = LetterLog(turn.admin, sink.app)
        self._keeps_offsets = self._is_denied = False
        self._ahead = defaultdict[int, dict[int, SinkRecord]](dict)
        """By partition and offset, the records with open letters that the sink reads again."""
        self._unsent: dict[int, int] = {}
        """By partition, the offset of a record whose letter a paused worker may still send."""
        self._outcomes: list[Entry] = []
        self._idle_at = 0
        """Up to this offset, the replay log has no request for this run."""

    def close(self) -> None:
        self._log.close()

    def start(self, *, keeps_offsets: bool, is_group_new: bool) -> None:
        """Ask again for the replays that a restored target has lost, and find the letters ahead."""
        self._keeps_offsets = keeps_offsets
        commits = self._commits
        self._events.read()  # It must be as new as the target's positions.
        last = {
            name: reservation
            for reservation in self._reservations()
            for name in reservation.letters
        }
        reached = {number: self._written_generation(number) for number in commits}
        lost = {
            name
            for name, reservation in last.items()
            if reservation.generation > reached[reservation.partition]
        }
        announced = {
            number: commit.letters_end - 1
            for number, commit in commits.items()
            if commit.offset < commit.letters_end
        }
        if keeps_offsets and not self._sink.is_table:
            self._unsent = announced
            for number, generation in reached.items():
                self._check_generation(number, generation)
        if not (lost or announced or (is_group_new and isinstance(self._sink.on_error, Dlq))):
            return
        for letter in self._read_letters():
            if (request := self._request(-1, letter)) is None:
                continue
            if letter.state == "replayed" and letter.identity in lost:
                self._log.append(Entry("waiting", letter.identity, letter.record, is_lost=True))
            elif letter.is_settled:
                continue
            if not self._has_passed(request):
                self._ahead[request.message.partition()][request.message.offset()] = request.record

    def letters_end(self, partition: int) -> int:
        """See `SinkCommit.letters_end`. It includes the letters that `start` has found."""
        return max(
            self._commits[partition].letters_end, max(self._ahead[partition], default=-1) + 1
        )

    def note_written(self, partition: int, messages: Sequence[Any]) -> None:
        """Note that the target has taken the rows of these messages."""
        offset = self._unsent.get(partition)
        if offset is not None and offset <= messages[-1].offset():
            del self._unsent[partition]
            if any(message.offset() == offset for message in messages):
                self._note_doubt(partition, self._commits[partition].generation, offset, offset + 1)

    def _check_generation(self, partition: int, generation: int) -> None:
        """If the log lacks the target's generation, a restore of the cluster has lost replays."""
        moves = self._events.moves_of(self._sink.name, self._topic, self._topic_id)
        known = {move.generation for move in moves if partition in move.starts}
        known |= {
            reservation.generation
            for reservation in self._reservations()
            if reservation.partition == partition
        }
        known |= {doubt.generation for doubt in self._doubts(partition)}
        if generation and generation not in known:
            self._note_doubt(partition, generation, 0, self._commits[partition].offset)

    def _note_doubt(self, partition: int, generation: int, start: int, end: int) -> None:
        name = self._sink.name
        of_topic = (self._topic, self._topic_id)
        with self._unless_denied():
            self._events.append(RowsInDoubt(*of_topic, {}, name, generation, partition, start, end))

    def _doubts(self, partition: int) -> list[RowsInDoubt]:
        doubts = self._events.find(RowsInDoubt, self._topic, self._topic_id)
        return [
            doubt
            for doubt in doubts
            if (doubt.sink, doubt.partition) == (self._sink.name, partition)
        ]

    def _written_generation(self, partition: int) -> int:
        """The target's generation, not counting the resyncs that have left its rows as they were."""
        generation = self._commits[partition].generation
        for move in reversed(self._events.moves_of(self._sink.name, self._topic, self._topic_id)):
            if move.generation == generation:
                generation = move.kept.get(partition, generation)
        return generation

    def _read_letters(self) -> list[Letter]:
        policy = self._sink.on_error
        topics = [policy.topic] if isinstance(policy, Dlq) and policy.topic else []
        letters = []
        with self._unless_denied():
            letters = AppLetters(self._admin, self._sink.app, None, topics).read(waits=True)
        return letters

    @contextmanager
    def _unless_denied(self) -> Iterator[None]:
        """A worker whose ACLs only let it write letters goes on, and replays none."""
        try:
            yield
        except ClientError as error:
            if error.code != NOT_ALLOWED:
                raise
            log.warning("sink %s cannot replay dead letters: %s", self._sink.name, error)
            self._is_denied = True

    def record_of(self, message: Any) -> SinkRecord:
        """What the message's dead letter stores."""
        return SinkRecord(self._topic_id, self._last_resync(message), checksum_of(message))

    def without_letters(self, partition: int, messages: Sequence[Any]) -> Sequence[Any]:
        """Leave out the messages that have open letters. A replay would write them a second time."""
        if not (ahead := self._ahead.get(partition)):
            return messages
        return [
            message
            for message in messages
            if message.offset() not in ahead
            or ahead.pop(message.offset()) != self.record_of(message)
        ]

    def run(self) -> Work:
        """Answer the requests that wait for this worker's partitions."""
        if self._is_denied:
            return
        with self._unless_denied():
            self._log.poll()
        if self._log.next_offset == self._idle_at or not any(
            map(self._has_passed, self._waiting())
        ):
            return
        end = self._admin.end_offsets([self._log.part])[self._log.part]
        if self._log.read().next_offset < end:  # An open transaction may hide an outcome.
            return
        self._events.read()
        by_partition = defaultdict[int, list[_Request]](list)
        for request in filter(self._has_passed, self._waiting()):
            by_partition[request.message.partition()].append(request)
        for partition, requests in by_partition.items():
            yield from self._replay(Partition(self._topic, partition), requests)

    def _waiting(self) -> list[_Request]:
        requests = [
            request
            for entry in self._log.replays.waiting.values()
            if (request := self._request(*entry))
        ]
        if not requests:
            self._idle_at = self._log.next_offset
        return sorted(requests, key=lambda request: request.message.offset())

    def _request(self, number: int, letter: Letter) -> _Request | None:
        """None unless the letter is of this sink, and of one of this worker's partitions."""
        if letter.step != self._sink.name:
            return None
        record = letter.sink_record
        origin = letter.origin
        if record is None or origin is None or origin[1] not in self._commits:
            return None
        return _Request(number, letter, record, LetterMessage(letter, origin))

    def _has_passed(self, request: _Request) -> bool:
        is_behind: bool = (
            request.message.offset() < self._commits[request.message.partition()].offset
        )
        return is_behind or ids_differ(request.record.topic_id, self._topic_id)

    def _replay(self, part: Partition, requests: list[_Request]) -> Work:
        requests = self._with_records(part, self._still_owed(part, requests))
        if self._sink.is_table and requests:
            last_offsets = {request.message.key(): request.message.offset() for request in requests}
            yield from self._find_last_offsets(part, last_offsets)
            for request in requests:
                if request.message.offset() < last_offsets[request.message.key()]:
                    self._answer(
                        request, "dropped", "the table has since changed or deleted this row"
                    )
            requests = [
                request
                for request in requests
                if request.message.offset() == last_offsets[request.message.key()]
            ]
        decoder = SinkRowDecoder(self._admin, self._sink, self._topic_id)
        pairs = []
        erased = ErasedResults(self._admin, self._sink, self._topic_id)
        erased.refresh()
        for request in requests:
            if not erased.without_old([request.message]):
                self._answer(request, "dropped", ERASED)
                continue
            rows, error = decoder.decode([request.message], 0)
            if error is None:
                pairs.append((request, rows[0]))
            else:
                self._answer(request, "refused", f"it failed again: {reason_of(error)}")
        self._send_outcomes()
        # A target without offsets may name a batch by its first and last row, so it must have no holes.
        size = min(BATCH_LETTERS, self._sink.info.batch_records) if self._keeps_offsets else 1
        for start in range(0, len(pairs), size):
            yield from self._write_rows(part.number, pairs[start : start + size])

    def _still_owed(self, part: Partition, requests: list[_Request]) -> list[_Request]:
        """Answer the requests whose rows need not or must not be written, and return the others."""
        sink = self._sink
        now = (part.number, self._written_generation(part.number))
        owed = []
        written = next(
            (
                reservation.letters
                for reservation in self._reservations()
                if (reservation.partition, reservation.generation) == now
            ),
            (),
        )
        resets = self._events.find(ResultsRepeated, self._topic, self._topic_id)
        reset_end = max(
            (reset.ends.get(part.number, 0) for reset in resets if reset.is_whole), default=0
        )
        doubts = self._doubts(part.number)
        first_offset = self._admin.offset_ranges([part])[part].start
        for request in requests:
            offset = request.message.offset()
            if request.letter.identity in written:
                self._answer(request, "replayed")
            elif ids_differ(request.record.topic_id, self._topic_id):
                self._answer(
                    request, "refused", "the sink no longer reads the topic that had this row"
                )
            elif request.record.generation != self._last_resync(request.message):
                self._answer(request, "dropped", "a resync has given the row to the sink again")
            elif offset < reset_end and sink.repeats_after_reset and not sink.is_table:
                self._answer(
                    request, "dropped", "the app was reset, and computes this result again"
                )
            elif sink.is_table and offset + 1 < first_offset:
                note = (
                    "the sink's topic no longer shows whether the row has changed since: run"
                    f" flowlog sink resync FILE.py {sink.name}, and drop this letter"
                )
                self._answer(request, "refused", note)
            elif any(
                doubt.start <= offset < doubt.end and request.record.generation <= doubt.generation
                for doubt in doubts
            ):
                note = (
                    "the target may already have this row, after a restore of the cluster or a"
                    " worker's pause: if the row is missing, add it yourself or resync the sink."
                    " Then drop this letter"
                )
                self._answer(request, "refused", note)
            else:
                owed.append(request)
        return owed

    def _with_records(self, part: Partition, requests: list[_Request]) -> list[_Request]:
        """Fetch the records that letters only point to. What exceeds the limit keeps waiting."""
        whole = []
        fetched_bytes = 0
        for request in requests:
            if not request.letter.field("omitted"):
                whole.append(request)
                continue
            wanted = {part: OffsetRange(request.message.offset(), request.message.offset() + 1)}
            messages = list(BoundedReader(self._admin, wanted, on_deleted=skip_deleted))
            if not messages or checksum_of(messages[0]) != request.record.checksum:
                self._answer(
                    request, "refused", f"it only points to its row, which {part} no longer has"
                )
                continue
            whole.append(request._replace(message=messages[0]))
            if (
                fetched_bytes := fetched_bytes + len(messages[0].value() or b"")
            ) > FETCHED_BYTES_MAX:
                break
        return whole

    def _find_last_offsets(self, part: Partition, offsets: dict[bytes, int]) -> Work:
        """Raise each key's offset to that of its last record, unless the turn ends first."""
        end = max(self._commits[part.number].offset, self._admin.stable_offsets([part])[part])
        ranges = {part: OffsetRange(min(offsets.values()) + 1, end)}
        with closing(BoundedReader(self._admin, ranges)) as reader:
            while reader.left and not self._turn.is_over:
                for messages in reader.poll().batches.values():
                    for message in messages:
                        if (key := message.key()) in offsets:
                            offsets[key] = max(offsets[key], message.offset())
                yield from self._turn.pause(0)

    def _write_rows(self, partition: int, pairs: Sequence[tuple[_Request, SinkRow]]) -> Work:
        """Halve a refused batch until the row is found."""
        yield from self._turn.pause(0)
        if self._turn.is_over:
            return
        generation = self._commits[partition].generation
        if self._keeps_offsets:
            generation = self._reserve(
                partition, tuple(request.letter.identity for request, _ in pairs)
            )
        rows = [row._replace(offset=position_of(generation, row.offset)) for _, row in pairs]
        try:
            self._write(partition, rows, generation)
        except BadRowError as error:
            if half := len(pairs) // 2:
                yield from self._write_rows(partition, pairs[:half])
                yield from self._write_rows(partition, pairs[half:])
            else:
                self._answer(pairs[0][0], "refused", f"it failed again: {reason_of(error)}")
        else:
            for request, _ in pairs:
                self._answer(request, "replayed")
        self._send_outcomes()

    def _reserve(self, partition: int, letters: tuple[str, ...]) -> int:
        """A generation belongs to the first entry of the log that names it."""
        name = self._sink.name
        of_topic = (self._topic, self._topic_id)
        while True:
            used = [move.generation for move in self._events.moves_of(name, *of_topic)]
            generation = 1 + max([self._commits[partition].generation, *used])
            entry = SinkReplay(
                *of_topic, {}, name, generation, {}, {}, partition=partition, letters=letters
            )
            self._events.append(entry)
            moves = self._events.read().moves_of(name, *of_topic)
            if next((move for move in moves if move.generation == generation), None) == entry:
                return generation

    def _reservations(self) -> list[SinkReplay]:
        """Return the replays that have won their generation, oldest first.

        Only replays of this worker's partitions are included.
        """
        moves = self._events.moves_of(self._sink.name, self._topic, self._topic_id)
        first = {move.generation: move for move in reversed(moves)}
        won = (move for _, move in sorted(first.items()) if isinstance(move, SinkReplay))
        return [move for move in won if move.partition in self._commits]

    def _last_resync(self, message: Any) -> int:
        """The generation of the last resync that has made the sink read the message, or 0."""
        partition = message.partition()
        offset = message.offset()
        moves = self._events.moves_of(self._sink.name, self._topic, self._topic_id)
        generations = (
            move.generation for move in moves if move.starts.get(partition, offset + 1) <= offset
        )
        return max(
            (
                generation
                for generation in generations
                if generation <= self._commits[partition].generation
            ),
            default=0,
        )

    def _answer(self, request: _Request, state: State, note: str = "") -> None:
        self._outcomes.append(
            Entry(state, request.letter.identity, request=request.number, note=note)
        )

    def _send_outcomes(self) -> None:
        if self._outcomes:
            self._log.append(*self._outcomes)
            self._outcomes.clear()
